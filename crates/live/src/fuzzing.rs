//! Gives fuzz targets access to this crate's private decoders. A panic is a finding.

/// Reads the parameters and messages of `changes` and `live`.
pub fn streams(bytes: &[u8]) {
    crate::watch::fuzz(bytes);
}
