//! Ancestry queries: a replica checks whether a recovered cell's databases descend from the replica's copies.
//!
//! The replica opens a WebSocket at the stream's URL with [`PATH_SUFFIX`]. Each binary message is a JSON array of
//! [`AncestryQuery`], and its answer is an array with a [`Lineage`] for each.

use tidemark_catalogue::epoch_ends::AncestryQuery;

use super::Lineage;

/// Appended to the stream's path to form the path for ancestry queries.
pub const PATH_SUFFIX: &str = "/descent";
/// The most queries in one message.
pub const QUERIES_MAX: usize = 64;
/// The largest message, in both directions.
pub const MESSAGE_BYTES_MAX: usize = 64 << 10;

pub fn encode_queries(queries: &[AncestryQuery]) -> Vec<u8> {
    serde_json::to_vec(queries).expect("numbers and UUIDs")
}

/// Reads a message with queries. Returns `None` if it is malformed or has too many.
pub fn decode_queries(message: &[u8]) -> Option<Vec<AncestryQuery>> {
    let queries: Vec<AncestryQuery> = serde_json::from_slice(message).ok()?;
    (queries.len() <= QUERIES_MAX).then_some(queries)
}

pub fn encode_answers(answers: &[Lineage]) -> Vec<u8> {
    serde_json::to_vec(answers).expect("words")
}

pub fn decode_answers(message: &[u8]) -> Option<Vec<Lineage>> {
    serde_json::from_slice(message).ok()
}
