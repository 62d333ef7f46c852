//! Provides the pages of a past state of a database.
//!
//! If few pages have changed since that state, only those are read from the history, and the rest from a snapshot of the live
//! database. This is called a *near* state. Otherwise the whole state is rebuilt in an unlinked temporary file. In both cases each
//! page read is verified against its hash, and the hashes against the state's checksum.
//!
//! An old snapshot would block WAL checkpoints. So a near state holds a snapshot only while it has readers, and each new reader swaps
//! in a fresh one. Comparing hashes shows which further pages must then come from the history.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tidemark_archive::{ArchiveError, History, State};
use tidemark_engine::{Database, Snapshot, StatePages, UnusedSpace, page_hash};
use tidemark_host::{DiskFile, DiskPath};
use tidemark_protocol::{PAGE_SIZE, PageNo, Position, StateChecksum};

use crate::archive::files::failed;
use crate::archive::{PAGES, disk_space};

/// A state is built from the live database if at most half of its pages, or at most this many, were written since.
const NEAR_PAGES_MIN: usize = 64;
/// At most this many old pages are fetched while a snapshot is held.
const LATE_PAGES_MAX: usize = 16_384;

/// The verified pages of a past state. It may hold a snapshot of the live database, so drop it soon.
#[derive(Clone, Debug)]
pub struct PastPages {
    pub(super) content: Arc<Content>,
    _base: Option<Arc<Mutex<LiveSnapshot>>>,
    /// The space that is blanked in the pages, and their hashes after that.
    blanked: Option<Arc<(UnusedSpace, Vec<u64>)>>,
}

/// The cacheable part of a past state. If it needs a live snapshot, it is readable only while a [`PastPages`] holds one.
#[derive(Debug)]
pub(super) struct Content {
    source: Source,
    has_failed: AtomicBool,
}

#[derive(Debug)]
enum Source {
    Rebuilt(State),
    Near(Near),
}

#[derive(Debug)]
struct Near {
    position: Position,
    hashes: Vec<u64>,
    old: Mutex<OldPages>,
    /// A position of the live database for which `old` has every page that differs.
    covered: Mutex<Position>,
    base: Mutex<Weak<Mutex<LiveSnapshot>>>,
}

/// A snapshot of the live database.
#[derive(Debug)]
struct LiveSnapshot {
    snapshot: Snapshot,
    /// Keeps the database from being closed as idle.
    _database: Arc<Database>,
}

/// Old page versions from the history, in an append-only temporary file.
#[derive(Debug, Default)]
struct OldPages {
    file: Option<DiskFile>,
    offsets: BTreeMap<PageNo, u64>,
}

/// Fetches old pages from a history.
pub(super) struct Fetcher<'f> {
    pub(super) history: &'f History,
    /// The path for a temporary file.
    pub(super) scratch: &'f DiskPath,
    /// Counts the fetched pages.
    pub(super) progress: &'f AtomicU64,
}

impl PastPages {
    /// Wraps a snapshot of `database` as a past state.
    pub fn of_snapshot(database: Arc<Database>, snapshot: Snapshot) -> Self {
        let near = Near::same_as(snapshot.position(), snapshot.known_hashes());
        Self {
            _base: Some(near.swap_snapshot(database, snapshot)),
            content: Content::new(Source::Near(near)),
            blanked: None,
        }
    }

    /// Returns these pages without the bytes of deleted rows, which is not the state at [`Self::position`]. It reads them all.
    pub fn without_deleted_rows(self) -> io::Result<Self> {
        let count = self.content.page_count();
        let unused = UnusedSpace::find(count, |page, into| self.page(page, into))?;
        let mut image = [0; PAGE_SIZE];
        let hashes = (1..=count).map(PageNo).map(|page| {
            self.page(page, &mut image)?;
            unused.blank(page, &mut image);
            Ok(page_hash(page, &image))
        });
        let hashes = hashes.collect::<io::Result<_>>()?;
        let blanked = Some(Arc::new((unused, hashes)));
        Ok(Self { blanked, ..self })
    }

    pub fn position(&self) -> Position {
        match &self.content.source {
            Source::Rebuilt(state) => state.position(),
            Source::Near(near) => near.position,
        }
    }

    /// The hash of each page, page 1 first.
    pub fn hashes(&self) -> &[u64] {
        self.blanked
            .as_ref()
            .map_or_else(|| self.content.hashes(), |it| &it.1)
    }

