//! Decodes a file of tokens, keys, secrets or certificates, however an editor or PowerShell has saved it.

/// Decodes a credential file in UTF-8, or in the UTF-16 that its byte-order mark names.
///
/// Bytes that are no text become U+FFFD. They do no harm in a comment, and no token or key may have that character.
pub fn credential_text(content: &[u8]) -> String {
    let text = match content {
        [0xff, 0xfe, ..] => String::from_utf16le_lossy(content),
        [0xfe, 0xff, ..] => String::from_utf16be_lossy(content),
        _ => String::from_utf8_lossy(content).into_owned(),
    };
    // Concatenated files have a mark at the start of each part, and rustls skips a PEM behind one.
    text.replace('\u{feff}', "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_gives_the_same_lines() {
        for text in ["\u{feff}# é\nkey\n", "\u{feff}# é\r\n\u{feff}key\r\n"] {
            let utf16 =
                |bytes: fn(u16) -> [u8; 2]| Vec::from_iter(text.encode_utf16().flat_map(bytes));
            for content in [
                text.into(),
                utf16(u16::to_le_bytes),
                utf16(u16::to_be_bytes),
            ] {
                assert!(
                    credential_text(&content).lines().eq(["# é", "key"]),
                    "{content:?}"
                );
            }
        }
    }

    #[test]
    fn neither_a_comment_nor_a_damaged_key_becomes_a_key() {
        assert_eq!(credential_text(b"# old\rkey\n"), "# old\rkey\n");
        assert_eq!(credential_text(b"\xff\xfek\0e\0y"), "ke\u{fffd}");
    }
}
