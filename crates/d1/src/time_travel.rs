//! Time travel: finds the bookmark of a past state, restores it, or creates a database from it. Only the leader can do
//! this, and other nodes forward.

pub(crate) mod compare;
mod memory;
pub(crate) mod revert;
pub(crate) mod search;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tidemark_gateway::http::envelope;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::sql_request::{ProbeOutcome, probe};
use tidemark_host::budget::Work;
use tidemark_protocol::d1::{BranchBody, UndeleteBody, invalid_property};
use tidemark_protocol::difference::RestoreChanges;
use tidemark_protocol::node::{HistoryEntry, HistoryList, HistoryQuery, Moment, Preview, Restored};
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{
    Bookmark, DatabaseId, Failure, FailureKind, Operation, ReadContract, Right,
};
use tidemark_router::forwarder::Effect;
use tidemark_router::{Access, Attempt};

use super::databases::{flag, info_response, number};
use super::once::{RequestKind, once};
use crate::call::{Call, DatabaseCall, Reply};

const HISTORY_LIMIT_DEFAULT: u64 = 20;
const HISTORY_LIMIT_MAX: u64 = 1000;

/// Parameters that select a past state. They are kept as text, so that invalid ones get our own error messages.
#[derive(Deserialize)]
struct Parameters {
    timestamp: Option<String>,
    bookmark: Option<String>,
    if_bookmark: Option<String>,
    limit: Option<String>,
    schema: Option<String>,
}

#[derive(Serialize)]
struct BookmarkBody {
    bookmark: String,
}

/// The response to a restore, with D1's fields.
#[derive(Serialize)]
struct RestoreResult {
    bookmark: String,
    previous_bookmark: String,
    message: String,
}

/// Returns the leader's newest acknowledged state, or the state at a given moment.
pub(crate) async fn bookmark(call: Call<'_>, _: Body) -> Reply {
    let database = call.database()?;
    let asked: Parameters = call.parameters()?;
    let bookmark = asked.bookmark.filter(|_| asked.timestamp.is_none());
    match past_state(bookmark, asked.timestamp)? {
        None => current_bookmark(call, database).await,
        Some(moment) => past_bookmark(call, database, moment).await,
    }
}

async fn current_bookmark(call: Call<'_>, database: &str) -> Reply {
    let (gateway, caller, head) = (call.gateway, call.caller, call.head);
    let options = RequestOptions {
        read: ReadContract::FirstPrimary,
        ..RequestOptions::read(&head.headers)?
    };
    let body = Bytes::new();
    let effect = Effect::Reads;
    match probe(gateway, caller, head, &body, database, effect, &options).await? {
        ProbeOutcome::Forwarded(response) => Ok(response),
        ProbeOutcome::Here(_, bookmark) => Ok(bookmark_response(&bookmark)),
    }
}

async fn past_bookmark(call: Call<'_>, database: &str, moment: Moment) -> Reply {
    let (gateway, caller, head) = (call.gateway, call.caller, call.head);
    let options = RequestOptions::read(&head.headers)?;
    let find = |options| async move {
        let id = caller.require_id(database, &options)?;
        let found = caller.ask(Operation::BookmarkAt(id, moment), &options);
        Ok(bookmark_response(&found.await?))
    };
    let (route, body) = (gateway.route(caller, Some(database)), Bytes::new());
    route
        .at_leader(head, &body, Effect::Reads, &options, find)
        .await
}

fn bookmark_response(bookmark: &Bookmark) -> Response {
    let bookmark = bookmark.to_string();
    envelope::success(&BookmarkBody { bookmark }, None)
}

/// Lists the transactions of a database, newest first.
pub(crate) async fn history(call: Call<'_>, body: Body) -> Reply {
    let call = &DatabaseCall::read_long(call, body).await?;
    let asked: Parameters = call.parameters()?;
    let limit = asked.limit.as_deref();
    let limit = number("limit", limit, HISTORY_LIMIT_DEFAULT, HISTORY_LIMIT_MAX)?;
    let query = HistoryQuery {
        until: past_state(asked.bookmark, asked.timestamp)?,
        schema_only: flag("schema", asked.schema.as_deref())?,
        limit: limit.try_into().unwrap_or(usize::MAX),
    };
    call.at_leader(Effect::Reads, |options| async move {
        let database = call.require_id(&options)?;
        let history = Operation::History(database, query);
        let HistoryList { entries, .. } = call.caller.ask(history, &options).await?;
        let mut memory = memory::for_answer(call.gateway, database, Work::HISTORY);
        memory.grow(entries.iter().map(HistoryEntry::memory_bytes).sum())?;
        memory::success(entries, memory)
    })
    .await
}

/// Restores a past state of a database, as a new write.
pub(crate) async fn restore(call: Call<'_>, body: Body) -> Reply {
    restore_with(call, body, false).await
}

