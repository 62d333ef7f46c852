//! The JSON messages that libSQL's remote clients send over HTTP and WebSockets.
//!
//! Clients differ: integers come as strings or numbers, blobs with or without padding, and a list may be missing or
//! null. Unknown fields are ignored.

mod bounded;
mod fields;

use serde::{Deserialize, Serialize};
use tidemark_protocol::Value;

pub(crate) use self::bounded::is_too_large;
use self::fields::{ConditionFields, Fields, MessageFields, StmtFields, ValueFields};

/// The body of `pipeline`.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
pub(crate) struct Pipeline {
    /// Names the stream to continue. Without it, a new stream begins.
    pub(crate) baton: Option<String>,
    #[serde(deserialize_with = "bounded::requests")]
    pub(crate) requests: Vec<Request>,
}

/// The body of `cursor`.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
pub(crate) struct Cursor {
    pub(crate) baton: Option<String>,
    pub(crate) batch: Batch,
}

/// One request of a stream.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
#[serde(tag = "type", rename_all = "snake_case", try_from = "Fields")]
pub(crate) enum Request {
    Close,
    Execute {
        stmt: Stmt,
    },
    /// Run statements, each under its condition.
    Batch {
        batch: Batch,
    },
    /// Run a text of statements and return no rows.
    Sequence {
        #[serde(flatten)]
        text: Text,
    },
    /// Describe a statement's parameters and columns.
    Describe {
        #[serde(flatten)]
        text: Text,
    },
    /// Store an SQL text under an id.
    StoreSql {
        sql_id: i32,
        sql: String,
    },
    CloseSql {
        sql_id: i32,
    },
    /// Report whether no transaction is open.
    GetAutocommit,
}

impl Request {
    /// Returns the request's `type`, which its response shares.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Close => "close",
            Self::Execute { .. } => "execute",
            Self::Batch { .. } => "batch",
            Self::Sequence { .. } => "sequence",
            Self::Describe { .. } => "describe",
            Self::StoreSql { .. } => "store_sql",
            Self::CloseSql { .. } => "close_sql",
            Self::GetAutocommit => "get_autocommit",
        }
    }
}

/// What a client sends over a WebSocket.
#[derive(Clone, PartialEq, Debug, Deserialize)]
#[serde(try_from = "MessageFields")]
pub(crate) enum Message {
    /// The token for the requests that follow.
    Hello(Option<String>),
    /// A request, with the id that its response will carry.
    Request(i32, SocketRequest),
}

/// A request over a WebSocket. The client numbers its streams, texts and cursors.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum SocketRequest {
    OpenStream(i32),
    /// A request on the stream with this id.
    InStream(i32, Request),
    /// Store an SQL text for all streams of the connection.
    StoreSql(i32, String),
    CloseSql(i32),
    /// Run a batch whose results are fetched in pieces.
    OpenCursor {
        stream: i32,
        cursor: i32,
        batch: Batch,
    },
    /// Fetch entries of a cursor: its id, and the maximum count.
    FetchCursor(i32, usize),
    CloseCursor(i32),
}

/// An SQL text, or the id of a stored one.
#[derive(Clone, PartialEq, Eq, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Text {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sql: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sql_id: Option<i32>,
}

/// A statement with its values.
#[derive(Clone, PartialEq, Debug, Default, Deserialize, Serialize)]
#[serde(from = "StmtFields")]
pub(crate) struct Stmt {
    #[serde(flatten)]
    pub(crate) text: Text,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) args: Option<Vec<Argument>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) named_args: Option<Vec<NamedArgument>>,
    /// Whether to return rows. The default is true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) want_rows: Option<bool>,
}

#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
pub(crate) struct NamedArgument {
    /// The name of the parameter, with or without its prefix character.
    pub(crate) name: String,
    pub(crate) value: Argument,
}

/// A list of statements, each with an optional condition.
#[derive(Clone, PartialEq, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Batch {
    #[serde(deserialize_with = "bounded::steps")]
    pub(crate) steps: Vec<Step>,
}

/// One statement of a batch.
#[derive(Clone, PartialEq, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Step {
    /// Without a condition the statement always runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) condition: Option<Condition>,
    pub(crate) stmt: Stmt,
}

/// A condition on the earlier steps of a batch, which are numbered from 0.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
#[serde(tag = "type", rename_all = "snake_case", try_from = "ConditionFields")]
pub(crate) enum Condition {
    /// The step ran and did not fail.
    Ok {
        step: usize,
    },
    /// The step failed.
    Error {
        step: usize,
    },
    Not {
        cond: Box<Condition>,
    },
    And {
        conds: Vec<Condition>,
    },
    Or {
        conds: Vec<Condition>,
    },
    /// No transaction is open.
    IsAutocommit,
}

