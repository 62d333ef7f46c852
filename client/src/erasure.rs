//! Erasing a database with all its history.

use reqwest::Method;
use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::erasure::{Branches, ERASURES_PATH, EraseBody, Erasure};

use crate::client::{Client, path_segment};
use crate::error::Error;
use crate::transport::Effect;

impl Client {
    /// Reports whether a database is erased and which branches it has, and changes nothing. If no live database has the name, the
    /// most recently deleted one of that name is used.
    pub async fn find_erasure(&self, name_or_uuid: &str) -> Result<Erasure, Error> {
        let path = format!("{ERASURES_PATH}/{}", path_segment(name_or_uuid)?);
        let reply = self
            .call(&self.new_call(Method::GET, path, Effect::None))
            .await?;
        reply.result()
    }

    /// Deletes a database for good: nothing can undelete it afterwards. It fails if the database has branches and `branches` does not
    /// specify what to do with them. The token must administer all databases.
    ///
    /// It returns when every cell has recorded the erasure. Nodes and backups then remove the files by themselves, and
    /// [`NodeClient::remove_remains`](crate::NodeClient::remove_remains) reports what is left on a node. After a failure, call it
    /// again with the UUID, because the name may have passed to another database.
    ///
    /// ```no_run
    /// # async fn example(client: tidemark_client::Client) -> Result<(), tidemark_client::Error> {
    /// client.erase_database("tenant-42", Some(tidemark_client::Branches::Erase)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn erase_database(
        &self,
        name_or_uuid: &str,
        branches: Option<Branches>,
    ) -> Result<Erasure, Error> {
        let uuid = self.find_erasure(name_or_uuid).await?.database.uuid;
        self.post_for_result(
            format!("{ERASURES_PATH}/{uuid}"),
            &EraseBody { branches },
            DEADLINE_MAX,
        )
        .await
    }
}
