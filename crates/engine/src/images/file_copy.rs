//! Writes one version of a database to a new file, by copying the live database file and correcting the pages that differ.
//!
//! The live file changes during the copy, and lacks the newest pages. So each page is compared with its expected hash, and fetched
//! separately on a mismatch. If the file system supports reflinks, only the corrected pages are written.

use std::io;

use tidemark_host::DiskPath;
use tidemark_protocol::{PAGE_SIZE, PageNo};

use crate::database::Database;
use crate::ffi::{SYNC_CHUNK_BYTES, begin_write_back, end_write_back};
use crate::files::hash::{LOCK_PAGE, page_hash};

/// The most bytes queued for writeback at once. This limits how long a sync of the Raft log waits.
const QUEUED_BYTES_MAX: usize = 4 * SYNC_CHUNK_BYTES;

impl Database {
    /// Writes the state with these `hashes` to the file `path`, and syncs it. `read` supplies the pages that this database's file
    /// lacks. `step` is called for each megabyte, and cancels the copy by returning an error. After a failure the caller removes the
    /// file.
    pub fn copy_state(
        &self,
        path: &DiskPath,
        hashes: &[u64],
        mut read: impl FnMut(PageNo, &mut [u8; PAGE_SIZE]) -> io::Result<()>,
        mut step: impl FnMut() -> io::Result<()>,
    ) -> io::Result<()> {
        let main = self.shared().files.main.handle()?;
        let main = &**main;
        let file = path.create()?;
        let is_shared = file.try_share_blocks(&**main);
        file.set_len((hashes.len() * PAGE_SIZE) as u64)?;
        let source = if is_shared { &file } else { main };
        let mut buffer = vec![[0; PAGE_SIZE]; SYNC_CHUNK_BYTES / PAGE_SIZE];
        let mut numbers = (1..).map(PageNo);
        for (index, hashes) in hashes.chunks(buffer.len()).enumerate() {
            step()?;
            let (offset, pages) = (index * SYNC_CHUNK_BYTES, &mut buffer[..hashes.len()]);
            match source.read_exact_at(pages.as_flattened_mut(), offset as u64) {
                // Pages beyond the end fail the comparison.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                result => result?,
            }
            for ((content, hash), page) in pages.iter_mut().zip(hashes).zip(&mut numbers) {
                if page == LOCK_PAGE {
                    content.fill(0);
                } else if page_hash(page, content) != *hash {
                    read(page, content)?;
                    if page_hash(page, content) != *hash {
                        return Err(io::Error::other(format!(
                            "page {page} does not have its hash"
                        )));
                    }
                    if is_shared {
                        file.write_all_at(content, u64::from(page.0 - 1) * PAGE_SIZE as u64)?;
                    }
                }
            }
            if !is_shared {
                file.write_all_at(pages.as_flattened(), offset as u64)?;
            }
            begin_write_back(&file, offset..offset + SYNC_CHUNK_BYTES);
            if let Some(older) = offset.checked_sub(QUEUED_BYTES_MAX) {
                end_write_back(&file, older..older + SYNC_CHUNK_BYTES)?;
            }
        }
        file.sync_all()
    }
}
