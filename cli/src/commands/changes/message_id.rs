//! The `webhook-id` of a message. Receivers deduplicate by this id, so only a retry may reuse one.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{Context, SHA256};
use serde_json::Value;
use tidemark_client::{ChangeSet, Since};
use tidemark_protocol::changes::Format;

use super::RawChange;
use super::source::Range;

/// How many bytes of the content hash go into an id.
const HASH_BYTES: usize = 18;

/// Returns the webhook id of `event`. An id has no dot, because dots separate the fields of the signed text.
///
/// For one complete, unfiltered transaction in Tidemark's format, the id is its bookmark, which is unique. Other messages can share a
/// bookmark, so a hash of their content is appended. The hash omits timestamps, which may differ in a retry.
pub(super) fn message_id(
    event: &ChangeSet<RawChange>,
    range: &Range,
    format: Format,
) -> serde_json::Result<String> {
    let (cursor, bookmark, snapshot) = (event.cursor, event.bookmark, event.snapshot);
    let is_first = !matches!(range.since, Since::Cursor(it) if it.inside.is_some());
    let is_whole = is_first && event.last && range.tables.is_none();
    if is_whole && !snapshot && !range.net && format == Format::Tidemark {
        return Ok(bookmark.to_string());
    }
    let mut hash = Context::new(&SHA256);
    let is_net = range.net && !snapshot;
    hash.update(format!("{cursor} {format} {snapshot} {is_net}").as_bytes());
    for change in &event.changes {
        match format {
            Format::Tidemark => hash.update(change.get().as_bytes()),
            Format::Debezium => hash.update(without_times(change)?.as_bytes()),
        }
    }
    let hash = URL_SAFE_NO_PAD.encode(&hash.finish().as_ref()[..HASH_BYTES]);
    Ok(format!("{bookmark}_{hash}"))
}

fn without_times(envelope: &RawChange) -> serde_json::Result<String> {
    let mut envelope: Value = serde_json::from_str(envelope.get())?;
    for path in ["/ts_ms", "/source/ts_ms"] {
        if let Some(time) = envelope.pointer_mut(path) {
            *time = Value::Null;
        }
    }
    Ok(envelope.to_string())
}
