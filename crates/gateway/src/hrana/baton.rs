//! Batons: what a stream is between two requests, in the hands of its client.
//!
//! ```text
//! tidemark1 ' ' <bookmark, or '-'> [' ' <JSON of what the stream keeps>]
//! ```
//!
//! The whole state of a stream is in there: the newest state of the database that it saw, the texts that it stored,
//! its settings. So any node can go on with it, at any time, also after a restart, and there is nothing that could
//! expire, but for a transaction that stays open: of that the node that leads has all but the name. The bookmark has the cluster's keyed check; what else there is a client could as well say anew.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tidemark_protocol::connection::{
    ConnectionState, Counters, DEFER_FOREIGN_KEYS, FOREIGN_KEYS, QUERY_ONLY,
};
use tidemark_protocol::interactive::Mode;
use tidemark_protocol::{Bookmark, Failure, FailureKind, RequestId};

use super::refusal::refusal;
use super::savepoints::Savepoints;
use super::wire::Refusal;
use crate::limits::Limits;

const MAGIC: &str = "tidemark1";
const NOTHING_SEEN: &str = "-";
/// Texts that one stream may store. Clients count on 30 over HTTP, 100 over a WebSocket.
const TEXTS_MAX: usize = 100;
/// Bytes of all of them: they travel with each request.
const TEXT_BYTES_MAX: usize = 256 << 10;

/// Where a stream stands.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Baton {
    /// The newest state that it read or wrote.
    pub(super) seen: Option<Bookmark>,
    pub(super) kept: Kept,
}

/// What a stream keeps, beside what it saw.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(super) struct Kept {
    /// By number.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    texts: BTreeMap<i32, String>,
    /// Foreign keys are not enforced.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(super) keyless: bool,
    /// The other PRAGMAs that differ from their defaults.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    settings: BTreeMap<String, i64>,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub(super) counters: Counters,
    #[serde(default, skip_serializing_if = "Savepoints::is_empty")]
    pub(super) savepoints: Savepoints,
    /// A transaction failed and was undone, and the client has not said yet that it knows.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(super) undone: bool,
    /// The last statement has rolled its own transaction back. Clients answer its failure with a ROLLBACK, which succeeds.
    #[serde(default, skip_serializing_if = "is_false")]
    pub(super) rolled_back: bool,
    /// The transaction that stays open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) open: Option<Open>,
}

/// Its name, and how many turns it has had.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Open(pub(super) RequestId, pub(super) u32);

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it")]
fn is_false(value: &bool) -> bool {
    !value
}

fn is_zero(counters: &Counters) -> bool {
    *counters == Counters::default()
}

impl Kept {
    /// The state of the stream's connection, for the node.
    pub(super) fn connection(&self) -> ConnectionState {
        let mut settings = self.settings.clone();
        if self.keyless {
            settings.insert(FOREIGN_KEYS.to_owned(), 0);
        }
        let counters = self.counters;
        ConnectionState { counters, settings }
    }

    /// Keeps the state that the node has returned.
    pub(super) fn keep(&mut self, state: &ConnectionState) {
        self.counters = state.counters;
        self.settings.clone_from(&state.settings);
        self.keyless = self.settings.remove(FOREIGN_KEYS).is_some();
    }

    /// Whether the stream's settings let such a transaction begin.
    pub(super) fn may_begin(&self, mode: Mode) -> bool {
        mode != Mode::Write || !self.settings.contains_key(QUERY_ONLY)
    }

    /// Forgets what ends with a transaction.
    pub(super) fn end_transaction(&mut self) {
        self.settings.remove(DEFER_FOREIGN_KEYS);
        self.savepoints = Savepoints::default();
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

/// Refuses a request that is too large with its stored texts written out: a short one can name a long text many times.
pub(super) fn check_expanded(bytes: usize, limits: &Limits) -> Result<(), Refusal> {
    let max = limits.body_bytes_max;
    if bytes <= max {
        return Ok(());
    }
    let text =
        format!("with its stored texts the request has {bytes} bytes or more, the limit is {max}");
    Err(refusal("SQLITE_TOOBIG", text))
}

pub(super) fn write(seen: Option<&Bookmark>, kept: &Kept) -> String {
    let seen = seen.map_or_else(|| NOTHING_SEEN.to_owned(), Bookmark::to_string);
    if *kept == Kept::default() {
        return format!("{MAGIC} {seen}");
    }
    let kept = serde_json::to_string(kept).expect("plain data");
    format!("{MAGIC} {seen} {kept}")
}

/// What a baton says. One that this did not write is refused, as its client expects.
pub(super) fn read(baton: &str) -> Result<Baton, Failure> {
    let parts = || {
        let rest = baton.strip_prefix(MAGIC)?.strip_prefix(' ')?;
        let (seen, kept) = match rest.split_once(' ') {
            Some((seen, kept)) => (seen, serde_json::from_str(kept).ok()?),
            None => (rest, Kept::default()),
        };
        let seen = match seen {
            NOTHING_SEEN => None,
            bookmark => Some(bookmark.parse().ok()?),
        };
        Some(Baton { seen, kept })
    };
    parts().ok_or_else(|| Failure::new(FailureKind::BadRequest, "Received an invalid baton"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_baton_says_what_was_written() {
        let seen = "00000001-00000000-00000007-0123456789abcdef0123456789abcdef01234567";
        let seen: Option<Bookmark> = seen.parse().ok();
        let mut kept = Kept::default();
        for (seen, kept) in [(None, kept.clone()), (seen, kept.clone())] {
            assert_eq!(read(&write(seen.as_ref(), &kept)), Ok(Baton { seen, kept }));
        }
        kept.store(7, "SELECT ' '").unwrap();
        kept.keyless = true;
        kept.open = Some(Open(RequestId::from_bytes([7; 16]), 3));
        assert_eq!(read(&write(None, &kept)), Ok(Baton { seen: None, kept }));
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
        let mut kept = Kept::default();
        for number in 0..100 {
            kept.store(number, "SELECT 1").unwrap();
        }
        kept.store(0, "SELECT 2").unwrap();
        assert_eq!(kept.text(0).unwrap(), "SELECT 2");
        let code = |refused: Result<(), Refusal>| refused.unwrap_err().code;
        assert_eq!(code(kept.store(100, "SELECT 1")), "SQL_STORE_TOO_MANY");
        let long = " ".repeat(TEXT_BYTES_MAX);
        assert_eq!(code(kept.store(0, &long)), "SQL_STORE_TOO_LARGE");
        kept.forget(1);
        assert_eq!(kept.text(1).unwrap_err().code, "SQL_NOT_FOUND");
    }
}
