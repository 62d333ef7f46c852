//! Decodes text in UTF-8, UTF-16 or Windows-1252, with or without a byte-order mark.

use std::borrow::Cow;

use anyhow::{Context as _, bail};
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

/// How many bytes are sampled to recognise UTF-16 without a byte-order mark.
const SAMPLE_BYTES: usize = 1024;

/// Returns the decoded text and its encoding, which is detected unless `wanted` names it.
pub(super) fn decode<'b>(
    bytes: &'b [u8],
    wanted: Option<&str>,
) -> anyhow::Result<(Cow<'b, str>, &'static Encoding)> {
    let encoding = match wanted {
        Some(label) => Encoding::for_label(label.as_bytes())
            .with_context(|| format!("--encoding {label} is no encoding that is known here"))?,
        None => detect(bytes),
    };
    // A byte-order mark overrides `--encoding`.
    let (text, encoding, is_damaged) = encoding.decode(bytes);
    if is_damaged {
        let at = text.find('\u{fffd}').unwrap_or_default();
        let line = 1 + text[..at].matches('\n').count();
        bail!(
            "line {line} is not {}: say with --encoding what the file is written in",
            encoding.name()
        );
    }
    Ok((text, encoding))
}

/// Without a byte-order mark, text is UTF-16 if every other byte is zero, UTF-8 if it is valid, and otherwise Windows-1252.
fn detect(bytes: &[u8]) -> &'static Encoding {
    if let Some((encoding, _)) = Encoding::for_bom(bytes) {
        return encoding;
    }
    let sample = &bytes[..bytes.len().min(SAMPLE_BYTES) & !1];
    // If the first line has no zero bytes, later ones are cell content and no sign of UTF-16.
    let mut before_zero = sample.iter().take_while(|byte| **byte != 0).skip(1);
    let has_plain_line =
        before_zero.any(|byte| *byte == b'\n') && std::str::from_utf8(bytes).is_ok();
    let zeros = |from: usize| {
        sample
            .iter()
            .skip(from)
            .step_by(2)
            .filter(|byte| **byte == 0)
            .count()
    };
    // In UTF-16, most letters and all separators have a zero high byte.
    if has_plain_line {
        UTF_8
    } else if zeros(1) > sample.len() / 4 {
        UTF_16LE
    } else if zeros(0) > sample.len() / 4 {
        UTF_16BE
    } else if std::str::from_utf8(bytes).is_ok() || has_utf_8(bytes) {
        UTF_8
    } else {
        WINDOWS_1252
    }
}

/// Whether some non-ASCII characters are valid UTF-8. If so, the file is corrupt UTF-8 and not Windows-1252.
fn has_utf_8(bytes: &[u8]) -> bool {
    let mut chunks = bytes.utf8_chunks();
    chunks.any(|chunk| !chunk.valid().is_ascii())
}
