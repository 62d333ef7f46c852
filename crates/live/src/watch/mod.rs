//! The routes that report data changes: the stream of rows, live queries, and reads that caches may keep.
//!
//! A subscriber of [`changes`] or [`live`] keeps its connection across moves and elections, and while copies come and go:
//!
//! 1. [`tokens`] counts the subscriber against its token, and ends it when the token is no longer valid.
//! 2. [`search`] finds its source: this node's copy, or a [`relay`] from the leader. A relayed request is not relayed again.
//! 3. The subscriber polls the source whenever its client is ready for a message, and records how to resume after it.
//! 4. When the source ends, it searches again. If that takes long, the client gets `stale`.
//! 5. While it is relayed, it periodically tries to switch back to this node.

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
    let _ = str::from_utf8(bytes).map(live::parse_of_user);
    let bytes = bytes::Bytes::copy_from_slice(bytes);
    let _ = (
        relay::unseal(bytes.clone()),
        relay::parse(bytes, &mut false),
    );
}
