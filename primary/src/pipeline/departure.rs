//! Stops the writes of a database that moves to another cell, or is being deleted. A move takes these steps:
//!
//! 1. The move takes the write lock, once all earlier writes are committed. Later writes wait.
//! 2. The move proposes the change of ownership to Raft. Until the outcome is known, the database is *in doubt* and rejects writes,
//!    if necessary for the rest of the term.
//! 3. Once the catalogue shows the database as moved, the waiting writes fail as if it were deleted.
//!
//! The flags for steps 2 and 3 are kept outside the writer, because a database that is reopened or repaired gets a new writer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_moves::{HeldDatabase, Hold};
use tidemark_protocol::{DatabaseId, Failure, LocalId, Position, Term};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::handle::DatabaseHandle;
use super::writer::Writer;
use crate::failures::{not_leading, shut_down};
use crate::sabotage;

/// A deletion waits this long for the writes that have begun. A long statement must not hold it up.
const LAST_WRITES_TIMEOUT: Duration = Duration::from_secs(2);
/// After that, it waits this long for the rollback of an open transaction.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a deletion checks whether the writes in flight have ended.
const CHECK_EVERY: Duration = Duration::from_millis(5);

/// The databases whose writes are blocked because they have moved to another cell, may have moved, or are being deleted.
#[derive(Debug, Default)]
pub(crate) struct WriteFences {
    /// Whether `marks` lists any database. Every write reads this, to avoid taking the lock.
    any: AtomicBool,
    marks: Mutex<BlockedDatabases>,
}

#[derive(Debug, Default)]
struct BlockedDatabases {
    given: BTreeSet<LocalId>,
    in_doubt: BTreeMap<LocalId, Term>,
    /// The databases being deleted, with one entry for each running delete request.
    deleting: Vec<LocalId>,
}

/// Keeps writes to a database from beginning, until it is dropped.
#[derive(Debug)]
pub(crate) struct DeletionGuard<'a> {
    write_fences: &'a WriteFences,
    database: LocalId,
}

impl Drop for DeletionGuard<'_> {
    fn drop(&mut self) {
        self.write_fences.change(|marks| {
            let at = marks.deleting.iter().position(|it| *it == self.database);
            marks
                .deleting
                .swap_remove(at.expect("only this removes it"));
        });
    }
}

impl WriteFences {
    pub(crate) fn set_moved(&self, given: BTreeSet<LocalId>) {
        self.change(|marks| marks.given = given);
    }

    /// Blocks new writes until the guard is dropped. A deletion records the ids of the last writes, so none may follow them.
    pub(crate) fn stop_for_deletion(&self, database: LocalId) -> DeletionGuard<'_> {
        self.change(|marks| marks.deleting.push(database));
        DeletionGuard {
            write_fences: self,
            database,
        }
    }

    pub(super) fn is_deleting(&self, database: LocalId) -> bool {
        self.marks.lock().deleting.contains(&database)
    }

    /// Fails if a write that was admitted in `term` must not run.
    pub(super) fn check(
        &self,
        database: LocalId,
        term: Term,
        uuid: impl Fn() -> DatabaseId,
    ) -> Result<(), Failure> {
        if !self.any.load(Ordering::Acquire) {
            return Ok(());
        }
        let marks = self.marks.lock();
        if marks.given.contains(&database) && !sabotage::writes_after_a_move() {
            return Err(Failure::no_database(uuid()));
        }
        if marks.deleting.contains(&database) {
            let text = format!(
                "database {} is being deleted; the write did not happen",
                uuid()
            );
            return Err(Failure::unavailable(text));
        }
        match marks.in_doubt.get(&database) == Some(&term) {
            true => Err(not_leading()),
            false => Ok(()),
        }
    }

    fn change(&self, change: impl FnOnce(&mut BlockedDatabases)) {
        let mut marks = self.marks.lock();
        change(&mut marks);
        let any =
            !(marks.given.is_empty() && marks.in_doubt.is_empty() && marks.deleting.is_empty());
        self.any.store(any, Ordering::Release);
    }
}