/// An SQL value in Hrana's wire format.
#[derive(Clone, PartialEq, Debug, Deserialize, Serialize)]
#[serde(try_from = "ValueFields", into = "ValueFields")]
pub(crate) struct Argument(pub(crate) Value);

/// The reason why a statement was not run, or failed: the error of a result.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize, Serialize)]
pub(crate) struct Refusal {
    pub(crate) message: String,
    /// Always set, because some clients treat an error without a code as a malformed response.
    pub(crate) code: String,
    /// SQLite's extended code by name, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) extended_code: Option<String>,
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn argument(json: &str) -> Result<Value, String> {
        let read = serde_json::from_str::<Argument>(json);
        read.map(|argument| argument.0)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn values_are_read_as_any_client_sends_them() {
        for (json, want) in [
            (r#"{"type":"null"}"#, Value::Null),
            (
                r#"{"type":"integer","value":"9223372036854775807"}"#,
                Value::Integer(i64::MAX),
            ),
            (r#"{"type":"integer","value":-7}"#, Value::Integer(-7)),
            (r#"{"type":"float","value":7}"#, Value::Real(7.0)),
            (
                r#"{"type":"float","value":1736418289123456}"#,
                Value::Integer(1_736_418_289_123_456),
            ),
            (r#"{"type":"float","value":1e15}"#, Value::Real(1e15)),
            (
                r#"{"type":"float","value":1000000000000000000}"#,
                Value::Real(1e18),
            ),
            (r#"{"value":0.1,"type":"float"}"#, Value::Real(0.1)),
            (
                r#"{"type":"text","value":"7"}"#,
                Value::Text("7".to_owned()),
            ),
            (r#"{"type":"blob","base64":"AQ=="}"#, Value::Blob(vec![1])),
            (r#"{"type":"blob","base64":"AQ"}"#, Value::Blob(vec![1])),
        ] {
            assert_eq!(argument(json), Ok(want), "{json}");
        }
    }

    #[test]
    fn values_that_are_none_are_named() {
        for (json, why) in [
            (r#"{"type":"integer","value":"1.5"}"#, "'1.5'"),
            (r#"{"type":"blob","base64":"?"}"#, "base64"),
            (r#"{"type":"text","value":[1,[2]]}"#, "sequence"),
            (r#"{"type":"date","value":"1"}"#, "date"),
        ] {
            let text = argument(json).unwrap_err();
            assert!(text.contains(why), "{json}: {text}");
        }
    }

    /// A replica re-serializes a WebSocket request for the leader, which has the same size limit.
    #[test]
    fn a_request_is_written_no_longer_than_it_was_read() {
        let sent = concat!(
            r#"{"type":"batch","batch":{"steps":[{"stmt":{"sql":"a","args":[{"type":"null"},"#,
            r#"{"type":"text","value":""},{"type":"blob","base64":""}]}}]}}"#
        );
        let request: Request = serde_json::from_str(sent).unwrap();
        assert_eq!(serde_json::to_string(&request).unwrap(), sent);
    }

    #[test]
    fn a_pipeline_is_read_whole() {
        let body = r#"{"baton":null,"requests":[
            {"type":"execute","stmt":{"sql":"SELECT :a","named_args":[{"name":"a","value":{"type":"null"}}],"want_rows":true}},
            {"type":"batch","batch":{"steps":[{"stmt":{"sql_id":1,"args":null}},
                {"condition":{"type":"not","cond":{"type":"and","conds":[{"type":"ok","step":0},{"type":"is_autocommit"}]}},
                 "stmt":{"sql":"ROLLBACK"}}]}},
            {"type":"sequence","sql":"SELECT 1"},
            {"type":"store_sql","sql_id":1,"sql":"SELECT 2"},
            {"type":"get_autocommit"},
            {"type":"close"}]}"#;
        let Pipeline { baton, requests } = serde_json::from_str(body).unwrap();
        assert_eq!((baton, requests.len()), (None, 6));
        let Request::Batch { batch } = &requests[1] else {
            panic!("{requests:?}");
        };
        assert_eq!(batch.steps[0].stmt.text.sql_id, Some(1));
        let want = Condition::Not {
            cond: Box::new(Condition::And {
                conds: vec![Condition::Ok { step: 0 }, Condition::IsAutocommit],
            }),
        };
        assert_eq!(batch.steps[1].condition, Some(want));
        assert_eq!(requests[5], Request::Close);
    }
}
