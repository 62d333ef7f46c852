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

use std::hash::{BuildHasher, RandomState};
use std::io;

use bytes::BufMut;
use tidemark_host::DiskFile;
use tidemark_protocol::{PAGE_SIZE, PageNo};

/// The size of the WAL header.
pub(crate) const HEADER_BYTES: usize = 32;
/// The size of a frame's header.
pub(crate) const FRAME_HEADER_BYTES: usize = 24;
/// A page with its header.
pub(crate) const FRAME_BYTES: usize = FRAME_HEADER_BYTES + PAGE_SIZE;
/// The most frames that one system call reads or writes.
pub(crate) const FRAMES_AT_ONCE: usize = 16;

const MAGIC: u32 = 0x377f_0682;
const VERSION: u32 = 3_007_000;

/// Returns the size in bytes of a WAL with `frames` frames.
pub(crate) fn wal_bytes(frames: u32) -> u64 {
    HEADER_BYTES as u64 + u64::from(frames) * FRAME_BYTES as u64
}

/// Identifies the content of a WAL by its salt, which changes when the WAL starts over, and its last frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct WalKey {
    salt: [u8; 8],
    frames: u32,
}

impl WalKey {
    pub(crate) fn new(salt: [u8; 8], frames: u32) -> Self {
        Self { salt, frames }
    }

    pub(crate) fn salt(self) -> [u8; 8] {
        self.salt
    }

    pub(crate) fn frames(self) -> u32 {
        self.frames
    }

    /// Whether the WAL `newer` begins with all frames of this one.
    pub(crate) fn is_within(self, newer: Self) -> bool {
        self.salt == newer.salt && self.frames <= newer.frames
    }
}

/// A running checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, derive_more::Display)]
#[display("{:08x}{:08x}", values[0], values[1])]
pub(crate) struct WalChecksum {
    values: [u32; 2],
    big_endian: bool,
}

impl WalChecksum {
    pub(crate) fn of_header(header: &[u8]) -> Self {
        let (values, big_endian) = ([0, 0], header[3] & 1 == 1);
        Self { values, big_endian }.over(&header[..24])
    }

    pub(crate) fn over_frame(self, frame: &[u8]) -> Self {
        self.over(&frame[..8]).over(&frame[FRAME_HEADER_BYTES..])
    }

    /// Reads the checksum that these eight bytes hold.
    pub(crate) fn stored(self, bytes: &[u8]) -> Self {
        let values = [be_u32(bytes), be_u32(&bytes[4..])];
        Self { values, ..self }
    }

    fn over(self, bytes: &[u8]) -> Self {
        let values = match self.big_endian {
            true => add_words(self.values, bytes, u32::from_be_bytes),
            false => add_words(self.values, bytes, u32::from_le_bytes),
        };
        Self { values, ..self }
    }

    fn write(self, into: &mut Vec<u8>) {
        self.values.into_iter().for_each(|it| into.put_u32(it));
    }
}

fn add_words([mut a, mut b]: [u32; 2], bytes: &[u8], word: impl Fn([u8; 4]) -> u32) -> [u32; 2] {
    for [first, second] in bytes.as_chunks().0.as_chunks().0 {
        a = a.wrapping_add(word(*first)).wrapping_add(b);
        b = b.wrapping_add(word(*second)).wrapping_add(a);
    }
    [a, b]
}

fn be_u32(bytes: &[u8]) -> u32 {
    u32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]])
}

/// The end of a WAL, from which the next frame continues.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WalEnd {
    pub(crate) key: WalKey,
    pub(crate) sum: WalChecksum,
    /// The database's page count if the last frame is a commit, and otherwise 0.
    pub(crate) pages: u32,
}

impl WalEnd {
    /// Encodes the header of a new WAL into an empty buffer.
    pub(crate) fn encode_header(into: &mut Vec<u8>) -> Self {
        let page_size = u32::try_from(PAGE_SIZE).expect("it is small");
        for word in [MAGIC, VERSION, page_size, 0] {
            into.put_u32(word);
        }
        into.put_u64(RandomState::new().hash_one(()));
        WalChecksum::of_header(into).write(into);
        Self::after_header(into).expect("it was just encoded")
    }

    /// Encodes the next frame. A commit has the database's page count in `pages`, and any other frame 0.
    pub(crate) fn encode_frame(
        &mut self,
        (page, image): (PageNo, &[u8; PAGE_SIZE]),
        pages: u32,
        into: &mut Vec<u8>,
    ) {
        into.put_u32(page.0);
        into.put_u32(pages);
        self.sum = self.sum.over(&into[into.len() - 8..]).over(image);
        into.put_slice(&self.key.salt);
        self.sum.write(into);
        into.put_slice(image);
        self.key.frames += 1;
        self.pages = pages;
    }

    fn after_header(header: &[u8]) -> Option<Self> {
        let sum = WalChecksum::of_header(header);
        let is_valid = be_u32(header) & !1 == MAGIC
            && be_u32(&header[4..]) == VERSION
            && be_u32(&header[8..]) as usize == PAGE_SIZE
            && sum == sum.stored(&header[24..]);
        let key = WalKey::new(*header[16..].first_chunk()?, 0);
        is_valid.then_some(Self { key, sum, pages: 0 })
    }

    fn after_frame(self, frame: &[u8]) -> Option<Self> {
        let sum = self.sum.over_frame(frame);
        let is_valid =
            be_u32(frame) != 0 && frame[8..16] == self.key.salt && sum == sum.stored(&frame[16..]);
        let key = WalKey::new(self.key.salt, self.key.frames.checked_add(1)?);
        is_valid.then_some(Self {
            key,
            sum,
            pages: be_u32(&frame[4..]),
        })
    }
}

/// The valid part of a WAL file.
#[derive(Debug, Default)]
pub(crate) struct ValidFrames {
    /// The page of each frame, up to the last commit.
    pub(crate) pages: Vec<PageNo>,
    pub(crate) commits: usize,
    pub(crate) committed: WalEnd,
    /// The end of all valid frames, including those of an unfinished transaction.
    pub(crate) last: WalEnd,
}

impl ValidFrames {
    /// Reads a WAL file of `length` bytes. Returns `None` if it has no valid header.
    pub(crate) fn read(file: &DiskFile, length: u64) -> io::Result<Option<Self>> {
        let mut header = [0; HEADER_BYTES];
        let Some(rest) = length.checked_sub(wal_bytes(0)) else {
            return Ok(None);
        };
        file.read_exact_at(&mut header, 0)?;
        let Some(start) = WalEnd::after_header(&header) else {
            return Ok(None);
        };
        let mut valid = Self {
            committed: start,
            last: start,
            ..Self::default()
        };
        let whole = usize::try_from(rest / FRAME_BYTES as u64).unwrap_or(usize::MAX);
        let mut buffer = vec![0; whole.min(FRAMES_AT_ONCE) * FRAME_BYTES];
        'file: while let left @ 1.. = whole - valid.pages.len() {
            let frames = &mut buffer[..left.min(FRAMES_AT_ONCE) * FRAME_BYTES];
            file.read_exact_at(frames, wal_bytes(valid.last.key.frames))?;
            for frame in frames.chunks(FRAME_BYTES) {
                let Some(end) = valid.last.after_frame(frame) else {
                    break 'file;
                };
                valid.pages.push(PageNo(be_u32(frame)));
                valid.last = end;
                if end.pages > 0 {
                    valid.commits += 1;
                    valid.committed = end;
                }
            }
        }
        valid.pages.truncate(valid.committed.key.frames as usize);
        Ok(Some(valid))
    }
}
