//! Keeps retention from deleting the past states that branches depend on.
//!
//! A branch depends on its *origin*, the parent's state at which it was created, until the branch has its own database file and its
//! history no longer links to the parent's.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tidemark_archive::Link;
use tidemark_protocol::catalogue::Origin;
use tidemark_protocol::{LocalId, Position, Seq};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::Databases;

/// A state stays pinned this long for a branch that the catalogue does not list yet.
const TEMPORARY_PIN_TTL: Duration = Duration::from_secs(600);
/// The limit on temporary pins for new branches. Beyond it, the oldest pin is dropped.
const TEMPORARY_PINS_MAX: usize = 65_536;
/// The longest wait for the catalogue after a start.
const CATALOGUE_TIMEOUT: Duration = Duration::from_secs(60);

/// The states that retention must not remove.
#[derive(Debug, Default)]
pub struct RetentionPins {
    /// The origins of branches that are about to be created, each with its expiry, oldest first.
    requested: Mutex<VecDeque<(Origin, Instant)>>,
    /// The branches that the catalogue lists. `None` until the catalogue has been read.
    listed: watch::Sender<Option<Vec<(LocalId, Origin)>>>,
    /// The links on disk, by parent and branch. Each retention sweep reloads them first.
    pub(super) links: Mutex<BTreeMap<(LocalId, LocalId), Link>>,
}

impl RetentionPins {
    /// Pins the origin of a branch that is about to be created.
    pub fn request(&self, origin: Origin) {
        let mut requested = self.requested();
        if requested.len() == TEMPORARY_PINS_MAX {
            requested.pop_front();
        }
        requested.push_back((origin, Instant::now() + TEMPORARY_PIN_TTL));
    }

    /// Sets the branches that the newest catalogue lists. Their origins stay pinned until they have their content.
    pub fn set_branches(&self, branches: Vec<(LocalId, Origin)>) {
        self.listed.send_replace(Some(branches));
    }

    /// Waits for the catalogue to be read, and returns false on timeout. No history may be removed before it is read.
    pub(super) async fn wait_until_loaded(&self) -> bool {
        let mut listed = self.listed.subscribe();
        let known = timeout(CATALOGUE_TIMEOUT, listed.wait_for(Option::is_some));
        known.await.is_ok()
    }

    /// Returns the oldest pinned state of a database.
    pub(super) fn oldest(&self, database: LocalId, databases: &dyn Databases) -> Option<Position> {
        let requested = self.requested();
        let requested = requested.iter().map(|(origin, _)| *origin);
        let requested = requested.filter(|origin| origin.database == database);
        let linked = self.links_to(database).into_iter().map(|link| link.origin);
        let all = requested
            .chain(self.pending_origins(database, databases))
            .chain(linked);
        all.map(|origin| origin.position).min_by(Position::age)
    }

    /// Returns the states of `database` that are needed by branches in the catalogue that have no content yet.
    pub(super) fn pending_origins(
        &self,
        database: LocalId,
        databases: &dyn Databases,
    ) -> Vec<Origin> {
        let is_empty = |branch| {
            databases
                .position(branch)
                .is_none_or(|at| at.seq == Seq::ZERO)
        };
        let listed = self.listed.borrow();
        let listed = listed.iter().flatten();
        let awaited =
            listed.filter(|(branch, origin)| origin.database == database && is_empty(*branch));
        awaited.map(|(_, origin)| *origin).collect()
    }

    /// Whether `database` is a branch that was requested in the last minutes, and `present` is its first state.
    pub(super) fn is_new_branch(&self, database: LocalId, present: Position) -> bool {
        let requested = self.requested();
        let listed = self.listed.borrow();
        listed.iter().flatten().any(|(branch, origin)| {
            *branch == database
                && origin.first() == present
                && requested.iter().any(|(pinned, _)| pinned == origin)
        })
    }

    /// Returns the links that lead to the history of `parent`.
    pub(super) fn links_to(&self, parent: LocalId) -> Vec<Link> {
        let [first, last] = [0, u8::MAX].map(|byte| (parent, LocalId::from_bytes([byte; 16])));
        self.links
            .lock()
            .range(first..=last)
            .map(|(_, link)| *link)
            .collect()
    }

    /// Drops all temporary pins. For tests.
    pub fn clear_temporary_pins(&self) {
        self.requested().clear();
    }

    /// Drops the expired temporary pins, and returns the others.
    fn requested(&self) -> MutexGuard<'_, VecDeque<(Origin, Instant)>> {
        let mut requested = self.requested.lock();
        let now = Instant::now();
        let over = requested.partition_point(|(_, until)| *until <= now);
        requested.drain(..over);
        requested
    }
}
