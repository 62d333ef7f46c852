//! Builds the statements of writes to the catalogue.

use std::fmt::Display;

use tidemark_protocol::{Failure, LocalId, Statement, Value};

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
