//! The virtual WAL of read connections. It serves each transaction from a [`Snapshot`], with page numbers as frame numbers.
//!
//! A reader pins its snapshot before SQLite compiles anything, so that it can first compare the [pages of its
//! schema](crate::read::schema_pages) with that snapshot.
//!
//! While a new branch's files are still empty, the pages come from [`crate::read::branch_view`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tidemark_protocol::{PAGE_SIZE, PageNo, Seq};

use crate::error::EngineError;
use crate::ffi::{Code, VirtualWal};
use crate::read::branch_view::StatePages;
use crate::read::read_set::{self, Conflict};
use crate::read::schema_pages::SchemaPages;
use crate::read::snapshot::Snapshot;
use crate::sabotage;
use crate::state::shared::{Shared, SnapshotInfo};

/// The most pages that a view keeps for its tracked reads.
const CACHED_PAGES_MAX: usize = (8 << 20) / PAGE_SIZE;

#[derive(Debug)]
pub(crate) struct ReaderWal {
    shared: Arc<Shared>,
    /// The state that all of SQLite's transactions see until [`Self::unpin`].
    pinned: Option<SnapshotInfo>,
    /// The pages of that state.
    snapshot: Option<Snapshot>,
    /// Where the pages of that state are, if not in the files.
    branch: Option<Arc<dyn StatePages>>,
    /// Whether SQLite has begun a transaction on that state.
    was_read: bool,
    /// The state whose pages are in SQLite's cache. `None` makes SQLite drop them.
    cached: Option<SnapshotInfo>,
    /// The last state that is known to have the connection's schema.
    schema_state: Option<SnapshotInfo>,
    /// `None` if the schema came from a branch view, whose pages have no known hashes.
    schema_pages: Option<SchemaPages>,
    /// The pages that SQLite has asked for during a tracked read.
    tracked: Option<BTreeSet<PageNo>>,
    /// The pages that SQLite has asked for since [`Self::track_transaction`]. It stops growing just above the most that are compared.
    read_set: Option<BTreeSet<PageNo>>,
    /// A cache of verified pages, as each tracked read clears SQLite's own cache. `None` until one tracked read has run.
    verified: Option<BTreeMap<PageNo, Box<[u8; PAGE_SIZE]>>>,
}

