//! The pages of the state that a branch begins with, as fast as they can be had.
//!
//! - The parent's present state is a snapshot of its files.
//! - A past state is such a snapshot, and in memory the old versions of the pages that were written since. The snapshot's checksum,
//!   less these pages as they are and plus these pages as they were, must be the checksum of the past state.
//! - If too much was written since, or the parent is gone, the whole state is made again out of the history.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tidemark_archive::{ArchiveError, History, PageMap, State};
use tidemark_engine::{Database, EngineError, Snapshot, StatePages, page_hash};
use tidemark_history::PAGES;
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::{Catalogue, DatabaseId, Failure, PAGE_SIZE, PageNo, Position};
use tokio::sync::OwnedSemaphorePermit;

use crate::leader::Leader;

/// Old pages that are kept in memory, at most: 64 MiB.
const OLD_PAGES_MAX: usize = 16_384;
/// Bytes of history that are read at most to find out what was written since.
const HISTORY_BYTES_MAX: u64 = 256 << 20;

/// A snapshot of the parent. Its WAL cannot start over while this lives.
#[derive(Debug)]
pub(super) struct ParentSnapshot {
    snapshot: Snapshot,
    /// This keeps the parent from being closed.
    _parent: Arc<Database>,
}

impl ParentSnapshot {
    pub(super) fn position(&self) -> Position {
        self.snapshot.position()
    }
}

/// A state as its difference to a [`ParentSnapshot`].
#[derive(Debug)]
struct Difference {
    page_count: u32,
    old: PageMap,
    /// The pages of the base that are not those of the state.
    replaced: BTreeSet<PageNo>,
}

/// A state that is read through a snapshot of the parent.
#[derive(Debug)]
struct BranchView {
    base: Mutex<ParentSnapshot>,
    difference: Difference,
    _permit: OwnedSemaphorePermit,
}

/// A state in a file of its own.
#[derive(Debug)]
struct OriginCopy {
    state: State,
    _permit: OwnedSemaphorePermit,
}

impl Leader<'_> {
    /// Returns the verified pages of an origin. `base` is a snapshot of the parent at that state or a later one.
    pub(super) async fn origin_pages(
        &self,
        catalogue: &Catalogue,
        origin: Origin,
        base: Option<ParentSnapshot>,
        permit: OwnedSemaphorePermit,
    ) -> Result<Arc<dyn StatePages>, Failure> {
        let base = match base {
            Some(base) => Some(base),
            None => self.pin(origin.database).await,
        };
        let found = match base {
            Some(base) => self.difference(origin, base).await,
            None => None,
        };
        match found {
            Some((base, difference)) => Ok(Arc::new(BranchView {
                base: Mutex::new(base),
                difference,
                _permit: permit,
            })),
            None => self.origin_copy(catalogue, origin, permit).await,
        }
    }

    /// The pages of an origin, in a copy that does not need the parent.
    pub(super) async fn origin_copy(
        &self,
        catalogue: &Catalogue,
        Origin { database, position }: Origin,
        permit: OwnedSemaphorePermit,
    ) -> Result<Arc<dyn StatePages>, Failure> {
        Ok(Arc::new(OriginCopy {
            state: self.history.build(catalogue, database, position).await?,
            _permit: permit,
        }))
    }

    /// A snapshot of the newest state. `None`: the database is deleted, or cannot be read.
    pub(super) async fn pin(&self, parent: DatabaseId) -> Option<ParentSnapshot> {
        let handle = self.databases.wake(parent).await?;
        handle.caught_up().await.ok()?;
        let parent = Arc::clone(handle.database());
        let pinned = self.context.on_sql_thread(move || {
            Some(ParentSnapshot {
                snapshot: parent.snapshot().ok()?,
                _parent: parent,
            })
        });
        pinned.await.ok()?
    }

    /// The difference between an origin and a snapshot. Returns `None` if it is too large or cannot be verified.
    async fn difference(
        &self,
        origin: Origin,
        mut base: ParentSnapshot,
    ) -> Option<(ParentSnapshot, Difference)> {
        let Origin { database, position } = origin;
        let (now, pages_now) = (base.position(), base.snapshot.page_count());
        if now == position {
            let same = Difference {
                page_count: pages_now,
                old: PageMap::new(),
                replaced: BTreeSet::new(),
            };
            return Some((base, same));
        }
        let find = move |history: &History| Difference::find(history, position, (now, pages_now));
        let found = self.history.archive().ok()?.read(database, find).await;
        // If the history fails here, the full copy that is built instead reports why.
        let difference = found.ok()??;
        let proved = self.context.on_sql_thread(move || {
            let sum = difference.checksum(&mut base.snapshot);
            if sum.as_ref().is_ok_and(|sum| *sum == position.checksum.0) {
                return Some((base, difference));
            }
            tracing::warn!(%database, %position, %now, ?sum, "a past state is not the present one with its old pages");
            None
        });
        proved.await.ok()?
    }
}

impl Difference {
    /// The difference between the state `at` and a later one. Returns `None` if it is too large, or if the history has a
    /// gap between them.
    fn find(
        history: &History,
        at: Position,
        (now, pages_now): (Position, u32),
    ) -> Result<Option<Self>, ArchiveError> {
        let Some(mut differing) = history.written(at, now, HISTORY_BYTES_MAX)? else {
            return Ok(None);
        };
        let page_count = history.page_count(at)?;
        let in_one_alone = page_count.min(pages_now) + 1..=page_count.max(pages_now);
        differing.extend(in_one_alone.map(PageNo));
        let up_to = |last| differing.range(..=PageNo(last)).copied();
        if up_to(page_count).count() > OLD_PAGES_MAX {
            return Ok(None);
        }
        Ok(Some(Self {
            page_count,
            old: history.read_pages(at, up_to(page_count).collect(), PAGES)?,
            replaced: up_to(pages_now).collect(),
        }))
    }

    /// The checksum of the state that this makes of a snapshot.
    fn checksum(&self, base: &mut Snapshot) -> Result<u64, EngineError> {
        let mut sum = base.position().checksum.0;
        let mut image = [0; PAGE_SIZE];
        for page in &self.replaced {
            base.page(*page, &mut image)?;
            sum ^= page_hash(*page, &image);
        }
        let old = self.old.iter();
        Ok(old.fold(sum, |sum, (page, image)| sum ^ page_hash(*page, image)))
    }
}

impl StatePages for BranchView {
    fn page_count(&self) -> u32 {
        self.difference.page_count
    }

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        if let Some(old) = self.difference.old.get(&page) {
            *into = **old;
            return Ok(());
        }
        let mut base = self.base.lock();
        base.snapshot.page(page, into).map_err(io::Error::other)
    }
}

impl StatePages for OriginCopy {
    fn page_count(&self) -> u32 {
        u32::try_from(self.state.hashes().len()).expect("page numbers are 32 bits wide")
    }

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        self.state.page(page, into).map_err(io::Error::other)?;
        if self.state.hashes().get(page.0 as usize - 1) != Some(&page_hash(page, into)) {
            let text = format!("page {page} of the past state changed on disk");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(())
    }
}
