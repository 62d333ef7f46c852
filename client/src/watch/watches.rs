//! The protocol state of one socket's watches: builds outgoing messages and applies incoming ones. No I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize as _;
use serde_json::json;
use tidemark_protocol::exact_json::{Exact, ExactJson};
use tidemark_protocol::live::{
    Answer, ClientMessage, MESSAGE_BYTES_MAX, Row, Splice, WatchMessage, apply_patch,
};
use tidemark_protocol::{Bookmark, FailureKind, Statement, Value};
use tokio::sync::watch;

use super::{Latest, LiveAnswer, has_reached};
use crate::error::Error;

/// The maximum size of SQL and parameters as JSON. It leaves room for the other fields of a message.
const QUERY_BYTES_MAX: usize = MESSAGE_BYTES_MAX - 256;

#[derive(Default)]
pub(super) struct Watches {
    entries: BTreeMap<u64, Entry>,
    /// The watches that were dropped, and that the node still has.
    dropped: Vec<u64>,
    /// The bookmark of the last `state` message.
    reached: Option<Bookmark>,
    /// The newest bookmark that the node was requested to reach.
    asked: Option<Bookmark>,
    /// Holds the reason while all answers may be old.
    stale: Option<String>,
}

#[derive(Debug)]
pub(super) struct Entry {
    statement: Statement,
    every: Option<Duration>,
    latest: watch::Sender<Latest>,
    step: WatchState,
}

/// The state of a watch on the current connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum WatchState {
    Unsent,
    /// `state` messages do not apply to the watch until one has its first answer.
    Sent,
    Answered,
    /// The node rejected the watch with a temporary error.
    Postponed,
}

impl Entry {
    pub(super) fn new(
        statement: Statement,
        every: Option<Duration>,
        latest: watch::Sender<Latest>,
    ) -> Self {
        Self {
            statement,
            every,
            latest,
            step: WatchState::Unsent,
        }
    }

    fn set_stale(&self, reason: Option<&str>) {
        let reason = reason.map(str::to_owned);
        self.latest.send_modify(|latest| latest.stale = reason);
    }
}

impl Watches {
    pub(super) fn add(&mut self, id: u64, entry: Entry) {
        let Statement { sql, params } = &entry.statement;
        let query = json!([sql, Vec::from_iter(params.iter().map(ExactJson))]);
        if query.to_string().len() > QUERY_BYTES_MAX {
            let text = format!(
                "the SQL and parameters of a live query exceed the limit of {QUERY_BYTES_MAX} bytes"
            );
            let error = Error::failed(FailureKind::TooLarge, text);
            return entry.latest.send_modify(|latest| latest.end = Some(error));
        }
        entry.set_stale(self.stale.as_deref());
        self.entries.insert(id, entry);
    }

    pub(super) fn remove(&mut self, id: u64) {
        let step = self.entries.remove(&id).map(|entry| entry.step);
        if matches!(step, Some(WatchState::Sent | WatchState::Answered)) {
            self.dropped.push(id);
        }
        // The removed watch may have carried the request to catch up to a bookmark. Clear `asked` so that it is resent.
        if step == Some(WatchState::Sent) {
            self.asked = None;
        }
    }

    /// Resets for a new connection, on which all watches must be sent again.
    pub(super) fn start_over(&mut self) {
        self.dropped.clear();
        for entry in self.entries.values_mut() {
            entry.step = WatchState::Unsent;
        }
    }

    /// Returns the messages that are due. `newest` is the session's bookmark.
    pub(super) fn outgoing(&mut self, newest: Option<Bookmark>) -> Vec<ClientMessage> {
        let dropped = self.dropped.drain(..);
        let mut messages: Vec<_> = dropped.map(|id| ClientMessage::Unwatch { id }).collect();
        for (&id, entry) in &mut self.entries {
            if entry.step == WatchState::Unsent {
                // `after` makes the node catch up to `newest`, so no `Reach` is needed. Interval queries may be too slow for that.
                (entry.step, self.asked) =
                    (WatchState::Sent, newest.filter(|_| entry.every.is_none()));
                let params = entry.statement.params.iter();
                messages.push(ClientMessage::Watch(WatchMessage {
                    id,
                    sql: entry.statement.sql.clone(),
                    params: params.map(|value| json!(ExactJson(value))).collect(),
                    after: newest,
                    etag: entry.latest.borrow().answer.as_ref().map(|(etag, _)| *etag),
                    patch: true,
                    every: entry.every.map(|time| format!("{}ms", time.as_millis())),
                    token: None,
                }));
            }
        }
        // Only one `reach` is in flight at a time. The next covers all writes made meanwhile.
        if has_reached(self.reached, self.asked) && !has_reached(self.reached, newest) {
            self.asked = newest;
            messages.extend(newest.map(|bookmark| ClientMessage::Reach { bookmark }));
        }
        messages
    }

