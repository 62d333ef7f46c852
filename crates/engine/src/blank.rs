//! SQL cut into tokens as SQLite does it, as far as this crate looks at texts itself: what is blank, what is quoted,
//! what is a word.
//!
//! More is blank here than SQLite thinks: the spaces that texts copied from web pages have between their words, U+00A0
//! above all. SQLite takes them for letters. [`to_spaces`] gives it spaces instead, as many bytes, so that every offset
//! stays right.

use std::borrow::Cow;

/// What a token is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// Blank space or a comment.
    Blank,
    /// A literal or a name in quotes or brackets. One that is not closed reaches to the end of the text.
    Quoted,
    /// A name, a keyword or a number.
    Word,
    /// One byte of anything else.
    Sign,
}

/// The kind of the token that `text` begins with, and its bytes. `None` at the end.
pub(crate) fn first_token(text: &[u8]) -> Option<(Kind, usize)> {
    let first = *text.first()?;
    let token = match first {
        b' ' | b'\t' | b'\n' | b'\x0c' | b'\r' => (Kind::Blank, 1),
        b'-' if text.get(1) == Some(&b'-') => {
            let end = text.iter().position(|byte| *byte == b'\n');
            (Kind::Blank, end.map_or(text.len(), |end| end + 1))
        }
        b'/' if text.get(1) == Some(&b'*') => {
            // An unfinished comment reaches to the end, says SQLite.
            let end = text[2..].windows(2).position(|pair| pair == b"*/");
            (Kind::Blank, end.map_or(text.len(), |end| end + 4))
        }
        b'\'' | b'"' | b'`' => (Kind::Quoted, quoted(text, first)),
        b'[' => {
            let end = text.iter().position(|byte| *byte == b']');
            (Kind::Quoted, end.map_or(text.len(), |end| end + 1))
        }
        _ if wide_blank(text) > 0 => (Kind::Blank, wide_blank(text)),
        _ if is_of_word(first) => (Kind::Word, word(text)),
        _ => (Kind::Sign, 1),
    };
    Some(token)
}

/// Bytes of the literal or name that begins with `quote`, in which two of them stand for one.
fn quoted(text: &[u8], quote: u8) -> usize {
    let mut at = 1;
    while let Some(next) = text[at..].iter().position(|byte| *byte == quote) {
        at += next + 1;
        if text.get(at) != Some(&quote) {
            return at;
        }
        at += 1;
    }
    text.len()
}

fn word(text: &[u8]) -> usize {
    let mut at = 0;
    while let Some(byte) = text.get(at)
        && is_of_word(*byte)
        && (byte.is_ascii() || wide_blank(&text[at..]) == 0)
    {
        at += 1;
    }
    at
}

fn is_of_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'$') || !byte.is_ascii()
}

/// Bytes of the blank character beyond ASCII that `text` begins with. 0: it begins with none.
fn wide_blank(text: &[u8]) -> usize {
    match text {
        // U+0085, U+00A0
        [0xc2, 0x85 | 0xa0, ..] => 2,
        // U+1680; U+2000 to U+200B, U+2028, U+2029, U+202F; U+205F, U+2060; U+3000; U+FEFF
        [0xe1, 0x9a, 0x80, ..]
        | [0xe2, 0x80, 0x80..=0x8b | 0xa8 | 0xa9 | 0xaf, ..]
        | [0xe2, 0x81, 0x9f | 0xa0, ..]
        | [0xe3, 0x80, 0x80, ..]
        | [0xef, 0xbb, 0xbf, ..] => 3,
        _ => 0,
    }
}

/// Makes spaces of what is blank beyond ASCII. `text` begins outside of literals.
pub(crate) fn to_spaces(text: &mut [u8]) {
    if text.is_ascii() {
        return;
    }
    let mut at = 0;
    while let Some((kind, bytes)) = first_token(&text[at..]) {
        if kind == Kind::Blank && !text[at].is_ascii() {
            text[at..at + bytes].fill(b' ');
        }
        at += bytes;
    }
}

/// The tokens of `sql` without what is blank.
pub(crate) fn tokens(sql: &str) -> impl Iterator<Item = (Kind, &str)> {
    let mut rest = sql;
    let all = std::iter::from_fn(move || {
        let (kind, bytes) = first_token(rest.as_bytes())?;
        let (token, after) = rest.split_at(bytes);
        rest = after;
        Some((kind, token))
    });
    all.filter(|(kind, _)| *kind != Kind::Blank)
}

/// What a token stands for that is a name or a text: without its quotes.
pub(crate) fn unquoted(token: &str) -> Cow<'_, str> {
    let mut inner = token.chars();
    match inner.next() {
        Some('[') => Cow::Borrowed(inner.as_str().trim_end_matches(']')),
        Some(quote @ ('\'' | '"' | '`')) => {
            let inner = inner.as_str();
            let inner = inner.strip_suffix(quote).unwrap_or(inner);
            Cow::Owned(inner.replace(&format!("{quote}{quote}"), &quote.to_string()))
        }
        _ => Cow::Borrowed(token),
    }
}

/// The rest of `sql` from its first token on: past blank space, comments and semicolons.
pub(crate) fn skip_blank(sql: &str) -> &str {
    let mut rest = sql;
    while let Some((kind, bytes)) = first_token(rest.as_bytes())
        && (kind == Kind::Blank || rest.starts_with(';'))
    {
        rest = &rest[bytes..];
    }
    rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(sql: &str, rest: &str) {
        assert_eq!(skip_blank(sql), rest, "{sql:?}");
    }

    #[test]
    fn blank_space_comments_and_semicolons_are_skipped() {
        check("", "");
        check("  ;;\n\t", "");
        check("-- nothing", "");
        check("-- one\r\nSELECT 1", "SELECT 1");
        check("/* a ; b */ ; -- c\n /* d", "");
        check("/* a */SELECT '--'", "SELECT '--'");
        check("/*/ a */SELECT 1", "SELECT 1");
        check("\u{feff}SELECT 1", "SELECT 1");
        check("\u{a0}\u{2003}\u{3000}SELECT\u{a0}1", "SELECT\u{a0}1");
    }

    #[test]
    fn an_operator_that_looks_like_a_comment_is_kept() {
        check("-1", "-1");
        check("/ 2", "/ 2");
    }

    #[test]
    fn only_what_is_blank_becomes_spaces() {
        let spaces = |sql: &str| {
            let mut text = sql.as_bytes().to_vec();
            to_spaces(&mut text);
            String::from_utf8(text).expect("still a text")
        };
        for (sql, plain) in [
            ("SELECT\u{a0}a\u{202f}FROM t", "SELECT  a   FROM t"),
            ("x\u{200b}\u{feff}y", "x      y"),
            ("\u{e9}t\u{e9}\u{a0}\u{65e5}", "\u{e9}t\u{e9}  \u{65e5}"),
        ] {
            assert_eq!(spaces(sql), plain, "{sql:?}");
        }
        for kept in [
            "'a\u{a0}''\u{a0}b'",
            "\"a\u{a0}b\"",
            "`a\u{a0}b`",
            "[a\u{a0}b]",
            "-- a\u{a0}b\n1",
            "/*\u{a0}*/ 1",
            "'open\u{a0}",
        ] {
            assert_eq!(spaces(kept), kept, "{kept:?}");
        }
    }
}
