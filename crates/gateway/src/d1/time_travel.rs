//! Time travel: finds the bookmark of a past state, restores it, or creates a database from it. Only the leader can do
//! this, and other nodes forward.

use axum::extract::{Query, Request};
use axum::http::Uri;
use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidemark_protocol::d1::{BranchBody, Database, UndeleteBody};
use tidemark_protocol::node::{Branch, Difference, Past, Restore, Undelete};
use tidemark_protocol::{Bookmark, Failure, FailureKind, ReadContract};

use crate::database_call::DatabaseCall;
use crate::gateway::{Gateway, Shared};
use crate::http::envelope;
use crate::http::options::RequestOptions;
use crate::http::paths::{self, DatabasePath, invalid_property, malformed};
use crate::metrics::Route;
use crate::route::forwarder::Effect;
use crate::route::outcome::await_outcome;
use crate::sql_request::{Probed, probe};

/// A time with this many digits is in seconds, and any other in milliseconds, as in wrangler.
const SECONDS_DIGITS: usize = 10;

/// Names a state, in the query string or in a body. It is read as text, so that we word the refusals.
#[derive(Deserialize)]
struct Asked {
    timestamp: Option<String>,
    bookmark: Option<String>,
}

#[derive(Serialize)]
struct Named {
    bookmark: String,
}

/// The fields are D1's.
#[derive(Serialize)]
struct Done {
    bookmark: String,
    previous_bookmark: String,
    message: String,
}

/// Returns the leader's newest acknowledged state, or the newest state at a given time.
pub(crate) async fn bookmark(gateway: Shared, path: DatabasePath, request: Request) -> Response {
    let (head, _) = request.into_parts();
    let work = async {
        let database = paths::database(path)?;
        match asked(&head.uri)?.timestamp {
            None => present(&gateway, &head, &database).await,
            Some(text) => past(&gateway, &head, &database, moment_ms("timestamp", &text)?).await,
        }
    };
    gateway.answer(Route::TimeTravel, &head, work).await
}

async fn present(gateway: &Gateway, head: &Parts, database: &str) -> Result<Response, Failure> {
    let options = RequestOptions {
        read: ReadContract::FirstPrimary,
        ..RequestOptions::read(&head.headers)?
    };
    let body = Bytes::new();
    match probe(gateway, head, &body, database, Effect::Reads, &options).await? {
        Probed::Forwarded(response) => Ok(response),
        Probed::Here(bookmark) => Ok(named(&bookmark)),
    }
}

async fn past(
    gateway: &Gateway,
    head: &Parts,
    database: &str,
    time_ms: u64,
) -> Result<Response, Failure> {
    let options = RequestOptions::read(&head.headers)?;
    if let Some(response) = gateway
        .route(Some(database))
        .forward_read(head, &options)
        .await?
    {
        return Ok(response);
    }
    let id = gateway.node.resolved(database)?;
    let found = gateway.node.bookmark_at(id, time_ms, options.remaining()?);
    Ok(named(&found.await?))
}

fn named(bookmark: &Bookmark) -> Response {
    let bookmark = bookmark.to_string();
    envelope::success(&Named { bookmark }, None)
}

/// Brings a database back to what it was, as one more write.
pub(crate) async fn restore(gateway: Shared, path: DatabasePath, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let work = async {
        let call = DatabaseCall::read_long(&gateway, path, &head, body).await?;
        let to = wanted(asked(&head.uri)?)?;
        if let Some(response) = call.forward_write().await? {
            return Ok(response);
        }
        let restore = Restore {
            database: call.resolved()?,
            to,
            request: call.options.request,
            deadline: call.options.remaining()?,
        };
        let restored =
            await_outcome(call.options.remaining()?, gateway.node.restore(restore)).await?;
        let (past, previous) = (restored.past, restored.previous);
        let message = if restored.bookmark == previous {
            format!("The database is at bookmark {past} already: nothing was changed.")
        } else {
            format!(
                "The database was restored to bookmark {past}. To undo this, restore bookmark {previous}."
            )
        };
        let done = Done {
            bookmark: restored.bookmark.to_string(),
            previous_bookmark: previous.to_string(),
            message,
        };
        Ok(envelope::success(&done, None))
    };
    gateway.answer(Route::TimeTravel, &head, work).await
}

/// What a restore would change, by type and name.
#[derive(Serialize)]
struct Previewed {
    bookmark: String,
    present_bookmark: String,
    differences: Vec<Difference>,
}

/// Reports what a restore would change, and changes nothing.
pub(crate) async fn preview(gateway: Shared, path: DatabasePath, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let work = async {
        let call = DatabaseCall::read_long(&gateway, path, &head, body).await?;
        let to = wanted(asked(&head.uri)?)?;
        if let Some(response) = call.route().forward_read(&head, &call.options).await? {
            return Ok(response);
        }
        let id = call.resolved()?;
        let preview = gateway
            .node
            .preview(id, to, call.options.remaining()?)
            .await?;
        let previewed = Previewed {
            bookmark: preview.past.to_string(),
            present_bookmark: preview.present.to_string(),
            differences: preview.differences,
        };
        Ok(envelope::success(&previewed, None))
    };
    gateway.answer(Route::TimeTravel, &head, work).await
}

