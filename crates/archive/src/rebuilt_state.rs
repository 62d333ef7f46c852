//! A past state that was rebuilt in a file.

use tidemark_host::{DiskFile, DiskPath};
use tidemark_protocol::{PAGE_SIZE, PageNo, Position};

use crate::PageFormat;
use crate::error::{ArchiveError, at};
use crate::history::History;
use crate::replay::{Plan, Replay};

/// All pages of a past state, in a SQLite database file. They match the checksum in its position.
///
/// It uses eight bytes of memory for each page.
#[derive(Debug)]
pub struct State {
    path: DiskPath,
    file: DiskFile,
    position: Position,
    hashes: Vec<u64>,
}

impl State {
    /// Rebuilds the state at `position` in the file `path`, which is removed if that fails.
    pub fn build(
        history: &History,
        position: Position,
        path: &DiskPath,
        pages: PageFormat,
    ) -> Result<Self, ArchiveError> {
        Self::build_with_progress(history, position, path, pages, &|| {})
    }

    /// Like [`State::build`], and calls `progress` for each page that it writes.
    pub fn build_with_progress(
        history: &History,
        position: Position,
        path: &DiskPath,
        pages: PageFormat,
        progress: &dyn Fn(),
    ) -> Result<Self, ArchiveError> {
        let plan = history.plan(position)?;
        let file = path.create().map_err(at("create", path))?;
        let hashes = fill(&file, path, history, plan, pages, progress);
        if hashes.is_err() {
            // If this fails too, the next build overwrites the file.
            let _ = path.remove_file();
        }
        Ok(Self {
            path: path.to_owned(),
            file,
            position,
            hashes: hashes?,
        })
    }

    /// Wraps an existing file. The caller has verified its pages against `hashes`, and `hashes` against `position`.
    pub fn of_file(path: DiskPath, file: DiskFile, position: Position, hashes: Vec<u64>) -> Self {
        Self {
            path,
            file,
            position,
            hashes,
        }
    }

    /// Returns the position of the state.
    pub fn position(&self) -> Position {
        self.position
    }

    /// The hash of each page, page 1 first.
    pub fn hashes(&self) -> &[u64] {
        &self.hashes
    }

    /// Returns the path of the file.
    pub fn path(&self) -> &DiskPath {
        &self.path
    }

    /// Reads a page.
    pub fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> Result<(), ArchiveError> {
        let offset = (u64::from(page.0) - 1) * PAGE_SIZE as u64;
        self.file
            .read_exact_at(into, offset)
            .map_err(at("read", &self.path))
    }

    /// Removes the file's name, so that its space is freed when this value is dropped.
    pub fn unlink(&self) -> Result<(), ArchiveError> {
        self.path.remove_file().map_err(at("remove", &self.path))
    }

    /// Makes the file durable.
    pub fn sync(&self) -> Result<(), ArchiveError> {
        self.file.sync_all().map_err(at("sync", &self.path))
    }
}

/// Puts the pages of a state into a file. Returns their hashes.
fn fill(
    file: &DiskFile,
    path: &DiskPath,
    history: &History,
    plan: Plan,
    pages: PageFormat,
    progress: &dyn Fn(),
) -> Result<Vec<u64>, ArchiveError> {
    let mut replay = Replay::begin(plan, pages)?;
    let write = |page: PageNo, content: &[u8; PAGE_SIZE]| {
        progress();
        let offset = (u64::from(page.0) - 1) * PAGE_SIZE as u64;
        file.write_all_at(content, offset)
            .map_err(at("write", path))
    };
    while replay.advance(history, write)? {}
    let hashes = replay.into_hashes();
    let bytes = hashes.len() as u64 * PAGE_SIZE as u64;
    file.set_len(bytes).map_err(at("size", path))?;
    Ok(hashes)
}