    /// Applies a `state` message. Returns whether it is newer than the last.
    pub(super) fn apply(
        &mut self,
        bookmark: Bookmark,
        answers: Vec<Answer>,
        stale: Option<&str>,
    ) -> bool {
        let mut answers: BTreeMap<_, _> = answers.into_iter().map(|it| (it.id, it)).collect();
        for (id, entry) in &mut self.entries {
            let answer = answers.remove(id);
            if answer.is_none() && entry.step != WatchState::Answered {
                continue;
            }
            entry.step = WatchState::Answered;
            entry.latest.send_modify(|latest| {
                latest.stale = stale.map(str::to_owned);
                if let Some(answer) = answer {
                    let bookmark = answer.bookmark.unwrap_or(bookmark);
                    latest.bookmark = Some(bookmark);
                    if let Err(error) = update(latest, answer, bookmark) {
                        latest.end.get_or_insert(error);
                    }
                } else if entry.every.is_none() {
                    latest.bookmark = Some(bookmark);
                }
            });
        }
        self.stale = stale.map(str::to_owned);
        !has_reached(self.reached.replace(bookmark), Some(bookmark))
    }

    pub(super) fn set_stale(&mut self, reason: &str) {
        self.stale = Some(reason.to_owned());
        for entry in self.entries.values() {
            entry.set_stale(Some(reason));
        }
    }

    /// Handles the node's error for one watch. Returns whether it will be retried, which needs a temporary error and an earlier answer.
    pub(super) fn on_watch_error(&mut self, id: u64, error: Error) -> bool {
        // The rejected watch may have carried the request to catch up to a bookmark. Clear `asked` so that it is resent.
        self.asked = None;
        let Some(entry) = self.entries.get_mut(&id) else {
            return false;
        };
        if crate::reconnect::is_temporary(&error) && entry.latest.borrow().answer.is_some() {
            entry.step = WatchState::Postponed;
            entry.set_stale(Some(&error.to_string()));
            return true;
        }
        entry.latest.send_modify(|latest| latest.end = Some(error));
        self.entries.remove(&id);
        false
    }

    pub(super) fn retry_postponed(&mut self) {
        for entry in self.entries.values_mut() {
            if entry.step == WatchState::Postponed {
                entry.step = WatchState::Unsent;
            }
        }
    }

    pub(super) fn end(self, error: &Error) {
        for Entry { latest, .. } in self.entries.values() {
            latest.send_modify(|latest| latest.end = Some(error.clone()));
        }
    }
}

fn update(latest: &mut Latest, answer: Answer, bookmark: Bookmark) -> Result<(), Error> {
    let whole = answer.columns.zip(answer.rows);
    let new = match (answer.error, whole, answer.patch, latest.answer.take()) {
        (Some(error), ..) => Err(Error::Failed {
            kind: FailureKind::Sql,
            message: error.message,
            code: error.code,
            retry_after: None,
        }),
        (None, Some((columns, rows)), ..) => Ok(LiveAnswer {
            rows: values(rows, columns.len())?,
            columns,
            bookmark,
        }),
        (None, None, Some(patch), Some((_, Ok(mut last)))) => {
            let patch = patch.into_iter().map(|Splice { at, delete, insert }| {
                let insert = values(insert, last.columns.len())?;
                Ok(Splice { at, delete, insert })
            });
            let patch = patch.collect::<Result<_, Error>>()?;
            apply_patch(&mut last.rows, patch).map_err(|error| Error::decode(error.to_string()))?;
            Ok(last)
        }
        (None, None, None, Some((etag, last))) if etag == answer.etag => last,
        _ => return Err(Error::decode("it builds on rows that the client lacks")),
    };
    latest.answer = Some((answer.etag, new));
    Ok(())
}

fn values(rows: Vec<Row>, width: usize) -> Result<Vec<Vec<Value>>, Error> {
    let value = |json| match Exact::deserialize(json) {
        Ok(Exact(value)) => Ok(value),
        Err(error) => Err(Error::decode(format!("{error}"))),
    };
    let row = |row: Row| match row.len() {
        count if count == width => row.into_iter().map(value).collect(),
        count => Err(Error::decode(format!(
            "a row has {count} values, expected {width}"
        ))),
    };
    rows.into_iter().map(row).collect()
}
