//! A message on its way to a subscriber.

use bytes::Bytes;
use futures_util::stream::BoxStream;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tidemark_protocol::changes::{self, Cursor};
use tidemark_protocol::live::{Answer, ETag, ServerMessage};
use tidemark_protocol::{Bookmark, Failure};

/// The messages of one subscriber. They must not be polled after [the last](Message::is_last).
pub(super) type Messages = BoxStream<'static, Message>;

pub(super) enum Message {
    /// A `changes` or `state` message, as its source serialized it.
    Data {
        json: Bytes,
        /// The subscriber resumes from here.
        cursor: Cursor,
        /// The id and ETag of each watch that has a result in a `state` message.
        etags: Vec<(u64, ETag)>,
    },
    Stale(String),
    End(Cursor),
    /// The answer to a socket's ping with this id.
    Pong(u64),
    /// An error. With an id it ends only that watch, and otherwise the whole subscription.
    Error(Option<u64>, Failure),
}

impl Message {
    pub(super) fn is_last(&self) -> bool {
        matches!(self, Self::End(_) | Self::Error(None, _))
    }

    /// Returns one JSON object, without a line break.
    pub(super) fn into_json(self) -> Bytes {
        let json = match self {
            Self::Data { json, .. } => return json,
            Self::Pong(id) => return format!(r#"{{"type":"pong","id":{id}}}"#).into(),
            Self::Stale(message) => serde_json::to_vec(&ServerMessage::Stale { message }),
            Self::End(cursor) => serde_json::to_vec(&changes::Message::<()>::End { cursor }),
            Self::Error(id, failure) => serde_json::to_vec(&ServerMessage::error(id, &failure)),
        };
        json.expect("messages are plain data").into()
    }
}

impl From<Failure> for Message {
    fn from(failure: Failure) -> Self {
        Self::Error(None, failure)
    }
}

/// Removes from a `state` the answers to these watches that only confirm an ETag.
pub(super) fn without_confirmations(json: &[u8], ids: &[u64]) -> serde_json::Result<Bytes> {
    #[derive(Serialize, Deserialize)]
    struct State<'a> {
        r#type: &'a str,
        bookmark: Bookmark,
        answers: Vec<&'a RawValue>,
        #[serde(skip_serializing_if = "Option::is_none")]
        stale: Option<String>,
    }

    let confirms = |it: Answer| {
        ids.contains(&it.id) && it.rows.is_none() && it.patch.is_none() && it.error.is_none()
    };
    let mut state: State<'_> = serde_json::from_slice(json)?;
    state
        .answers
        .retain(|answer| !serde_json::from_str(answer.get()).is_ok_and(confirms));
    serde_json::to_vec(&state).map(Bytes::from)
}
