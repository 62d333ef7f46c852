//! Transactions that stay open and have only read so far.
//!
//! Each has a reader of its own ([`Pinned`]) at the node that leads, and sees one state. No write and no other transaction
//! waits for it. Its first write has to wait for the writer's turn, and is refused if anything was committed since that
//! state; otherwise the transaction goes on there as one that was begun to write ([`super::writer`]).
//!
//! # What bounds them
//!
//! A reader takes memory and files, and the WAL cannot start over behind it. So:
//!
//! - A database has [`PLACES`] of them. Who needs one more waits, within its deadline. A node has [`PLACES_OF_NODE`], and
//!   refuses beyond.
//! - Some keep others waiting: all, if a transaction waits for a place; those on an older state, if a checkpoint could not be
//!   finished. They end as writers do that keep others waiting: after 5 s without a statement, or after 30 s.
//! - Others end after 10 minutes without a statement, and all with their client, if the node hears of its end.
//!
//! # What is on disk
//!
//! Nothing.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::{Mutex, MutexGuard};
use tidemark_engine::{Database, Pinned};
use tidemark_host::Deadline;
use tidemark_protocol::interactive::{EndReason, Mode};
use tidemark_protocol::{Failure, FailureKind, Position, RequestId, Seq};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout_at};

use super::open::Listed;
use super::writer::overdue;
use crate::failures::shut_down;

/// Readers that stay open, of one database.
const PLACES: usize = 32;
/// And of all of the process.
const PLACES_OF_NODE: usize = 512;
/// Transactions of one database that have not written yet, with a reader or before their first statement.
const ALL_MAX: usize = 1000;

static OF_NODE: Semaphore = Semaphore::const_new(PLACES_OF_NODE);

/// Those of one database. See the module.
#[derive(Debug)]
pub(crate) struct Reading {
    all: Mutex<HashMap<RequestId, Entry>>,
    next_serial: AtomicU64,
    places: Arc<Semaphore>,
    /// Transactions that wait for a place.
    waiting: AtomicUsize,
    /// The last checkpoint could not be finished.
    holds_up_checkpoint: AtomicBool,
}

#[derive(Debug)]
struct Entry {
    /// Its number among all: a name may come again.
    serial: u64,
    /// Turns that it has had.
    number: u32,
    since: Instant,
    /// When the last of them ended.
    used: Instant,
    /// `None`: a turn has it.
    at_rest: Option<Begun>,
    _listed: Listed,
}

/// What a transaction was begun with, and its reader, if it has read.
#[derive(Debug)]
pub(crate) struct Begun {
    pub(crate) mode: Mode,
    /// The highest sequence number seen in a valid bookmark.
    pub(crate) after: Seq,
    /// Shared with the thread that reads.
    pub(crate) reader: Option<Arc<Mutex<Placed>>>,
}

/// A reader in its place.
#[derive(Debug)]
pub(crate) struct Placed {
    pub(crate) pinned: Pinned,
    _places: (OwnedSemaphorePermit, SemaphorePermit<'static>),
}

/// A transaction whose turn it is.
pub(crate) enum Taken<'r> {
    Here(AtWork<'r>),
    /// The turn was taken before, or others are still to come before it.
    OutOfOrder,
    /// It has written, or is over.
    NotHere,
}

/// A transaction in its turn. Without [`AtWork::put_back`] the turn ends it: its caller is gone.
pub(crate) struct AtWork<'r> {
    reading: &'r Reading,
    pub(crate) name: RequestId,
    /// Turns before this one.
    pub(crate) number: u32,
    serial: u64,
    begun: Option<Begun>,
}

/// Counts as somebody who waits until it is dropped.
struct Waiting<'r>(&'r AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Default for Reading {
    fn default() -> Self {
        Self {
            all: Mutex::default(),
            next_serial: AtomicU64::new(0),
            places: Arc::new(Semaphore::new(PLACES)),
            waiting: AtomicUsize::new(0),
            holds_up_checkpoint: AtomicBool::new(false),
        }
    }
}

impl Reading {
    /// Begins one, in place of an older one of this name.
    pub(crate) fn begin(
        &self,
        name: RequestId,
        begun: Begun,
        listed: Listed,
    ) -> Result<(), Failure> {
        let now = Instant::now();
        let entry = Entry {
            serial: self.next_serial.fetch_add(1, Ordering::Relaxed),
            number: 0,
            since: now,
            used: now,
            at_rest: Some(begun),
            _listed: listed,
        };
        let mut all = self.all();
        if all.len() >= ALL_MAX && !all.contains_key(&name) {
            drop(all);
            let text =
                format!("{ALL_MAX} transactions are open in this database: it takes no more");
            return Err(Failure::new(FailureKind::Overloaded, text));
        }
        let older = all.insert(name, entry);
        drop(all);
        drop(older);
        Ok(())
    }

