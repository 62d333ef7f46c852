//! Sends an answer that lists very many databases, without having the whole list in memory.

use std::io;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use serde::Serialize;
use tidemark_gateway::http::envelope;
use tidemark_protocol::d1::{ENVELOPE_HEAD, ENVELOPE_TAIL};

const PLAIN: &str = "the answer is plain data";

/// Answers with `result`, whose field `databases` gets the `first` and then the `later` ones. An error breaks the answer off.
pub(super) fn with_databases<T: Serialize + Send + 'static>(
    result: &impl Serialize,
    first: Vec<T>,
    later: impl Stream<Item = io::Result<Vec<T>>> + Send + 'static,
) -> Response {
    let mut others = serde_json::to_value(result).expect(PLAIN);
    others.as_object_mut().expect(PLAIN).remove("databases");
    let head = [ENVELOPE_HEAD, br#"{"databases":["#].concat();
    let mut separator = "";
    let list = stream::iter([Ok(first)]).chain(later).map_ok(move |piece| {
        let mut json = Vec::new();
        for database in piece {
            json.extend(std::mem::replace(&mut separator, ",").bytes());
            serde_json::to_writer(&mut json, &database).expect(PLAIN);
        }
        json
    });
    let tail = [b"],", &others.to_string().as_bytes()[1..], ENVELOPE_TAIL].concat();
    let all = stream::iter([Ok(head)])
        .chain(list)
        .chain(stream::iter([Ok(tail)]));
    envelope::json(StatusCode::OK, Body::from_stream(all))
}