/// Restores only if nothing was written since a bookmark. It is a route of its own, because an older leader would ignore the condition.
pub(crate) async fn restore_if(call: Call<'_>, body: Body) -> Reply {
    restore_with(call, body, true).await
}

async fn restore_with(call: Call<'_>, body: Body, has_condition: bool) -> Reply {
    let caller = call.caller;
    let call = &DatabaseCall::read_open_ended(call, body).await?;
    let mut asked: Parameters = call.parameters()?;
    let invalid = |text: &str| Err(invalid_property("if_bookmark", text));
    let if_newest = match (asked.if_bookmark.take(), has_condition) {
        (Some(text), true) => Some(
            text.parse()
                .map_err(|error| invalid_property("if_bookmark", error))?,
        ),
        (None, false) => None,
        (Some(_), false) => return invalid("send this request to time_travel/restore_if"),
        (None, true) => return invalid("Required"),
    };
    let to = restore_target(asked)?;
    let work = |options| async move {
        let restore = Operation::Restore(call.require_id(&options)?, to, if_newest);
        caller.change(restore, &options).await.map(restored)
    };
    let asked = RequestKind::Restore(&call.database);
    let work = |options: RequestOptions| once(caller, options.request, asked, work(options));
    call.at_leader(Effect::Writes, work).await
}

pub(super) fn restored(restored: Restored) -> Response {
    let (past, previous) = (restored.past, restored.previous);
    let message = if restored.bookmark == previous {
        format!("The database has this state already, at bookmark {previous}: nothing was changed.")
    } else {
        format!(
            "The database was restored to bookmark {past}. To undo this, restore bookmark {previous}."
        )
    };
    let done = RestoreResult {
        bookmark: restored.bookmark.to_string(),
        previous_bookmark: previous.to_string(),
        message,
    };
    envelope::success(&done, None)
}

/// What a restore would change, by type and name.
#[derive(Serialize)]
struct PreviewResult {
    bookmark: String,
    present_bookmark: String,
    #[serde(flatten)]
    changes: RestoreChanges,
}

/// Reports what a restore would change, and changes nothing.
pub(crate) async fn preview(call: Call<'_>, body: Body) -> Reply {
    let call = &DatabaseCall::read_open_ended(call, body).await?;
    let to = restore_target(call.parameters()?)?;
    call.at_leader(Effect::Reads, |options| async move {
        let database = call.require_id(&options)?;
        let preview = Operation::Preview(database, to);
        let preview: Preview = call.caller.ask(preview, &options).await?;
        let previewed = PreviewResult {
            bookmark: preview.past.to_string(),
            present_bookmark: preview.present.to_string(),
            changes: preview.changes,
        };
        let memory = memory::for_answer(call.gateway, database, Work::COMPARISON);
        memory::success(previewed, memory)
    })
    .await
}

/// Creates a deleted database again, with its last state.
pub(crate) async fn undelete(call: Call<'_>, body: Body) -> Reply {
    let (gateway, caller) = (call.gateway, call.caller);
    let mut call = DatabaseCall::read_open_ended(call, body).await?;
    let UndeleteBody { new_name } = UndeleteBody::parse(call.body())?;
    // The answer does not tell which database was undeleted, so the digest must.
    let content = ("undelete", &call.database, &new_name);
    call.options.request = call.options.request.map(|it| it.for_content(&content));
    // Any leader can find the cell in which the database was deleted.
    let route = match call.options.forwarded {
        true => gateway.route(caller, None),
        false => gateway.route_to(caller, CellId::HOME),
    };
    let former_name = Some(&call.database).filter(|it| it.parse::<DatabaseId>().is_err());
    let asked = RequestKind::Undelete(new_name.as_ref().or(former_name).map(String::as_str));
    let work = |options: RequestOptions| {
        let work = undelete_here(&call, new_name.clone(), options);
        once(caller, options.request, asked, work)
    };
    route
        .at_leader(call.head, call.body(), Effect::Writes, &call.options, work)
        .await
}

async fn undelete_here(
    call: &DatabaseCall<'_>,
    new_name: Option<String>,
    options: RequestOptions,
) -> Result<Attempt<Response>, Failure> {
    let (caller, directory) = (call.caller, &call.gateway.directory);
    let found = caller.resolve_deleted(&call.database, &options).await;
    if directory.has_cells() {
        let mut cell = match &found {
            Ok(database) => {
                caller.check(*database, Right::Administer)?;
                directory
                    .locate_deleted(*database, options.deadline)
                    .await?
            }
            Err(failure) if failure.kind == FailureKind::NoDatabase => None,
            Err(failure) => return Err(failure.clone()),
        };
        caller.check_not_refused()?;
        if cell.is_none() {
            // If the database is not deleted, route to its cell, which describes it.
            cell = call
                .route()
                .listing(options.deadline)
                .await?
                .map(|it| it.cell);
        }
        if let Some(cell) = cell.filter(|cell| *cell != directory.own()) {
            if directory.is_removed(cell) {
                let text = format!(
                    "The history of database {} was in cell {cell}, which was removed",
                    call.database
                );
                return Err(Failure::new(FailureKind::NoDatabase, text));
            }
            return Ok(Attempt::InCell(cell));
        }
    }
    options.remaining()?;
    let database = found.as_ref().ok().copied();
    let undelete = async {
        caller
            .change(Operation::Undelete(found?, new_name), &options)
            .await
    };
    let undeleted = undelete.await;
    let is_unknown = |it: &Failure| it.kind == FailureKind::NoDatabase;
    if directory.has_cells() && undeleted.as_ref().is_err_and(is_unknown) {
        check_home_is_current(call, database, &options).await?;
    }
    Ok(info_response(undeleted?).into())
}

