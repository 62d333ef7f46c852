//! Redacts errors for end users.
//!
//! SQLite's errors may quote other users' rows, and the node's may name its peers or its load. So a user gets a fixed text, unless
//! the failure is about the user's own request. The node logs SQLite's text with the request's id.

use std::sync::atomic::{AtomicU64, Ordering};

use axum::http::header::CACHE_CONTROL;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use serde_json::json;
use tidemark_apps::User;
use tidemark_gateway::access::Caller;
use tidemark_gateway::http::{envelope, header};
use tidemark_gateway::metrics::Route;
use tidemark_protocol::live::Precondition;
use tidemark_protocol::{Failure, FailureKind, RequestId, failure_texts, headers};
use tracing::{info, warn};

use crate::api::LiveGateway;

const LOG_INTERVAL_MS: u64 = 100;
/// Logged errors are truncated to this length, because SQLite's message may quote a user's arguments.
const LOG_CHARS_MAX: usize = 300;
/// Separates SQLite's codes from the author's word in the message of a conflict.
const WORD: &str = "; the reason is ";

/// The time when a failed statement was last logged, in milliseconds since 1970. Users must not be able to flood the log.
#[derive(Default)]
pub(super) struct LogLimit {
    failed: AtomicU64,
    /// Conflicts are counted apart, because they are common and would crowd out the others.
    conflict: AtomicU64,
}

pub(crate) fn no_token() -> Failure {
    Failure::new(
        FailureKind::Unauthenticated,
        "The request has no token of a user",
    )
}

/// Redacts a failure for an end user. Idempotent.
pub(crate) fn redact(gateway: &LiveGateway, failure: Failure) -> Failure {
    use FailureKind::*;

    let message = match failure.kind {
        _ if gateway.apps.shows_errors() => return failure,
        BadRequest | BadBookmark | Unauthenticated | Forbidden => return failure,
        _ if failure_texts::is_for_end_user(&failure) => return failure,
        Sql if is_conflict(&failure) => "The call would violate a constraint",
        Sql if has_code(&failure, "FULL") => "The database is full",
        Sql => Precondition::HIDDEN_ERROR,
        LostBookmark => "The database has lost the state of this bookmark: continue without it",
        NoDatabase => "The app's database does not exist",
        TooLarge => {
            "The arguments (64 KiB at most), the answer (1 MiB) or the changes are too large"
        }
        Deadline => "The call took too long; nothing happened",
        Unknown => "Whether the call took effect is unknown: repeat it with the same request id",
        Internal => "The node has failed; nothing happened",
        Stale | Overloaded | Unavailable | Damaged | LostCursor | Gone | _ => {
            "The node cannot serve this now; nothing happened, try again"
        }
    };
    Failure {
        message: message.to_owned(),
        ..failure
    }
}

fn is_conflict(failure: &Failure) -> bool {
    has_code(failure, "CONSTRAINT")
}

/// Adds the author's word to a conflict. It follows SQLite's codes, where no text of a user can be.
pub(super) fn with_word(mut conflict: Failure, word: &str) -> Failure {
    conflict.message.extend([WORD, word]);
    conflict
}

fn word_of(conflict: &Failure) -> Option<&str> {
    let (_, codes) = conflict.message.rsplit_once(": SQLITE_")?;
    Some(codes.split_once(WORD)?.1)
}

/// Whether a failure has this SQLite error code. Checks the end of the message, as user text may come earlier.
fn has_code(failure: &Failure, wanted: &str) -> bool {
    let code = failure.message.rsplit_once(": SQLITE_");
    failure.kind == FailureKind::Sql && code.is_some_and(|(_, code)| code.starts_with(wanted))
}

/// Like [`tidemark_gateway::Gateway::answer`], for a user.
pub(crate) async fn answer(
    gateway: &LiveGateway,
    caller: &Caller<'_>,
    head: &Parts,
    work: impl Future<Output = Result<Response, Failure>>,
) -> Response {
    let postpone = |failure: &Failure| {
        let mut response = Response::default();
        *response.status_mut() = status(failure);
        response.extensions_mut().insert(failure.clone());
        response
    };
    let mut response = gateway.answer_as(postpone, caller, head, work).await;
    match response.extensions_mut().remove::<Failure>() {
        Some(failure) => respond(gateway, head, &failure),
        None => response,
    }
}

/// Answers a request that was not admitted. The audit trail does not record it, because tokens of users expire all the time.
pub(crate) fn refuse(
    gateway: &LiveGateway,
    route: Route,
    head: &Parts,
    failure: &Failure,
) -> Response {
    gateway
        .metrics
        .begin(route)
        .answered(status(failure).as_u16());
    respond(gateway, head, failure)
}

fn status(failure: &Failure) -> StatusCode {
    match is_conflict(failure) {
        true => StatusCode::CONFLICT,
        false => envelope::status(failure),
    }
}

fn respond(gateway: &LiveGateway, head: &Parts, failure: &Failure) -> Response {
    let request = header::parsed::<RequestId>(&head.headers, headers::REQUEST_ID);
    let request = request
        .unwrap_or_else(|| gateway.forwarder.new_request_id())
        .to_string();
    let (path, now_ms) = (head.uri.path(), gateway.environment.clock.unix_ms());
    let mut reason = failure_texts::why_call_refused(failure);
    let kind = if reason.is_some() {
        "refused"
    } else if is_conflict(failure) {
        reason = word_of(failure);
        if admits(&gateway.apps.log.conflict, now_ms) {
            info!(request, path, error = ?for_log(failure), "a named statement violated a constraint");
        }
        "conflict"
    } else if has_code(failure, "FULL") {
        "full"
    } else if failure.kind == FailureKind::Sql {
        if admits(&gateway.apps.log.failed, now_ms) {
            warn!(request, path, error = ?for_log(failure), "a named statement failed");
        }
        "failed"
    } else {
        failure.kind.name()
    };
    let message = redact(gateway, failure.clone()).message;
    let mut error = json!({ "code": failure.kind.code(), "message": message, "kind": kind, "request": request });
    if let Some(reason) = reason {
        error["reason"] = reason.into();
    }
    let body = json!({ "result": null, "success": false, "errors": [error], "messages": [] });
    let mut response = envelope::refused(status(failure), body.to_string().into_bytes(), failure);
    response
        .headers_mut()
        .insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    gateway.with_served_by(response)
}

/// Logs SQLite's error in a live query of the statement `name`.
pub(super) fn log_of_watch(gateway: &LiveGateway, user: &User, name: &str, failure: &Failure) {
    let now_ms = gateway.environment.clock.unix_ms();
    if failure.kind == FailureKind::Sql && admits(&gateway.apps.log.failed, now_ms) {
        let error = for_log(failure);
        let (app, database) = (&user.app.name, &user.database);
        warn!(%app, %database, statement = name, ?error, "a live query failed");
    }
}

fn for_log(failure: &Failure) -> String {
    failure.message.chars().take(LOG_CHARS_MAX).collect()
}

/// Whether a line may be logged now. If so, it notes the time in `logged_ms`.
fn admits(logged_ms: &AtomicU64, now_ms: u64) -> bool {
    let next = |last: u64| (last.abs_diff(now_ms) >= LOG_INTERVAL_MS).then_some(now_ms);
    logged_ms
        .try_update(Ordering::Relaxed, Ordering::Relaxed, next)
        .is_ok()
}
