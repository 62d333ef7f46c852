//! Builds the statements of writes to the catalogue.

use std::fmt::Display;

use tidemark_protocol::{Statement, Value};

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

/// Numbers beyond SQLite's range become its largest.
pub fn integer(number: u64) -> Value {
    Value::Integer(number.try_into().unwrap_or(i64::MAX))
}