/// Fails if a database that this cell cannot undelete may have been deleted in another cell. The home cell is notified of moves and
/// deletions asynchronously, so its registry may be stale or change at any time.
async fn check_home_is_current(
    call: &DatabaseCall<'_>,
    database: Option<DatabaseId>,
    options: &RequestOptions,
) -> Result<(), Failure> {
    let (directory, deadline) = (&call.gateway.directory, options.deadline);
    let mut cell = directory.locate(&call.database, deadline).await?;
    if let (None, Some(database)) = (cell, database) {
        let deleted_in = directory.locate_deleted(database, deadline).await?;
        cell = deleted_in.filter(|cell| *cell != directory.own());
    }
    let Some(cell) = cell.filter(|cell| !directory.is_removed(*cell)) else {
        return Ok(());
    };
    Err(Failure::unavailable(format!(
        "database {} was not undeleted, because the home cell last knew it in cell {cell} and has yet to hear of its deletion: \
         try again",
        call.database
    )))
}

/// Creates a database from a present or past state of another one.
pub(crate) async fn branch(call: Call<'_>, body: Body) -> Reply {
    let caller = call.caller;
    let call = &DatabaseCall::read_open_ended(call, body).await?;
    let asked = BranchBody::parse(call.body())?;
    let name = &asked.name()?.to_owned();
    let at = past_state(asked.bookmark, asked.timestamp)?;
    let work = |options| async move {
        let branch = Operation::Branch(call.require_id(&options)?, at, name.clone());
        caller.change(branch, &options).await.map(info_response)
    };
    let work = |mut options: RequestOptions| {
        // A retry may give the parent's UUID instead of its name. That has no name once it is gone.
        let names = &call.gateway.names;
        let known = names.resolve(&call.database).and_then(|it| names.name(it));
        let is_name = call.database.parse::<DatabaseId>().is_err();
        let parent = known.or_else(|| is_name.then(|| call.database.clone()));
        options.request = options.request.map(|id| match &parent {
            Some(parent) => id.for_content(&(id.digest(), parent)),
            None => id.with_digest(0),
        });
        let asked = RequestKind::Create(name);
        once(caller, options.request, asked, work(options))
    };
    call.at_leader(Effect::Writes, work).await
}

/// Returns the state to restore. The request must name exactly one.
fn restore_target(asked: Parameters) -> Result<Moment, Failure> {
    past_state(asked.bookmark, asked.timestamp)?.ok_or_else(|| {
        let reason = "a restore takes one of them, neither given";
        invalid_property("bookmark, timestamp", reason)
    })
}

/// Returns the state that the request names, if any.
fn past_state(bookmark: Option<String>, time: Option<String>) -> Result<Option<Moment>, Failure> {
    match (bookmark, time) {
        (Some(text), None) => {
            // Digits alone are more likely a part of a bookmark than a time.
            let is_digits = text.bytes().all(|byte| byte.is_ascii_digit());
            let moment = text.parse::<Moment>().ok().filter(|_| !is_digits);
            let moment = moment.map_or_else(|| text.parse().map(Moment::Bookmark), Ok);
            moment.map(Some).map_err(|error| {
                let text = format!("Invalid property: bookmark => '{text}': {error}");
                Failure::new(FailureKind::BadBookmark, text)
            })
        }
        (None, Some(text)) => moment("timestamp", &text).map(Some),
        (None, None) => Ok(None),
        (Some(_), Some(_)) => {
            let reason = "one of them names a state, both given";
            Err(invalid_property("bookmark, timestamp", reason))
        }
    }
}

/// Reads a number from 0 to `max` from the query string. It is 0 if it is missing.
fn count(property: &str, text: Option<&str>, max: usize) -> Result<usize, Failure> {
    let text = text.unwrap_or("0");
    let invalid = || {
        invalid_property(
            property,
            format!("'{text}' is not a number from 0 to {max}"),
        )
    };
    text.parse()
        .ok()
        .filter(|it| *it <= max)
        .ok_or_else(invalid)
}

/// Parses a moment. `property` names the value in errors.
pub(crate) fn moment(property: &str, text: &str) -> Result<Moment, Failure> {
    text.parse::<Moment>()
        .map_err(|error| invalid_property(property, error))
}
