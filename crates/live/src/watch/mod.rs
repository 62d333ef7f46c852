//! The routes of change streams ([`changes`]), live queries ([`live`]) and cacheable reads.
//!
//! A subscriber gets its data from a *source*: this node's copy of the database, or a [`relay`] connection to the leader. An
//! election, a move or an evicted copy can end the source, but the client's connection stays open:
//!
//! 1. [`tokens`] registers the subscription, and ends it when its token becomes invalid.
//! 2. [`search`] finds a source. Relays are never chained.
//! 3. The source is polled whenever the client can take a message, and each message's position is saved for resuming.
//! 4. When the source ends, the search runs again. If that takes long, the client gets a `stale` message.
//! 5. A relayed subscription periodically tries to switch back to the local copy.

pub(crate) mod backlog;
pub(crate) mod changes;
pub(crate) mod get;
pub(crate) mod live;
mod message;
pub(crate) mod relay;
pub(crate) mod response;
mod search;
pub(crate) mod tokens;

/// Parses `bytes` as the query string of `changes` and `live`, as a client's message, and as a leader's message.
pub(crate) fn fuzz(bytes: &[u8]) {
    use tidemark_protocol::live::ClientMessage;

    if let Ok(request) = axum::http::Request::get([b"/?", bytes].concat()).body(()) {
        let (head, ()) = request.into_parts();
        let _ = (changes::parameters(&head), live::parameters(&head));
    }
    match serde_json::from_slice(bytes) {
        Ok(ClientMessage::Watch(watch)) => {
            drop(watch.parse(Default::default(), &Default::default()))
        }
        Ok(ClientMessage::Changes { parameters, .. }) => {
            drop(serde_json::from_value::<
                tidemark_protocol::changes::ChangesRequest,
            >(parameters.into()));
        }
        Ok(_) | Err(_) => {}
    }
    let _ = str::from_utf8(bytes).map(live::parse_user_message);
    let bytes = bytes::Bytes::copy_from_slice(bytes);
    let _ = (
        relay::strip_crc(bytes.clone()),
        relay::parse(bytes, &mut false),
    );
}
