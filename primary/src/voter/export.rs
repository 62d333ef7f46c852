//! Exports a database from this node's copy, whether or not the node leads. Each export has its own connection and
//! thread.

use std::sync::Arc;
use std::time::Duration;

use tidemark_engine::ExportError;
use tidemark_host::Deadline;
use tidemark_protocol::dump::{DumpOptions, DumpOutput};
use tidemark_protocol::{Bookmark, Call, DatabaseId, Exported, Failure};
use tidemark_replication::read;

use super::Primary;
use crate::failures::{read_failure, within};
use crate::pipeline::DatabaseHandle;

impl Primary {
    pub(super) async fn export_database(
        &self,
        uuid: DatabaseId,
        options: DumpOptions,
        call: Call,
        output: DumpOutput,
    ) -> Result<Exported, Failure> {
        let deadline = Deadline::of(&call);
        let catalogue = self.catalogue.require()?;
        let handle = self
            .catalogue
            .open_listed(&catalogue, uuid, deadline)
            .await?;
        let database = handle.id();
        let permit = self.databases.begin_export()?;
        // Apply all commits first: the client may already have seen them on a replica.
        within(deadline, handle.caught_up()).await??;
        let export = move || {
            let _held = permit;
            let output = Arc::clone(&handle).while_open(output);
            let expires = deadline.expires.into_std();
            let exported =
                handle
                    .database()
                    .export_for(call.hides_traces(), &options, expires, output);
            exported.map_err(|error| export_failure(error, &handle, deadline.limit))
        };
        // After the deadline the thread stops by itself.
        let position = within(deadline, self.context.on_sql_thread(export)).await???;
        Ok(Exported {
            bookmark: Bookmark::issue_local(catalogue.bookmark_key(), database, position),
        })
    }
}

fn export_failure(error: ExportError, handle: &DatabaseHandle, limit: Duration) -> Failure {
    if handle.is_closing() {
        return handle.closing_failure();
    }
    read::export_failure(error, |error| read_failure(error, handle.uuid(), limit))
}
