//! Keeps large transactions in files instead of on the heap.
//!
//! The file has no name, so it disappears with its last user or in a crash. That loses nothing, because the log makes a
//! transaction durable. The file is mapped into memory. The record thus reads like any other, and the kernel can reclaim the
//! memory.
//!
//! Bytes are added by writing to the file, so a full disk causes an error and not a signal. Existing bytes may be changed
//! through the map. If the disk cannot read them back, the process ends with `SIGBUS` and recovers from its log.

use std::io;

use bytes::Bytes;
use memmap2::MmapMut;
use tidemark_host::{DiskFile, DiskPath};
use tidemark_protocol::transaction::{Backing, RECORD_BYTES_MAX};

use crate::ffi::{map, unmap};
use crate::files;

/// Most bytes of one: a transaction that runs may have two images of each page.
const SPAN: usize = 2 * RECORD_BYTES_MAX + (64 << 20);

const MAPPED: &str = "mapped until it is dropped";

/// Bytes in a file without a name.
#[derive(Debug)]
pub struct Spill {
    directory: DiskPath,
    file: DiskFile,
    /// There until the end.
    map: Option<MmapMut>,
    length: usize,
    /// The longest that it ever was.
    touched: usize,
}

impl Spill {
    /// A record for which no memory is reserved goes to a file beyond this size.
    pub const UNRESERVED_BYTES_MAX: usize = if cfg!(test) { 1 << 20 } else { 4 << 20 };

    /// An empty one on the disk of `directory`.
    pub fn new(directory: &DiskPath) -> io::Result<Self> {
        let file = directory.temporary_file()?;
        Ok(Self {
            map: Some(map(file.to_map()?, SPAN)?),
            directory: directory.to_owned(),
            file,
            length: 0,
            touched: 0,
        })
    }
}

impl Drop for Spill {
    /// Others may be waiting for the thread that drops it: readers, or the tasks of a runtime thread.
    fn drop(&mut self) {
        let Some(map) = self.map.take() else {
            return;
        };
        let file = self.file.clone();
        let touched = self.touched;
        files::apart(move || {
            unmap(map, touched);
            drop(file);
        });
    }
}

impl Backing for Spill {
    fn bytes(&self) -> &[u8] {
        &self.map.as_ref().expect(MAPPED)[..self.length]
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.map.as_mut().expect(MAPPED)[..self.length]
    }

    fn extend(&mut self, bytes: &[u8]) -> io::Result<()> {
        let length = self.length + bytes.len();
        if length > SPAN {
            let text = format!("a transaction of {length} bytes, at most {SPAN}");
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, text));
        }
        self.file.write_all_at(bytes, self.length as u64)?;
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
        // What was undone takes no room. If that fails, it does for a while.
        let _ = self.file.set_len(self.length as u64);
        Bytes::from_owner(Frozen(*self))
    }
}

/// One that changes no more.
struct Frozen(Spill);

impl AsRef<[u8]> for Frozen {
    fn as_ref(&self) -> &[u8] {
        self.0.bytes()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)] // Tests reach files directly.

    use tidemark_host::TempDir;

    use super::*;

    #[test]
    fn what_was_added_changed_and_undone_is_there_for_all_who_have_it() {
        let directory = TempDir::new().expect("a directory");
        let mut spill = Box::new(Spill::new(directory.path()).expect("made"));
        spill.extend(b"tide mark").expect("room");
        spill.bytes_mut()[4] = b'-';
        spill.truncate(6);
        spill.extend(b"arks").expect("room");
        let mut another = spill.another().expect("made");
        assert_eq!(another.bytes(), b"");
        another.extend(&[7; 100_000]).expect("room");
        let frozen = spill.freeze();
        let piece = frozen.slice(5..);
        drop(frozen);
        assert_eq!(&piece[..], b"marks");
        assert_eq!(another.freeze(), [7; 100_000][..]);
        let names = std::fs::read_dir(directory.path()).expect("read").count();
        assert_eq!(names, 0, "no file has a name");
    }
}
