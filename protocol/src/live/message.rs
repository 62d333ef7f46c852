//! The messages of a socket with live queries. Each is one JSON object with a `type`.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value as Json};

use super::{ETag, Watch};
use crate::d1::{ErrorItem, QueryBounds, parse_params};
use crate::render::ValueForm;
use crate::{Bookmark, Failure, Statement};

/// The maximum size of a client message. A longer one closes the socket, so clients check this before sending a watch.
pub const MESSAGE_BYTES_MAX: usize = 128 << 10;

/// The values of one row, in the encoding that the socket's `hello` chose.
pub type Row = Vec<Json>;

/// A message from a client.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum ClientMessage {
    /// The first message. It has no reply.
    Hello {
        /// The client's token, unless the HTTP request carried it.
        #[serde(skip_serializing_if = "Option::is_none")]
        token: Option<String>,
        /// The form of parameters and rows, as in the header `tidemark-values`.
        #[serde(skip_serializing_if = "Option::is_none")]
        values: Option<String>,
    },
    /// Begins to watch a query.
    Watch(WatchMessage),
    /// Replaces a token before it expires. It has no reply, and the watches continue.
    Token {
        /// The watch whose token to replace. `None`: the socket's token, which applies to all watches without their own.
        #[serde(skip_serializing_if = "Option::is_none")]
        id: Option<u64>,
        /// The new token.
        token: String,
    },
    /// Ends a watch or a stream of changes.
    Unwatch {
        /// The client's id for the watch or stream.
        id: u64,
    },
    /// Asks for a `state` at this bookmark or later, even if no answer changes.
    Reach {
        /// Usually the bookmark of the client's last write.
        bookmark: Bookmark,
    },
    /// Begins a stream of changes.
    Changes {
        /// The client's number for the stream.
        id: u64,
        /// The parameters of the route `changes`.
        #[serde(flatten)]
        parameters: Map<String, Json>,
    },
}

/// The fields of the message `watch`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct WatchMessage {
    /// The client's number for the watch.
    pub id: u64,
    /// One statement that only reads.
    pub sql: String,
    /// The statement's parameter values.
    #[serde(default)]
    pub params: Vec<Json>,
    /// The first answer is at this bookmark or later.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<Bookmark>,
    /// The ETag of the result that the client already has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etag: Option<ETag>,
    /// Whether the client accepts patches.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub patch: bool,
    /// Runs the query at this interval, such as `5s`, and not after each write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every: Option<String>,
    /// A token for this one query.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

impl WatchMessage {
    /// Parses the parameters and the interval. The caller checks the token, and fills in `run_max`.
    pub fn parse(&self, form: ValueForm, bounds: &QueryBounds) -> Result<Watch, Failure> {
        let params = serde_json::to_vec(&self.params).expect("JSON values can be written");
        let every = self.every.as_deref().map(humantime::parse_duration);
        let every = every.transpose().map_err(|error| {
            let text =
                format!("Invalid property: every => expected a duration such as 5s: {error}");
            Failure::bad_request(text)
        })?;
        Ok(Watch {
            id: self.id,
            statement: Statement {
                sql: self.sql.clone(),
                params: parse_params(&params, form, bounds)?,
            },
            precondition: None,
            tables: None,
            payer: None,
            after: self.after,
            etag: self.etag,
            patch: self.patch,
            every,
            run_max: None,
        })
    }
}

/// A message from a node.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum ServerMessage {
    /// The results that changed. They and the unchanged ones are all current at `bookmark`, except for watches with `every`.
    State {
        /// The state that the results reflect. It never goes back on one socket.
        bookmark: Bookmark,
        /// The changed results. Empty in a heartbeat.
        answers: Vec<Answer>,
        /// The reason why the node may lack newer states.
        #[serde(skip_serializing_if = "Option::is_none")]
        stale: Option<String>,
    },
    /// The node has lost contact with its leader, so results may be stale until the next `state` without `stale`.
    Stale {
        /// The reason, for people.
        message: String,
    },
    /// Ends one watch or stream, or without an `id` the socket.
    Error {
        /// The client's id for the watch or stream that ended.
        #[serde(skip_serializing_if = "Option::is_none")]
        id: Option<u64>,
        /// The HTTP status that a request would have got.
        status: u16,
        /// D1's error code, or one of our own.
        code: u32,
        /// The name of the [`FailureKind`](crate::FailureKind).
        kind: String,
        /// The reason, for people.
        message: String,
    },
    /// A change stream's message, or a message type from a newer release.
    #[serde(other)]
    Other,
}

