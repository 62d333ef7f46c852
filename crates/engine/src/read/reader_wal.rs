//! The virtual WAL of read connections. It serves each transaction from a [`Snapshot`], with page numbers as frame numbers.
//!
//! While a new branch's files are still empty, the pages come from [`crate::read::branch_view`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidemark_protocol::{PAGE_SIZE, PageNo, Seq};

use crate::error::EngineError;
use crate::ffi::{Code, VirtualWal};
use crate::read::branch_view::StatePages;
use crate::read::snapshot::Snapshot;
use crate::state::known_hashes::Version;
use crate::state::shared::{Shared, SnapshotInfo};

/// The most pages that a view keeps for its tracked reads.
const CACHED_PAGES_MAX: usize = (8 << 20) / PAGE_SIZE;

#[derive(Debug)]
pub(crate) struct ReaderWal {
    shared: Arc<Shared>,
    /// The snapshot the connection has, or had last.
    snapshot_info: Option<SnapshotInfo>,
    /// The snapshot of the open read transaction.
    reading: Option<SnapshotInfo>,
    /// The pages of the open read transaction.
    snapshot: Option<Snapshot>,
    /// The version in SQLite's page cache.
    cached: Version,
    /// Where the pages of the open read transaction are, if not in the files.
    branch: Option<Arc<dyn StatePages>>,
    /// Whether the connection's cache has pages of a branch view.
    was_branch: bool,
    /// The read transaction stays open, whatever SQLite begins and ends.
    is_pinned: bool,
    /// The snapshot has changed, so the next `begin_read` must make SQLite drop its page cache.
    is_cache_outdated: bool,
    /// The pages that SQLite has asked for during a tracked read.
    tracked: Option<BTreeSet<PageNo>>,
    /// A cache of verified pages, as each tracked read clears SQLite's own cache. `None` until one tracked read has run.
    verified: Option<BTreeMap<PageNo, Box<[u8; PAGE_SIZE]>>>,
}

impl ReaderWal {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            snapshot_info: None,
            reading: None,
            snapshot: None,
            cached: Version::default(),
            branch: None,
            was_branch: false,
            is_pinned: false,
            is_cache_outdated: false,
            tracked: None,
            verified: None,
        }
    }

    /// Returns a WAL whose transactions all see `snapshot`.
    pub(crate) fn pinned(shared: Arc<Shared>, snapshot: Snapshot) -> Self {
        Self {
            reading: Some(snapshot.info()),
            snapshot: Some(snapshot),
            is_pinned: true,
            ..Self::new(shared)
        }
    }

    /// The snapshot the connection has, or had last.
    pub(crate) fn snapshot_info(&self) -> Option<SnapshotInfo> {
        self.snapshot_info
    }

    /// Clears the last snapshot, so that one request does not report the snapshot of another.
    pub(crate) fn clear_snapshot(&mut self) {
        self.snapshot_info = None;
    }

    /// Begins a read transaction that lasts until [`Self::unpin`].
    pub(crate) fn pin(&mut self) -> Result<SnapshotInfo, Code> {
        self.is_cache_outdated = self.begin_read()?;
        self.is_pinned = true;
        self.reading.ok_or(Code(Code::INTERNAL))
    }

    pub(crate) fn unpin(&mut self) {
        self.is_pinned = false;
        self.verified = None;
        self.end_read();
    }

    /// Starts recording the pages that SQLite reads. Invalidates its page cache, since cache hits would not be recorded.
    pub(crate) fn track(&mut self) {
        self.is_cache_outdated = true;
        self.tracked = Some(BTreeSet::new());
    }

    pub(crate) fn take_tracked(&mut self) -> BTreeSet<PageNo> {
        self.verified.get_or_insert_default();
        self.tracked.take().unwrap_or_default()
    }
}

impl VirtualWal for ReaderWal {
    fn begin_read(&mut self) -> Result<bool, Code> {
        let mut changed = std::mem::take(&mut self.is_cache_outdated);
        if !self.is_pinned {
            let snapshot = Snapshot::take(&self.shared).map_err(|_| Code(Code::PROTOCOL))?;
            let mut info = self.snapshot.insert(snapshot).info();
            if info.position.seq == Seq::ZERO
                && let Some(view) = self.shared.branch_view()
            {
                (info.position, info.pages) = (view.position, view.pages.page_count());
                self.branch = Some(view.pages);
            }
            changed |= (self.cached, self.was_branch) != (info.version, self.branch.is_some());
            (self.cached, self.was_branch) = (info.version, self.branch.is_some());
            self.reading = Some(info);
        }
        self.snapshot_info = self.reading;
        Ok(changed)
    }

    fn end_read(&mut self) {
        if !self.is_pinned {
            (self.branch, self.reading, self.snapshot) = (None, None, None);
        }
    }

    fn find_frame(&mut self, page: PageNo) -> u32 {
        if let Some(tracked) = &mut self.tracked {
            tracked.insert(page);
        }
        page.0
    }

    fn read_frame(&mut self, frame: u32, into: &mut [u8; PAGE_SIZE]) -> Result<(), Code> {
        let page = PageNo(frame);
        if let Some(branch) = &self.branch {
            return read_branch_page(&**branch, page, into);
        }
        if let Some(image) = self.verified.as_ref().and_then(|it| it.get(&page)) {
            *into = **image;
            return Ok(());
        }
        let snapshot = self.snapshot.as_ref().ok_or(Code(Code::MISUSE))?;
        snapshot
            .read(page, into)
            .map_err(EngineError::into_read_code)?;
        if let Some(verified) = self
            .verified
            .as_mut()
            .filter(|it| it.len() < CACHED_PAGES_MAX)
        {
            verified.insert(page, Box::new(*into));
        }
        Ok(())
    }

    fn pages(&mut self) -> u32 {
        self.reading.map_or(0, |reading| reading.pages)
    }
}

#[cold]
fn read_branch_page(
    branch: &dyn StatePages,
    page: PageNo,
    into: &mut [u8; PAGE_SIZE],
) -> Result<(), Code> {
    branch.page(page, into).map_err(|error| {
        tracing::warn!(%page, %error, "a page of a stand-in cannot be read");
        Code(Code::IOERR)
    })
}
