//! Time travel: naming the state that a database was in at some time, going back to it, and making another database out
//! of it. The leader knows; every node passes such a request on to it.

use std::sync::Arc;

use axum::extract::{Query, Request, State};
use axum::http::Uri;
use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidemark_protocol::d1::{BranchBody, Database, UndeleteBody};
use tidemark_protocol::node::{Branch, Difference, Past, Restore, Undelete};
use tidemark_protocol::render::RowShape;
use tidemark_protocol::{Bookmark, Failure, FailureKind, ReadContract};

use crate::ask::Ask;
use crate::call::Call;
use crate::envelope;
use crate::forward::Effect;
use crate::gateway::Gateway;
use crate::handover::settled;
use crate::metrics::Route;
use crate::names::{self, DatabasePath, resolved};
use crate::primary::{Primary, ask_primary};
use crate::query::{Job, Ran, any_read};

/// Digits of a time in seconds. With any other number of them it is in milliseconds: so does wrangler take it.
const SECONDS_DIGITS: usize = 10;

/// What names a state, in the query string or in a body. As text, so that what is wrong is refused in our own words.
#[derive(Deserialize)]
struct Asked {
    timestamp: Option<String>,
    bookmark: Option<String>,
}

#[derive(Serialize)]
struct Named {
    bookmark: String,
}

/// Fields as in D1.
#[derive(Serialize)]
struct Done {
    bookmark: String,
    previous_bookmark: String,
    message: String,
}

/// The newest state that was acknowledged, by the primary's word, or the newest at some time.
pub(crate) async fn bookmark(
    State(gateway): State<Arc<Gateway>>,
    path: DatabasePath,
    request: Request,
) -> Response {
    let (head, _) = request.into_parts();
    let work = async {
        let database = names::database(path)?;
        match asked(&head.uri)?.timestamp {
            None => present(&gateway, &head, &database).await,
            Some(text) => past(&gateway, &head, &database, moment_ms("timestamp", &text)?).await,
        }
    };
    gateway.answer(Route::TimeTravel, &head, work).await
}

async fn present(gateway: &Gateway, head: &Parts, database: &str) -> Result<Response, Failure> {
    let ask = Ask {
        read: ReadContract::FirstPrimary,
        ..Ask::read(&head.headers)?
    };
    let job = Job {
        head,
        body: &Bytes::new(),
        ask: &ask,
        database,
        effect: Effect::Looks,
        shape: RowShape::Arrays.into(),
        parse: any_read,
    };
    match job.run(gateway).await? {
        Ran::Elsewhere(response) => Ok(response),
        Ran::Misshaped(failure, _) => Err(failure),
        Ran::Here(answer) => Ok(named(&answer.bookmark)),
    }
}

async fn past(
    gateway: &Gateway,
    head: &Parts,
    database: &str,
    time_ms: u64,
) -> Result<Response, Failure> {
    let ask = Ask::read(&head.headers)?;
    match ask_primary(gateway, head, &ask).await? {
        Primary::Said(response) => return Ok(response),
        Primary::Gone(failure) => return Err(failure),
        Primary::Here => {}
    }
    let id = resolved(&gateway.node, database)?;
    let found = gateway.node.bookmark_at(id, time_ms, ask.remaining()?);
    Ok(named(&found.await?))
}

fn named(bookmark: &Bookmark) -> Response {
    let bookmark = bookmark.to_string();
    envelope::success(&Named { bookmark }, None)
}

