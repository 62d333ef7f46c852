//! Builds statements and their parameters, and reads the values of rows.

use std::fmt::Display;

use serde::Serialize;
use tidemark_protocol::{RequestId, Statement, Value};

pub fn statement<const N: usize>(sql: &str, params: [Value; N]) -> Statement {
    Statement {
        sql: sql.to_owned(),
        params: params.into(),
    }
}

pub fn text(value: impl Display) -> Value {
    Value::Text(value.to_string())
}

/// Converts a number to an SQL value, saturating at `i64::MAX`.
pub fn integer(number: u64) -> Value {
    Value::Integer(number.try_into().unwrap_or(i64::MAX))
}

pub(crate) fn json(value: &impl Serialize) -> Value {
    Value::Text(serde_json::to_string(value).expect("plain fields"))
}

/// Returns request ids as one blob.
pub(crate) fn pack_requests(requests: &[RequestId]) -> Value {
    Value::Blob(requests.iter().flat_map(|it| it.to_bytes()).collect())
}

pub(crate) fn unpack_requests(blob: &[u8]) -> Vec<RequestId> {
    let ids = blob.as_chunks().0.iter().copied();
    ids.map(RequestId::from_bytes).collect()
}

pub(crate) fn as_number(value: &Value) -> Option<u32> {
    match value {
        Value::Integer(number) => u32::try_from(*number).ok(),
        Value::Null | Value::Real(_) | Value::Text(_) | Value::Blob(_) => None,
    }
}

pub(crate) fn as_text(value: &Value) -> Option<String> {
    match value {
        Value::Text(text) => Some(text.clone()),
        Value::Null | Value::Integer(_) | Value::Real(_) | Value::Blob(_) => None,
    }
}

/// Returns a statement that changes nothing. Submitted as a write, it is a barrier that waits for all earlier writes.
pub fn no_op() -> Statement {
    statement("SELECT 1", [])
}
