//! Gives fuzz targets access to this crate's private decoders. A panic is a finding.

use crate::{analytics, transfer};

/// Reads the body of a GraphQL query.
pub fn question(body: &[u8]) {
    analytics::fuzz(body);
}

/// Reads the bodies of `import` and `export`.
pub fn transfers(body: &[u8]) {
    transfer::fuzz(body);
}
