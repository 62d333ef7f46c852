//! Suggests indexes. The leader does this because it has the newest schema of every database.

use tidemark_host::Deadline;
use tidemark_protocol::index_advice::IndexAdvice;
use tidemark_protocol::{DatabaseId, Failure};

use super::Leader;
use crate::failures::read_failure;

impl Leader<'_> {
    pub(crate) async fn suggest_indexes(
        &self,
        database: DatabaseId,
        sql: String,
        deadline: Deadline,
    ) -> Result<IndexAdvice, Failure> {
        let (_, handle) = self.open(database, deadline).await?;
        let permit = self.databases.begin_export()?;
        let advice = self.context.on_sql_thread(move || {
            let _permit = permit;
            let expires = deadline.expires.into_std();
            handle.database().suggest_indexes(&sql, expires)
        });
        let advice = advice.await?;
        advice.map_err(|error| read_failure(error, database, deadline.limit))
    }
}
