//! Exports from this replica's copy, on a connection and a thread of their own.

use std::sync::Arc;

use tidemark_engine::{ExportError, ReadError};
use tidemark_protocol::dump::{DumpOptions, DumpOutput};
use tidemark_protocol::{
    Bookmark, Call, DatabaseId, Exported, Failure, FailureKind, rounded_limit,
};
use tidemark_replication::read::{export_failure, export_permit};
use tokio::time::{Instant, timeout_at};

use crate::config::REOPEN_TIMEOUT;
use crate::copy::{DatabaseCopy, OpenCopy};
use crate::demand::ReadableCopy;
use crate::state::ReplicaState;

/// Exports this replica's current state of a database to `output`.
pub(crate) async fn export(
    state: &ReplicaState,
    database: DatabaseId,
    options: DumpOptions,
    call: Call,
    output: DumpOutput,
) -> Result<Exported, Failure> {
    let (until, limit) = (Instant::from_std(call.expires), call.limit);
    let is_fed = |serving: &ReadableCopy| !serving.copy.freshness().is_refused_by_parent;
    let Some(ReadableCopy {
        copy, catalogue, ..
    }) = state.serving(database).filter(is_fed)
    else {
        let text = format!("database {database} is not on this replica");
        return Err(Failure::new(FailureKind::NoDatabase, text));
    };
    if copy.lacks_first_state(&catalogue).is_some() {
        return Err(Failure::unfilled(database));
    }
    let permit = export_permit(&state.environment.budget, "exports")?;
    let awake = copy
        .ensure_open(until.min(Instant::now() + REOPEN_TIMEOUT))
        .await;
    let Some(open) = awake else {
        let text = format!("the copy of database {database} cannot be read now");
        return Err(Failure::new(FailureKind::Damaged, text));
    };
    let late = || {
        let limit = rounded_limit(limit);
        let text = format!("the export did not end within the deadline of {limit:?}");
        Failure::new(FailureKind::Deadline, text)
    };
    let exporting = state.on_thread(move || {
        let _held = permit;
        let output = while_open(Arc::clone(&copy), Arc::clone(&open), output);
        let exported =
            open.database
                .export_for(call.hides_traces(), &options, until.into_std(), output);
        copy.report_damage(&open.database);
        exported
    });
    // After the deadline the thread stops by itself, and its output is discarded.
    let exported = timeout_at(until, exporting).await.map_err(|_| late())?;
    let exported = exported.ok_or_else(|| Failure::internal("the export panicked"))?;
    let of_read = |error| match error {
        ReadError::Deadline => late(),
        error @ ReadError::Sql(_) => Failure::new(FailureKind::Sql, error.to_string()),
        ReadError::Answer(limit) => limit.into(),
        error @ ReadError::Busy { .. } => Failure::overloaded(error.to_string()),
        error @ (ReadError::NotReadOnly { .. }
        | ReadError::Budget { .. }
        | ReadError::Damaged { .. }
        | ReadError::Storage(_)
        | _) => Failure::new(FailureKind::Damaged, error.to_string()),
    };
    if matches!(exported, Err(ExportError::Unwanted)) {
        // `while_open` aborted the export. If `output` did instead, no client is left to read this error.
        let text =
            "this replica had to close its copy of the database during the export; try again";
        return Err(Failure::overloaded(text));
    }
    let position = exported.map_err(|error| export_failure(error, of_read))?;
    Ok(Exported {
        bookmark: Bookmark::issue(catalogue.bookmark_key(), database, position),
    })
}

/// Wraps `output` so that the export aborts when the copy must close its files, because new reads wait for the close. It also keeps
/// the copy from being closed as idle.
fn while_open(copy: Arc<DatabaseCopy>, open: Arc<OpenCopy>, mut output: DumpOutput) -> DumpOutput {
    let is_current = move || copy.open().is_some_and(|now| Arc::ptr_eq(&now, &open));
    Box::new(move |piece| is_current() && output(piece))
}
