//! Gives fuzz targets access to this crate's private decoders. A panic is a finding.

use crate::wire::{Message, Pipeline};

/// Reads a message of a WebSocket and the body of a pipeline.
pub fn hrana(bytes: &[u8]) {
    let _ = serde_json::from_slice::<Message>(bytes);
    if let Ok(pipeline) = serde_json::from_slice::<Pipeline>(bytes) {
        // Check the round trip, since a node re-serializes a WebSocket request when it forwards it.
        let again = serde_json::from_value(serde_json::json!(pipeline));
        assert_eq!(again.ok(), Some(pipeline));
    }
}
