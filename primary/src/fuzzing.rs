//! A door to the decoders that this crate keeps to itself, for fuzz targets alone (feature `fuzzing`).
//!
//! Each function takes any bytes, and reads or refuses them. What was read must be written as bytes that are
//! read as the same again; if not, the function panics. `samples` of each are what the encoders write.

use bytes::Bytes;

use crate::pipeline;

pub use crate::install::fuzzing::{image, images};

/// The file `requests`, which voters also send each other.
pub fn requests(bytes: &[u8]) {
    let again = |bytes: &[u8]| pipeline::requests_again(&Bytes::copy_from_slice(bytes));
    if let Some(written) = again(bytes) {
        assert_eq!(again(&written).as_ref(), Some(&written));
    }
}