/// Creates a deleted database again, with its last state.
pub(crate) async fn undelete(gateway: Shared, path: DatabasePath, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let work = async {
        let call = DatabaseCall::read_long(&gateway, path, &head, body).await?;
        let UndeleteBody { new_name } = UndeleteBody::parse(call.body())?;
        if let Some(response) = call.forward_write().await? {
            return Ok(response);
        }
        // Another database may have the deleted one's name by now.
        let id = call.database.parse().or_else(|_| call.resolved())?;
        let undelete = Undelete {
            database: id,
            new_name,
            request: call.options.request,
            deadline: call.options.remaining()?,
        };
        let made =
            await_outcome(call.options.remaining()?, gateway.node.undelete(undelete)).await?;
        Ok(envelope::success(&Database::from(made), None))
    };
    gateway.answer(Route::Create, &head, work).await
}

/// Creates a database from a present or past state of another one.
pub(crate) async fn branch(gateway: Shared, path: DatabasePath, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let work = async {
        let call = DatabaseCall::read_long(&gateway, path, &head, body).await?;
        let asked = BranchBody::parse(call.body())?;
        let name = asked.name()?.to_owned();
        let at = past_state(asked.bookmark, asked.timestamp)?;
        if let Some(response) = call.forward_write().await? {
            return Ok(response);
        }
        let branch = Branch {
            source: call.resolved()?,
            at,
            name,
            request: call.options.request,
            deadline: call.options.remaining()?,
        };
        let made = await_outcome(call.options.remaining()?, gateway.node.branch(branch)).await?;
        Ok(envelope::success(&Database::from(made), None))
    };
    gateway.answer(Route::TimeTravel, &head, work).await
}

fn asked(uri: &Uri) -> Result<Asked, Failure> {
    let query = Query::<Asked>::try_from_uri(uri);
    query
        .map(|Query(asked)| asked)
        .map_err(|rejection| malformed(&rejection.body_text()))
}

/// Returns the state to restore. The request must name exactly one.
fn wanted(asked: Asked) -> Result<Past, Failure> {
    past_state(asked.bookmark, asked.timestamp)?.ok_or_else(|| {
        let reason = "a restore takes one of them, neither given";
        invalid_property("bookmark, timestamp", reason)
    })
}

/// Returns the state that the request names, if any.
fn past_state(bookmark: Option<String>, time: Option<String>) -> Result<Option<Past>, Failure> {
    match (bookmark, time) {
        (Some(text), None) => {
            let bookmark = text.parse().map_err(|error| {
                let text = format!("Invalid property: bookmark => '{text}': {error}");
                Failure::new(FailureKind::BadBookmark, text)
            });
            bookmark.map(|bookmark| Some(Past::Bookmark(bookmark)))
        }
        (None, Some(text)) => moment_ms("timestamp", &text).map(|time| Some(Past::Time(time))),
        (None, None) => Ok(None),
        (Some(_), Some(_)) => {
            let reason = "one of them names a state, both given";
            Err(invalid_property("bookmark, timestamp", reason))
        }
    }
}

/// Parses RFC 3339 or digits into milliseconds since 1970. `property` names the value in errors.
pub(crate) fn moment_ms(property: &str, text: &str) -> Result<u64, Failure> {
    let invalid = |reason: String| {
        let forms = "neither RFC 3339 with its offset nor a number";
        invalid_property(property, format!("'{text}' is {forms}: {reason}"))
    };
    if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
        let number: u64 = text.parse().map_err(|error| invalid(format!("{error}")))?;
        let factor = if text.len() == SECONDS_DIGITS {
            1000
        } else {
            1
        };
        return Ok(number * factor);
    }
    // A `+` that was not encoded arrives as a space.
    let offset = text.len().checked_sub("+hh:mm".len());
    let parsed = match offset.and_then(|at| text.split_at_checked(at)) {
        Some((time, offset)) if offset.starts_with(' ') && time.contains(':') => {
            format!("{time}+{}", &offset[1..]).parse()
        }
        _ => text.parse::<jiff::Timestamp>(),
    };
    let parsed = parsed.map_err(|error| invalid(error.to_string()))?;
    u64::try_from(parsed.as_millisecond()).map_err(|_| invalid("it is before 1970".to_owned()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn times_are_read_as_people_and_wrangler_write_them() {
        let same = [
            "1797551371000",
            "1797551371",
            "2026-12-17T23:49:31Z",
            "2026-12-17T23:49:31.000Z",
            "2026-12-18T01:49:31+02:00",
            "2026-12-18T01:49:31 02:00",
            "2026-12-17 23:49:31Z",
        ];
        for text in same {
            assert_eq!(
                moment_ms("timestamp", text).unwrap(),
                1_797_551_371_000,
                "{text}"
            );
        }
        for text in [
            "",
            "yesterday",
            "2026-12-17",
            "2026-12-17T23:49:31",
            "99999999999999999999",
        ] {
            let failure = moment_ms("timestamp", text).unwrap_err();
            assert_eq!(failure.kind, FailureKind::BadRequest);
            assert!(failure.message.contains(&format!("'{text}'")), "{failure}");
        }
    }
}
