//! Makes operations on whole databases idempotent: a retry gets the stored answer of the first attempt.

use axum::response::Response;
use serde::Serialize;
use tidemark_gateway::access::Caller;
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_protocol::failure_texts::request_id_reused;
use tidemark_protocol::node::{FirstAnswer, Outcome, Restored};
use tidemark_protocol::{Failure, RequestId};

use super::databases::{deleted, info_response};
use super::time_travel::restored;

/// The operation that a request asks for, with the name or UUID of the database.
#[derive(Clone, Copy)]
pub(crate) enum RequestKind<'r> {
    /// Create a database or a branch with this name.
    Create(&'r str),
    /// Undelete a database, under this name if the request gives one.
    Undelete(Option<&'r str>),
    Edit(&'r str),
    Delete(&'r str),
    StartMove(&'r str),
    CancelMove(&'r str),
    Restore(&'r str),
}

/// Gives the request id a digest of the body, and of whatever else the operation depends on.
pub(crate) fn add_digest(options: &mut RequestOptions, rest: impl Serialize, body: &[u8]) {
    if let Some(id) = &mut options.request {
        *id = id.for_content(&(rest, String::from_utf8_lossy(body)));
    }
}

/// Runs `work`, or replays the stored response if an earlier attempt with this request id took effect.
pub(crate) async fn once<A: From<Response>>(
    caller: &Caller<'_>,
    request: Option<RequestId>,
    asked: RequestKind<'_>,
    work: impl Future<Output = Result<A, Failure>>,
) -> Result<A, Failure> {
    let Some(request) = request else {
        return work.await;
    };
    if let Some(first) = caller.first_answer(request).await? {
        return replay(request, asked, first).map(A::from);
    }
    let failure = match work.await {
        Err(failure) => failure,
        done => return done,
    };
    // Look again: a concurrent attempt may have succeeded, or its answer may have arrived with a moved database.
    match caller.first_answer(request).await {
        Ok(Some(first)) => replay(request, asked, first).map(A::from),
        Ok(None) | Err(_) => Err(failure),
    }
}

/// Replays the stored answer. Fails if the request id was first used for a different request.
fn replay(
    request: RequestId,
    asked: RequestKind<'_>,
    first: FirstAnswer,
) -> Result<Response, Failure> {
    let is_meant =
        |database: &str| database == first.name || database.parse().ok() == Some(first.uuid);
    Ok(match (asked, first.outcome) {
        _ if first.request.is_reused_by(request) => return Err(request_id_reused()),
        (RequestKind::Undelete(None), Outcome::Created(info)) => info_response(info),
        (RequestKind::Create(name) | RequestKind::Undelete(Some(name)), Outcome::Created(info))
        | (RequestKind::Edit(name), Outcome::Edited(info))
            if is_meant(name) =>
        {
            info_response(info)
        }
        (RequestKind::Delete(name), Outcome::Deleted) if is_meant(name) => deleted(false),
        (RequestKind::Delete(name), Outcome::DeletedWithoutHistory) if is_meant(name) => {
            deleted(true)
        }
        (RequestKind::StartMove(name), Outcome::MoveStarted(status))
        | (RequestKind::CancelMove(name), Outcome::MoveCancelled(status))
            if is_meant(name) =>
        {
            envelope::success(&status, None)
        }
        (RequestKind::Restore(name), Outcome::AlreadyRestored(state)) if is_meant(name) => {
            restored(Restored {
                past: state,
                bookmark: state,
                previous: state,
            })
        }
        _ => return Err(request_id_reused()),
    })
}
