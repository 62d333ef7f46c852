//! Keeps values as bytes, in this process only. Unlike [`Value`](tidemark_protocol::Value), these keep text that is not UTF-8.

use tidemark_protocol::ValueRef;
use tidemark_rows::is_identical;
use xxhash_rust::xxh3::xxh3_128;

pub(crate) fn put(to: &mut Vec<u8>, value: ValueRef<'_>) {
    let (kind, number, bytes) = match value {
        ValueRef::Null => (0, 0, &[][..]),
        ValueRef::Integer(integer) => (1, integer.cast_unsigned(), &[][..]),
        ValueRef::Real(real) => (2, real.to_bits(), &[][..]),
        ValueRef::Text(text) => (3, text.len() as u64, text),
        ValueRef::Blob(blob) => (4, blob.len() as u64, blob),
    };
    to.push(kind);
    to.extend(number.to_le_bytes());
    to.extend_from_slice(bytes);
}

/// Reads the values that [`put`] has written.
pub(crate) fn read(mut from: &[u8]) -> impl Iterator<Item = ValueRef<'_>> {
    std::iter::from_fn(move || {
        let (kind, rest) = from.split_first()?;
        let (number, rest) = rest.split_first_chunk()?;
        let number = u64::from_le_bytes(*number);
        let bytes;
        (bytes, from) = rest.split_at(if *kind < 3 {
            0
        } else {
            usize::try_from(number).ok()?
        });
        Some(match kind {
            0 => ValueRef::Null,
            1 => ValueRef::Integer(number.cast_signed()),
            2 => ValueRef::Real(f64::from_bits(number)),
            3 => ValueRef::Text(bytes),
            _ => ValueRef::Blob(bytes),
        })
    })
}

pub(crate) fn encode<'v>(values: impl IntoIterator<Item = ValueRef<'v>>) -> Vec<u8> {
    let mut bytes = Vec::new();
    values.into_iter().for_each(|it| put(&mut bytes, it));
    bytes
}

/// Returns a hash that only identical values share.
pub(crate) fn hash<'v>(values: impl IntoIterator<Item = ValueRef<'v>>) -> u128 {
    xxh3_128(&encode(values))
}

/// Returns a hash that values also share if an affinity or a built-in collation makes them equal, such as 5 and `'5'`.
pub(crate) fn loose_hash<'v>(values: impl IntoIterator<Item = ValueRef<'v>>) -> u128 {
    let mut bytes = Vec::new();
    for value in values {
        let text = match value {
            ValueRef::Integer(integer) => integer.to_string().into_bytes(),
            ValueRef::Real(real) => real.to_string().into_bytes(),
            ValueRef::Text(text) => text.trim_ascii_end().to_ascii_lowercase(),
            ValueRef::Null | ValueRef::Blob(_) => encode([value]),
        };
        put(&mut bytes, ValueRef::Text(&text));
    }
    xxh3_128(&bytes)
}

pub(crate) fn differ(one: ValueRef<'_>, other: ValueRef<'_>) -> bool {
    !is_identical(one, other)
}

pub(crate) fn text(value: ValueRef<'_>) -> Option<String> {
    let ValueRef::Text(bytes) = value else {
        return None;
    };
    Some(String::from_utf8_lossy(bytes).into_owned())
}
