//! Detects whether an uploaded SQL file, in UTF-8, is truncated.

use std::io;

use tidemark_host::DiskFile;
use tidemark_protocol::Failure;
use tidemark_protocol::dump::{FIRST_LINE, TRANSACTION_BEGIN, TRANSACTION_END};

use super::encoding::unreadable;

/// Bytes that are read at a time.
const BUFFER_BYTES: usize = 64 << 10;

/// Fails if the file, of length `bytes`, is a truncated Tidemark export. Returns a warning if another file looks truncated.
pub(super) fn check(file: &DiskFile, bytes: u64) -> Result<Option<&'static str>, Failure> {
    let unreadable = |error| unreadable(&error);
    if lacks_commit(file, bytes).map_err(unreadable)? {
        let text = "the file is a dump that broke off before its COMMIT: make the dump again";
        return Err(Failure::bad_request(text.to_owned()));
    }
    Ok(None)
}

/// Whether the file starts like the output of `GET dump`, but lacks the final COMMIT line.
fn lacks_commit(file: &DiskFile, bytes: u64) -> io::Result<bool> {
    let head = [TRANSACTION_BEGIN, FIRST_LINE].concat();
    if read(file, bytes, 0, head.len())? != head.as_bytes() {
        return Ok(false);
    }
    // Search backwards, as the COMMIT line is last unless statements were added. Reads overlap by its length.
    let end = format!("\n{}", TRANSACTION_END.trim_end());
    for number in (0..bytes.div_ceil(BUFFER_BYTES as u64)).rev() {
        let from = number * BUFFER_BYTES as u64;
        let piece = read(file, bytes, from, BUFFER_BYTES + end.len())?;
        if piece
            .windows(end.len())
            .any(|found| found == end.as_bytes())
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Reads up to `length` bytes at offset `from`. `bytes` is the file's size.
fn read(file: &DiskFile, bytes: u64, from: u64, length: usize) -> io::Result<Vec<u8>> {
    let length = usize::try_from(bytes - from).map_or(length, |left| left.min(length));
    let mut piece = vec![0; length];
    file.read_exact_at(&mut piece, from).map(|()| piece)
}
