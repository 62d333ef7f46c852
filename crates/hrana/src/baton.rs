//! The baton: a string that a Hrana client sends back with its next request to continue a *stream* (a logical SQL connection).
//!
//! ```text
//! tidemark1 ' ' <bookmark, or '-'> [' ' <JSON of the stream's state>]
//! ```
//!
//! It holds the stream's whole state: its latest bookmark, stored SQL texts and settings. So any node can continue the stream at any
//! time, even after a restart, and nothing expires. The exception is an open transaction, which lives at the leader: the baton has
//! only its id and sequence number. The bookmark is signed with the cluster's key. The other parts are not, since a client could set
//! them by ordinary requests anyway.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidemark_gateway::Limits;
use tidemark_protocol::connection_state::{
    ConnectionState, Counters, DEFER_FOREIGN_KEYS, FOREIGN_KEYS, QUERY_ONLY,
};
use tidemark_protocol::interactive::Mode;
use tidemark_protocol::{Bookmark, Failure, RequestId};

use super::refusal::refusal;
use super::savepoints::Savepoints;
use super::wire::Refusal;

const MAGIC: &str = "tidemark1";
const NO_BOOKMARK: &str = "-";
/// The maximum number of SQL texts that a stream may store. Clients rely on 30 over HTTP, 100 over a WebSocket.
const TEXTS_MAX: usize = 100;
/// The maximum total size of the stored SQL texts, which travel in the baton with each request.
const TEXT_BYTES_MAX: usize = 256 << 10;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Baton {
    /// The bookmark of the newest database state that the stream read or wrote.
    pub(super) seen: Option<Bookmark>,
    pub(super) state: StreamState,
}

/// What a stream keeps besides its bookmark.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct StreamState {
    /// The SQL texts that the client has stored, by id.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) texts: BTreeMap<i32, String>,
    /// Foreign keys are not enforced.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) keyless: bool,
    /// The other PRAGMAs that differ from their defaults.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    settings: BTreeMap<String, i64>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) counters: Counters,
    #[serde(default, skip_serializing_if = "Savepoints::is_empty")]
    pub(super) savepoints: Savepoints,
    /// A transaction failed and was rolled back, and the client has not acknowledged that yet.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) undone: bool,
    /// The last statement failed and rolled back its transaction. The ROLLBACK that clients send next must still succeed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(super) rolled_back: bool,
    /// The interactive transaction, if one is open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) open: Option<Open>,
    /// How to restart the open transaction. Cleared when it first reads or writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) unused: Option<Restartable>,
}

/// The steps of a transaction that has not yet read or written. Any leader can replay them.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Restartable {
    pub(super) mode: Mode,
    /// The savepoint statements so far, one per step.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) savepoints: Vec<String>,
}

/// The id of an interactive transaction, and the number of steps that it has taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Open(pub(super) RequestId, pub(super) u32);

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl StreamState {
    /// The state of the stream's connection, for the node.
    pub(super) fn connection(&self) -> ConnectionState {
        let mut settings = self.settings.clone();
        if self.keyless {
            settings.insert(FOREIGN_KEYS.to_owned(), 0);
        }
        ConnectionState {
            counters: self.counters,
            settings,
            token: None,
        }
    }

    /// Stores the connection's counters and PRAGMA settings that the node returned with a result.
    pub(super) fn keep(&mut self, state: &ConnectionState) {
        self.counters = state.counters;
        self.settings.clone_from(&state.settings);
        self.keyless = self.settings.remove(FOREIGN_KEYS).is_some();
    }

    /// Whether a transaction may begin in `mode`. `PRAGMA query_only` forbids write transactions.
    pub(super) fn may_begin(&self, mode: Mode) -> bool {
        mode != Mode::Write || !self.settings.contains_key(QUERY_ONLY)
    }

    /// Clears the state that lasts only for one transaction.
    pub(super) fn end_transaction(&mut self) {
        self.settings.remove(DEFER_FOREIGN_KEYS);
        self.savepoints = Savepoints::default();
        self.unused = None;
    }

    pub(super) fn text(&self, number: i32) -> Result<&str, Refusal> {
        stored(&self.texts, number)
    }

    pub(super) fn store(&mut self, number: i32, text: &str) -> Result<(), Refusal> {
        store(
            &mut self.texts,
            number,
            text.to_owned(),
            (TEXTS_MAX, TEXT_BYTES_MAX),
        )
    }

    pub(super) fn forget(&mut self, number: i32) {
        self.texts.remove(&number);
    }
}

