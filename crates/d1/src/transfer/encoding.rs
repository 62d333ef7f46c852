//! Checks how an uploaded file of SQL is encoded. It may be UTF-8, or UTF-16 with a byte-order mark, as PowerShell
//! writes it.

use std::io::{self, Read};
use std::sync::Arc;

use encoding_rs::{DecoderResult, Encoding, UTF_8};
use tidemark_gateway::transfer::spool::{Spool, SpoolFile};
use tidemark_host::DiskFile;
use tidemark_protocol::Failure;
use tidemark_protocol::convert::{Content, HEAD_BYTES};

/// Bytes that are read at a time.
const BUFFER_BYTES: usize = 64 << 10;

/// Returns the file in UTF-8, perhaps with a byte-order mark: either the file itself, or a converted one. Whether it is valid text is
/// only checked when it runs.
pub(super) fn ensure_utf_8(
    file: Arc<SpoolFile>,
    spool: &Arc<Spool>,
) -> Result<(Arc<SpoolFile>, DiskFile), Failure> {
    let opened = file.path().open().map_err(|error| unreadable(&error))?;
    let mut begin = Vec::new();
    let read = opened.at(0).take(HEAD_BYTES).read_to_end(&mut begin);
    read.map_err(|error| unreadable(&error))?;
    let other = match Content::of(&begin) {
        Content::Text => None,
        Content::Sqlite => Some(
            "a SQLite database, not SQL: import it with `tidemark import FILE`, or write it as SQL with `sqlite3 FILE .dump`",
        ),
        // Only reached on a node without a converter, which would have decompressed the file.
        Content::Gzip => Some("compressed with gzip: unpack it first"),
        Content::Zstd => Some("compressed with zstd: unpack it first"),
        Content::Other(what) => Some(what),
    };
    if let Some(what) = other {
        return Err(Failure::bad_request(format!("the file is {what}")));
    }
    let Some((encoding, _)) = Encoding::for_bom(&begin).filter(|(found, _)| *found != UTF_8) else {
        return Ok((file, opened));
    };
    let mut to = spool.create()?;
    decode_utf_16(&opened, encoding, |text| Ok(to.write(text.as_bytes())?))?;
    let written = to.finish();
    let opened = written.path().open().map_err(|error| unreadable(&error))?;
    Ok((written, opened))
}

/// Decodes a file that begins with a byte-order mark, and passes the text to `write` piece by piece.
fn decode_utf_16(
    file: &DiskFile,
    encoding: &'static Encoding,
    mut write: impl FnMut(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut decoder = encoding.new_decoder_with_bom_removal();
    let mut bytes = vec![0; BUFFER_BYTES];
    let mut text = String::with_capacity(2 * BUFFER_BYTES);
    let (mut offset, mut line) = (0, 1);
    loop {
        let length = file
            .read_at(&mut bytes, offset)
            .map_err(|error| unreadable(&error))?;
        let (result, read) =
            decoder.decode_to_string_without_replacement(&bytes[..length], &mut text, length == 0);
        offset += read as u64;
        line += text.matches('\n').count();
        if let DecoderResult::Malformed(..) = result {
            let text = format!("line {line} is not UTF-16, which the file's mark names");
            return Err(Failure::bad_request(text));
        }
        write(&text)?;
        text.clear();
        if length == 0 {
            return Ok(());
        }
    }
}

pub(super) fn unreadable(error: &io::Error) -> Failure {
    let text = format!("this node cannot read the file that was uploaded: {error}");
    Failure::internal(text)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tidemark_host::DiskPath;

    use super::*;

    /// The decoder buffers code units between reads. An error must still report the right line.
    #[test]
    fn surrogates_are_decoded_or_named_wherever_a_read_ends() {
        let (high, low, a) = (0xd83d, 0xde00, u16::from(b'a'));
        let cases: [(&[u16], _); 5] = [
            (&[high, low, a], false),
            (&[high, a, a], true),
            (&[high, high + 1, low], true),
            (&[low, a], true),
            (&[high], true),
        ];
        for (tail, has_half) in cases {
            for lines in BUFFER_BYTES / 2 - 3..=BUFFER_BYTES / 2 {
                for order in [u16::to_le_bytes, u16::to_be_bytes] {
                    let units = [&[0xfeff][..], &vec![u16::from(b'\n'); lines], tail].concat();
                    let bytes: Vec<u8> = units.iter().copied().flat_map(order).collect();
                    let file = DiskPath::system(std::env::temp_dir())
                        .temporary_file()
                        .unwrap();
                    file.write_all_at(&bytes, 0).unwrap();
                    let (encoding, _) = Encoding::for_bom(&bytes).unwrap();
                    let mut text = String::new();
                    let decoded = decode_utf_16(&file, encoding, |piece| {
                        text.push_str(piece);
                        Ok(())
                    });
                    if has_half {
                        let message = decoded.unwrap_err().message;
                        let start = format!("line {} is not UTF-16", lines + 1);
                        assert!(message.starts_with(&start), "{message}");
                    } else {
                        decoded.unwrap();
                        assert!(text == String::from_utf16(&units[1..]).unwrap());
                    }
                }
            }
        }
    }
}
