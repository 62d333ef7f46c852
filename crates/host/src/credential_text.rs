//! Decodes a file of tokens, keys, secrets or certificates, however an editor or PowerShell has saved it.

/// Decodes a credential file, which may be in UTF-8 or UTF-16, without its byte-order marks.
///
/// Bytes that are no text become U+FFFD. They do no harm in a comment, and no token or key may have that character.
pub fn credential_text(content: &[u8]) -> String {
    let text = match content {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => from_utf16(content, u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => from_utf16(content, u16::from_be_bytes),
        _ => String::from_utf8_lossy(content).into_owned(),
    };
    // Split on CR only if the file has no LF. Otherwise a stray CR in a comment would turn the rest of it into a secret.
    let line_end = if text.contains('\n') { '\n' } else { '\r' };
    // Concatenated files have a byte-order mark at the start of each part.
    let lines = text
        .split(line_end)
        .map(|it| it.trim_start_matches('\u{feff}'));
    Vec::from_iter(lines).join("\n")
}

fn from_utf16(content: &[u8], unit: fn([u8; 2]) -> u16) -> String {
    let units = content
        .chunks(2)
        .map(|pair| pair.try_into().map_or(0xfffd, unit));
    String::from_utf16_lossy(&Vec::from_iter(units))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_gives_the_same_lines() {
        for text in ["# é\nkey\n", "\u{feff}# é\r\n\u{feff}key\r\n", "# é\rkey"] {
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
