//! Fuzzes GraphQL queries.

use tidemark_d1::fuzzing;

use crate::memory::bounded;

/// The bytes of memory allowed for each byte of a query.
const FACTOR: usize = 1024;
/// Extra memory allowed for variables, which even a short query may use often: 131,072 values of 32 bytes.
const VARIABLES_BYTES: usize = 4 << 20;

/// Parses the input both as a request body and as a body's `query` field.
pub fn check(bytes: &[u8]) {
    bounded(bytes.len() + VARIABLES_BYTES / FACTOR, FACTOR, || {
        fuzzing::question(bytes);
        if let Ok(query) = str::from_utf8(bytes) {
            let variables =
                serde_json::json!({ "a": [1, "x"], "f": { "datetimeHour_geq": query } });
            let body = serde_json::json!({ "query": query, "variables": variables });
            fuzzing::question(body.to_string().as_bytes());
        }
    });
}