    /// Takes a turn of the transaction of this name.
    pub(crate) fn take(&self, name: RequestId, number: u32) -> Taken<'_> {
        let mut all = self.all();
        let Some(entry) = all.get_mut(&name) else {
            return Taken::NotHere;
        };
        if entry.number != number || entry.at_rest.is_none() {
            return Taken::OutOfOrder;
        }
        entry.number += 1;
        Taken::Here(AtWork {
            reading: self,
            name,
            number,
            serial: entry.serial,
            begun: entry.at_rest.take(),
        })
    }

    /// Ends the transaction of this name. False if there is none, or it is at work and perhaps on its way to the writer.
    pub(crate) fn end(&self, name: RequestId) -> bool {
        let ended = self.all().remove(&name);
        ended.is_some_and(|entry| entry.at_rest.is_some())
    }

    /// Ends them all.
    pub(crate) fn end_all(&self) {
        let ended = std::mem::take(&mut *self.all());
        drop(ended);
    }

    /// Whether a reader keeps the WAL from starting over.
    pub(crate) fn note_checkpoint(&self, is_held_up: bool) {
        self.holds_up_checkpoint
            .store(is_held_up, Ordering::Relaxed);
    }

    /// Ends those that keep others waiting for too long, and returns what their clients are to be told. `newest`: what
    /// readers see now.
    pub(crate) fn end_overdue(&self, newest: Option<Position>) -> Vec<(RequestId, EndReason)> {
        let is_crowded = self.waiting.load(Ordering::Relaxed) > 0;
        let is_held_up = self.holds_up_checkpoint.load(Ordering::Relaxed);
        let judge = |entry: &Entry| {
            let reader = entry.at_rest.as_ref()?.reader.as_deref().map(lock);
            let in_the_way = reader.is_some_and(|reader| {
                is_crowded || (is_held_up && reader.pinned.position() != newest)
            });
            overdue(entry.used, entry.since, in_the_way, 0)
        };
        let mut all = self.all();
        let over: Vec<_> = all
            .iter()
            .filter_map(|(name, entry)| Some((*name, judge(entry)?)))
            .collect();
        let ended: Vec<_> = over.iter().map(|(name, _)| all.remove(name)).collect();
        drop(all);
        if !ended.is_empty() {
            // The next checkpoint tells whether that was enough.
            self.note_checkpoint(false);
        }
        drop(ended);
        over
    }

    /// Begins a reader, once there is a place for it.
    pub(crate) async fn place(
        &self,
        database: &Arc<Database>,
        until: Deadline,
    ) -> Result<Placed, Failure> {
        let busy = |text: String| Failure::new(FailureKind::Overloaded, text);
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let waiting = Waiting(&self.waiting);
        let place = timeout_at(until.expires, Arc::clone(&self.places).acquire_owned()).await;
        drop(waiting);
        let place = place.map_err(|_late| {
            let limit = until.limit;
            busy(format!(
                "{PLACES} other transactions read this database, and none ended within {limit:?}"
            ))
        })?;
        let of_node = OF_NODE.try_acquire().map_err(|_| {
            busy(format!(
                "{PLACES_OF_NODE} transactions read at this node: it takes no more"
            ))
        })?;
        let pinned = Pinned::begin(database)
            .map_err(|error| Failure::new(FailureKind::Internal, error.to_string()))?;
        Ok(Placed {
            pinned,
            _places: (place.map_err(|_| shut_down())?, of_node),
        })
    }

    fn all(&self) -> MutexGuard<'_, HashMap<RequestId, Entry>> {
        self.all.lock()
    }
}

impl AtWork<'_> {
    /// What it was begun with, and its reader.
    pub(crate) fn begun(&mut self) -> &mut Begun {
        self.begun.as_mut().expect("there until it is put back")
    }

    /// The state that its client has seen, if it has seen any.
    pub(crate) fn position(&mut self) -> Option<Position> {
        let reader = self.begun().reader.as_deref();
        reader.and_then(|reader| lock(reader).pinned.position())
    }

    /// The transaction goes on with its next turn.
    pub(crate) fn put_back(mut self) {
        let begun = self.begun.take();
        let mut all = self.reading.all();
        let here = all.get_mut(&self.name);
        // Ended meanwhile, or begun anew.
        if let Some(entry) = here.filter(|entry| entry.serial == self.serial) {
            entry.used = Instant::now();
            entry.at_rest = begun;
        }
    }
}

impl Drop for AtWork<'_> {
    fn drop(&mut self) {
        if self.begun.is_none() {
            return;
        }
        let mut all = self.reading.all();
        let here = all.get(&self.name);
        let ended = here
            .is_some_and(|entry| entry.serial == self.serial)
            .then(|| all.remove(&self.name));
        drop(all);
        drop(ended);
    }
}

/// The reader, for one that reads or looks at it.
pub(crate) fn lock(reader: &Mutex<Placed>) -> MutexGuard<'_, Placed> {
    reader.lock()
}

#[cfg(test)]
mod tests;
