//! The copies on demand in memory: their listings, their sizes, and which of them must be looked up.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tidemark_catalogue::Catalogue;
use tidemark_directory::Listing;
use tidemark_protocol::{DatabaseId, LocalId, Position};
use tokio::time::Instant;

use super::pins;
use crate::cell_stream::StreamUse;
use crate::copy::DatabaseCopy;
use crate::copy_status::Status;
use crate::metrics::Age;

#[derive(Debug, Default)]
pub(super) struct Table {
    held: BTreeMap<LocalId, Box<OnDemandCopy>>,
    by_uuid: BTreeMap<DatabaseId, LocalId>,
    by_name: BTreeMap<String, LocalId>,
    /// The total size on disk of the copies in `held`.
    bytes: u64,
    /// The eviction candidates: the copies that were unused at the last scan, the least recently read first.
    pub(super) unused: VecDeque<LocalId>,
    /// The files that have no listing, keyed by UUID, or by the local id if the UUID is unknown.
    pub(super) leftovers: BTreeMap<DatabaseId, Leftover>,
    pub(super) checks: RefreshQueue,
}

/// A copy on demand.
#[derive(Debug)]
pub(super) struct OnDemandCopy {
    pub(super) listing: Listing,
    /// The position of the catalogue from which the newest listing was taken. The one in `listing` may be older.
    pub(super) listed_at: Position,
    /// The replication state, or `None` while the copy is paused.
    pub(super) followed: Option<ActiveCopy>,
    /// The time when the copy was last paused, in milliseconds since 1970.
    pub(super) paused_ms: u64,
    pub(super) read: Age,
    /// The time when the copy was added to the table.
    pub(super) added: Instant,
    /// The time when the listing was last fetched, or queued for a refresh.
    pub(super) checked: Instant,
    pub(super) is_pinned: bool,
    /// A reference count: each child replica that follows the copy holds a clone.
    pub(super) keepers: Arc<()>,
    /// Whether the listing seems to be out of date.
    pub(super) is_stale: bool,
    /// Whether an accepted source has sent `Dropped` since the listing was fetched.
    pub(super) was_dropped: bool,
    /// The status of the copy when its files were last measured. The inner `None` stands for a paused one.
    pub(super) measured: Option<Option<Status>>,
    bytes: u64,
}

#[derive(Debug)]
pub(super) struct ActiveCopy {
    pub(super) copy: Arc<DatabaseCopy>,
    pub(super) catalogue: Arc<Catalogue>,
    pub(super) stream: StreamUse,
    /// Whether the copy has reached the position in its listing.
    pub(super) is_caught_up: AtomicBool,
}

/// Files that neither a listing nor the catalogue accounts for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leftover {
    pub(super) id: LocalId,
    /// Whether the database was being replicated. If so and it has moved, it is fetched at once.
    pub(super) was_followed: bool,
}

/// The queue of UUIDs whose listings must be refreshed. Each is in it at most twice, so the copies on disk bound its size.
#[derive(Debug, Default)]
pub(super) struct RefreshQueue {
    urgent: BTreeSet<DatabaseId>,
    routine: BTreeSet<DatabaseId>,
    running: BTreeSet<DatabaseId>,
    /// The last UUID started. Lookups go round-robin from it, so that an unreachable cell cannot starve the others.
    last: Option<DatabaseId>,
}

impl OnDemandCopy {
    /// Returns a paused copy.
    pub(super) fn new(listing: Listing, pins: &[String]) -> Self {
        Self {
            is_pinned: pins::is_pinned(pins, &listing.entry),
            bytes: listing.file_size,
            listed_at: listing.catalogue,
            listing,
            followed: None,
            paused_ms: 0,
            read: Age::default(),
            added: Instant::now(),
            checked: Instant::now(),
            keepers: Arc::default(),
            is_stale: false,
            was_dropped: false,
            measured: None,
        }
    }

