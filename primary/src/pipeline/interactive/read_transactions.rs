//! The interactive transactions of a database that have not written yet.
//!
//! Each has its own reader ([`PinnedRead`]), which sees one snapshot. A reader takes memory and files, and keeps the WAL from being
//! reset. So readers are limited:
//!
//! - A database has at most [`READERS_MAX`] readers. A further transaction waits, within its deadline. A node refuses more readers
//!   than its budget has.
//! - A transaction that blocks others times out after 5 s without a statement, or 30 s in total. It blocks others if another
//!   transaction is waiting for a reader, or if its old snapshot kept a checkpoint from copying a long WAL.
//! - Other transactions end after 10 minutes without a statement, or when the node detects that their client has disconnected.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::Mutex;
use tidemark_engine::{Database, PinnedRead};
use tidemark_host::Deadline;
use tidemark_host::budget::{Holder, Reservation};
use tidemark_protocol::interactive::{Blocked, EndReason, Mode};
use tidemark_protocol::{DatabaseId, Failure, Position, RequestId, Seq, rounded_limit};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::open_transactions::Registration;
use super::write_lock::overdue;
use crate::failures::{read_failure, shut_down};

/// The most pinned readers of one database.
const READERS_MAX: usize = 32;
/// While the node's parsed schemas exceed their memory budget, new readers are refused for schemas larger than this.
const SMALL_SCHEMA_BYTES_MAX: usize = 256 << 10;
/// The most read transactions of one database, with or without a reader.
const TRANSACTIONS_MAX: usize = 1000;

#[derive(Debug)]
pub(crate) struct ReadTransactions {
    all: Mutex<HashMap<RequestId, Entry>>,
    next_serial: AtomicU64,
    permits: Arc<Semaphore>,
    /// The number of transactions that wait for a reader.
    waiting: AtomicUsize,
    /// The position of the last checkpoint, if older snapshots kept it from copying a long WAL.
    held_up_at: Mutex<Option<Position>>,
}

#[derive(Debug)]
struct Entry {
    /// Distinguishes successive transactions with the same id.
    serial: u64,
    /// The number expected on the transaction's next request.
    number: u32,
    since: Instant,
    /// The time when the last step ended.
    used: Instant,
    /// The transaction's state between steps. `None` while a step runs.
    idle: Option<ReadState>,
    _registration: Registration,
}

/// How a transaction was begun, and its reader if it has read.
#[derive(Debug)]
pub(crate) struct ReadState {
    pub(crate) mode: Mode,
    /// The highest sequence number seen in a valid bookmark.
    pub(crate) after: Seq,
    /// Shared with the thread that reads.
    pub(crate) reader: Option<Arc<Mutex<PinnedReader>>>,
}

/// A reader and its permits.
#[derive(Debug)]
pub(crate) struct PinnedReader {
    pub(crate) pinned: PinnedRead,
    _permits: (OwnedSemaphorePermit, Reservation),
}

/// The result of looking up the transaction that a request belongs to.
pub(crate) enum Lookup<'r> {
    Here(ActiveStep<'r>),
    /// The step has run before, or earlier steps are missing.
    OutOfOrder,
    /// The transaction has written or has ended.
    NotHere,
}

/// A transaction while one of its requests runs. Dropping this without [`ActiveStep::put_back`] ends the transaction.
pub(crate) struct ActiveStep<'r> {
    transactions: &'r ReadTransactions,
    name: RequestId,
    serial: u64,
    state: Option<ReadState>,
}

/// Counts a transaction as waiting until it is dropped.
struct WaitingGuard<'r>(&'r AtomicUsize);

impl Drop for WaitingGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Default for ReadTransactions {
    fn default() -> Self {
        Self {
            all: Mutex::default(),
            next_serial: AtomicU64::new(0),
            permits: Arc::new(Semaphore::new(READERS_MAX)),
            waiting: AtomicUsize::new(0),
            held_up_at: Mutex::default(),
        }
    }
}

impl ReadTransactions {
    /// Begins a transaction, replacing any older one with the id `name`.
    pub(crate) fn begin(
        &self,
        name: RequestId,
        state: ReadState,
        registration: Registration,
    ) -> Result<(), Failure> {
        let now = Instant::now();
        let entry = Entry {
            serial: self.next_serial.fetch_add(1, Ordering::Relaxed),
            number: 0,
            since: now,
            used: now,
            idle: Some(state),
            _registration: registration,
        };
        let mut all = self.all.lock();
        if all.len() >= TRANSACTIONS_MAX && !all.contains_key(&name) {
            drop(all);
            let text = format!(
                "{TRANSACTIONS_MAX} transactions are open in this database: it takes no more"
            );
            return Err(Failure::overloaded(text));
        }
        let older = all.insert(name, entry);
        drop(all);
        drop(older);
        Ok(())
    }

