//! Writes a state into a new file, taking what it can from the file of an open database.
//!
//! That file changes meanwhile, and lacks the newest pages. So every page is compared with the state's hash, and replaced if
//! it differs. Where the file system can share blocks, only the replaced pages are written.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use tidemark_host::os::try_share_blocks;
use tidemark_protocol::{PAGE_SIZE, PageNo};

use crate::database::Database;
use crate::ffi::{STEP_BYTES, begin_write_back, end_write_back};
use crate::files::hash::{LOCK_PAGE, page_hash};
use crate::files::main_path;

/// At most this many bytes are on their way to the disk. A sync of the log waits for no more.
const QUEUED_BYTES_MAX: usize = 4 * STEP_BYTES;

impl Database {
    /// Writes the state with these `hashes` to the file `path`, and syncs it. `read` supplies the pages that this database's
    /// file lacks. `step` is called for each megabyte, and may end the work. After a failure the caller removes the file.
    pub fn copy_state(
        &self,
        path: &Path,
        hashes: &[u64],
        mut read: impl FnMut(PageNo, &mut [u8; PAGE_SIZE]) -> io::Result<()>,
        mut step: impl FnMut() -> io::Result<()>,
    ) -> io::Result<()> {
        let main = &*self.main_file()?;
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(path)?;
        let is_shared = try_share_blocks(main, &file);
        file.set_len((hashes.len() * PAGE_SIZE) as u64)?;
        let source = if is_shared { &file } else { main };
        let mut buffer = vec![[0; PAGE_SIZE]; STEP_BYTES / PAGE_SIZE];
        let mut numbers = (1..).map(PageNo);
        for (index, hashes) in hashes.chunks(buffer.len()).enumerate() {
            step()?;
            let (offset, pages) = (index * STEP_BYTES, &mut buffer[..hashes.len()]);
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
            begin_write_back(&file, offset..offset + STEP_BYTES);
            if let Some(older) = offset.checked_sub(QUEUED_BYTES_MAX) {
                end_write_back(&file, older..older + STEP_BYTES)?;
            }
        }
        file.sync_all()
    }

    /// Closing any handle of a file releases the process's locks on it, SQLite's too. So this one is opened once, and
    /// closed with the database.
    fn main_file(&self) -> io::Result<Arc<File>> {
        let shared = self.shared();
        let mut kept = shared.main_file.lock();
        let file = match kept.take() {
            Some(file) => file,
            None => Arc::new(File::open(main_path(&shared.path))?),
        };
        Ok(Arc::clone(kept.insert(file)))
    }
}
