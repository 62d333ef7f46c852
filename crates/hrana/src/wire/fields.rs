//! Hrana's objects as flat structs, which serde reads in one pass.
//!
//! For a tagged enum or a flattened field it would copy the object into a tree first, at each level.

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use tidemark_protocol::Value;
use tidemark_protocol::integers;

use super::{
    Argument, Batch, Condition, Message, NamedArgument, Request, SocketRequest, Stmt, Text,
};

/// Accepts base64 with or without padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

fn require<T>(field: Option<T>, name: &str) -> Result<T, String> {
    field.ok_or_else(|| format!("missing field `{name}`"))
}

#[derive(Deserialize)]
pub(super) struct MessageFields {
    r#type: MessageType,
    jwt: Option<String>,
    request_id: Option<i32>,
    request: Option<Fields>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum MessageType {
    Hello,
    Request,
}

impl TryFrom<MessageFields> for Message {
    type Error = String;

    fn try_from(sent: MessageFields) -> Result<Self, String> {
        Ok(match sent.r#type {
            MessageType::Hello => Self::Hello(sent.jwt),
            MessageType::Request => Self::Request(
                require(sent.request_id, "request_id")?,
                require(sent.request, "request")?.into_socket_request()?,
            ),
        })
    }
}

/// The fields of all requests.
#[derive(Deserialize)]
pub(super) struct Fields {
    r#type: Type,
    stmt: Option<Stmt>,
    batch: Option<Batch>,
    sql: Option<String>,
    sql_id: Option<i32>,
    stream_id: Option<i32>,
    cursor_id: Option<i32>,
    max_count: Option<usize>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Type {
    Close,
    Execute,
    Batch,
    Sequence,
    Describe,
    StoreSql,
    CloseSql,
    GetAutocommit,
    OpenStream,
    CloseStream,
    OpenCursor,
    FetchCursor,
    CloseCursor,
}

impl TryFrom<Fields> for Request {
    type Error = String;

    fn try_from(sent: Fields) -> Result<Self, String> {
        let text = Text {
            sql: sent.sql,
            sql_id: sent.sql_id,
        };
        Ok(match sent.r#type {
            Type::Close => Self::Close,
            Type::Execute => Self::Execute {
                stmt: require(sent.stmt, "stmt")?,
            },
            Type::Batch => Self::Batch {
                batch: require(sent.batch, "batch")?,
            },
            Type::Sequence => Self::Sequence { text },
            Type::Describe => Self::Describe { text },
            Type::StoreSql => Self::StoreSql {
                sql_id: require(text.sql_id, "sql_id")?,
                sql: require(text.sql, "sql")?,
            },
            Type::CloseSql => Self::CloseSql {
                sql_id: require(text.sql_id, "sql_id")?,
            },
            Type::GetAutocommit => Self::GetAutocommit,
            Type::OpenStream
            | Type::CloseStream
            | Type::OpenCursor
            | Type::FetchCursor
            | Type::CloseCursor => return Err("this type needs a WebSocket".to_owned()),
        })
    }
}

impl Fields {
    fn into_socket_request(self) -> Result<SocketRequest, String> {
        let stream = || require(self.stream_id, "stream_id");
        let cursor = || require(self.cursor_id, "cursor_id");
        let text = || require(self.sql_id, "sql_id");
        Ok(match self.r#type {
            Type::OpenStream => SocketRequest::OpenStream(stream()?),
            Type::CloseStream => SocketRequest::InStream(stream()?, Request::Close),
            Type::StoreSql => SocketRequest::StoreSql(text()?, require(self.sql, "sql")?),
            Type::CloseSql => SocketRequest::CloseSql(text()?),
            Type::OpenCursor => SocketRequest::OpenCursor {
                stream: stream()?,
                cursor: cursor()?,
                batch: require(self.batch, "batch")?,
            },
            Type::FetchCursor => SocketRequest::FetchCursor(cursor()?, self.max_count.unwrap_or(1)),
            Type::CloseCursor => SocketRequest::CloseCursor(cursor()?),
            Type::Close
            | Type::Execute
            | Type::Batch
            | Type::Sequence
            | Type::Describe
            | Type::GetAutocommit => SocketRequest::InStream(stream()?, self.try_into()?),
        })
    }
}

