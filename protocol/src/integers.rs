//! Keeps the digits of integers in JSON, which has one type for all numbers.

use serde::Deserialize;
use serde::de::Error as _;
use serde_json::Value as Json;

use crate::Value;

/// The largest integer that JavaScript tells apart from its neighbours: 2^53 - 1.
pub const SAFE_MAX: u64 = (1 << 53) - 1;
/// SQLite turns a REAL into a text of 15 digits.
const REAL_TEXT_MAX: u64 = 999_999_999_999_999;

/// Returns the value of an integer whose sender means a double. It is a REAL, unless the text of
/// that would lose a digit.
pub fn real_if_small(integer: i64) -> Value {
    match integer.unsigned_abs() <= REAL_TEXT_MAX {
        true => Value::Real(integer as f64),
        false => Value::Integer(integer),
    }
}

/// Whether `real` is too large for an INTEGER. A parser may have made it from a longer integer.
pub fn exceeds_integers(real: f64) -> bool {
    real.abs() >= -(i64::MIN as f64)
}

/// Whether `json` has a number that [`exceeds_integers`].
pub fn may_be_rounded(json: &Json) -> bool {
    match json {
        Json::Number(it) => !it.is_i64() && it.as_f64().is_some_and(exceeds_integers),
        Json::Array(items) => items.iter().any(may_be_rounded),
        Json::Object(members) => members.values().any(may_be_rounded),
        Json::Null | Json::Bool(_) | Json::String(_) => false,
    }
}

/// Like `serde_json::from_slice`, but refuses an integer that it would round to a double.
pub fn from_slice<'j, T: Deserialize<'j>>(json: &'j [u8]) -> serde_json::Result<T> {
    let parsed = serde_json::from_slice(json)?;
    match first_rounded(json) {
        Some(integer) => Err(serde_json::Error::custom(too_long(integer))),
        None => Ok(parsed),
    }
}

/// Returns the first integer in valid JSON that fits neither `i64` nor `u64`.
pub(crate) fn first_rounded(json: &[u8]) -> Option<&str> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let words = json.split(move |&byte| {
        is_quoted ^= byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_quoted || !matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E')
    });
    let is_integer = |it: &&[u8]| !it.is_empty() && !it.iter().any(|it| b".eE".contains(it));
    (words.filter(is_integer))
        .filter_map(|it| str::from_utf8(it).ok())
        .find(|it| it.parse::<i64>().is_err() && it.parse::<u64>().is_err())
}

/// Says why an integer is refused.
pub(crate) fn too_long(integer: &str) -> String {
    format!(
        "{integer:.40} exceeds 64 bits signed: send it as a string, or with an exponent for a REAL"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_integer_outside_of_strings_counts_as_rounded() {
        const LONG: &str = "18446744073709551617";
        let read = |json: &str| from_slice::<Json>(json.replace('N', LONG).as_bytes());
        let exact = r#"{"N":["N","\"N",N.0,0.N,Ne0,true,null,-0,18446744073709551615]}"#;
        assert!(read(exact).is_ok());
        for json in ["N", "[-N]", r#"["\\",N]"#, r#"{"a\"":[false,N]}"#] {
            let error = read(json).expect_err(json).to_string();
            assert!(error.contains(LONG), "{json}: {error}");
        }
        assert!(read("-9223372036854775809").is_err());
    }
}