    /// Begins step `number` of the transaction with the id `name`.
    pub(crate) fn take(&self, name: RequestId, number: u32) -> Lookup<'_> {
        let mut all = self.all.lock();
        let Some(entry) = all.get_mut(&name) else {
            return Lookup::NotHere;
        };
        if entry.number != number || entry.idle.is_none() {
            return Lookup::OutOfOrder;
        }
        entry.number += 1;
        Lookup::Here(ActiveStep {
            transactions: self,
            name,
            serial: entry.serial,
            state: entry.idle.take(),
        })
    }

    /// Ends a read transaction. Returns false if there is none, or if a running step may be upgrading it to a write.
    pub(crate) fn end(&self, name: RequestId) -> bool {
        let ended = self.all.lock().remove(&name);
        ended.is_some_and(|entry| entry.idle.is_some())
    }

    pub(crate) fn end_all(&self) {
        let ended = std::mem::take(&mut *self.all.lock());
        drop(ended);
    }

    /// Records the position of a checkpoint that older snapshots kept from copying a long WAL, or `None` for any other checkpoint.
    pub(crate) fn note_checkpoint(&self, held_up_at: Option<Position>) {
        *self.held_up_at.lock() = held_up_at;
    }

    /// Ends the transactions that keep others waiting for too long, and returns the reasons.
    pub(crate) fn end_overdue(&self) -> Vec<(RequestId, EndReason)> {
        let has_waiters = self.waiting.load(Ordering::Relaxed) > 0;
        let held_up_at = *self.held_up_at.lock();
        let judge = |entry: &Entry| {
            let reader = entry.idle.as_ref()?.reader.as_deref().map(Mutex::lock);
            let blocked = reader.and_then(|reader| {
                let is_older = |at| {
                    reader
                        .pinned
                        .position()
                        .is_none_or(|read| !read.reached(&at))
                };
                let checkpoint = held_up_at
                    .is_some_and(is_older)
                    .then_some(Blocked::Checkpoint);
                has_waiters.then_some(Blocked::Reader).or(checkpoint)
            });
            overdue(entry.used.elapsed(), entry.since.elapsed(), blocked, 0)
        };
        let mut all = self.all.lock();
        let over: Vec<_> = all
            .iter()
            .filter_map(|(name, entry)| Some((*name, judge(entry)?)))
            .collect();
        let ended: Vec<_> = over.iter().map(|(name, _)| all.remove(name)).collect();
        drop(all);
        drop(ended);
        over
    }

    /// Pins a reader, once a permit is free.
    pub(crate) async fn pin_reader(
        &self,
        database: &Arc<Database>,
        uuid: DatabaseId,
        deadline: Deadline,
    ) -> Result<PinnedReader, Failure> {
        let busy = |text: String| Failure::overloaded(text);
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let waiting = WaitingGuard(&self.waiting);
        let permit = deadline
            .timeout(Arc::clone(&self.permits).acquire_owned())
            .await;
        drop(waiting);
        let permit = permit.map_err(|_late| {
            let limit = rounded_limit(deadline.limit);
            busy(format!(
                "{READERS_MAX} other transactions read this database, and none ended within {limit:?}"
            ))
        })?;
        let pool = &database.budget().pinned_readers;
        let of_node = pool.try_reserve(Holder::of(database.id()), 1);
        let of_node = of_node.ok_or_else(|| {
            let max = pool.size();
            busy(format!(
                "{max} transactions read at this node: it takes no more"
            ))
        })?;
        // The node's first pinned reader is always allowed, so that even the largest schema can be read in a transaction.
        let has_large_schemas = database.budget().are_schemas_too_large() && pool.used() > 1;
        let pinned = PinnedRead::begin(database)
            .map_err(|error| read_failure(error, uuid, deadline.limit))?;
        if pinned.schema_bytes() > SMALL_SCHEMA_BYTES_MAX && has_large_schemas {
            let text = "this node has no memory for another reader of this database's schema: end other transactions, or try again";
            return Err(busy(text.to_owned()));
        }
        Ok(PinnedReader {
            pinned,
            _permits: (permit.map_err(|_| shut_down())?, of_node),
        })
    }
}

impl ActiveStep<'_> {
    pub(crate) fn state(&mut self) -> &mut ReadState {
        self.state.as_mut().expect("there until it is put back")
    }

    /// The state that the client has seen, if any.
    pub(crate) fn position(&mut self) -> Option<Position> {
        let reader = self.state().reader.as_deref();
        reader.and_then(|reader| reader.lock().pinned.position())
    }

    /// Ends the step and leaves the transaction open.
    pub(crate) fn put_back(mut self) {
        let state = self.state.take();
        let mut all = self.transactions.all.lock();
        let here = all.get_mut(&self.name);
        // The transaction may have ended or begun again meanwhile.
        if let Some(entry) = here.filter(|entry| entry.serial == self.serial) {
            entry.used = Instant::now();
            entry.idle = state;
        }
    }
}

impl Drop for ActiveStep<'_> {
    fn drop(&mut self) {
        if self.state.is_none() {
            return;
        }
        let mut all = self.transactions.all.lock();
        let here = all.get(&self.name);
        let ended = here
            .is_some_and(|entry| entry.serial == self.serial)
            .then(|| all.remove(&self.name));
        drop(all);
        drop(ended);
    }
}

#[cfg(test)]
mod tests;
