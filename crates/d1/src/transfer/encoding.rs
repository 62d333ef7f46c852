//! Checks how an uploaded file of SQL is encoded. It may be UTF-8, or UTF-16 with a byte-order mark, as PowerShell
//! writes it.

use std::io::{self, Read};
use std::sync::Arc;

use encoding_rs::{DecoderResult, Encoding, UTF_8, UTF_16LE};
use tidemark_gateway::transfer::spool::{Spool, SpoolFile};
use tidemark_host::DiskFile;
use tidemark_protocol::Failure;
use tidemark_protocol::convert::{Content, HEAD_BYTES};

/// The size of a UTF-16 code unit, and so of the byte-order mark.
const UNIT_BYTES: u64 = 2;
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
    if file.bytes() % 2 == 1 {
        let length = file.bytes();
        return Err(Failure::bad_request(format!(
            "the file is not UTF-16, as its mark says: it has {length} bytes, an odd number"
        )));
    }
    let mut to = spool.create()?;
    decode_utf_16(&opened, encoding, |text| Ok(to.write(text.as_bytes())?))?;
    let written = to.finish();
    let opened = written.path().open().map_err(|error| unreadable(&error))?;
    Ok((written, opened))
}

/// Decodes a file of an even length that begins with a byte-order mark, and passes the text to `write` piece by piece.
fn decode_utf_16(
    file: &DiskFile,
    encoding: &'static Encoding,
    mut write: impl FnMut(&str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut decoder = encoding.new_decoder_without_bom_handling();
    let mut bytes = vec![0; BUFFER_BYTES];
    let mut text = String::with_capacity(2 * BUFFER_BYTES);
    let (mut offset, mut line) = (UNIT_BYTES, 1);
    loop {
        let length = file
            .read_at(&mut bytes, offset)
            .map_err(|error| unreadable(&error))?;
        let (result, read) =
            decoder.decode_to_string_without_replacement(&bytes[..length], &mut text, length == 0);
        offset += read as u64;
        line += text.matches('\n').count();
        if let DecoderResult::Malformed(bad, after) = result {
            let mut unit = [0; 2];
            let read = file.read_exact_at(&mut unit, offset - u64::from(bad + after));
            read.map_err(|error| unreadable(&error))?;
            let unit = if encoding == UTF_16LE {
                u16::from_le_bytes(unit)
            } else {
                u16::from_be_bytes(unit)
            };
            return Err(Failure::bad_request(format!(
                "the file is not UTF-16, as its mark says: line {line} has half a character, 0x{unit:04x}"
            )));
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

    /// The decoder buffers code units between reads. An error must still report the right code unit.
    #[test]
    fn surrogates_are_decoded_or_named_wherever_a_read_ends() {
        let (high, low, a) = (0xd83d, 0xde00, u16::from(b'a'));
        let cases: [(&[u16], _); 5] = [
            (&[high, low, a], None),
            (&[high, a, a], Some(high)),
            (&[high, high + 1, low], Some(high)),
            (&[low, a], Some(low)),
            (&[high], Some(high)),
        ];
        for (tail, half) in cases {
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
                    if let Some(half) = half {
                        let message = decoded.unwrap_err().message;
                        let end = format!("line {} has half a character, 0x{half:04x}", lines + 1);
                        assert!(message.ends_with(&end), "{message}");
                    } else {
                        decoded.unwrap();
                        assert!(text == String::from_utf16(&units[1..]).unwrap());
                    }
                }
            }
        }
    }
}
