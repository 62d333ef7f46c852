//! Writes values as SQL literals that round-trip byte for byte.

use crate::value::ValueRef;

/// A double represents any integer of up to this many digits exactly.
const DIGITS_EXACT_MAX: usize = 15;
/// The bytes of a long value that are written at a time.
const PART_BYTES: usize = 16 << 10;

/// Writes a value as a one-line SQL literal that any SQLite reads back exactly.
pub fn write_value(out: &mut Vec<u8>, value: ValueRef<'_>) {
    write_value_for(out, value, |digits| {
        // A short literal without an exponent is safe: parsing it is one division of two exact doubles.
        let is_short = digits.len() <= DIGITS_EXACT_MAX && !digits.contains('e');
        is_short.then(|| digits.parse().ok()).flatten()
    });
}

/// Like [`write_value`], but `parse_real` reports how the target SQLite parses a float literal, which may be inexact.
pub fn write_value_for(
    out: &mut Vec<u8>,
    value: ValueRef<'_>,
    parse_real: impl FnMut(&str) -> Option<f64>,
) {
    write_value_in_parts(out, value, parse_real, |_| ());
}

/// Like [`write_value_for`]. After each part of a text or blob, `flush` may empty `out`.
pub fn write_value_in_parts(
    out: &mut Vec<u8>,
    value: ValueRef<'_>,
    parse_real: impl FnMut(&str) -> Option<f64>,
    flush: impl FnMut(&mut Vec<u8>),
) {
    match value {
        ValueRef::Null => out.extend_from_slice(b"NULL"),
        ValueRef::Integer(i64::MIN) => out.extend_from_slice(b"(-9223372036854775807-1)"),
        ValueRef::Integer(integer) => {
            out.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes());
        }
        ValueRef::Real(real) => self::write_real(out, real, parse_real),
        ValueRef::Text(bytes) => write_text(out, bytes, flush),
        ValueRef::Blob(bytes) => write_hex(out, bytes, flush),
    }
}

fn write_real(out: &mut Vec<u8>, real: f64, mut parse_real: impl FnMut(&str) -> Option<f64>) {
    if real.is_infinite() {
        out.extend_from_slice(if real > 0.0 {
            b"9.0e+999"
        } else {
            b"-9.0e+999"
        });
        return;
    }
    // `{:?}` gives the shortest digits that round-trip, always with a point or an exponent.
    let digits = format!("{real:?}");
    let back = parse_real(&digits).map(f64::to_bits);
    // SQLite stores no negative zero.
    if back == Some(real.to_bits()) || real == 0.0 {
        out.extend_from_slice(digits.as_bytes());
    } else {
        out.extend_from_slice(exact_expression(real).as_bytes());
    }
}

/// Writes a double as an odd integer multiplied or divided by powers of two. Every operand and intermediate is exact.
fn exact_expression(real: f64) -> String {
    const FRACTION_BITS: u32 = 52;
    let bits = real.to_bits();
    let fraction = bits & ((1 << FRACTION_BITS) - 1);
    let exponent = i32::try_from(bits >> FRACTION_BITS & 0x7ff).expect("eleven bits");
    let (integer, power) = match exponent {
        0 => (fraction, -1074),
        _ => (fraction | 1 << FRACTION_BITS, exponent - 1075),
    };
    let odd = integer >> integer.trailing_zeros().min(FRACTION_BITS);
    let power = power + i32::try_from(integer.trailing_zeros().min(FRACTION_BITS)).expect("small");
    let sign = if real.is_sign_negative() { "-" } else { "" };
    let (operator, mut left) = match power < 0 {
        true => ('/', power.unsigned_abs()),
        false => ('*', power.unsigned_abs()),
    };
    let mut text = format!("({sign}{odd}.0");
    while left > 0 {
        let step = left.min(FRACTION_BITS);
        text.push_str(&format!("{operator}{}.0", 1_u64 << step));
        left -= step;
    }
    text.push(')');
    text
}

/// Writes a text literal. Line breaks are escaped with `replace()`, as in D1's exports, because tools alter raw ones.
fn write_text(out: &mut Vec<u8>, bytes: &[u8], mut flush: impl FnMut(&mut Vec<u8>)) {
    let has = |byte: u8| bytes.contains(&byte);
    let (feed, carriage) = (has(b'\n'), has(b'\r'));
    let plain = std::str::from_utf8(bytes).is_ok() && !has(0);
    // Fall back to hex. A backslash in the text could be confused with the escapes for line breaks.
    if !plain || ((feed || carriage) && has(b'\\')) {
        out.extend_from_slice(b"CAST(");
        write_hex(out, bytes, flush);
        out.extend_from_slice(b" AS TEXT)");
        return;
    }
    let wraps = [
        (feed, &b"'\\n',char(10))"[..]),
        (carriage, b"'\\r',char(13))"),
    ];
    for _ in wraps.iter().filter(|(wrapped, _)| *wrapped) {
        out.extend_from_slice(b"replace(");
    }
    out.push(b'\'');
    for part in bytes.chunks(PART_BYTES) {
        for byte in part {
            match byte {
                b'\'' => out.extend_from_slice(b"''"),
                b'\n' => out.extend_from_slice(b"\\n"),
                b'\r' => out.extend_from_slice(b"\\r"),
                byte => out.push(*byte),
            }
        }
        flush(out);
    }
    out.push(b'\'');
    for (_, wrap) in wraps.iter().filter(|(wrapped, _)| *wrapped) {
        out.push(b',');
        out.extend_from_slice(wrap);
    }
}

fn write_hex(out: &mut Vec<u8>, bytes: &[u8], mut flush: impl FnMut(&mut Vec<u8>)) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    out.extend_from_slice(b"X'");
    for part in bytes.chunks(PART_BYTES) {
        for byte in part {
            out.push(DIGITS[usize::from(byte >> 4)]);
            out.push(DIGITS[usize::from(byte & 15)]);
        }
        flush(out);
    }
    out.push(b'\'');
}

/// Puts a text in single quotes.
pub fn quote_text(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// Puts a name in double quotes.
pub fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
