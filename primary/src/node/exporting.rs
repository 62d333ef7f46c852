//! Exports: from this node's copy, whether it leads or not, on a connection and a thread of their own.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidemark_engine::ExportError;
use tidemark_protocol::dump::{DumpOptions, DumpOutput};
use tidemark_protocol::{Bookmark, DatabaseId, Exported, Failure, FailureKind};
use tidemark_replication::read;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout_at;

use super::reading::read_failure;
use crate::cell::Primary;
use crate::failures::{deadline, no_database, not_leading};
use crate::pipeline::Line;

impl Primary {
    pub(super) async fn export_database(
        &self,
        database: DatabaseId,
        options: DumpOptions,
        limit: Duration,
        output: DumpOutput,
    ) -> Result<Exported, Failure> {
        let until = Instant::now() + limit;
        let catalogue = self.catalogue().ok_or_else(not_leading)?;
        let line = self.listed_line(&catalogue, database, until.into()).await?;
        let permit = self.begin_export()?;
        // A replica may have shown what the readers here do not see yet.
        let caught_up = timeout_at(until.into(), line.caught_up()).await;
        caught_up.map_err(|_| deadline(limit))?;
        let export = move || {
            let _held = permit;
            let output = while_open(Arc::clone(&line), output);
            let exported = line.database().export(&options, until, output);
            exported.map_err(|error| export_failure(error, &line, limit))
        };
        // The thread notices by itself: what it writes then goes nowhere.
        let exported = timeout_at(until.into(), self.on_sql_thread(export)).await;
        let position = exported.map_err(|_| deadline(limit))???;
        Ok(Exported {
            bookmark: Bookmark::issue(catalogue.bookmark_key(), database, position),
        })
    }

    /// Held by who reads all of a database at once.
    pub(super) fn begin_export(&self) -> Result<OwnedSemaphorePermit, Failure> {
        read::export_permit(&self.exports, "exports and previews")
    }
}

/// Takes nothing more once the files are to be let go of.
pub(super) fn while_open(line: Arc<Line>, mut output: DumpOutput) -> DumpOutput {
    Box::new(move |piece| !line.is_leaving() && output(piece))
}

fn export_failure(error: ExportError, line: &Line, limit: Duration) -> Failure {
    if line.is_leaving() {
        return leaving(line);
    }
    read::export_failure(error, |error| read_failure(error, limit))
}

/// The files are to be let go of.
pub(super) fn leaving(line: &Line) -> Failure {
    if line.is_deleted() {
        return no_database(&line.id().to_string());
    }
    let text = "this copy is being replaced by another voter's; start again";
    Failure::new(FailureKind::Unavailable, text).retry_after(Duration::from_secs(1))
}
