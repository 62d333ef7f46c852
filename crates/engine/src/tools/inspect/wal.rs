//! Finds the pages in a WAL file, and tells damage at its end from an unfinished write.

use std::collections::HashMap;
use std::io;

use data_encoding::HEXLOWER;
use tidemark_host::{DiskFile, DiskPath};
use tidemark_protocol::{PAGE_SIZE, PageNo};

use crate::files::finding::Finding;
use crate::files::wal_format::{FRAME_BYTES, HEADER_BYTES, ValidFrames, WalChecksum, wal_bytes};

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
        let Some(valid) = ValidFrames::read(file, length)? else {
            file.read_exact_at(&mut header, 0)?;
            let sum = WalChecksum::of_header(&header);
            let found = format!(
                "header {}, checksum {}",
                HEXLOWER.encode(&header[..24]),
                sum.stored(&header[24..])
            );
            let expected = format!("checksum {sum} of a header of ours");
            frames.tail = Some(Finding::damage(path, 0, found, expected));
            return Ok(frames);
        };
        let offsets = (1..).map(|frame| wal_bytes(frame) - PAGE_SIZE as u64);
        frames.newest = valid.pages.into_iter().zip(offsets).collect();
        frames.pages = (valid.commits > 0).then_some(valid.committed.pages);
        frames.commits = valid.commits;
        frames.end = wal_bytes(valid.committed.key.frames());
        let (key, sum) = (valid.last.key, valid.last.sum);
        frames.tail = frames.check_tail(path, length, &key.salt(), wal_bytes(key.frames()), sum)?;
        Ok(frames)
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
        let (stored, computed) = (sum.stored(&frame[16..24]), sum.over_frame(&frame));
        let number = (offset - HEADER_BYTES as u64) / FRAME_BYTES as u64 + 1;
        if &frame[8..16] == salt {
            let found = format!("frame {number} with checksum {stored}");
            let expected = format!("checksum {computed}");
            return Ok(Some(Finding::damage(path, offset, found, expected)));
        }
        // Another salt usually means an earlier WAL generation. It is damage if valid current frames follow.
        let mut later = offset + FRAME_BYTES as u64;
        let mut before = stored;
        while self.frame(later, length, &mut frame)? {
            let is_present = &frame[8..16] == salt;
            let follows = before.over_frame(&frame) == before.stored(&frame[16..24]);
            if is_present && follows {
                let found = format!("frame {number} with another salt, and frames behind it");
                let expected = format!("salt {}", HEXLOWER.encode(salt));
                return Ok(Some(Finding::damage(path, offset, found, expected)));
            }
            before = before.stored(&frame[16..24]);
            later += FRAME_BYTES as u64;
        }
        // The checksum does not cover the salt, so a match means that only this last frame's salt is damaged.
        if computed == stored {
            self.frame(offset, length, &mut frame)?;
            let found = format!(
                "frame {number} with salt {}",
                HEXLOWER.encode(&frame[8..16])
            );
            let expected = format!("salt {}", HEXLOWER.encode(salt));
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
