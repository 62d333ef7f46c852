//! The virtual WAL of read connections. It wraps libSQL's WAL to find each snapshot's position, verify pages and refuse writes.
//!
//! It claims that every page is in the WAL, using the page number as the frame number. So all page reads pass through here, and are
//! checked against their expected hashes ([`crate::state::known_hashes`]).
//!
//! While a new branch's files are still empty, the pages come from [`crate::read::branch_view`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidemark_protocol::{PAGE_SIZE, PageNo, Seq};

use crate::ffi::{Code, InnerWal, VirtualWal};
use crate::read::branch_view::{BranchView, StatePages};
use crate::state::dirty_pages::DirtyPages;
use crate::state::known_hashes::Version;
use crate::state::shared::{Shared, SnapshotInfo};

/// The most attempts to take a snapshot and look up its position. The lookup fails only if the thread is descheduled between the two,
/// and the writer meanwhile flushes its dirty pages or applies dozens of transactions.
const TRIES_MAX: u32 = 1000;

/// The most pages that a view keeps for its tracked reads.
const CACHED_PAGES_MAX: usize = (8 << 20) / PAGE_SIZE;

#[derive(Debug)]
pub(crate) struct ReaderWal {
    inner: Option<InnerWal>,
    shared: Arc<Shared>,
    /// The snapshot the connection has, or had last.
    snapshot_info: Option<SnapshotInfo>,
    /// The snapshot of the open read transaction.
    reading: Option<SnapshotInfo>,
    /// The snapshot's pages that are only in memory.
    dirty: DirtyPages,
    /// The version in SQLite's page cache. Tracked here because SQLite cannot detect changes that are not in the WAL yet.
    cached: Version,
    uses_branch_view: bool,
    /// Where the pages of the open read transaction are, if not in the files.
    branch: Option<Arc<dyn StatePages>>,
    /// Whether the connection's cache has pages of a branch view.
    was_branch: bool,
    /// A [`crate::View`] holds the read transaction open, whatever SQLite begins and ends.
    is_pinned: bool,
    /// The snapshot has changed, so the next `begin_read` must make SQLite drop its page cache.
    is_cache_outdated: bool,
    /// The pages that SQLite has asked for during a tracked read.
    tracked: Option<BTreeSet<PageNo>>,
    /// A cache of verified pages, as each tracked read clears SQLite's own cache. `None` until one tracked read has run.
    verified: Option<BTreeMap<PageNo, Box<[u8]>>>,
}

impl ReaderWal {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self {
            inner: None,
            shared,
            snapshot_info: None,
            reading: None,
            dirty: DirtyPages::default(),
            cached: Version::default(),
            uses_branch_view: true,
            branch: None,
            was_branch: false,
            is_pinned: false,
            is_cache_outdated: false,
            tracked: None,
            verified: None,
        }
    }

    /// Ignores the branch view from now on, and reads the files even if they are empty.
    pub(crate) fn ignore_branch_view(&mut self) {
        self.uses_branch_view = false;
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

    /// Reads a page of the open read transaction. One from the files is compared with its known hash.
    pub(crate) fn read_page(&mut self, page: PageNo, into: &mut [u8]) -> Result<(), Code> {
        let (Some(inner), Some(reading)) = (&mut self.inner, self.reading) else {
            return Err(Code(Code::MISUSE));
        };
        if self.dirty.read(page, into) {
            return Ok(());
        }
        let verified = self
            .verified
            .as_ref()
            .and_then(|verified| verified.get(&page));
        if let Some(image) = verified.filter(|image| image.len() == into.len()) {
            into.copy_from_slice(image);
            return Ok(());
        }
        self.shared
            .known
            .read_page(inner, reading.version, page, into)?;
        if let Some(verified) = self
            .verified
            .as_mut()
            .filter(|it| it.len() < CACHED_PAGES_MAX)
        {
            verified.insert(page, Box::from(&*into));
        }
        Ok(())
    }
}

impl VirtualWal for ReaderWal {
    const ALWAYS_EXISTS: bool = true;

    fn inner_slot(&mut self) -> &mut Option<InnerWal> {
        &mut self.inner
    }

    fn begin_read(&mut self) -> Result<bool, Code> {
        let inner = self.inner.as_mut().ok_or(Code(Code::MISUSE))?;
        let shared = &self.shared;
        let mut changed = std::mem::take(&mut self.is_cache_outdated);
        if self.is_pinned {
            self.snapshot_info = self.reading;
            return Ok(changed);
        }
        for _ in 0..TRIES_MAX {
            changed |= inner.begin_read()?;
            if let Some((snapshot_info, dirty)) = shared.locate(inner.key()) {
                let is_empty = snapshot_info.position.seq == Seq::ZERO && self.uses_branch_view;
                match is_empty.then(|| shared.branch_view()).flatten() {
                    None => {
                        self.snapshot_info = Some(snapshot_info);
                        self.reading = self.snapshot_info;
                        self.dirty = dirty;
                        changed |= self.cached != snapshot_info.version;
                        self.cached = snapshot_info.version;
                        return Ok(changed | std::mem::take(&mut self.was_branch));
                    }
                    Some(BranchView {
                        position,
                        pages: branch,
                    }) => {
                        let pages = branch.page_count();
                        self.snapshot_info = Some(SnapshotInfo {
                            position,
                            pages,
                            ..snapshot_info
                        });
                        self.reading = self.snapshot_info;
                        self.branch = Some(branch);
                        return Ok(changed | !std::mem::replace(&mut self.was_branch, true));
                    }
                }
            }
            inner.end_read();
            if shared.position().is_none() {
                break; // unidentified: no snapshot is a known state
            }
        }
        Err(Code(Code::PROTOCOL))
    }

    fn end_read(&mut self) {
        if self.is_pinned {
            return;
        }
        self.branch = None;
        self.reading = None;
        self.dirty = DirtyPages::default();
        if let Some(inner) = &mut self.inner {
            inner.end_read();
        }
    }

    fn find_frame(&mut self, page: PageNo) -> Result<u32, Code> {
        if let Some(tracked) = &mut self.tracked {
            tracked.insert(page);
        }
        Ok(page.0)
    }

    fn read_frame(&mut self, frame: u32, into: &mut [u8]) -> Result<(), Code> {
        match &self.branch {
            Some(branch) => read_branch_page(&**branch, PageNo(frame), into),
            None => self.read_page(PageNo(frame), into),
        }
    }

    fn pages(&mut self) -> u32 {
        self.reading.map_or(0, |reading| reading.pages)
    }
}

#[cold]
fn read_branch_page(branch: &dyn StatePages, page: PageNo, into: &mut [u8]) -> Result<(), Code> {
    let into: &mut [u8; PAGE_SIZE] = into.try_into().map_err(|_| Code(Code::MISUSE))?;
    branch.page(page, into).map_err(|error| {
        tracing::warn!(%page, %error, "a page of a stand-in cannot be read");
        Code(Code::IOERR)
    })
}
