//! Gives fuzz targets the private decoders of this crate.
//!
//! Each function accepts arbitrary bytes. It panics if a decoded value does not survive encoding and decoding.

use tidemark_consensus::RequestTable;

pub use crate::databases::fuzzing::{image, images};

/// Decodes a request table, which is both a file and a message between voters.
pub fn requests(bytes: &[u8]) {
    let again = |bytes: &[u8]| {
        RequestTable::decode(bytes)?
            .snapshot()
            .encode_after(None)
            .ok()
    };
    if let Some(written) = again(bytes) {
        assert_eq!(again(&written).as_ref(), Some(&written));
    }
}

/// Decodes the link from a branch's history to its parent's, which is also a message between voters.
pub fn link(bytes: &[u8]) {
    if let Ok(link) = tidemark_archive::Link::decode(bytes) {
        assert_eq!(link.encode(), bytes);
    }
}
