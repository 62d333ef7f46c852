//! The values of a row, from its record in SQLite's file format.

use tidemark_protocol::ValueRef;
use tidemark_protocol::layout::Layout;

/// Consumes a SQLite varint (one to nine bytes) from the front of `bytes`.
#[inline]
pub(crate) fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let (mut value, mut taken) = (0, 0);
    while let [byte, rest @ ..] = *bytes {
        *bytes = rest;
        if taken == 8 {
            return Some(value << 8 | *byte as u64);
        }
        value = value << 7 | (*byte & 0x7f) as u64;
        if *byte < 0x80 {
            return Some(value);
        }
        taken += 1;
    }
    None
}

/// Returns a value for each column, reading at most `field_count` fields. `None`: the record is malformed or cut short.
pub(crate) fn decode<'a>(
    layout: &'a Layout,
    rowid: i64,
    record: &'a [u8],
    field_count: usize,
) -> Option<Vec<ValueRef<'a>>> {
    let header_bytes = usize::try_from(varint(&mut &*record)?).ok()?;
    let (mut types, mut body) = record.split_at_checked(header_bytes)?;
    varint(&mut types)?;
    let mut values = vec![ValueRef::Null; layout.columns.len()];
    for field in layout.fields.iter().take(field_count) {
        let stored = match types.is_empty() {
            true => None,
            false => Some(decode_value(varint(&mut types)?, &mut body)?),
        };
        let Some(at) = *field else { continue };
        let column = layout.columns.get(at)?;
        values[at] = match stored {
            Some(ValueRef::Integer(integer)) if column.is_real => ValueRef::Real(integer as f64),
            Some(value) => value,
            None => column.default.borrowed(),
        };
    }
    if let Some(at) = layout.rowid_alias {
        *values.get_mut(at)? = ValueRef::Integer(rowid);
    }
    Some(values)
}

#[inline]
fn decode_value<'a>(serial_type: u64, body: &mut &'a [u8]) -> Option<ValueRef<'a>> {
    let length = match serial_type {
        0 => return Some(ValueRef::Null),
        8 => return Some(ValueRef::Integer(0)),
        9 => return Some(ValueRef::Integer(1)),
        10 | 11 => return None,
        1..=4 => serial_type,
        5 => 6,
        6 | 7 => 8,
        _ => (serial_type - 12) / 2,
    };
    let bytes = body.split_off(..usize::try_from(length).ok()?)?;
    Some(match serial_type {
        1..=6 => {
            let first = i64::from(bytes[0].cast_signed());
            ValueRef::Integer(
                bytes[1..]
                    .iter()
                    .fold(first, |sum, byte| sum << 8 | i64::from(*byte)),
            )
        }
        7 => match f64::from_be_bytes(*bytes.first_chunk()?) {
            real if real.is_nan() => ValueRef::Null,
            real => ValueRef::Real(real),
        },
        _ if serial_type.is_multiple_of(2) => ValueRef::Blob(bytes),
        _ => ValueRef::Text(bytes),
    })
}

/// Like `==`, but -0.0 differs from 0.0.
pub fn is_identical(one: ValueRef<'_>, other: ValueRef<'_>) -> bool {
    match (one, other) {
        (ValueRef::Real(one), ValueRef::Real(other)) => one.to_bits() == other.to_bits(),
        _ => one == other,
    }
}

/// Appends a value to a key. Only identical values give equal keys. Keys mostly sort as SQLite sorts their values.
pub(crate) fn append_to_key(value: ValueRef<'_>, key: &mut Vec<u8>) {
    match value {
        ValueRef::Null => key.push(0),
        ValueRef::Integer(integer) => {
            key.push(1);
            key.extend_from_slice(&(integer ^ i64::MIN).to_be_bytes());
        }
        ValueRef::Real(real) => {
            key.push(2);
            key.extend_from_slice(&real.to_be_bytes());
        }
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => {
            key.push(3 + u8::from(matches!(value, ValueRef::Blob(_))));
            // Escape each zero byte as 0, 255, and terminate the value with a single 0.
            for piece in bytes.split(|byte| *byte == 0) {
                key.extend_from_slice(piece);
                key.extend_from_slice(&[0, 255]);
            }
            key.pop();
        }
    }
}

/// Returns the most bytes that [`append_to_key`] appends for this value.
pub(crate) fn key_bytes_max(value: ValueRef<'_>) -> usize {
    match value {
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => 2 * bytes.len() + 3,
        ValueRef::Null | ValueRef::Integer(_) | ValueRef::Real(_) => 9,
    }
}
