//! Failures of requests that several parts of a voter report in the same words.

use std::time::Duration;

use tidemark_protocol::{Failure, FailureKind, RequestId};

/// A request ran out of time before anything came of it.
pub(crate) fn deadline(limit: Duration) -> Failure {
    Failure::new(
        FailureKind::Deadline,
        format!("the statements did not end within the deadline of {limit:?}; nothing happened"),
    )
}

pub(crate) fn no_database(name: &str) -> Failure {
    Failure::new(
        FailureKind::NoDatabase,
        format!("The database {name} could not be found"),
    )
}

pub(crate) fn not_leading() -> Failure {
    Failure::new(
        FailureKind::Unavailable,
        "this node does not lead its cell, or not yet",
    )
    .retry_after(Duration::from_millis(200))
}

pub(crate) fn shut_down() -> Failure {
    Failure::new(FailureKind::Unavailable, "this node is shutting down")
        .retry_after(Duration::from_secs(1))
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