pub(super) fn stored(texts: &BTreeMap<i32, String>, number: i32) -> Result<&str, Refusal> {
    texts.get(&number).map(String::as_str).ok_or_else(|| {
        let text = format!("the stream has no SQL text with number {number}");
        refusal("SQL_NOT_FOUND", text)
    })
}

pub(super) fn store(
    texts: &mut BTreeMap<i32, String>,
    number: i32,
    text: String,
    (count_max, bytes_max): (usize, usize),
) -> Result<(), Refusal> {
    let others = texts.iter().filter(|(known, _)| **known != number);
    let (count, bytes) = others.fold((1, text.len()), |(count, bytes), (_, text)| {
        (count + 1, bytes + text.len())
    });
    if count > count_max {
        let text = format!("a stream may store {count_max} texts of SQL");
        return Err(refusal("SQL_STORE_TOO_MANY", text));
    }
    if bytes > bytes_max {
        let text = format!("a stream may store {bytes_max} bytes of SQL, it would be {bytes}");
        return Err(refusal("SQL_STORE_TOO_LARGE", text));
    }
    texts.insert(number, text);
    Ok(())
}

/// Refuses a request that is too large once its stored SQL is expanded: it can reference a long text many times.
pub(super) fn check_expanded(bytes: usize, limits: &Limits) -> Result<(), Refusal> {
    let max = limits.body_bytes_max;
    if bytes <= max {
        return Ok(());
    }
    let text =
        format!("with its stored texts the request has {bytes} bytes or more, the limit is {max}");
    Err(refusal("SQLITE_TOOBIG", text))
}

pub(super) fn write(seen: Option<&Bookmark>, state: &StreamState) -> String {
    let seen = seen.map_or_else(|| NO_BOOKMARK.to_owned(), Bookmark::to_string);
    if *state == StreamState::default() {
        return format!("{MAGIC} {seen}");
    }
    let state = serde_json::to_string(state).expect("plain data");
    format!("{MAGIC} {seen} {state}")
}

/// Parses a baton. An invalid one gets the error message that libSQL's clients expect.
pub(super) fn read(baton: &str) -> Result<Baton, Failure> {
    let parts = || {
        let rest = baton.strip_prefix(MAGIC)?.strip_prefix(' ')?;
        let (seen, state) = match rest.split_once(' ') {
            Some((seen, state)) => (seen, serde_json::from_str(state).ok()?),
            None => (rest, StreamState::default()),
        };
        let seen = match seen {
            NO_BOOKMARK => None,
            bookmark => Some(bookmark.parse().ok()?),
        };
        Some(Baton { seen, state })
    };
    parts().ok_or_else(|| Failure::bad_request("Received an invalid baton"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_baton_says_what_was_written() {
        let seen = "00000001-00000000-00000007-0123456789abcdef0123456789abcdef01234567";
        let seen: Option<Bookmark> = seen.parse().ok();
        let mut state = StreamState::default();
        for (seen, state) in [(None, state.clone()), (seen, state.clone())] {
            assert_eq!(
                read(&write(seen.as_ref(), &state)),
                Ok(Baton { seen, state })
            );
        }
        state.store(7, "SELECT ' '").unwrap();
        state.keyless = true;
        state.open = Some(Open(RequestId::from_bytes([7; 16]), 3));
        assert_eq!(read(&write(None, &state)), Ok(Baton { seen: None, state }));
    }

    #[test]
    fn foreign_batons_are_refused() {
        for foreign in ["", "AAAA", "tidemark1", "tidemark1 x", "tidemark1 - {"] {
            let failure = read(foreign).unwrap_err();
            assert_eq!(failure.message, "Received an invalid baton", "{foreign}");
        }
    }

    #[test]
    fn stored_texts_have_bounds() {
        let mut state = StreamState::default();
        for number in 0..100 {
            state.store(number, "SELECT 1").unwrap();
        }
        state.store(0, "SELECT 2").unwrap();
        assert_eq!(state.text(0).unwrap(), "SELECT 2");
        let code = |refused: Result<(), Refusal>| refused.unwrap_err().code;
        assert_eq!(code(state.store(100, "SELECT 1")), "SQL_STORE_TOO_MANY");
        let long = " ".repeat(TEXT_BYTES_MAX);
        assert_eq!(code(state.store(0, &long)), "SQL_STORE_TOO_LARGE");
        state.forget(1);
        assert_eq!(state.text(1).unwrap_err().code, "SQL_NOT_FOUND");
    }
}
