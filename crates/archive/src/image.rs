//! An image is a file with all pages of one state.
//!
//! It is written under a temporary name, synced, and renamed, so an image with its final name is complete. It is corrupt if its pages
//! do not match the checksum in its position.

mod index;

use std::collections::BTreeSet;
use std::io::{BufWriter, Read, Seek, SeekFrom, Write};

use bytes::{Buf, BufMut};
use tidemark_host::{DiskFile, DiskPath};
use tidemark_protocol::transaction::{get_position, put_position};
use tidemark_protocol::{LocalId, PAGE_SIZE, PageNo, Position, StateChecksum};

use crate::PageFormat;
use crate::error::{ArchiveError, at, damaged};
use crate::files::{self, IMAGE, NEW};
use crate::header::FileKind;

const KIND: FileKind = FileKind {
    magic: *b"TMHI",
    version: 1,
};
/// The size of the header, which precedes the first frame.
pub const HEADER_BYTES: usize = 52;
/// The number of pages that are compressed together in one frame.
const FRAME_PAGES: u32 = 64;
/// The size limit of a compressed frame. Even incompressible pages stay below it.
const FRAME_BYTES_MAX: usize = 2 * FRAME_PAGES as usize * PAGE_SIZE;
const LEVEL: i32 = 3;
/// An image is synced after every this many bytes, because one large fsync would stall other syncs on the same disk.
const SYNC_EVERY_BYTES: usize = 2 << 20;

/// The header of an image.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ImageHeader {
    /// The database of the state.
    pub database: LocalId,
    /// The position of the state.
    pub position: Position,
    /// The number of pages.
    pub pages: u32,
}

impl ImageHeader {
    /// Encodes the header.
    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        KIND.header(self.database, |to| {
            put_position(to, &self.position);
            to.put_u32_le(self.pages);
        })
    }

    /// Reads what [`ImageHeader::encode`] made. The error says what is wrong.
    pub fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Self, String> {
        let (database, mut fields) = KIND.read(bytes)?;
        Ok(Self {
            database,
            position: get_position(&mut fields),
            pages: fields.get_u32_le(),
        })
    }
}

/// Writes the image of a state durably into the folder of its database. `page` supplies each page in order, and may fail
/// with its own error. A failure leaves no temporary file.
pub fn write<E: From<ArchiveError>>(
    directory: &DiskPath,
    header: &ImageHeader,
    pages: PageFormat,
    page: impl FnMut(PageNo, &mut [u8; PAGE_SIZE]) -> Result<(), E>,
) -> Result<DiskPath, E> {
    directory
        .create_dir_all()
        .map_err(at("create", directory))?;
    let path = files::path(directory, &header.position, IMAGE);
    let temp = path.with_extension(NEW);
    let written = write_temp(&temp, header, pages, page).and_then(|()| {
        Ok(temp
            .rename_durably(&path)
            .map_err(at("put in place", &path))?)
    });
    if written.is_err() {
        // If this fails too, the next image of this state overwrites the file.
        let _ = temp.remove_file();
    }
    written.map(|()| path)
}

fn write_temp<E: From<ArchiveError>>(
    path: &DiskPath,
    header: &ImageHeader,
    pages: PageFormat,
    mut page: impl FnMut(PageNo, &mut [u8; PAGE_SIZE]) -> Result<(), E>,
) -> Result<(), E> {
    let failed = at("write", path);
    let file = path.create().map_err(at("create", path))?;
    let mut file = BufWriter::with_capacity(1 << 20, file);
    file.write_all(&header.encode()).map_err(&failed)?;
    let mut checksum = StateChecksum::default();
    let mut frame = Vec::with_capacity(FRAME_PAGES as usize * PAGE_SIZE);
    let mut image = [0; PAGE_SIZE];
    let mut unsynced = 0;
    let (mut offset, mut offsets) = (HEADER_BYTES as u64, Vec::new());
    for number in 1..=header.pages {
        page(PageNo(number), &mut image)?;
        checksum ^= StateChecksum((pages.hash)(PageNo(number), &image));
        frame.extend_from_slice(&image);
        if number % FRAME_PAGES == 0 || number == header.pages {
            let packed = zstd::stream::encode_all(&frame[..], LEVEL).map_err(&failed)?;
            let length = u32::try_from(packed.len()).expect("bounded by FRAME_BYTES_MAX");
            file.write_all(&length.to_le_bytes()).map_err(&failed)?;
            let crc = crc32fast::hash(&packed);
            file.write_all(&crc.to_le_bytes()).map_err(&failed)?;
            file.write_all(&packed).map_err(&failed)?;
            frame.clear();
            offset += (2 * size_of::<u32>() + packed.len()) as u64;
            if number % index::PAGES_PER_ENTRY == 0 && number < header.pages {
                offsets.push(offset);
            }
            unsynced += packed.len();
            if unsynced >= SYNC_EVERY_BYTES {
                unsynced = 0;
                let file = file.get_ref();
                file.sync_data().map_err(at("sync", path))?;
            }
        }
    }
    if checksum != header.position.checksum {
        return Err(E::from(ArchiveError::Checksum {
            at: header.position,
            computed: checksum,
        }));
    }
    file.write_all(&index::encode(&offsets)).map_err(&failed)?;
    file.flush().map_err(&failed)?;
    Ok(())
}

/// An image that is being read.
#[derive(Debug)]
pub struct Image {
    path: DiskPath,
    header: ImageHeader,
    /// The number of the next page to read.
    next: u32,
    from: DiskFile,
}

