//! JSON tokens, appended to a buffer.

use std::str::Utf8Chunk;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{GeneralPurpose, STANDARD};

use super::ValueForm;
use crate::ValueRef;
use crate::integers::SAFE_MAX;

/// Writes a SQL value as JSON in the given `form`.
#[inline]
pub fn value(out: &mut Vec<u8>, value: ValueRef<'_>, form: ValueForm) {
    match (value, form) {
        (ValueRef::Null, _) => out.extend_from_slice(b"null"),
        (ValueRef::Integer(number), _) => integer(out, number),
        // Without an exponent it would come back as an INTEGER, with other last digits.
        (ValueRef::Real(real), ValueForm::D1)
            if real.abs() > SAFE_MAX as f64 && real.abs() < 1e21 =>
        {
            out.extend_from_slice(format!("{real:e}").as_bytes());
        }
        (ValueRef::Real(real), ValueForm::D1) => double(out, real),
        (ValueRef::Real(real), ValueForm::Exact) => real_exact(out, real),
        (ValueRef::Text(bytes), _) => text(out, bytes),
        (ValueRef::Blob(blob), ValueForm::D1) => byte_array(out, blob),
        (ValueRef::Blob(blob), ValueForm::Exact) => base64_object(out, blob),
    }
}

/// Returns the bytes that a text takes between its quotation marks.
pub fn text_bytes(text: &[u8]) -> usize {
    let escaped = |byte: &u8| match byte {
        b'"' | b'\\' | b'\x08' | b'\t' | b'\n' | b'\x0c' | b'\r' => 2,
        0..0x20 => 6,
        _ => 1,
    };
    let of_chunk = |chunk: Utf8Chunk<'_>| {
        let replaced =
            usize::from(!chunk.invalid().is_empty()) * char::REPLACEMENT_CHARACTER.len_utf8();
        chunk.valid().as_bytes().iter().map(escaped).sum::<usize>() + replaced
    };
    text.utf8_chunks().map(of_chunk).sum()
}

/// Returns the length of what [`byte_array`] writes, minus one bracket.
pub(super) fn byte_array_bytes(bytes: &[u8]) -> usize {
    let with_comma = |byte: &u8| 2 + usize::from(*byte >= 10) + usize::from(*byte >= 100);
    bytes.iter().map(with_comma).sum()
}

/// A quoted, escaped string.
pub fn string(out: &mut Vec<u8>, text: &str) {
    serde_json::to_writer(out, text).expect("a Vec takes every write and a str is valid JSON text");
}

/// Writes bytes as a JSON string. Invalid UTF-8 becomes U+FFFD.
pub(super) fn text(out: &mut Vec<u8>, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(valid) => string(out, valid),
        Err(_) => string(out, &String::from_utf8_lossy(bytes)),
    }
}

pub(super) fn boolean(out: &mut Vec<u8>, value: bool) {
    out.extend_from_slice(if value { b"true" } else { b"false" });
}

/// Writes an integer with full precision.
pub fn integer(out: &mut Vec<u8>, value: impl itoa::Integer) {
    out.extend_from_slice(itoa::Buffer::new().format(value).as_bytes());
}

/// A double as JavaScript prints it: `1`, `0.5`, `1e+21`; `null` if it is not finite.
pub(super) fn double(out: &mut Vec<u8>, value: f64) {
    if value.is_finite() {
        // Adding zero turns -0.0 into 0.0.
        out.extend_from_slice(ryu_js::Buffer::new().format_finite(value + 0.0).as_bytes());
    } else {
        out.extend_from_slice(b"null");
    }
}

/// A double that reads back as the same double and never as an integer.
pub(super) fn real_exact(out: &mut Vec<u8>, value: f64) {
    if value.is_nan() {
        out.extend_from_slice(b"null"); // SQLite stores none
    } else if value == f64::INFINITY {
        out.extend_from_slice(br#"{"real":"Infinity"}"#);
    } else if value == f64::NEG_INFINITY {
        out.extend_from_slice(br#"{"real":"-Infinity"}"#);
    } else if value == 0.0 && value.is_sign_negative() {
        out.extend_from_slice(b"-0.0"); // JavaScript would print 0
    } else {
        let start = out.len();
        out.extend_from_slice(ryu_js::Buffer::new().format_finite(value).as_bytes());
        if !out[start..].iter().any(|byte| matches!(byte, b'.' | b'e')) {
            out.extend_from_slice(b".0");
        }
    }
}

/// Writes a blob as an array such as `[1,255]`.
pub(super) fn byte_array(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'[');
    for (index, &byte) in bytes.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        if byte >= 100 {
            out.push(b'0' + byte / 100);
        }
        if byte >= 10 {
            out.push(b'0' + byte / 10 % 10);
        }
        out.push(b'0' + byte % 10);
    }
    out.push(b']');
}

/// Writes a blob as an object such as `{"base64":"AQ=="}`.
pub(super) fn base64_object(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend_from_slice(br#"{"base64":""#);
    base64(out, &STANDARD, bytes);
    out.extend_from_slice(br#""}"#);
}

/// Writes a blob as a base64 string such as `"AQ=="`.
pub fn base64_string(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'"');
    base64(out, &STANDARD, bytes);
    out.push(b'"');
}

pub(super) fn base64(out: &mut Vec<u8>, engine: &GeneralPurpose, bytes: &[u8]) {
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    let written = engine.encode_slice(bytes, &mut out[start..]);
    out.truncate(start + written.expect("four characters per three bytes"));
}

/// Milliseconds with four decimals at most, as D1 has them.
#[expect(clippy::cast_possible_truncation, reason = "below 10^15, and digits")]
pub(super) fn milliseconds(out: &mut Vec<u8>, duration: Duration) {
    /// A double keeps all digits up to this value, so integer formatting matches JavaScript's output.
    const EXACT_MAX: u128 = 999_999_999_999_999;
    let tenths_of_us = duration.as_nanos() / 100;
    if tenths_of_us > EXACT_MAX {
        return double(out, tenths_of_us as f64 / 10_000.0);
    }
    let tenths_of_us = tenths_of_us as u64;
    integer(out, tenths_of_us / 10_000);
    let mut rest = tenths_of_us % 10_000;
    if rest > 0 {
        out.push(b'.');
    }
    let mut digit = 1000;
    while rest > 0 {
        out.push(b'0' + (rest / digit) as u8);
        rest %= digit;
        digit /= 10;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_size_of_a_value_is_known_before_it_is_written(bytes in prop::collection::vec(any::<u8>(), 1..200)) {
            let (mut as_text, mut as_array) = (Vec::new(), Vec::new());
            text(&mut as_text, &bytes);
            byte_array(&mut as_array, &bytes);
            prop_assert_eq!(as_text.len(), text_bytes(&bytes) + 2);
            prop_assert_eq!(as_array.len(), byte_array_bytes(&bytes) + 1);
        }

        /// The integer-only formatting must match how JavaScript prints the double.
        #[test]
        fn milliseconds_are_written_as_javascript_writes_the_double(
            ns in prop_oneof![0..100_000_u64, 0..10_000_000_000_000_u64, any::<u64>()]
        ) {
            let (mut written, mut double_written) = (Vec::new(), Vec::new());
            milliseconds(&mut written, Duration::from_nanos(ns));
            double(&mut double_written, (ns / 100) as f64 / 10_000.0);
            prop_assert_eq!(
                String::from_utf8_lossy(&written),
                String::from_utf8_lossy(&double_written)
            );
        }
    }
}
