//! The format of small files that have a magic number, a value as JSON, and the CRC-32 of both.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Returns the content of a file that holds `value`.
pub fn encode(magic: &[u8; 8], value: &impl Serialize) -> Vec<u8> {
    let mut bytes = magic.to_vec();
    serde_json::to_writer(&mut bytes, value).expect("the value has only plain fields");
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

/// Returns the value in a file, unless the file is corrupt or has another format.
pub fn decode<T: DeserializeOwned>(magic: &[u8; 8], bytes: &[u8]) -> Option<T> {
    let (body, crc) = bytes.split_last_chunk()?;
    let is_intact = crc32fast::hash(body).to_le_bytes() == *crc;
    serde_json::from_slice(body.strip_prefix(magic).filter(|_| is_intact)?).ok()
}
