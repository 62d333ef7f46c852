//! Builds the statements of writes to the catalogue.

use std::fmt::Display;

use tidemark_protocol::{Statement, Value};

pub(crate) fn statement<const N: usize>(sql: &str, params: [Value; N]) -> Statement {
    Statement {
        sql: sql.to_owned(),
        params: params.into(),
    }
}

pub(crate) fn text(value: impl Display) -> Value {
    Value::Text(value.to_string())
}

pub(crate) const SET_SETTING: &str = "INSERT OR REPLACE INTO settings(key, value) VALUES (?, ?)";

/// Sets the setting whose key is `kind` followed by `subject`.
pub(crate) fn set_setting(kind: &str, subject: impl Display, value: impl Display) -> Statement {
    statement(SET_SETTING, [text(format!("{kind}{subject}")), text(value)])
}

pub(crate) fn remove_setting(kind: &str, subject: impl Display) -> Statement {
    statement(
        "DELETE FROM settings WHERE key = ?",
        [text(format!("{kind}{subject}"))],
    )
}
