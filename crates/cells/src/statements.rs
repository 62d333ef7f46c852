//! Builds the statements of writes to the catalogue.

use std::fmt::Display;

use serde::Serialize;
use tidemark_protocol::catalogue::{CELL, REVOKED};
use tidemark_protocol::node::RevokedToken;
use tidemark_protocol::placement::CellEntry;
use tidemark_protocol::{Failure, LocalId, RequestId, Statement, Value};

/// The prefix of the settings that have the newest epoch in which a cell is known to have reported.
pub(crate) const REPORTED: &str = "reported/";
/// The prefix of the settings that have the epoch of a cell's last rejoin.
pub(crate) const FENCED: &str = "fenced/";
/// The prefix of the home's settings for cells that were removed as lost, until the others have dealt with that.
pub(crate) const LOST: &str = "lost/";

pub fn statement<const N: usize>(sql: &str, params: [Value; N]) -> Statement {
    Statement {
        sql: sql.to_owned(),
        params: params.into(),
    }
}

pub fn text(value: impl Display) -> Value {
    Value::Text(value.to_string())
}

pub const SET_SETTING: &str = "INSERT OR REPLACE INTO settings(key, value) VALUES (?, ?)";

/// Sets the setting whose key is `kind` followed by `subject`.
pub fn set_setting(kind: &str, subject: impl Display, value: impl Display) -> Statement {
    statement(SET_SETTING, [text(format!("{kind}{subject}")), text(value)])
}

pub fn remove_setting(kind: &str, subject: impl Display) -> Statement {
    statement(
        "DELETE FROM settings WHERE key = ?",
        [text(format!("{kind}{subject}"))],
    )
}

/// Returns a statement that fails its transaction unless `query` has a row. [`is_unmet`] recognizes that failure.
pub fn require(query: &str, parameter: Value) -> Statement {
    let sql = format!("INSERT INTO settings(key, value) SELECT NULL, 0 WHERE NOT EXISTS ({query})");
    statement(&sql, [parameter])
}

/// Requires that the database of this local id has its name: it is neither deleted nor given to another cell.
pub fn require_owned(database: LocalId) -> Statement {
    let query = "SELECT 1 FROM databases WHERE uuid = ? AND name GLOB '[^!/]*'";
    require(query, text(database))
}

pub fn is_unmet(failure: &Failure) -> bool {
    let text = "NOT NULL constraint failed: settings.key";
    failure.message.starts_with(text)
}

/// Numbers beyond SQLite's range become its largest.
pub fn integer(number: u64) -> Value {
    Value::Integer(number.try_into().unwrap_or(i64::MAX))
}

pub(crate) fn json(value: &impl Serialize) -> Value {
    Value::Text(serde_json::to_string(value).expect("plain fields"))
}

pub(crate) fn set_cell(entry: &CellEntry) -> Statement {
    statement(
        SET_SETTING,
        [text(format!("{CELL}{}", entry.id)), json(entry)],
    )
}

/// Returns the statement that records a revoked token.
pub fn set_revoked(token: &RevokedToken) -> Statement {
    let key = text(format!("{REVOKED}{}", token.id));
    statement(SET_SETTING, [key, integer(token.expires.unwrap_or(0))])
}

/// Returns request ids as one blob.
pub(crate) fn pack_requests(requests: &[RequestId]) -> Value {
    Value::Blob(requests.iter().flat_map(|it| it.to_bytes()).collect())
}

pub(crate) fn unpack_requests(blob: &[u8]) -> Vec<RequestId> {
    let ids = blob.as_chunks().0.iter().copied();
    ids.map(RequestId::from_bytes).collect()
}
