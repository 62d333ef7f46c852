//! The text of a file of SQL, as programs save it: UTF-8, or UTF-16 as PowerShell writes it, with a byte-order mark.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use tidemark_protocol::convert::SQLITE_MAGIC;
use tidemark_protocol::dump::{FIRST_LINE, TRANSACTION_BEGIN, TRANSACTION_END};
use tidemark_protocol::{Failure, FailureKind};

use crate::transit::spool::{Spool, Spooled};

const UTF_16_LE_MARK: &[u8] = b"\xff\xfe";
const UTF_16_BE_MARK: &[u8] = b"\xfe\xff";
/// Bytes read, and text written, at once.
const BUFFER_BYTES: usize = 64 << 10;

/// How files begin that people take for SQL, and what to do with them.
const OTHERS: [(&[u8], &str); 3] = [
    (
        SQLITE_MAGIC,
        "a SQLite database, not SQL: import it with `tidemark import FILE`, or write it as SQL with `sqlite3 FILE .dump`",
    ),
    (b"\x1f\x8b", "compressed with gzip: unpack it first"),
    (b"PK\x03\x04", "a zip archive: unpack it first"),
];

/// The file in UTF-8, perhaps with a mark: itself, or another with the same text. Whether it is text at all is found out by
/// who runs it.
pub(super) fn in_utf_8(
    file: Arc<Spooled>,
    spool: &Arc<Spool>,
) -> Result<(Arc<Spooled>, File), Failure> {
    let mut opened = File::open(file.path()).map_err(|error| unreadable(&error))?;
    let mut begin = Vec::new();
    let read = (&mut opened).take(16).read_to_end(&mut begin);
    read.and_then(|_| opened.rewind())
        .map_err(|error| unreadable(&error))?;
    if let Some((_, what)) = OTHERS.iter().find(|(mark, _)| begin.starts_with(mark)) {
        return Err(refused(format!("the file is {what}")));
    }
    if is_cut_off(&opened, file.bytes()).map_err(|error| unreadable(&error))? {
        let text = "the file is a dump that broke off before its COMMIT: make the dump again";
        return Err(refused(text.to_owned()));
    }
    let unit = if begin.starts_with(UTF_16_LE_MARK) {
        u16::from_le_bytes
    } else if begin.starts_with(UTF_16_BE_MARK) {
        u16::from_be_bytes
    } else {
        return Ok((file, opened));
    };
    if file.bytes() % 2 == 1 {
        let length = file.bytes();
        return Err(refused(format!(
            "the file is not UTF-16, as its mark says: it has {length} bytes, an odd number"
        )));
    }
    let mut to = spool.create()?;
    let mut text = String::new();
    let mut line = 1_u64;
    let mut broken = None;
    let from = BufReader::with_capacity(BUFFER_BYTES, opened);
    // Behind the mark.
    for character in char::decode_utf16(units(from, unit, &mut broken).skip(1)) {
        let character = character.map_err(|error| {
            let unit = error.unpaired_surrogate();
            refused(format!(
                "the file is not UTF-16, as its mark says: line {line} has half a character, 0x{unit:04x}"
            ))
        })?;
        line += u64::from(character == '\n');
        text.push(character);
        if text.len() >= BUFFER_BYTES {
            to.write(text.as_bytes())?;
            text.clear();
        }
    }
    if let Some(error) = broken {
        return Err(unreadable(&error));
    }
    to.write(text.as_bytes())?;
    let written = to.finish();
    let opened = File::open(written.path()).map_err(|error| unreadable(&error))?;
    Ok((written, opened))
}

/// Whether the file begins as an answer to `GET dump` does, and lacks the line that ends a whole one.
fn is_cut_off(file: &File, bytes: u64) -> io::Result<bool> {
    let head = [TRANSACTION_BEGIN, FIRST_LINE].concat();
    let read = |from: u64, length: usize| {
        let length = usize::try_from(bytes - from).map_or(length, |left| left.min(length));
        let mut piece = vec![0; length];
        file.read_exact_at(&mut piece, from).map(|()| piece)
    };
    if read(0, head.len())? != head.as_bytes() {
        return Ok(false);
    }
    // From the end, where it is unless somebody has added statements. Pieces overlap by its length.
    let end = format!("\n{}", TRANSACTION_END.trim_end());
    for number in (0..bytes.div_ceil(BUFFER_BYTES as u64)).rev() {
        let piece = read(number * BUFFER_BYTES as u64, BUFFER_BYTES + end.len())?;
        if piece
            .windows(end.len())
            .any(|found| found == end.as_bytes())
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The units of a file, up to its end or the first that cannot be read.
fn units(
    mut from: impl Read,
    unit: fn([u8; 2]) -> u16,
    broken: &mut Option<io::Error>,
) -> impl Iterator<Item = u16> {
    std::iter::from_fn(move || {
        let mut bytes = [0; 2];
        match from.read_exact(&mut bytes) {
            Ok(()) => Some(unit(bytes)),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => None,
            Err(error) => {
                *broken = Some(error);
                None
            }
        }
    })
}

fn refused(text: String) -> Failure {
    Failure::new(FailureKind::BadRequest, text)
}

pub(super) fn unreadable(error: &io::Error) -> Failure {
    let text = format!("this node cannot read the file that was uploaded: {error}");
    Failure::new(FailureKind::Internal, text)
}
