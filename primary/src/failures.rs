//! Failures that several parts of a voter report in the same words. They name a database by its UUID, as clients do.

use std::time::Duration;

use tidemark_engine::{EngineError, ReadError};
use tidemark_host::Deadline;
use tidemark_protocol::{DatabaseId, Failure, FailureKind, RequestId, rounded_limit, with_causes};

/// A request ran out of time and had no effect.
pub(crate) fn timed_out(limit: Duration) -> Failure {
    let limit = rounded_limit(limit);
    Failure::new(
        FailureKind::Deadline,
        format!("the statements did not end within the deadline of {limit:?}; nothing happened"),
    )
}

/// Builds `SQLITE_FULL`, the error that clients expect for both a full disk and a size limit.
pub(crate) fn full(why: &str) -> Failure {
    let text = format!("database or disk is full: {why}: SQLITE_FULL");
    Failure::new(FailureKind::Sql, text)
}

pub(crate) fn not_leading() -> Failure {
    Failure::unavailable("this node does not lead its cell, or not yet")
        .retry_after(Duration::from_millis(200))
}

pub(crate) fn shut_down() -> Failure {
    Failure::unavailable("this node is shutting down").retry_after(Duration::from_secs(1))
}

pub(crate) fn unknown(request: Option<RequestId>, why: &str) -> Failure {
    let name = request.map_or_else(String::new, |request| format!(" of request {request}"));
    Failure::new(
        FailureKind::Unknown,
        format!(
            "the outcome{name} is unknown: {why} after the write was sent to the cell; retry with the same request id"
        ),
    )
}

/// Waits for `future`, and fails with [`timed_out`] if the deadline passes first.
pub(crate) async fn within<F: Future>(deadline: Deadline, future: F) -> Result<F::Output, Failure> {
    let output = deadline.timeout(future).await;
    output.map_err(|_| timed_out(deadline.limit))
}

/// Turns an error of a read into the client's failure.
pub(crate) fn read_failure(error: ReadError, database: DatabaseId, limit: Duration) -> Failure {
    match error {
        ReadError::Sql(error) => error.into(),
        ReadError::Answer(limit) => limit.into(),
        ReadError::Deadline => timed_out(limit),
        ReadError::Deleted => Failure::no_database(database),
        error @ ReadError::Busy { .. } => {
            Failure::overloaded(error.to_string()).retry_after(Duration::from_secs(1))
        }
        ReadError::Damaged { .. } => {
            let text =
                format!("the copy of database {database} on this node is damaged or incomplete");
            Failure::new(FailureKind::Damaged, text)
        }
        ReadError::Storage(error) => storage_failure(&error, database),
        error @ (ReadError::NotReadOnly { .. } | _) => Failure::internal(error.to_string()),
    }
}

/// Turns an error of a database's files into the client's failure. The engine knows only the local id.
pub(crate) fn storage_failure(error: &EngineError, database: DatabaseId) -> Failure {
    let text = match error {
        EngineError::Damaged { cause, .. } => return damaged(database, cause),
        EngineError::Poisoned { reason, .. } => {
            format!("database {database} is closed to writes since an earlier failure: {reason}")
        }
        EngineError::Unidentified { .. } => {
            format!("the content of database {database} is not at a known position")
        }
        error @ (EngineError::Io { .. } | _) => with_causes(error),
    };
    Failure::internal(text)
}

pub(crate) fn damaged(database: DatabaseId, cause: &str) -> Failure {
    let text = format!("the copy of database {database} on this node is damaged: {cause}");
    Failure::new(FailureKind::Damaged, text)
}
