//! The set of keys that an issuer answers with.

use tidemark_apps::KeySet;

use crate::memory::bounded;

/// The bytes are the JSON of a set.
pub fn check(bytes: &[u8]) {
    bounded(bytes.len(), 1024, || drop(KeySet::parse(bytes)));
}
