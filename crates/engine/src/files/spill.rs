//! Keeps large transactions in memory-mapped temporary files instead of on the heap, so the kernel can page them out.
//!
//! The files are unnamed, and vanish on close or in a crash. That is safe, because durability comes from the Raft log.
//!
//! Appends use `write`, so a full disk gives an error instead of a signal. Overwrites use the mapping, unless the file is encrypted.
//! If reading the mapping hits an I/O error, the process dies with `SIGBUS`, and recovers from the Raft log at its next start.

use std::io;
use std::os::fd::AsFd as _;

use bytes::Bytes;
use memmap2::MmapMut;
use tidemark_host::{DiskFile, DiskPath};
use tidemark_protocol::env::StoredFile as _;
use tidemark_protocol::transaction::{Backing, RECORD_BYTES_MAX};

use crate::ffi::{PagedView, map, unmap};
use crate::files;

/// The maximum size of a spill file. A running transaction may hold two images of each page.
const SPILL_BYTES_MAX: usize = 2 * RECORD_BYTES_MAX + (64 << 20);

const MAPPED: &str = "mapped until it is dropped";

/// A growable byte buffer in an unnamed temporary file.
#[derive(Debug)]
pub struct Spill {
    directory: DiskPath,
    file: DiskFile,
    /// `None` only during drop.
    map: Option<View>,
    length: usize,
    /// The largest `length` so far.
    touched: usize,
}

#[derive(Debug)]
enum View {
    Plain(MmapMut),
    Encrypted(PagedView),
}

impl Spill {
    /// A transaction that is not charged to the memory budget spills to a file above this size.
    pub const UNRESERVED_BYTES_MAX: usize = if cfg!(test) { 1 << 20 } else { 4 << 20 };

    /// Creates an empty spill file on the disk of `directory`.
    pub fn new(directory: &DiskPath) -> io::Result<Self> {
        let file = directory.temporary_file()?;
        let view = if let Some(plain) = file.to_map() {
            View::Plain(map(plain.as_fd(), SPILL_BYTES_MAX)?)
        } else {
            let file = file.clone();
            let source = move |into: &mut [u8], offset| file.fill_at(into, offset as u64).map(drop);
            View::Encrypted(PagedView::new(SPILL_BYTES_MAX, Box::new(source))?)
        };
        Ok(Self {
            map: Some(view),
            directory: directory.to_owned(),
            file,
            length: 0,
            touched: 0,
        })
    }

    fn write(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        let written = self.file.write_all_at(bytes, offset as u64);
        if let Some(View::Encrypted(view)) = &mut self.map {
            view.forget(offset..offset + bytes.len())?;
        }
        written
    }
}

impl Drop for Spill {
    /// Unmaps and closes the file in the background, so that a reader or Tokio worker that drops it does not block.
    fn drop(&mut self) {
        let Some(map) = self.map.take() else {
            return;
        };
        let file = self.file.clone();
        let touched = self.touched;
        files::in_background(move || {
            match map {
                View::Plain(map) => unmap(map, touched),
                View::Encrypted(view) => drop(view),
            }
            drop(file);
        });
    }
}

impl Backing for Spill {
    fn bytes(&self) -> &[u8] {
        match self.map.as_ref().expect(MAPPED) {
            View::Plain(map) => &map[..self.length],
            View::Encrypted(view) => &view.bytes()[..self.length],
        }
    }

    fn bytes_mut(&mut self) -> Option<&mut [u8]> {
        match self.map.as_mut().expect(MAPPED) {
            View::Plain(map) => Some(&mut map[..self.length]),
            View::Encrypted(_) => None,
        }
    }

    fn overwrite(&mut self, offset: usize, bytes: &[u8]) -> io::Result<()> {
        match self.bytes_mut() {
            Some(all) => all[offset..][..bytes.len()].copy_from_slice(bytes),
            None => self.write(offset, bytes)?,
        }
        Ok(())
    }

    fn extend(&mut self, bytes: &[u8]) -> io::Result<()> {
        let length = self.length + bytes.len();
        if length > SPILL_BYTES_MAX {
            let text = format!("a transaction of {length} bytes, at most {SPILL_BYTES_MAX}");
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, text));
        }
        self.write(self.length, bytes)?;
        self.length = length;
        self.touched = self.touched.max(length);
        Ok(())
    }

    fn truncate(&mut self, length: usize) {
        self.length = self.length.min(length);
    }

    fn another(&self) -> io::Result<Box<dyn Backing>> {
        Ok(Box::new(Self::new(&self.directory)?))
    }

    fn freeze(self: Box<Self>) -> Bytes {
        // Free the disk space of rolled-back bytes. If this fails, it is freed when the file closes.
        let _ = self.file.set_len(self.length as u64);
        Bytes::from_owner(Frozen(*self))
    }
}

/// A read-only spill file.
struct Frozen(Spill);

impl AsRef<[u8]> for Frozen {
    fn as_ref(&self) -> &[u8] {
        self.0.bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_added_changed_and_undone_is_there_for_all_who_have_it() {
        files::on_each_disk(|directory| {
            let mut spill = Box::new(Spill::new(directory).expect("made"));
            spill.extend(b"tide mark").expect("room");
            assert_eq!(spill.bytes(), b"tide mark");
            spill.overwrite(4, b"-").expect("room");
            assert_eq!(spill.bytes(), b"tide-mark");
            spill.truncate(6);
            spill.extend(b"arks").expect("room");
            let mut another = spill.another().expect("made");
            assert_eq!(another.bytes(), b"");
            another.extend(&[7; 100_000]).expect("room");
            let mut third = spill.another().expect("made");
            third.extend(&another.freeze()).expect("room");
            let frozen = spill.freeze();
            let piece = frozen.slice(5..);
            drop(frozen);
            assert_eq!(&piece[..], b"marks");
            assert_eq!(third.freeze(), [7; 100_000][..]);
            assert_eq!(directory.list().expect("read"), [], "no file has a name");
        });
    }
}