    /// Reads a page. Fails unless it matches its hash.
    pub fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        self.content.page(page, into)?;
        self.blanked.iter().for_each(|it| it.0.blank(page, into));
        Ok(())
    }

    /// Reads these pages, one after the other.
    pub fn read_all(&self, pages: &[PageNo]) -> io::Result<Vec<u8>> {
        let mut content = vec![[0; PAGE_SIZE]; pages.len()];
        for (page, into) in pages.iter().zip(&mut content) {
            self.page(*page, into)?;
        }
        Ok(content.into_flattened())
    }

    /// Drops the snapshot. The pages cannot be read until [`crate::Archive::reattach_pages`].
    pub fn release(&mut self) {
        self._base = None;
    }

    /// How many of the state's pages came from the history.
    pub fn fetched_count(&self) -> usize {
        match &self.content.source {
            Source::Rebuilt(state) => state.hashes().len(),
            Source::Near(near) => near.old.lock().offsets.len(),
        }
    }
}

impl From<State> for PastPages {
    fn from(state: State) -> Self {
        Self {
            content: Content::new(Source::Rebuilt(state)),
            _base: None,
            blanked: None,
        }
    }
}

impl Content {
    fn new(source: Source) -> Arc<Self> {
        let has_failed = AtomicBool::new(false);
        Arc::new(Self { source, has_failed })
    }

    /// Derives the state at `position` from the live state `now` and its page hashes. Returns `None` if too many pages differ.
    pub(super) fn near(
        fetcher: &Fetcher<'_>,
        position: Position,
        (now, hashes): (Position, Vec<u64>),
    ) -> Result<Option<Arc<Self>>, ArchiveError> {
        let history = fetcher.history;
        let count = history.page_count(position)?;
        let count_max = NEAR_PAGES_MIN.max(count as usize / 2);
        let cut_off = (1..=count).skip(hashes.len()).map(PageNo);
        let Some(room) = count_max.checked_sub((count as usize).saturating_sub(hashes.len()))
        else {
            return Ok(None);
        };
        let Some(mut wanted) = history.written_after(position, PageNo(count), room)? else {
            return Ok(None);
        };
        wanted.extend(cut_off);
        let mut near = Near {
            position,
            ..Near::same_as(now, hashes)
        };
        near.hashes.resize(count as usize, 0);
        fetcher.fetch(position, wanted, &near.old, |page, hash| {
            near.hashes[page.0 as usize - 1] = hash;
            true
        })?;
        // The checksum differs if the history lacks a transaction after `position`.
        let checksum = StateChecksum::of(near.hashes.iter());
        Ok((checksum == position.checksum).then(|| Self::new(Source::Near(near))))
    }

    /// Makes the state readable. If it is built on the live database, takes a new snapshot and fetches the pages overwritten since
    /// the last one. Returns `None` if either step fails.
    pub(super) fn attach(
        self: Arc<Self>,
        present: &Weak<Database>,
        fetcher: Option<&Fetcher<'_>>,
    ) -> Option<PastPages> {
        let base = match &self.source {
            Source::Rebuilt(_) => None,
            Source::Near(near) => {
                let (database, snapshot) = snapshot_of(present)?;
                near.fetch_overwritten(&snapshot, fetcher)?;
                Some(near.swap_snapshot(database, snapshot))
            }
        };
        Some(PastPages {
            content: self,
            _base: base,
            blanked: None,
        })
    }

    /// Keeps the cache from giving this state to further callers.
    pub(super) fn mark_failed(&self) {
        self.has_failed.store(true, Ordering::Relaxed);
    }

    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    fn hashes(&self) -> &[u64] {
        match &self.source {
            Source::Rebuilt(state) => state.hashes(),
            Source::Near(near) => &near.hashes,
        }
    }

    fn read(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        let hash = self.hashes().get((page.0 as usize).wrapping_sub(1));
        let hash =
            *hash.ok_or_else(|| io::Error::other(format!("the past state has no page {page}")))?;
        match &self.source {
            // This is the page with SQLite's lock bytes, which is never written.
            _ if hash == 0 => into.fill(0),
            Source::Rebuilt(state) => state.page(page, into).map_err(io::Error::other)?,
            Source::Near(near) => near.read(page, into)?,
        }
        if page_hash(page, into) != hash {
            let text = format!("page {page} of the past state changed on disk");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(())
    }
}

impl StatePages for Content {
    fn page_count(&self) -> u32 {
        u32::try_from(self.hashes().len()).expect("page numbers are 32 bits wide")
    }

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        let read = self.read(page, into);
        read.inspect_err(|_| self.mark_failed())
    }
}

