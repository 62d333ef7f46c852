//! Reserves the memory of long rows. A row may have 64 MiB, its JSON six times as much, and each consumer gets a copy of that.

use bytes::Bytes;
use tidemark_host::budget::{Holder, Pool, Reservation};
use tidemark_protocol::render::json;
use tidemark_protocol::{Failure, ValueRef};
use tidemark_rows::{LONG_RECORD_BYTES, Row};

use super::context::overloaded;

/// Fails with 429 if others have the memory, and with 413 if the pool is too small.
pub(super) fn reserve(pool: &Pool, bytes: usize) -> Result<Reservation, Failure> {
    pool.try_reserve(Holder::REQUEST, bytes).ok_or_else(|| match bytes > pool.size() {
        true => Failure::too_large(format!(
            "a row takes {bytes} bytes in a stream of changes, and this node has {} for it: leave its table out, or give the node more memory",
            pool.size()
        )),
        false => overloaded(format!("this node has no memory now for a row of {bytes} bytes in a stream of changes: try again, or another node")),
    })
}

/// Returns what the values of a row take as JSON, or 0 if the row is short.
pub(super) fn json_bytes(row: Row<'_>) -> usize {
    let of_value = |value: &ValueRef<'_>| match value {
        ValueRef::Text(text) => json::text_bytes(text),
        ValueRef::Blob(blob) => blob.len() / 3 * 4,
        ValueRef::Null | ValueRef::Integer(_) | ValueRef::Real(_) => 0,
    };
    let length = |value: &ValueRef<'_>| match value {
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.len(),
        ValueRef::Null | ValueRef::Integer(_) | ValueRef::Real(_) => 0,
    };
    if row.values.iter().map(length).sum::<usize>() <= LONG_RECORD_BYTES {
        return 0;
    }
    // The key stands a second time.
    let key = row.key().map(|(_, value)| of_value(&value));
    row.values.iter().map(of_value).chain(key).sum()
}

/// Keeps the reservation of a message until its last copy is dropped.
pub(super) fn counted(message: Vec<u8>, memory: Option<Reservation>) -> Bytes {
    struct Counted {
        message: Vec<u8>,
        _memory: Reservation,
    }
    impl AsRef<[u8]> for Counted {
        fn as_ref(&self) -> &[u8] {
            &self.message
        }
    }
    match memory {
        Some(_memory) => Bytes::from_owner(Counted { message, _memory }),
        None => message.into(),
    }
}
