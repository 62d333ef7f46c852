//! Erasing a database with all its history.

use reqwest::Method;
use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::erasure::{Branches, ERASURES_PATH, EraseBody, Erasure};

use crate::admin::if_too_old;
use crate::client::{Client, path_segment};
use crate::error::Error;
use crate::transport::Effect;

impl Client {
    /// Reports whether a database is erased and which branches it has, and changes nothing. A name means the database that has it,
    /// or else the one of that name that was deleted last.
    pub async fn find_erasure(&self, name_or_uuid: &str) -> Result<Erasure, Error> {
        let path = format!("{ERASURES_PATH}/{}", path_segment(name_or_uuid)?);
        let reply = self
            .call(&self.plain(Method::GET, path, Effect::None))
            .await;
        reply
            .map_err(|it| if_too_old(it, "erase a database"))?
            .result()
    }

    /// Deletes a database for good: nothing can undelete it afterwards. It fails if the database has branches and `branches` does not
    /// say what becomes of them. The token must administer all databases.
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
        self.make(
            format!("{ERASURES_PATH}/{uuid}"),
            &EraseBody { branches },
            DEADLINE_MAX,
        )
        .await
    }
}
