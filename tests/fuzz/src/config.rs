//! Files that an operator writes, or a node at its first start: TOML, and lists of tokens.

use tidemark_server::fuzzing;

use crate::memory::bounded;

/// Parses the input as each kind of configuration file.
pub fn check(bytes: &[u8]) {
    if let Ok(text) = str::from_utf8(bytes) {
        bounded(bytes.len(), 1024, || {
            fuzzing::configuration(text);
            fuzzing::identity(text);
            fuzzing::secrets(text);
        });
    }
}
