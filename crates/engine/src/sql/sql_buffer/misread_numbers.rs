//! Works around a bug in SQLite 3.47.0's parsing of floating-point literals (fixed in 3.47.2).
//!
//! A literal between 1.8446744073709550592eN and 1.8446744073709551609eN can be read as about twice its value. It is replaced with
//! the nearest literal that parses correctly, which differs by less than half the gap between two doubles.
//!
//! The parser itself is not patched: an index may hold what it made of a text, by a `CAST`, by arithmetic or by an affinity.

use std::ops::Range;

use tidemark_protocol::sql::{TokenKind, first_token};

/// Digits that every misread number contains, for a quick search.
pub(super) const MARK: &str = "844674407370955";
/// The leading digits of every misread number.
const FIRST: &[u8] = b"1844674407370955";
/// The remaining digits of the nearest number that SQLite reads correctly.
const REST: &[u8] = b"1610";
/// The smallest `u64` that rounds to 2^64 as a double, which no longer fits into 64 bits.
const MISREAD_MIN: u64 = 18_446_744_073_709_550_592;

/// Rewrites in place the numbers that SQLite would misread. `text` must begin outside a literal.
pub(super) fn rewrite(text: &mut [u8]) {
    let mut at = 0;
    while let Some((kind, bytes)) = first_token(&text[at..]) {
        let token = &mut text[at..at + bytes];
        let is_decimal = |byte: &u8| b"0123456789.eE_+-".contains(byte);
        if kind == TokenKind::Literal
            && token.iter().all(is_decimal)
            && let Some(digits) = misread_digits(token)
        {
            write(token, digits);
        }
        at += bytes;
    }
}

/// Returns the range of digits to replace, if SQLite would misread the number.
fn misread_digits(number: &[u8]) -> Option<Range<usize>> {
    let end = number.iter().position(|byte| matches!(byte, b'e' | b'E'));
    let (mantissa, exponent) = number.split_at(end.unwrap_or(number.len()));
    let exponent: i64 = match exponent {
        [] => 0,
        [_, exponent @ ..] => std::str::from_utf8(exponent).ok()?.parse().ok()?,
    };
    let is_digit = |byte: &&u8| byte.is_ascii_digit();
    let digits: Vec<u8> = mantissa.iter().filter(is_digit).copied().collect();
    let zeros = digits.iter().take_while(|digit| **digit == b'0').count();
    let digits = &digits[zeros..];
    if !digits.starts_with(FIRST) {
        return None;
    }
    let point = mantissa.iter().position(|byte| *byte == b'.');
    let behind_point = point.map_or(0, |point| mantissa[point..].iter().filter(is_digit).count());
    // Accumulate the digits exactly as SQLite's parser does.
    let (mut value, mut taken) = (0_u64, 0);
    while taken < digits.len() && value < (u64::MAX - 9) / 10 {
        value = value * 10 + u64::from(digits[taken] - b'0');
        taken += 1;
    }
    let mut exponent =
        exponent + i64::try_from(digits.len() - taken).ok()? - i64::try_from(behind_point).ok()?;
    while exponent > 0 && value < u64::MAX / 10 {
        value *= 10;
        exponent -= 1;
    }
    while exponent < 0 && value.is_multiple_of(10) {
        value /= 10;
        exponent += 1;
    }
    (value >= MISREAD_MIN).then_some(zeros + FIRST.len()..zeros + digits.len())
}

/// Writes the rest of the nearest good number over these digits.
fn write(number: &mut [u8], digits: Range<usize>) {
    let rest: &[u8] = match digits.len() {
        1 => b"2",
        2 => b"17",
        _ => REST,
    };
    let places = number.iter_mut().filter(|byte| byte.is_ascii_digit());
    let places = places.skip(digits.start).take(digits.len());
    for (index, place) in places.enumerate() {
        *place = rest.get(index).copied().unwrap_or(b'0');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_misread_is_written_otherwise() {
        for (sql, mended) in [
            ("SELECT 18446744073709551000", "SELECT 18446744073709551610"),
            ("-18446744073709551000e5+1", "-18446744073709551610e5+1"),
            ("1.8446744073709551e19", "1.8446744073709552e19"),
            ("0184467440737095510012345", "0184467440737095516100000"),
            ("1.8446744073709551001", "1.8446744073709551610"),
        ] {
            let mut text = sql.as_bytes().to_vec();
            rewrite(&mut text);
            assert_eq!(String::from_utf8(text).expect("a text"), mended);
        }
        for good in [
            "18446744073709551615",
            "18446744073709550591",
            "1.8446744073709551",
            "18446744073709552000",
            "1844674407370955161",
            "'18446744073709551000'",
            "a18446744073709551000",
            "x.\"18446744073709551000\" -- 18446744073709551000",
        ] {
            let mut text = good.as_bytes().to_vec();
            rewrite(&mut text);
            assert_eq!(String::from_utf8(text).expect("a text"), good);
        }
    }
}
