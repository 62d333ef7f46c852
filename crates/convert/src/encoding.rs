//! Turns a file's bytes into text.

use std::borrow::Cow;

use anyhow::{Context as _, bail};
use encoding_rs::{Encoding, UTF_8};

/// Decodes text as its byte-order mark says, or else as `label` says, or else as UTF-8.
pub fn decode<'b>(bytes: &'b [u8], label: Option<&str>) -> anyhow::Result<Cow<'b, str>> {
    let named = label.map_or(Some(UTF_8), |it| Encoding::for_label(it.as_bytes()));
    let named = named.context("--encoding names no known encoding, such as windows-1252")?;
    let (text, encoding, is_malformed) = named.decode(bytes);
    if is_malformed {
        // The text may have had U+FFFD before the error, so decode again up to there.
        let mut valid = String::with_capacity(text.len() + 8);
        let mut decoder = named.new_decoder();
        let _ = decoder.decode_to_string_without_replacement(bytes, &mut valid, true);
        bail!(
            "line {} is not {}: save the file as UTF-8, or import it with its --encoding, such as windows-1252",
            valid.split('\n').count(),
            encoding.name()
        );
    }
    Ok(text)
}