#[derive(Deserialize)]
pub(super) struct ConditionFields {
    r#type: ConditionType,
    step: Option<usize>,
    cond: Option<Box<Condition>>,
    conds: Option<Vec<Condition>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum ConditionType {
    Ok,
    Error,
    Not,
    And,
    Or,
    IsAutocommit,
}

impl TryFrom<ConditionFields> for Condition {
    type Error = String;

    fn try_from(sent: ConditionFields) -> Result<Self, String> {
        Ok(match sent.r#type {
            ConditionType::Ok => Self::Ok {
                step: require(sent.step, "step")?,
            },
            ConditionType::Error => Condition::Error {
                step: require(sent.step, "step")?,
            },
            ConditionType::Not => Self::Not {
                cond: require(sent.cond, "cond")?,
            },
            ConditionType::And => Self::And {
                conds: require(sent.conds, "conds")?,
            },
            ConditionType::Or => Self::Or {
                conds: require(sent.conds, "conds")?,
            },
            ConditionType::IsAutocommit => Self::IsAutocommit,
        })
    }
}

#[derive(Deserialize)]
pub(super) struct StmtFields {
    sql: Option<String>,
    sql_id: Option<i32>,
    args: Option<Vec<Argument>>,
    named_args: Option<Vec<NamedArgument>>,
    want_rows: Option<bool>,
}

impl From<StmtFields> for Stmt {
    fn from(sent: StmtFields) -> Self {
        let (sql, sql_id) = (sent.sql, sent.sql_id);
        Self {
            text: Text { sql, sql_id },
            args: sent.args,
            named_args: sent.named_args,
            want_rows: sent.want_rows,
        }
    }
}

#[derive(Deserialize, Serialize)]
pub(super) struct ValueFields {
    r#type: ValueType,
    #[serde(
        default,
        deserialize_with = "super::bounded::scalar",
        skip_serializing_if = "Option::is_none"
    )]
    value: Option<Json>,
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
enum ValueType {
    Null,
    Integer,
    Float,
    Text,
    Blob,
}

impl TryFrom<ValueFields> for Argument {
    type Error = String;

    fn try_from(sent: ValueFields) -> Result<Self, String> {
        let value = match (sent.r#type, sent.value) {
            (ValueType::Null, _) => Value::Null,
            (ValueType::Integer, Some(Json::String(text))) => {
                let wrong = |error| format!("'{text}' is no 64-bit integer: {error}");
                Value::Integer(text.parse().map_err(wrong)?)
            }
            (ValueType::Integer, value) => Value::Integer(typed(value)?),
            // JavaScript's clients call every number a float.
            (ValueType::Float, Some(Json::Number(number)))
                if let Some(integer) = number.as_i64()
                    && integer.unsigned_abs() <= integers::SAFE_MAX =>
            {
                integers::real_if_small(integer)
            }
            (ValueType::Float, value) => Value::Real(typed(value)?),
            (ValueType::Text, value) => Value::Text(typed(value)?),
            (ValueType::Blob, _) => {
                let bytes = BASE64.decode(require(sent.base64, "base64")?);
                Value::Blob(bytes.map_err(|error| format!("a blob is not base64: {error}"))?)
            }
        };
        Ok(Self(value))
    }
}

fn typed<T: DeserializeOwned>(value: Option<Json>) -> Result<T, String> {
    T::deserialize(require(value, "value")?).map_err(|error| error.to_string())
}

impl From<Argument> for ValueFields {
    fn from(Argument(value): Argument) -> Self {
        let (r#type, value, base64) = match value {
            Value::Null => (ValueType::Null, None, None),
            Value::Integer(integer) => (ValueType::Integer, Some(integer.into()), None),
            Value::Real(real) => (ValueType::Float, Some(real.into()), None),
            Value::Text(text) => (ValueType::Text, Some(text.into()), None),
            Value::Blob(bytes) => (ValueType::Blob, None, Some(BASE64.encode(bytes))),
        };
        Self {
            r#type,
            value,
            base64,
        }
    }
}
