//! The messages of a Hrana stream, the protocol of libSQL's clients.

use std::time::Duration;

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};
use tidemark_protocol::{FailureKind, RequestId, Value};
use tokio::runtime::Handle;

use crate::answer::{Meta, RawResult};
use crate::error::Error;
use crate::target::Target;

/// Blobs come without padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The body of a request that continues the stream of `baton`, or begins one.
pub(crate) fn body(baton: Option<&str>, requests: &[Json]) -> Bytes {
    Bytes::from(json!({ "baton": baton, "requests": requests }).to_string())
}

/// Closes a stream in the background, which rolls back its transaction.
pub(crate) fn close_later(target: &Target, baton: &str) {
    // Outside a Tokio runtime no task can be spawned. The server rolls the transaction back when it times out.
    let Ok(runtime) = Handle::try_current() else {
        return;
    };
    let target = target.clone();
    let close = body(Some(baton), &[json!({ "type": "close" })]);
    runtime.spawn(async move {
        let request = target.client().new_request_id();
        if let Err(error) = target.pipeline(request, close).await {
            tracing::debug!(%error, "an open transaction was left to its node");
        }
    });
}

/// A statement with its values.
pub(crate) fn statement(sql: &str, params: &[Value]) -> Json {
    let args: Vec<Json> = params.iter().map(argument).collect();
    json!({ "sql": sql, "args": args })
}

fn argument(value: &Value) -> Json {
    match value {
        Value::Null => json!({ "type": "null" }),
        Value::Integer(integer) => json!({ "type": "integer", "value": integer.to_string() }),
        // SQLite stores NaN as NULL.
        Value::Real(real) if real.is_nan() => json!({ "type": "null" }),
        Value::Real(real) => json!({ "type": "float", "value": real }),
        Value::Text(text) => json!({ "type": "text", "value": text }),
        Value::Blob(bytes) => json!({ "type": "blob", "base64": BASE64.encode(bytes) }),
    }
}

/// The answer to a request, whose results are of type `R`.
#[derive(Deserialize)]
pub(crate) struct Stream<R> {
    pub(crate) baton: Option<String>,
    pub(crate) results: Vec<Outcome<R>>,
}

#[derive(Deserialize)]
pub(crate) struct Outcome<R> {
    pub(crate) response: Option<StreamResponse<R>>,
    pub(crate) error: Option<Refusal>,
}

#[derive(Deserialize)]
pub(crate) struct StreamResponse<R> {
    pub(crate) result: Option<R>,
    pub(crate) is_autocommit: Option<bool>,
}

/// The result of a batch. A step that was skipped has neither a result nor an error.
#[derive(Deserialize)]
pub(crate) struct Steps {
    pub(crate) step_results: Vec<Option<TypedResult>>,
    pub(crate) step_errors: Vec<Option<Refusal>>,
}

/// The error that a node returns for one statement, with sqld's codes.
#[derive(Deserialize)]
pub(crate) struct Refusal {
    pub(crate) message: String,
    pub(crate) code: String,
    extended_code: Option<String>,
}

impl Refusal {
    /// The error for a statement whose transaction has ended.
    pub(crate) fn closed() -> Self {
        Self {
            message: "an earlier statement has ended the transaction; begin a new one".to_owned(),
            code: "TRANSACTION_CLOSED".to_owned(),
            extended_code: None,
        }
    }

    /// Whether the node has rolled back the transaction that the statement was meant for.
    pub(crate) fn lost_transaction(&self) -> bool {
        matches!(
            self.code.as_str(),
            "STREAM_EXPIRED" | "TRANSACTION_TIMEOUT" | "TRANSACTION_CLOSED"
        )
    }

    /// Converts to the client's error for `request`, with `text` as the message.
    pub(crate) fn error(&self, request: RequestId, text: String) -> Error {
        let kind = match self.code.as_str() {
            "OUTCOME_UNKNOWN" => {
                let reason = text;
                return Error::Unknown { request, reason };
            }
            _ if self.lost_transaction() => FailureKind::Unavailable,
            "SQLITE_BUSY" => FailureKind::Overloaded,
            "SQLITE_INTERRUPT" => FailureKind::Deadline,
            "SQLITE_TOOBIG" | "RESPONSE_TOO_LARGE" => FailureKind::TooLarge,
            code => FailureKind::ALL
                .into_iter()
                .find(|kind| kind.name().eq_ignore_ascii_case(code))
                .unwrap_or(FailureKind::Sql),
        };
        Error::failed(kind, text)
    }

    /// The message as D1's routes word it: `<message>[ at offset <byte>]: <CODE>[ (extended: <CODE>)]`.
    pub(crate) fn d1_message(&self) -> String {
        let input = self.message.strip_prefix("SQLite input error: ");
        if let Some((text, offset)) = input.and_then(|text| text.rsplit_once(" (at offset ")) {
            let offset = offset.trim_end_matches(')');
            return format!("{text} at offset {offset}: SQLITE_ERROR");
        }
        let Some(text) = self.message.strip_prefix("SQLite error: ") else {
            return self.message.clone();
        };
        match (self.code.as_str(), &self.extended_code) {
            ("SQLITE_UNKNOWN", _) => format!("{text}: SQLITE_ERROR"),
            (code, None) => format!("{text}: {code}"),
            (code, Some(extended)) => format!("{text}: {code} (extended: {extended})"),
        }
    }
}

