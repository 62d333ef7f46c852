//! The frames of a WAL file, as SQLite's file format has them.
//!
//! | offset | bytes | of the header | | offset | bytes | of a frame |
//! |---|---|---|---|---|---|---|
//! | 0 | 4 | magic; its last bit: checksums are big-endian | | 0 | 4 | page |
//! | 4 | 4 | version | | 4 | 4 | pages after the commit; 0: no commit |
//! | 8 | 4 | page size | | 8 | 8 | salt, that of the header |
//! | 12 | 4 | number of the checkpoint | | 16 | 8 | checksum |
//! | 16 | 8 | salt | | 24 | 4096 | the page |
//! | 24 | 8 | checksum | | | | |
//!
//! Big-endian. The checksum of a frame continues from that of the frame before, over its first 8 bytes and its page. Frames are valid
//! while salts and checksums match, up to the last commit. The rest was written before the WAL started over, or was never finished.

use std::collections::HashMap;
use std::io;

use tidemark_host::{DiskFile, DiskPath};
use tidemark_protocol::{PAGE_SIZE, PageNo};

use super::hex;
use crate::files::finding::Finding;
use crate::files::wal_format::{FRAME_BYTES, FRAME_HEADER_BYTES, HEADER_BYTES};

const MAGIC: u32 = 0x377f_0682;
const VERSION: u32 = 3_007_000;

/// The committed frames.
#[derive(Debug, Default)]
pub(super) struct Frames {
    file: Option<DiskFile>,
    /// The WAL offset of each page's newest image.
    pub(super) newest: HashMap<PageNo, u64>,
    /// The database's page count after the last commit, if there is one.
    pub(super) pages: Option<u32>,
    pub(super) commits: usize,
    /// The WAL offset at which the last commit ends.
    pub(super) end: u64,
    /// The problem with the bytes after the last commit, if any.
    pub(super) tail: Option<Finding>,
}

/// A running WAL checksum.
#[derive(Clone, Copy, PartialEq, Eq)]
struct WalChecksum {
    values: [u32; 2],
    big_endian: bool,
}

impl WalChecksum {
    fn over(mut self, bytes: &[u8]) -> Self {
        for pair in bytes.chunks_exact(8) {
            let word = |from: usize| {
                let bytes = [pair[from], pair[from + 1], pair[from + 2], pair[from + 3]];
                if self.big_endian {
                    u32::from_be_bytes(bytes)
                } else {
                    u32::from_le_bytes(bytes)
                }
            };
            let [a, b] = self.values;
            let a = a.wrapping_add(word(0)).wrapping_add(b);
            let b = b.wrapping_add(word(4)).wrapping_add(a);
            self.values = [a, b];
        }
        self
    }

    fn stored(self, bytes: &[u8]) -> Self {
        let values = [read_be_u32(&bytes[..4]), read_be_u32(&bytes[4..8])];
        Self { values, ..self }
    }

    fn text(self) -> String {
        format!("{:08x}{:08x}", self.values[0], self.values[1])
    }
}

fn read_be_u32(bytes: &[u8]) -> u32 {
    u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]])
}

impl Frames {
    /// Reads all of a WAL.
    pub(super) fn read(file: &DiskFile, path: &DiskPath) -> io::Result<Self> {
        let length = file.size()?;
        let mut frames = Self {
            file: Some(file.clone()),
            ..Self::default()
        };
        let mut header = [0; HEADER_BYTES];
        if length == 0 {
            return Ok(frames);
        }
        if length < HEADER_BYTES as u64 {
            let expected = format!("a header of {HEADER_BYTES} bytes");
            let finding = Finding::damage(path, 0, format!("{length} bytes"), expected);
            frames.tail = Some(finding.unfinished());
            return Ok(frames);
        }
        file.read_exact_at(&mut header, 0)?;
        let unseeded = WalChecksum {
            values: [0, 0],
            big_endian: header[3] & 1 == 1,
        };
        let sum = unseeded.over(&header[..24]);
        let stored = sum.stored(&header[24..]);
        let is_ours = read_be_u32(&header) & !1 == MAGIC
            && read_be_u32(&header[4..]) == VERSION
            && read_be_u32(&header[8..]) as usize == PAGE_SIZE;
        if !is_ours || sum != stored {
            let found = format!("header {}, checksum {}", hex(&header[..24]), stored.text());
            let expected = format!("checksum {} of a header of ours", sum.text());
            frames.tail = Some(Finding::damage(path, 0, found, expected));
            return Ok(frames);
        }
        frames.read_valid_frames(path, length, &header[16..24], sum)?;
        Ok(frames)
    }