impl ReaderWal {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            pinned: None,
            snapshot: None,
            branch: None,
            was_read: false,
            cached: None,
            schema_state: None,
            schema_pages: None,
            tracked: None,
            read_set: None,
            verified: None,
        }
    }

    /// Returns a WAL that has pinned `snapshot`, for a shared connection whose pool has the schema of that snapshot.
    pub(crate) fn for_shared(shared: Arc<Shared>, snapshot: Snapshot) -> Self {
        let state = Some(snapshot.info());
        Self {
            pinned: state,
            snapshot: Some(snapshot),
            // The connection itself drops the pages of the database that it served before.
            cached: state,
            schema_state: state,
            ..Self::new(shared)
        }
    }

    pub(crate) fn pinned(&self) -> Option<SnapshotInfo> {
        self.pinned
    }

    /// Whether SQLite has read anything of the pinned state, apart from the schema.
    pub(crate) fn was_read(&self) -> bool {
        self.was_read
    }

    /// Pins the applied state until [`Self::unpin`].
    pub(crate) fn pin(&mut self) -> Result<SnapshotInfo, EngineError> {
        debug_assert!(self.pinned.is_none(), "a reader has one snapshot at a time");
        let mut info = self.snapshot.insert(Snapshot::take(&self.shared)?).info();
        if info.position.seq == Seq::ZERO
            && let Some(view) = self.shared.branch_view()
        {
            (info.position, info.pages) = (view.position, view.pages.page_count());
            self.branch = Some(view.pages);
        }
        Ok(*self.pinned.insert(info))
    }

    pub(crate) fn unpin(&mut self) {
        (self.pinned, self.snapshot, self.branch) = (None, None, None);
        (self.was_read, self.verified, self.read_set) = (false, None, None);
    }

    /// Whether the pinned state has the pages from which the connection loaded its schema.
    pub(crate) fn has_same_schema(&mut self) -> bool {
        if sabotage::keeps_reader_schema() {
            self.schema_state = self.pinned;
        }
        if self.schema_state != self.pinned
            && let (Some(pages), Some(snapshot), None) =
                (&mut self.schema_pages, &self.snapshot, &self.branch)
            && pages.are_in(snapshot)
        {
            self.schema_state = self.pinned;
        }
        self.schema_state == self.pinned
    }

    /// Whether the schema of the pinned state has more than so many pages.
    pub(crate) fn has_schema_above(&self, pages: usize) -> bool {
        let is_above = |snapshot: &Snapshot| snapshot.read_schema(pages, &mut |_| ()).is_err();
        self.snapshot.as_ref().is_some_and(is_above)
    }

    /// Ends the [tracking](Self::track) of a load of the schema.
    pub(crate) fn note_schema(&mut self) {
        let pages = self.tracked.take().unwrap_or_default();
        let files = self.snapshot.as_ref().filter(|_| self.branch.is_none());
        self.schema_pages = files.and_then(|files| SchemaPages::new(files, pages));
        // SQLite ends the read that it has begun for the schema, also inside a transaction.
        (self.schema_state, self.was_read) = (self.pinned, false);
    }

    /// Starts recording the pages that SQLite reads. Invalidates its page cache, since cache hits would not be recorded.
    pub(crate) fn track(&mut self) {
        self.cached = None;
        self.tracked = Some(BTreeSet::new());
    }

    pub(crate) fn take_tracked(&mut self) -> BTreeSet<PageNo> {
        self.verified.get_or_insert_default();
        self.tracked.take().unwrap_or_default()
    }

    /// Like [`Self::track`], until the snapshot is unpinned. SQLite must not have begun to read it. The empty cache also makes FTS5
    /// forget what it has kept from earlier transactions.
    pub(crate) fn track_transaction(&mut self) {
        debug_assert!(!self.was_read, "the first reads would be missing");
        (self.cached, self.read_set) = (None, Some(BTreeSet::new()));
    }

    /// Returns the schema's pages, and the hashes of all pages but the first that the transaction has read.
    pub(crate) fn pages_read(&self) -> Result<(SchemaPages, Vec<(PageNo, u64)>), Conflict> {
        let (Some(schema), Some(snapshot), Some(pages)) =
            (&self.schema_pages, &self.snapshot, &self.read_set)
        else {
            return Err(Conflict::Untracked);
        };
        if pages.len() > read_set::PAGES_MAX {
            return Err(Conflict::TooLarge);
        }
        let with_hash = |page: &PageNo| (*page, snapshot.known_hash(*page));
        let others = pages.range(PageNo(2)..).map(with_hash);
        Ok((schema.clone(), others.collect()))
    }
}

impl VirtualWal for ReaderWal {
    fn begin_read(&mut self) -> Result<bool, Code> {
        let pinned = self.pinned.ok_or(Code(Code::MISUSE))?;
        assert!(
            self.schema_state == self.pinned || self.tracked.is_some(),
            "the schema of {:?} was not compared with {pinned:?}",
            self.schema_state
        );
        self.was_read = true;
        Ok(self.cached.replace(pinned) != Some(pinned))
    }

    fn end_read(&mut self) {}

    fn find_frame(&mut self, page: PageNo) -> u32 {
        if let Some(tracked) = &mut self.tracked {
            tracked.insert(page);
        }
        if let Some(pages) = &mut self.read_set
            && pages.len() <= read_set::PAGES_MAX
        {
            pages.insert(page);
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
        self.pinned.map_or(0, |pinned| pinned.pages)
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