/// A statement's result, where each value names its type.
#[derive(Deserialize)]
pub(crate) struct TypedResult {
    cols: Vec<Column>,
    rows: Vec<Vec<TypedValue>>,
    affected_row_count: i64,
    last_insert_rowid: Option<String>,
    #[serde(default)]
    rows_read: u64,
    #[serde(default)]
    rows_written: u64,
    #[serde(default)]
    query_duration_ms: f64,
    /// D1's execution metadata, which a node may add.
    pub(crate) meta: Option<Meta>,
}

#[derive(Deserialize)]
struct Column {
    name: Option<String>,
}

#[derive(Deserialize)]
struct TypedValue {
    r#type: String,
    /// Raw JSON, because infinity is written as a number too large for most parsers.
    value: Option<Box<RawValue>>,
    base64: Option<String>,
}

impl TypedResult {
    pub(crate) fn into_raw(self, bookmark: Option<String>) -> Result<RawResult, Error> {
        let rows = self.rows.into_iter();
        let rows = rows.map(|row| row.into_iter().map(TypedValue::into_value).collect());
        let rowid = self.last_insert_rowid.and_then(|rowid| rowid.parse().ok());
        Ok(RawResult {
            columns: self
                .cols
                .into_iter()
                .map(|column| column.name.unwrap_or_default())
                .collect(),
            rows: rows.collect::<Result<_, _>>()?,
            meta: Meta {
                duration: Duration::try_from_secs_f64(self.query_duration_ms / 1000.0)
                    .unwrap_or_default(),
                changes: self.affected_row_count,
                last_row_id: rowid.unwrap_or_default(),
                changed_db: self.rows_written > 0,
                rows_read: self.rows_read,
                rows_written: self.rows_written,
                ..Meta::default()
            },
            bookmark,
        })
    }
}

impl TypedValue {
    fn into_value(self) -> Result<Value, Error> {
        let raw = self.value.as_deref().map_or("", RawValue::get);
        let unreadable = |reason: String| Error::decode(format!("{} {raw}: {reason}", self.r#type));
        let text = || serde_json::from_str::<String>(raw).map_err(|e| unreadable(e.to_string()));
        match self.r#type.as_str() {
            "null" => Ok(Value::Null),
            "integer" => {
                let integer = text()?.parse();
                integer
                    .map(Value::Integer)
                    .map_err(|e| unreadable(e.to_string()))
            }
            "float" => {
                let real = raw.parse();
                real.map(Value::Real).map_err(|e| unreadable(e.to_string()))
            }
            "text" => text().map(Value::Text),
            "blob" => {
                let bytes = BASE64.decode(self.base64.as_deref().unwrap_or_default());
                bytes
                    .map(Value::Blob)
                    .map_err(|e| unreadable(e.to_string()))
            }
            _ => Err(unreadable("no such type is known".to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn refusals_read_as_those_of_other_requests() {
        let check = |code: &str, extended: Option<&str>, message: &str, want: &str| {
            let refusal = json!({ "code": code, "extended_code": extended, "message": message });
            let refusal: Refusal = serde_json::from_value(refusal).unwrap();
            assert_eq!(refusal.d1_message(), want);
        };
        check(
            "SQL_INPUT_ERROR",
            None,
            "SQLite input error: no such table: t (at offset 14)",
            "no such table: t at offset 14: SQLITE_ERROR",
        );
        check(
            "SQLITE_CONSTRAINT",
            Some("SQLITE_CONSTRAINT_UNIQUE"),
            "SQLite error: UNIQUE constraint failed: t.a",
            "UNIQUE constraint failed: t.a: SQLITE_CONSTRAINT (extended: SQLITE_CONSTRAINT_UNIQUE)",
        );
        check(
            "SQLITE_UNKNOWN",
            None,
            "SQLite error: no",
            "no: SQLITE_ERROR",
        );
        check("FORBIDDEN", None, "it may not", "it may not");
    }

    #[test]
    fn values_come_back_without_loss() {
        let result = r#"{"cols":[{"name":"a"}],"rows":[[{"type":"integer","value":"9223372036854775807"}],
            [{"type":"float","value":-1e999}],[{"type":"float","value":7.0}],[{"type":"text","value":"é\n"}],
            [{"type":"blob","base64":"3q2+7w"}],[{"type":"null"}]],"affected_row_count":2,"last_insert_rowid":"-7"}"#;
        let result: TypedResult = serde_json::from_str(result).unwrap();
        let raw = result.into_raw(None).unwrap();
        let values: Vec<Value> = raw.rows.into_iter().flatten().collect();
        let want = [
            Value::Integer(i64::MAX),
            Value::Real(f64::NEG_INFINITY),
            Value::Real(7.0),
            Value::Text("é\n".to_owned()),
            Value::Blob(vec![222, 173, 190, 239]),
            Value::Null,
        ];
        assert_eq!(values, want);
        assert_eq!((raw.meta.changes, raw.meta.last_row_id), (2, -7));
    }
}
