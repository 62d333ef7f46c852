//! Fuzzes the key set (JWKS) that a token issuer returns.

use tidemark_apps::KeySet;

use crate::memory::bounded;

/// Parses the input as a JSON key set.
pub fn check(bytes: &[u8]) {
    bounded(bytes.len(), 1024, || drop(KeySet::parse(bytes)));
}
