//! Buffers pages on disk while a database is sent to a peer, so that a slow peer does not keep the snapshot open.

use std::io;

use tidemark_host::{DiskFile, DiskPath};
use tidemark_protocol::PAGE_SIZE;

use crate::database::Database;
use crate::files::close_in_background;

/// Free space is checked every this many pages.
const SPACE_CHECK_PAGES: u64 = 4096;
/// Bytes that are left free on the disk, for the Raft log and the databases.
const FREE_BYTES_MIN: u64 = 256 << 20;

const OPEN: &str = "open until it is dropped";

/// A queue of pages in a file without a name.
#[derive(Debug)]
pub struct SavedPages {
    directory: DiskPath,
    file: Option<DiskFile>,
    expected: u64,
    pushed: u64,
    popped: u64,
}

impl SavedPages {
    /// Creates a queue for `expected` pages on the database's disk.
    pub fn new(database: &Database, expected: usize) -> io::Result<Self> {
        Ok(Self {
            directory: database.shared().path.clone(),
            file: Some(database.shared().path.temporary_file()?),
            expected: expected as u64,
            pushed: 0,
            popped: 0,
        })
    }

    /// Adds a page. Fails early if the disk lacks free space for all expected pages.
    pub fn push(&mut self, image: &[u8; PAGE_SIZE]) -> io::Result<()> {
        let file = self.file.as_ref().expect(OPEN);
        if self.pushed.is_multiple_of(SPACE_CHECK_PAGES) {
            let free = self.directory.space()?.free;
            let need =
                self.expected.saturating_sub(self.pushed) * PAGE_SIZE as u64 + FREE_BYTES_MIN;
            if free < need {
                let text = format!("the disk has {free} bytes free, and needs {need}");
                return Err(io::Error::new(io::ErrorKind::StorageFull, text));
            }
        }
        file.write_all_at(image, self.pushed * PAGE_SIZE as u64)?;
        self.pushed += 1;
        Ok(())
    }

    /// Takes the oldest page. The caller compares it with its hash.
    pub fn pop(&mut self, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        let file = self.file.as_ref().expect(OPEN);
        file.read_exact_at(into, self.popped * PAGE_SIZE as u64)?;
        self.popped += 1;
        Ok(())
    }
}

impl Drop for SavedPages {
    fn drop(&mut self) {
        close_in_background(self.file.take().expect(OPEN));
    }
}