    pub(super) fn id(&self) -> LocalId {
        self.listing.entry.id
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Estimates the copy's size on disk from its listing: the pages, their hashes or frames, and the small files.
    pub(super) fn expected_bytes(&self) -> u64 {
        let pages = self.listing.file_size;
        pages.saturating_add(pages / 128 + 5 * 1024)
    }

    /// Whether the copy serves reads, or will once it has reached its listing's position.
    pub(super) fn is_active(&self) -> bool {
        self.followed.is_some() && !self.is_stale
    }

    pub(super) fn serves(&self) -> bool {
        let Some(followed) = self.followed.as_ref().filter(|_| !self.is_stale) else {
            return false;
        };
        if followed.is_caught_up.load(Ordering::Relaxed) {
            return true;
        }
        let position = followed.copy.with_status(|status| status.position);
        let is_caught_up = position.is_some_and(|at| at.reached(&self.listing.position));
        followed
            .is_caught_up
            .fetch_or(is_caught_up, Ordering::Relaxed);
        is_caught_up
    }

    /// Whether a pin or a child replica needs the copy, whatever the disk budget.
    pub(super) fn is_unevictable(&self) -> bool {
        self.is_pinned || Arc::strong_count(&self.keepers) > 1
    }

    /// Whether the copy must not be evicted, or was read within this time.
    pub(super) fn is_used(&self, within: Duration) -> bool {
        self.is_unevictable() || (self.followed.is_some() && self.read.get() < within)
    }
}

impl Table {
    pub(super) fn get(&self, id: LocalId) -> Option<&OnDemandCopy> {
        self.held.get(&id).map(|held| &**held)
    }

    pub(super) fn get_mut(&mut self, id: LocalId) -> Option<&mut OnDemandCopy> {
        self.held.get_mut(&id).map(|held| &mut **held)
    }

    pub(super) fn of_uuid(&self, uuid: DatabaseId) -> Option<&OnDemandCopy> {
        self.get(*self.by_uuid.get(&uuid)?)
    }

    pub(super) fn find(&self, name_or_id: &str) -> Option<&OnDemandCopy> {
        let by_uuid = name_or_id.parse().ok().and_then(|uuid| self.of_uuid(uuid));
        by_uuid.or_else(|| self.get(*self.by_name.get(name_or_id)?))
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &OnDemandCopy> {
        self.held.values().map(|held| &**held)
    }

    pub(super) fn all_mut(&mut self) -> impl Iterator<Item = &mut OnDemandCopy> {
        self.held.values_mut().map(|held| &mut **held)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds a copy with a new local id and UUID. Another copy with the same name loses it, and is revalidated.
    pub(super) fn insert(&mut self, held: OnDemandCopy) {
        let entry = &held.listing.entry;
        self.by_uuid.insert(entry.uuid, entry.id);
        if let Some(former) = self.by_name.insert(entry.name.clone(), entry.id) {
            self.mark_stale(former);
        }
        self.bytes += held.bytes;
        self.held.insert(entry.id, Box::new(held));
    }

    pub(super) fn remove(&mut self, id: LocalId) -> Option<OnDemandCopy> {
        let held = self.held.remove(&id)?;
        let entry = &held.listing.entry;
        self.by_uuid.remove(&entry.uuid);
        if self.by_name.get(&entry.name) == Some(&id) {
            self.by_name.remove(&entry.name);
        }
        self.bytes -= held.bytes;
        Some(*held)
    }

    /// Stops a copy from serving reads until its listing has been refreshed.
    pub(super) fn mark_stale(&mut self, id: LocalId) {
        if let Some(held) = self.held.get_mut(&id) {
            held.is_stale = true;
            self.checks.push_routine(held.listing.entry.uuid);
        }
    }

    /// Records the size of a copy's files. A copy that is still being fetched counts with at least its expected size.
    pub(super) fn set_bytes(&mut self, id: LocalId, mut bytes: u64) {
        let Some(held) = self.held.get_mut(&id) else {
            return;
        };
        if held.is_active() && !held.serves() {
            bytes = bytes.max(held.expected_bytes());
        }
        self.bytes = self.bytes - held.bytes + bytes;
        held.bytes = bytes;
    }
}

impl RefreshQueue {
    pub(super) fn push_urgent(&mut self, uuid: DatabaseId) {
        self.urgent.insert(uuid);
    }

    pub(super) fn push_routine(&mut self, uuid: DatabaseId) {
        if !self.running.contains(&uuid) {
            self.routine.insert(uuid);
        }
    }

    /// Dequeues the next UUID, unless `max` lookups are running. Routine ones start only below half of `max`.
    pub(super) fn begin(&mut self, max: usize) -> Option<DatabaseId> {
        let next = |of: &BTreeSet<DatabaseId>, max| {
            let later = self
                .last
                .into_iter()
                .flat_map(|last| of.range(last..).skip_while(move |it| **it == last));
            let next = later.chain(of).find(|uuid| !self.running.contains(uuid));
            next.copied().filter(|_| self.running.len() < max)
        };
        let uuid = next(&self.urgent, max).or_else(|| next(&self.routine, max / 2))?;
        self.urgent.remove(&uuid);
        self.routine.remove(&uuid);
        self.running.insert(uuid);
        self.last = Some(uuid);
        Some(uuid)
    }

    pub(super) fn end(&mut self, uuid: DatabaseId) {
        self.running.remove(&uuid);
    }
}
