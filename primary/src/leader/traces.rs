//! Removes what search indexes and statistics keep of deleted rows, before pages are handed out.

use std::sync::Arc;

use tidemark_engine::{Database, REMOVE_TRACES, ReadError, TRACES};
use tidemark_host::Deadline;
use tidemark_protocol::value::without_params;
use tidemark_protocol::{Execute, Failure, Rights, Seq, Value};

use super::Leader;
use crate::catalogue::read_rows;
use crate::failures::read_failure;
use crate::pipeline::DatabaseHandle;

impl Leader<'_> {
    /// Removes the traces by an ordinary write, and waits until readers see it.
    pub(super) async fn remove_traces(
        &self,
        handle: &Arc<DatabaseHandle>,
        deadline: Deadline,
    ) -> Result<(), Failure> {
        let database = Arc::clone(handle.database());
        let found = self
            .context
            .on_sql_thread(move || may_have_traces(&database));
        if (found.await?).map_err(|it| read_failure(it, handle.uuid(), deadline.limit))? {
            let removal = vec![without_params(REMOVE_TRACES)];
            let request = Execute::new(deadline.call(Rights::ALL, None), handle.uuid(), removal);
            handle
                .write(request, Seq::ZERO, self.term, deadline)
                .await?;
            handle.caught_up().await?;
        }
        Ok(())
    }
}

/// Whether a table that can keep traces has any content. Blocks.
pub(super) fn may_have_traces(database: &Database) -> Result<bool, ReadError> {
    for row in read_rows(database, without_params(TRACES))? {
        if let [Value::Text(content), _] = &row[..]
            && !read_rows(database, without_params(format!("{content} LIMIT 1")))?.is_empty()
        {
            return Ok(true);
        }
    }
    Ok(false)
}