/// Brings a database back to what it was, as one more write.
pub(crate) async fn restore(
    State(gateway): State<Arc<Gateway>>,
    path: DatabasePath,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let work = async {
        let call = Call::read_long(&gateway, path, &head, body).await?;
        let to = wanted(asked(&head.uri)?)?;
        if let Some(response) = call.at_primary().await? {
            return Ok(response);
        }
        let restore = Restore {
            database: call.resolved()?,
            to,
            request: call.ask.request,
            deadline: call.ask.remaining()?,
        };
        let restored = settled(call.ask.remaining()?, gateway.node.restore(restore)).await?;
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

/// Says what a restore would change, and changes nothing.
pub(crate) async fn preview(
    State(gateway): State<Arc<Gateway>>,
    path: DatabasePath,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let work = async {
        let call = Call::read_long(&gateway, path, &head, body).await?;
        let to = wanted(asked(&head.uri)?)?;
        match ask_primary(&gateway, &head, &call.ask).await? {
            Primary::Said(response) => return Ok(response),
            Primary::Gone(failure) => return Err(failure),
            Primary::Here => {}
        }
        let id = call.resolved()?;
        let preview = gateway.node.preview(id, to, call.ask.remaining()?).await?;
        let previewed = Previewed {
            bookmark: preview.past.to_string(),
            present_bookmark: preview.present.to_string(),
            differences: preview.differences,
        };
        Ok(envelope::success(&previewed, None))
    };
    gateway.answer(Route::TimeTravel, &head, work).await
}

/// Makes a deleted database again, as it was in the end.
pub(crate) async fn undelete(
    State(gateway): State<Arc<Gateway>>,
    path: DatabasePath,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let work = async {
        let call = Call::read_long(&gateway, path, &head, body).await?;
        let UndeleteBody { new_name } = UndeleteBody::parse(call.body())?;
        if let Some(response) = call.at_primary().await? {
            return Ok(response);
        }
        // The name of a deleted database may be another's by now.
        let id = call.database.parse().or_else(|_| call.resolved())?;
        let undelete = Undelete {
            database: id,
            new_name,
            request: call.ask.request,
            deadline: call.ask.remaining()?,
        };
        let made = settled(call.ask.remaining()?, gateway.node.undelete(undelete)).await?;
        Ok(envelope::success(&Database::from(made), None))
    };
    gateway.answer(Route::Create, &head, work).await
}

/// Makes a database that begins with what another one holds, or held.
pub(crate) async fn branch(
    State(gateway): State<Arc<Gateway>>,
    path: DatabasePath,
    request: Request,
) -> Response {
    let (head, body) = request.into_parts();
    let work = async {
        let call = Call::read_long(&gateway, path, &head, body).await?;
        let asked = BranchBody::parse(call.body())?;
        let name = asked.name()?.to_owned();
        let BranchBody {
            bookmark,
            timestamp,
            name: _,
        } = asked;
        let at = past_state(Asked {
            timestamp,
            bookmark,
        })?;
        if let Some(response) = call.at_primary().await? {
            return Ok(response);
        }
        let branch = Branch {
            source: call.resolved()?,
            at,
            name,
            request: call.ask.request,
            deadline: call.ask.remaining()?,
        };
        let made = settled(call.ask.remaining()?, gateway.node.branch(branch)).await?;
        Ok(envelope::success(&Database::from(made), None))
    };
    gateway.answer(Route::TimeTravel, &head, work).await
}

fn asked(uri: &Uri) -> Result<Asked, Failure> {
    let query = Query::<Asked>::try_from_uri(uri);
    query.map(|Query(asked)| asked).map_err(|rejection| {
        let text = format!("The request is malformed: {}", rejection.body_text());
        Failure::new(FailureKind::BadRequest, text)
    })
}

/// The state to go back to: a restore names exactly one.
fn wanted(asked: Asked) -> Result<Past, Failure> {
    past_state(asked)?.ok_or_else(|| {
        let text =
            "Invalid property: bookmark, timestamp => a restore takes one of them, neither given";
        Failure::new(FailureKind::BadRequest, text)
    })
}

/// The state that is named, if one is.
fn past_state(asked: Asked) -> Result<Option<Past>, Failure> {
    match (asked.bookmark, asked.timestamp) {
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
            let text =
                "Invalid property: bookmark, timestamp => one of them names a state, both given";
            Err(Failure::new(FailureKind::BadRequest, text))
        }
    }
}

/// A time in milliseconds since 1970: RFC 3339, or digits. `property`: what the request calls it.
pub(crate) fn moment_ms(property: &str, text: &str) -> Result<u64, Failure> {
    let invalid = |reason: String| {
        let text = format!(
            "Invalid property: {property} => '{text}' is neither RFC 3339 with its offset nor a number: {reason}"
        );
        Failure::new(FailureKind::BadRequest, text)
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
