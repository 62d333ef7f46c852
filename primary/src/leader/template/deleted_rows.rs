//! Keeps what was deleted in a template out of its copy, and out of the copy's history.
//!
//! Unused space is blanked on the way. But only a write removes the traces in search indexes and statistics, so a template that has
//! such tables first goes into a database that never becomes visible.

use std::sync::Arc;

use tidemark_history::{PastPages, PastState};
use tidemark_host::Deadline;
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::node::CreateDatabase;
use tidemark_protocol::{Failure, LocalId, StateChecksum, Statement};

use crate::failures::{read_failure, storage_failure};
use crate::leader::Leader;
use crate::leader::traces::may_have_traces;

impl Leader<'_> {
    /// Like [`Self::write_content`], for a template's state.
    pub(super) async fn write_without_deleted_rows(
        &self,
        copy: LocalId,
        create: &CreateDatabase,
        (mut origin, state): (Origin, PastState),
        deadline: Deadline,
    ) -> Result<Option<Statement>, Failure> {
        let (uuid, mut pages) = (copy.uuid_if_first(), state.pages().clone());
        let has_traces = self
            .context
            .on_sql_thread(move || may_have_traces(state.database()));
        let has_traces = has_traces
            .await?
            .map_err(|it| read_failure(it, uuid, deadline.limit))?;
        let mut scratch = None;
        if has_traces {
            let id = scratch
                .insert(self.register_unfinished(create).await?)
                .database;
            self.write_content(id, origin, pages, deadline).await?;
            let handle = self.databases.handle(id).await?;
            self.remove_traces(&handle, deadline).await?;
            let database = Arc::clone(handle.database());
            let read = move || {
                database
                    .snapshot()
                    .map(|it| PastPages::of_snapshot(database, it))
            };
            let read = self.context.on_sql_thread(read).await?;
            pages = read.map_err(|error| storage_failure(&error, uuid))?;
        }
        let blanked = self
            .context
            .on_sql_thread(|| pages.without_deleted_rows())
            .await?;
        let pages =
            blanked.map_err(|it| Failure::unavailable(format!("read the template: {it}")))?;
        origin.position.checksum = StateChecksum::of(pages.hashes());
        self.write_content(copy, origin, pages, deadline).await
    }
}
