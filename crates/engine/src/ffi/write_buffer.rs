//! Batches a commit's WAL frames into few system calls.
//!
//! SQLite writes each frame's header and page separately, and the calls cost more than copying into a buffer. The buffer is flushed
//! during the last frame's write, so SQLite gets any error before it makes the frames visible to readers.

use super::result_code::Code;
use crate::files::wal_format::{FRAME_BYTES, HEADER_BYTES};

/// The buffer is flushed at this size.
const CALL_BYTES_MAX: usize = 16 * FRAME_BYTES;

/// Buffers frames that are being appended to the WAL.
pub(super) struct WriteBuffer {
    bytes: Vec<u8>,
    /// The file offset after the buffered bytes.
    end: Option<i64>,
    /// Bytes of the frames that SQLite has yet to hand over.
    missing: usize,
}

impl WriteBuffer {
    pub(super) fn new(frames: usize) -> Self {
        let missing = frames * FRAME_BYTES;
        Self {
            bytes: Vec::with_capacity(missing.min(CALL_BYTES_MAX)),
            end: None,
            missing,
        }
    }

    /// Takes one write of SQLite's. Refuses any that does not append the expected frames.
    pub(super) fn add(
        &mut self,
        bytes: &[u8],
        offset: i64,
        write: impl FnOnce(&[u8], i64) -> Result<(), Code>,
    ) -> Result<(), Code> {
        // Write the WAL header unbuffered, because SQLite syncs it next.
        if offset < HEADER_BYTES as i64 {
            return write(bytes, offset);
        }
        if self.end.is_some_and(|end| end != offset) || bytes.len() > self.missing {
            return Err(Code(Code::INTERNAL));
        }
        let end = offset + bytes.len() as i64;
        self.end = Some(end);
        self.missing -= bytes.len();
        self.bytes.extend_from_slice(bytes);
        if self.missing == 0 || self.bytes.len() >= CALL_BYTES_MAX {
            write(&self.bytes, end - self.bytes.len() as i64)?;
            self.bytes.clear();
        }
        Ok(())
    }

    /// Whether all frames are in the file.
    pub(super) fn is_written(&self) -> bool {
        self.missing == 0 && self.bytes.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::PAGE_SIZE;

    use super::*;

    /// Returns the writes that SQLite makes for a new WAL with `frames` frames.
    fn writes(frames: usize) -> impl Iterator<Item = (Vec<u8>, i64)> {
        let lengths = std::iter::once(32).chain([24, PAGE_SIZE].repeat(frames));
        lengths.zip(0..).scan(0, |end, (length, fill)| {
            let offset = std::mem::replace(end, *end + length as i64);
            Some((vec![fill; length], offset))
        })
    }

    #[test]
    fn the_file_has_every_byte_after_the_last_write_and_the_header_at_once() {
        for (frames, expected_calls) in [(1, 2), (16, 2), (17, 3), (100, 8)] {
            let mut gathered = WriteBuffer::new(frames);
            let (mut file, mut given, mut calls) = (Vec::new(), Vec::new(), 0);
            for (bytes, offset) in writes(frames) {
                assert!(!gathered.is_written());
                let added = gathered.add(&bytes, offset, |bytes, offset| {
                    assert_eq!(offset, file.len() as i64);
                    file.extend_from_slice(bytes);
                    calls += 1;
                    Ok(())
                });
                assert_eq!(added, Ok(()));
                assert!(file.len() >= 32);
                given.extend(bytes);
            }
            assert!(gathered.is_written() && file == given);
            assert_eq!(calls, expected_calls, "{frames} frames");
        }
    }

    #[test]
    fn a_full_disk_fails_the_last_write_and_a_write_elsewhere_is_refused() {
        let full = |_: &[u8], _| Err(Code(Code::FULL));
        let mut gathered = WriteBuffer::new(1);
        assert_eq!(gathered.add(&[0; 24], 32, full), Ok(()));
        let page = [0; PAGE_SIZE];
        assert_eq!(gathered.add(&page, 57, full), Err(Code(Code::INTERNAL)));
        assert_eq!(gathered.add(&page, 56, full), Err(Code(Code::FULL)));
        assert!(!gathered.is_written());
    }
}