impl ServerMessage {
    /// Makes the message that reports a failure.
    pub fn error(id: Option<u64>, failure: &Failure) -> Self {
        Self::Error {
            id,
            status: failure.kind.status(),
            code: failure.kind.code(),
            kind: failure.kind.name().to_owned(),
            message: failure.message.clone(),
        }
    }
}

/// The new answer of one watch. It has columns and rows, a patch, or an error. With none of them, it confirms the client's ETag.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Answer {
    /// The client's number for the watch.
    pub id: u64,
    /// The ETag of the complete new result.
    pub etag: ETag,
    /// The state that a query with `every` has read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bookmark: Option<Bookmark>,
    /// The names of the columns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub columns: Option<Vec<String>>,
    /// All rows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rows: Option<Vec<Row>>,
    /// The edits that turn the previous rows into the new ones. The columns are unchanged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub patch: Option<Vec<Splice>>,
    /// The query's error in this state. The watch continues.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorItem>,
}

/// One step of a patch: it replaces adjacent rows.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Splice<R = Row> {
    /// The index of the first row, after the earlier steps.
    pub at: usize,
    /// The number of rows to remove.
    pub delete: usize,
    /// The rows to put in their place.
    pub insert: Vec<R>,
}

/// A patch is out of range for the rows that it is applied to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a patch reaches row {end} of an answer with {count} rows")]
pub struct PatchError {
    end: usize,
    count: usize,
}

/// Applies a patch. After an error, `rows` may be partly patched and must be discarded.
pub fn apply_patch<R>(rows: &mut Vec<R>, patch: Vec<Splice<R>>) -> Result<(), PatchError> {
    for Splice { at, delete, insert } in patch {
        let (end, count) = (at.saturating_add(delete), rows.len());
        if end > count {
            return Err(PatchError { end, count });
        }
        rows.splice(at..end, insert);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Value;

    #[test]
    fn a_watch_keeps_the_types_of_its_parameters() {
        let text = r#"{"type":"watch","id":1,"sql":"SELECT ?, ?","params":[7,7.0],"every":"5s"}"#;
        let message: ClientMessage = serde_json::from_str(text).expect("a message");
        assert_eq!(serde_json::to_string(&message).expect("JSON"), text);
        let ClientMessage::Watch(message) = message else {
            panic!("{message:?}");
        };
        let watch = message
            .parse(ValueForm::Exact, &QueryBounds::default())
            .expect("a watch");
        assert_eq!(
            watch.statement.params,
            [Value::Integer(7), Value::Real(7.0)]
        );
        assert_eq!(watch.every, Some(Duration::from_secs(5)));
    }

    #[test]
    fn a_client_ignores_unknown_messages() {
        let message = serde_json::from_str::<ServerMessage>(r#"{"type":"new","id":1}"#);
        assert_eq!(message.expect("a message"), ServerMessage::Other);
    }

    #[test]
    fn splices_apply_in_order_and_within_the_rows() {
        let splice = |at, delete, insert: &[u8]| Splice {
            at,
            delete,
            insert: insert.to_vec(),
        };
        let mut rows = vec![3, 2, 1];
        apply_patch(&mut rows, vec![splice(0, 0, &[4]), splice(3, 1, &[])]).expect("it fits");
        assert_eq!(rows, [4, 3, 2]);
        assert!(apply_patch(&mut rows, vec![splice(3, 1, &[])]).is_err());
        assert!(apply_patch(&mut rows, vec![splice(usize::MAX, 1, &[])]).is_err());
    }
}