/// Takes a snapshot, unless the database is closed or damaged.
pub(super) fn snapshot_of(present: &Weak<Database>) -> Option<(Arc<Database>, Snapshot)> {
    let database = present.upgrade().filter(|it| it.damage().is_none())?;
    let snapshot = database.snapshot().ok()?;
    Some((database, snapshot))
}

impl Near {
    fn same_as(position: Position, hashes: Vec<u64>) -> Self {
        Self {
            position,
            hashes,
            old: Mutex::default(),
            covered: Mutex::new(position),
            base: Mutex::default(),
        }
    }

    /// Fetches old pages until every page of the past state is in `snapshot` or in `old`.
    fn fetch_overwritten(&self, snapshot: &Snapshot, fetcher: Option<&Fetcher<'_>>) -> Option<()> {
        if *self.covered.lock() == snapshot.position() {
            return Some(());
        }
        let present = snapshot
            .known_hashes()
            .into_iter()
            .chain(std::iter::repeat(0));
        let pages = (1..).map(PageNo).zip(self.hashes.iter().zip(present));
        let differing = pages.filter_map(|(page, (then, now))| (*then != now).then_some(page));
        let missing = differing.filter(|page| !self.old.lock().offsets.contains_key(page));
        let missing: BTreeSet<_> = missing.take(LATE_PAGES_MAX + 1).collect();
        let count = missing.len();
        if count > 0 {
            let fetcher = fetcher.filter(|_| count <= LATE_PAGES_MAX)?;
            let fits = |page: PageNo, hash| self.hashes[page.0 as usize - 1] == hash;
            let kept = fetcher.fetch(self.position, missing, &self.old, fits);
            kept.ok().filter(|kept| *kept == count)?;
        }
        *self.covered.lock() = snapshot.position();
        Some(())
    }

    /// Switches all readers of this state to `snapshot`. Call `fetch_overwritten` for it first.
    fn swap_snapshot(
        &self,
        database: Arc<Database>,
        snapshot: Snapshot,
    ) -> Arc<Mutex<LiveSnapshot>> {
        let new = LiveSnapshot {
            snapshot,
            _database: database,
        };
        let mut base = self.base.lock();
        if let Some(held) = base.upgrade() {
            *held.lock() = new;
            return held;
        }
        let held = Arc::new(Mutex::new(new));
        *base = Arc::downgrade(&held);
        held
    }

    fn read(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        let base = self.base.lock().upgrade();
        let base = base.ok_or_else(|| io::Error::other("the past state is not in use"))?;
        // Lock `base` before `old`, so that the snapshot is not replaced between a miss in `old` and the read.
        let mut base = base.lock();
        let old = self.old.lock();
        match old.file.as_ref().zip(old.offsets.get(&page)) {
            Some((file, offset)) => file.read_exact_at(into, *offset),
            None => base.snapshot.page(page, into).map_err(io::Error::other),
        }
    }
}

impl Fetcher<'_> {
    /// Adds to `old` the requested pages of the state `at` whose hashes pass `accept`. Returns how many passed.
    fn fetch(
        &self,
        at: Position,
        wanted: BTreeSet<PageNo>,
        old: &Mutex<OldPages>,
        mut accept: impl FnMut(PageNo, u64) -> bool,
    ) -> Result<usize, ArchiveError> {
        let history = self.history;
        disk_space::check(history.directory(), (wanted.len() * PAGE_SIZE) as u64)?;
        let mut count = 0;
        history.visit_pages(at, wanted, PAGES, &mut |page, content| {
            self.progress.fetch_add(1, Ordering::Relaxed);
            if !accept(page, page_hash(page, content)) {
                return Ok(());
            }
            count += 1;
            let added = old.lock().add(page, content, self.scratch);
            added.map_err(|error| failed("write", self.scratch, error))
        })?;
        Ok(count)
    }
}

impl OldPages {
    fn add(
        &mut self,
        page: PageNo,
        content: &[u8; PAGE_SIZE],
        scratch: &DiskPath,
    ) -> io::Result<()> {
        // Two readers may have fetched the page concurrently.
        if self.offsets.contains_key(&page) {
            return Ok(());
        }
        let file = match &mut self.file {
            Some(file) => file,
            none @ None => {
                let file = scratch.create_new()?;
                scratch.remove_file()?;
                none.insert(file)
            }
        };
        let offset = (self.offsets.len() * PAGE_SIZE) as u64;
        file.write_all_at(content, offset)?;
        self.offsets.insert(page, offset);
        Ok(())
    }
}
