//! Records what clients sent and received during faults, and checks that history.
//!
//! All clients insert into one table, `entries(place INTEGER PRIMARY KEY, value)`: each value once, one row per transaction.
//! Nothing is deleted. So a row's place is its rank among all commits, the number of rows identifies a state, and the
//! sequence number of a position bounds that number.
//!
//! A [`Recorder`] collects the [`History`]. Two checkers compare it with the final rows. [`check`](check()) uses everything in
//! the answers. [`check_values`] uses only the values, as if positions and places could be false. A [`Summary`] has the
//! counts of a run.
//!
//! A [`Mirror`] checks a stream of changes, of any tables.
//!
//! This crate does no IO and never waits, so the simulation uses it too.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidemark_protocol::{Position, RequestId};

mod acknowledged;
mod check;
mod dialogue;
mod hrana_read;
mod mirror;
mod seen;
mod summary;
mod values;

pub use check::{Check, Guarantee, Progress, Violation, broken_guarantees, check, check_with};
pub use dialogue::{Ending, Plan, Reply, TransactionDriver};
pub use hrana_read::hrana_read;
pub use mirror::{Mirror, Mismatch};
pub use summary::Summary;
pub use values::{Contradiction, check_values};

/// The time since the start of the history.
pub type Moment = Duration;

/// A row of the table.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Entry {
    /// The row number, which is the rank in commit order, from 1.
    pub place: u64,
    /// What was written.
    pub value: u64,
}

/// One value that a client tried to write, once, or several times under one request id.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Write {
    /// The value, unique to this write.
    pub value: u64,
    /// The request id, if the write had one.
    pub request: Option<RequestId>,
    /// The session it belongs to.
    pub session: Option<u32>,
    /// For an interactive transaction, the row count that it read before writing.
    pub saw: Option<u64>,
    /// The time when the request was first sent.
    pub invoked: Moment,
    /// The time when the client got the outcome, or gave up.
    pub returned: Moment,
    /// The outcome that the client saw.
    pub fate: Outcome,
}

/// How a write ended, as far as its writer can tell.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The write was acknowledged.
    Committed(Acknowledgement),
    /// Every attempt failed without effect.
    Failed,
    /// The write may have committed.
    Unknown,
}

/// The response to a committed write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Acknowledgement {
    /// The row number. `None` for a retry whose original response was not stored.
    pub place: Option<u64>,
    /// The state after the write.
    pub position: Option<Position>,
    /// The id of the node that ran the write.
    pub node: String,
    /// Whether this is the stored response of an earlier attempt.
    pub repeated: bool,
}

/// A read that was answered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Read {
    /// The session it belongs to.
    pub session: Option<u32>,
    /// The requested freshness.
    pub asked: Freshness,
    /// The time when the request was sent.
    pub invoked: Moment,
    /// The time when the request was answered.
    pub returned: Moment,
    /// The state that was read.
    pub position: Position,
    /// The newest rows, newest first. Empty only if the table was.
    pub newest: Vec<Entry>,
    /// The id of the node that answered.
    pub node: String,
}

impl Read {
    /// The row count of the state that was read.
    pub fn rows(&self) -> u64 {
        self.newest.first().map_or(0, |entry| entry.place)
    }
}

/// The freshness that a read requested.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Freshness {
    /// Any state.
    Anything,
    /// Not before this state.
    From(Position),
    /// Every write that was acknowledged before the read was sent.
    Acknowledged,
    /// Linearizable: every acknowledged write, and all that earlier reads saw. A read, even at a replica, may see a write before it
    /// is acknowledged.
    Everything,
}

/// A fault that was injected into the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fault {
    /// The time when the fault was injected.
    pub at: Moment,
    /// The id of the leader, if the fault deposed it.
    pub leader: Option<String>,
}

/// All writes, reads and faults of a run.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct History {
    /// The writes, unordered.
    pub writes: Vec<Write>,
    /// The reads, unordered.
    pub reads: Vec<Read>,
    /// The faults, in time order.
    pub faults: Vec<Fault>,
    /// The reason of each failed attempt, including those of writes that succeeded later.
    pub refusals: Vec<String>,
}

/// Records the history of many concurrent clients.
#[derive(Debug)]
pub struct Recorder {
    started: Instant,
    history: Mutex<History>,
    acknowledged: AtomicUsize,
}

impl Default for Recorder {
    fn default() -> Self {
        Self {
            started: Instant::now(),
            history: Mutex::default(),
            acknowledged: AtomicUsize::new(0),
        }
    }
}

impl Recorder {
    /// Returns the time since recording began.
    pub fn now(&self) -> Moment {
        self.started.elapsed()
    }

    /// Records a finished write.
    pub fn wrote(&self, write: Write) {
        let acknowledged = matches!(write.fate, Outcome::Committed(_));
        self.history.lock().writes.push(write);
        if acknowledged {
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Records a successful read.
    pub fn read(&self, read: Read) {
        self.history.lock().reads.push(read);
    }

    /// Records a failed attempt.
    pub fn refused(&self, reason: String) {
        self.history.lock().refusals.push(reason);
    }

    /// Records a fault. `leader` is set if it hits the leader.
    pub fn fault(&self, leader: Option<String>) {
        let at = self.now();
        self.history.lock().faults.push(Fault { at, leader });
    }

    /// How many writes were acknowledged so far.
    pub fn acknowledged(&self) -> usize {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// How many reads were answered so far.
    pub fn answered(&self) -> usize {
        self.history.lock().reads.len()
    }

    /// Takes the history recorded so far.
    pub fn take(&self) -> History {
        std::mem::take(&mut *self.history.lock())
    }
}