/// A move's request for the write lock, as the writer sees it. The move itself holds the matching [`WriterHold`].
#[derive(Debug)]
pub(crate) struct HoldRequest {
    term: Term,
    granted: Option<oneshot::Sender<Result<State, Failure>>>,
    /// This channel closes when the hold is released.
    release: oneshot::Sender<()>,
}

/// The position at which a writer is held, and the hashes of its pages.
type State = (Position, Vec<u64>);

impl HoldRequest {
    /// Grants the lock to the move once no proposal is in flight. Returns false once the move has released it.
    pub(super) fn advance(&mut self, writer: &mut Writer) -> bool {
        let is_settled = writer.propose_and_check_settled();
        if let Some(granted) = self.granted.take_if(|_| is_settled) {
            let position = writer.owner.position().ok_or_else(not_leading);
            let held = writer.check_may_run(self.term).and(position);
            // Ignore a failed send: the caller may have been cancelled.
            let _ = granted.send(held.map(|at| (at, writer.owner.page_hashes())));
        }
        !self.release.is_closed()
    }
}

/// Keeps writes waiting until it is dropped. It has no time limit of its own.
#[derive(Debug)]
pub(crate) struct WriterHold {
    handle: Arc<DatabaseHandle>,
    term: Term,
    release: oneshot::Receiver<()>,
}

impl WriterHold {
    /// Takes the write lock for a move (step 1). It queues behind open transactions and imports. The caller sets the deadline.
    pub(crate) async fn take(
        handle: Arc<DatabaseHandle>,
        term: Term,
    ) -> Result<HeldDatabase, Failure> {
        let ((granted, held), (sender, release)) = (oneshot::channel(), oneshot::channel());
        let request = HoldRequest {
            term,
            granted: Some(granted),
            release: sender,
        };
        let job = move |writer: &mut Writer| writer.write_lock().hold_for_move(request);
        handle.post(move |writer| writer.write_lock().when_free(None, job));
        let hold = Box::new(Self {
            handle,
            term,
            release,
        });
        let (position, hashes) = held.await.map_err(|_| shut_down())??;
        Ok(HeldDatabase {
            hold,
            position,
            hashes,
        })
    }
}

impl Hold for WriterHold {
    /// Sets or clears the flag that blocks writes while the outcome of the move is unknown (step 2).
    fn set_in_doubt(&self, is_in_doubt: bool) {
        let (database, term) = (self.handle.id(), self.term);
        self.handle.context.write_fences.change(|marks| {
            let stays = |id, since| since > term || (since == term && id != database);
            marks.in_doubt.retain(|id, since| stays(*id, *since));
            if is_in_doubt {
                marks.in_doubt.entry(database).or_insert(term);
            }
        });
    }
}

impl Drop for WriterHold {
    fn drop(&mut self) {
        self.release.close();
        // Post an empty job, because the writer re-checks its write lock after every job.
        self.handle.post(|_| {});
    }
}

impl DatabaseHandle {
    /// Returns whether all writes and transactions that began before [`WriteFences::stop_for_deletion`] have ended. Only then is
    /// the present position the last one.
    pub(crate) async fn wait_for_last_writes(&self) -> bool {
        let ended = async {
            loop {
                let (done, answer) = oneshot::channel();
                // Ignore a failed send: the caller may have timed out.
                let job =
                    move |writer: &mut Writer| _ = done.send(writer.propose_and_check_settled());
                self.post(move |writer| writer.write_lock().when_free(None, job));
                match answer.await {
                    Ok(false) => sleep(CHECK_EVERY).await,
                    answer => return answer.is_ok(),
                }
            }
        };
        let mut ended = std::pin::pin!(ended);
        if let Ok(has_ended) = timeout(LAST_WRITES_TIMEOUT, &mut ended).await {
            return has_ended;
        }
        // An open transaction would be recorded as a write that may have committed.
        self.post(|writer| writer.write_lock().revoke());
        timeout(ROLLBACK_TIMEOUT, ended).await.unwrap_or(false)
    }

    /// Ends the read transactions of a database that has moved away, and wakes the reads that wait for a newer state.
    pub(crate) fn dismiss_readers(&self) {
        self.read_transactions.end_all();
        self.notify_readers();
    }
}

#[cfg(test)]
mod tests;
