//! Replaces Unicode spaces, which SQLite takes for letters, with ASCII spaces of the same length. So offsets stay right.

use tidemark_protocol::sql::{TokenKind, first_token};

/// Replaces the spaces between tokens. `text` begins outside of literals.
pub(super) fn to_spaces(text: &mut [u8]) {
    if text.is_ascii() {
        return;
    }
    let mut at = 0;
    while let Some((kind, bytes)) = first_token(&text[at..]) {
        if kind == TokenKind::Blank && !text[at].is_ascii() {
            text[at..at + bytes].fill(b' ');
        }
        at += bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
