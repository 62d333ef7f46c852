//! Recognises binary content that was sent as SQL by mistake.
//!
//! The content is replaced with our error message in double quotes, which SQLite repeats in its syntax error.

use std::ffi::CStr;

pub(super) const DATABASE: &CStr =
    c"\"this is a SQLite database and not SQL: send what `sqlite3 FILE .dump` writes of it\"";
pub(super) const UTF_16: &CStr =
    c"\"this is UTF-16 read as something else: read the file as UTF-16, or save it as UTF-8\"";

/// Returns an error message for text with a NUL byte, if it looks like a database file or UTF-16.
pub(super) fn name(text: &str) -> Option<&'static CStr> {
    if text.starts_with("SQLite format 3\0") {
        return Some(DATABASE);
    }
    // Skip the byte order mark, however it was decoded. After it, every second character of UTF-16 is NUL.
    let mut characters = text.chars().skip_while(|one| !one.is_ascii()).take(8);
    let pairs = std::iter::from_fn(|| Some((characters.next()?, characters.next()?)));
    let pairs: Vec<(char, char)> = pairs.collect();
    let is_half = |zero: fn(&(char, char)) -> (char, char)| {
        pairs
            .iter()
            .map(zero)
            .all(|(one, other)| one == '\0' && other != '\0')
    };
    let is_utf_16 = pairs.len() > 1 && (is_half(|pair| *pair) || is_half(|pair| (pair.1, pair.0)));
    is_utf_16.then_some(UTF_16)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_and_utf_16_are_known_and_nothing_else() {
        for (text, expected) in [
            ("SQLite format 3\0\u{10}\0\u{1}", Some(DATABASE)),
            ("S\0E\0L\0E\0C\0T\0", Some(UTF_16)),
            ("\u{fffd}\u{fffd}S\0E\0L\0", Some(UTF_16)),
            ("\u{fe}\u{ff}\0S\0E\0L\0E", Some(UTF_16)),
            ("SELECT 1;\0", None),
            ("SELECT 'a\0b'", None),
            ("\0", None),
            ("", None),
        ] {
            assert_eq!(name(text), expected, "{text:?}");
        }
    }
}