    /// Reads frames while their salt and checksum match, and then checks the rest of the file.
    fn read_valid_frames(
        &mut self,
        path: &DiskPath,
        length: u64,
        salt: &[u8],
        mut sum: WalChecksum,
    ) -> io::Result<()> {
        self.end = HEADER_BYTES as u64;
        let mut offset = self.end;
        let mut frame = vec![0; FRAME_BYTES];
        // The frames since the last commit frame.
        let mut open = Vec::new();
        while self.frame(offset, length, &mut frame)? && &frame[8..16] == salt {
            let next = frame_checksum(sum, &frame);
            if next != sum.stored(&frame[16..24]) {
                break;
            }
            sum = next;
            open.push((
                PageNo(read_be_u32(&frame)),
                offset + FRAME_HEADER_BYTES as u64,
            ));
            offset += FRAME_BYTES as u64;
            if let pages @ 1.. = read_be_u32(&frame[4..]) {
                self.newest.extend(open.drain(..));
                self.pages = Some(pages);
                self.commits += 1;
                self.end = offset;
            }
        }
        self.tail = self.check_tail(path, length, salt, offset, sum)?;
        Ok(())
    }

    /// Checks the WAL's tail at `offset`, after the last valid frame, for damage or an unfinished transaction.
    fn check_tail(
        &self,
        path: &DiskPath,
        length: u64,
        salt: &[u8],
        offset: u64,
        sum: WalChecksum,
    ) -> io::Result<Option<Finding>> {
        let mut frame = vec![0; FRAME_BYTES];
        if !self.frame(offset, length, &mut frame)? {
            // The file ends here, or in the midst of a frame.
            let left = length - offset;
            let torn = left > 0 || offset > self.end;
            let finding = Finding::damage(
                path,
                self.end,
                format!("{} bytes of a transaction", length - self.end),
                "its end",
            );
            return Ok(torn.then(|| finding.unfinished()));
        }
        let (stored, computed) = (sum.stored(&frame[16..24]), frame_checksum(sum, &frame));
        let number = (offset - HEADER_BYTES as u64) / FRAME_BYTES as u64 + 1;
        if &frame[8..16] == salt {
            let found = format!("frame {number} with checksum {}", stored.text());
            let expected = format!("checksum {}", computed.text());
            return Ok(Some(Finding::damage(path, offset, found, expected)));
        }
        // Another salt usually means an earlier WAL generation. It is damage if valid current frames follow.
        let mut later = offset + FRAME_BYTES as u64;
        let mut before = stored;
        while self.frame(later, length, &mut frame)? {
            let is_present = &frame[8..16] == salt;
            let follows = frame_checksum(before, &frame) == before.stored(&frame[16..24]);
            if is_present && follows {
                let found = format!("frame {number} with another salt, and frames behind it");
                let expected = format!("salt {}", hex(salt));
                return Ok(Some(Finding::damage(path, offset, found, expected)));
            }
            before = before.stored(&frame[16..24]);
            later += FRAME_BYTES as u64;
        }
        // The checksum does not cover the salt, so a match means that only this last frame's salt is damaged.
        if computed == stored {
            self.frame(offset, length, &mut frame)?;
            let found = format!("frame {number} with salt {}", hex(&frame[8..16]));
            let expected = format!("salt {}", hex(salt));
            return Ok(Some(Finding::damage(path, offset, found, expected)));
        }
        // Valid frames after the last commit are an unfinished transaction.
        let finding = Finding::damage(
            path,
            self.end,
            format!("{} bytes of a transaction", offset - self.end),
            "its end",
        );
        Ok((offset > self.end).then(|| finding.unfinished()))
    }

    /// Reads a frame, if the file has all of it.
    fn frame(&self, offset: u64, length: u64, into: &mut [u8]) -> io::Result<bool> {
        let is_there = offset + FRAME_BYTES as u64 <= length;
        if let (true, Some(file)) = (is_there, &self.file) {
            file.read_exact_at(into, offset)?;
        }
        Ok(is_there)
    }

    /// Reads the page at an offset of [`Frames::newest`].
    pub(super) fn page(&self, offset: u64, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        let file = self.file.as_ref().ok_or(io::ErrorKind::NotFound)?;
        file.read_exact_at(into, offset)
    }
}

fn frame_checksum(before: WalChecksum, frame: &[u8]) -> WalChecksum {
    before.over(&frame[..8]).over(&frame[FRAME_HEADER_BYTES..])
}