impl Image {
    /// Opens the file.
    pub fn open(path: &DiskPath) -> Result<Self, ArchiveError> {
        let mut from = path.open().map_err(at("open", path))?;
        let mut header = [0; HEADER_BYTES];
        read_exact(&mut from, &mut header, path)?;
        let header = ImageHeader::decode(&header).map_err(|reason| damaged(path, reason))?;
        Ok(Self {
            path: path.to_owned(),
            header,
            next: 1,
            from,
        })
    }

    /// Returns the header.
    pub fn header(&self) -> &ImageHeader {
        &self.header
    }

    /// Passes each page to `page`, in order.
    pub fn read(
        mut self,
        mut page: impl FnMut(PageNo, &[u8; PAGE_SIZE]) -> Result<(), ArchiveError>,
    ) -> Result<(), ArchiveError> {
        while self.read_frame(&mut page)? {}
        Ok(())
    }

    /// Reads the whole image. Fails unless its pages match the checksum in its position.
    pub(crate) fn check(self, pages: PageFormat) -> Result<(), ArchiveError> {
        let (path, position) = (self.path.clone(), self.header.position);
        let mut sum = 0;
        self.read(|page, content| {
            sum ^= (pages.hash)(page, content);
            Ok(())
        })?;
        if sum != position.checksum.0 {
            return Err(damaged(&path, "what was written is not what is there"));
        }
        Ok(())
    }

    /// Passes the pages of the next frame to `page`. Returns false if there are no more.
    pub(crate) fn read_frame(
        &mut self,
        mut page: impl FnMut(PageNo, &[u8; PAGE_SIZE]) -> Result<(), ArchiveError>,
    ) -> Result<bool, ArchiveError> {
        if self.next > self.header.pages {
            return Ok(false);
        }
        let count = FRAME_PAGES.min(self.header.pages - self.next + 1);
        let frame = self.next_frame(count as usize * PAGE_SIZE)?;
        for (number, image) in (self.next..).zip(frame.as_chunks::<PAGE_SIZE>().0) {
            page(PageNo(number), image)?;
        }
        self.next += count;
        Ok(true)
    }

    /// Passes the wanted pages to `page`, in order. Skips frames without any of them.
    pub(crate) fn read_pages(
        mut self,
        wanted: &BTreeSet<PageNo>,
        mut page: impl FnMut(PageNo, &[u8; PAGE_SIZE]) -> Result<(), ArchiveError>,
    ) -> Result<(), ArchiveError> {
        let offsets = index::read(&self.from, self.header.pages).map_err(at("read", &self.path))?;
        while let Some(next) = wanted.range(PageNo(self.next)..).next()
            && next.0 <= self.header.pages
        {
            let steps = (next.0 - 1) / index::PAGES_PER_ENTRY;
            if steps * index::PAGES_PER_ENTRY >= self.next
                && let Some(offset) = offsets.get(steps as usize - 1)
            {
                let sought = self.from.seek(SeekFrom::Start(*offset));
                sought.map_err(at("read", &self.path))?;
                self.next = steps * index::PAGES_PER_ENTRY + 1;
            }
            if next.0 - self.next >= FRAME_PAGES {
                self.skip_frame()?;
                continue;
            }
            self.read_frame(|number, content| {
                if wanted.contains(&number) {
                    page(number, content)?;
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    fn skip_frame(&mut self) -> Result<(), ArchiveError> {
        let mut fields = [0; 8];
        read_exact(&mut self.from, &mut fields, &self.path)?;
        let length = (&fields[..]).get_u32_le();
        let skipped = self.from.seek_relative(length.into());
        skipped.map_err(at("read", &self.path))?;
        self.next += FRAME_PAGES;
        Ok(())
    }

    fn next_frame(&mut self, bytes: usize) -> Result<Vec<u8>, ArchiveError> {
        let path = &self.path;
        let mut fields = [0; 8];
        read_exact(&mut self.from, &mut fields, path)?;
        let mut fields = &fields[..];
        let (length, crc) = (fields.get_u32_le() as usize, fields.get_u32_le());
        if length > FRAME_BYTES_MAX {
            return Err(damaged(path, format!("a frame of {length} bytes")));
        }
        let mut packed = vec![0; length];
        read_exact(&mut self.from, &mut packed, path)?;
        let got = crc32fast::hash(&packed);
        if got != crc {
            let reason = format!("the CRC of a frame is {got:08x}, expected {crc:08x}");
            return Err(damaged(path, reason));
        }
        let mut frame = Vec::with_capacity(bytes);
        let unpacked = zstd::stream::read::Decoder::new(&packed[..])
            // Read one extra byte to detect a frame that is too long.
            .and_then(|from| from.take(bytes as u64 + 1).read_to_end(&mut frame));
        match unpacked {
            Ok(got) if got == bytes => Ok(frame),
            Ok(got) => Err(damaged(
                path,
                format!("a frame holds {got} bytes, expected {bytes}"),
            )),
            Err(error) => Err(damaged(
                path,
                format!("a frame cannot be unpacked: {error}"),
            )),
        }
    }
}

fn read_exact(from: &mut impl Read, to: &mut [u8], path: &DiskPath) -> Result<(), ArchiveError> {
    from.read_exact(to).map_err(|error| {
        if error.kind() == std::io::ErrorKind::UnexpectedEof {
            damaged(path, "it ends too early")
        } else {
            at("read", path)(error)
        }
    })
}
