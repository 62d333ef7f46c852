//! The write lock of a database, which an interactive transaction holds from its first write to its end.
//!
//! The lock is granted only when no Raft proposal is in flight. An open transaction would block applying those proposals, and must
//! not read their uncommitted changes. A large write that is proposed in chunks also holds the lock, so that no later write overtakes
//! it.
//!
//! Queued ordinary writes run before the next interactive transaction, so each waits for at most one. The idle timeout is halved
//! after each consecutive abandoned transaction, down to a minimum.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tidemark_engine::{Conflict, Control, Database, ExecuteError, ReadSet};
use tidemark_host::Deadline;
use tidemark_protocol::interactive::{Blocked, EndReason, Run};
use tidemark_protocol::render::{AnswerShape, Rendered, Renderer, RowShape, ValueForm};
use tidemark_protocol::{
    Failure, FailureKind, Position, RequestId, Right, Rights, Seq, Statement, Term,
};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use super::open_transactions::Registration;
use crate::failures::not_leading;
use crate::metrics::Stage;
use crate::pipeline::claim::Claim;
use crate::pipeline::departure::HoldRequest;
use crate::pipeline::handle::WriteResult;
use crate::pipeline::in_flight_ids::InFlightGuard;
use crate::pipeline::spans::Spans;
use crate::pipeline::writer::{EMPTY_RESULTS, InFlight, PendingWrite, Waiter, Writer};
use crate::sabotage;

/// How long a client may be idle while others wait.
const IDLE_MAX: Duration = Duration::from_secs(5);
/// The lower bound of the idle timeout, which shrinks after abandoned transactions. Allows a round trip around the world.
const IDLE_MIN: Duration = Duration::from_millis(300);
/// The idle timeout if no other client waits. An open transaction still keeps memory and files.
const UNCONTENDED_IDLE_MAX: Duration = Duration::from_secs(10 * 60);
/// How long a transaction may take while others wait.
const DURATION_MAX: Duration = Duration::from_secs(30);
/// How many waiting writes run in a row before the writer applies what was committed meanwhile.
const JOBS_IN_ROW_MAX: usize = 32;
/// How many reasons for ended transactions are kept, to report at their clients' next request.
const ENDED_MAX: usize = 256;

/// A job that waits for the lock, with its request id.
type Job = (Option<RequestId>, Box<dyn FnOnce(&mut Writer) + Send>);

/// What a transaction has done before it takes the lock.
#[derive(Debug, Default)]
pub(crate) struct ReadPhase {
    /// The number expected on the transaction's next request.
    pub(crate) number: u32,
    /// What the transaction has read. It must not continue on a state in which that differs.
    pub(crate) read: Option<ReadSet>,
    /// The savepoint statements that the transaction has run.
    pub(crate) savepoints: Vec<Statement>,
}

/// A transaction that waits for the lock.
#[derive(Debug)]
pub(crate) struct LockRequest {
    pub(crate) name: RequestId,
    pub(crate) start: ReadPhase,
    /// The highest sequence number seen in a valid bookmark.
    pub(crate) after: Seq,
    pub(crate) term: Term,
    pub(crate) deadline: Deadline,
    pub(crate) claim: Arc<Claim>,
    pub(crate) permit: OwnedSemaphorePermit,
    /// Receives the state on which the transaction begins.
    /// It gets `None` if an earlier try has already reached its COMMIT.
    pub(crate) granted: oneshot::Sender<Result<Option<Position>, Failure>>,
}

/// The outcome of one request of an interactive transaction.
#[derive(Debug)]
pub(crate) enum StepOutcome {
    /// The request succeeded, with these results, at this position.
    Done(Rendered, Position),
    Refused {
        failure: Failure,
        is_open: bool,
    },
    Ended(EndReason),
    OutOfOrder,
    /// This node may no longer lead. The transaction is rolled back.
    NotLeading,
}

/// The transaction that holds the lock.
#[derive(Debug)]
struct OpenTransaction {
    name: RequestId,
    term: Term,
    after: Seq,
    permit: OwnedSemaphorePermit,
    begun: InFlightGuard,
    /// The number expected on the transaction's next request.
    number: u32,
    since: Instant,
    /// The time when the last step ended.
    used: Instant,
    _registration: Registration,
}

#[derive(Debug, Default)]
enum Holder {
    #[default]
    None,
    /// This transaction is next, and waits until earlier proposals are applied.
    Next(LockRequest),
    Transaction(OpenTransaction),
    /// A large transaction, which leads to this position, has no outcome yet. Writes to other databases may overtake it, but writes
    /// to this database must not.
    Large(Position),
    /// The database is about to move to another cell.
    Move(HoldRequest),
}

/// The holder of the lock and its queues.
#[derive(Default, derive_more::Debug)]
#[debug("{holder:?}")]
pub(crate) struct LockState {
    holder: Holder,
    /// Writes that run before the next transaction begins.
    due: VecDeque<Job>,
    /// Writes that arrived after those in `due`. A waiting transaction goes before them.
    writes: VecDeque<Job>,
    begins: VecDeque<LockRequest>,
    /// How many transactions in a row were rolled back as idle.
    abandoned: u32,
    /// Recently ended transactions, with the reason to report to their clients.
    ended: VecDeque<(RequestId, EndReason)>,
    /// The sequence number of the last restore that this writer has made.
    pub(crate) restored: Seq,
}

impl LockState {
    pub(crate) fn is_free(&self) -> bool {
        matches!(self.holder, Holder::None) && !self.has_waiters()
    }

    /// Whether a write with this request id waits for the lock.
    pub(crate) fn is_awaited_by(&self, request: Option<RequestId>) -> bool {
        let mut waiting = self.due.iter().chain(&self.writes);
        request.is_some() && waiting.any(|(id, _)| *id == request)
    }

    fn has_waiters(&self) -> bool {
        !(self.due.is_empty() && self.writes.is_empty() && self.begins.is_empty())
    }

    pub(super) fn note_ended(&mut self, name: RequestId, reason: EndReason) {
        if self.ended.len() == ENDED_MAX {
            self.ended.pop_front();
        }
        self.ended.push_back((name, reason));
    }
}

/// The operations on a database's write lock, whose state is in the borrowed writer.
pub(crate) struct WriteLock<'w> {
    pub(crate) writer: &'w mut Writer,
}

impl WriteLock<'_> {
    /// Runs a job now, or queues it if the lock is held or other jobs wait for it.
    pub(crate) fn when_free(
        &mut self,
        request: Option<RequestId>,
        job: impl FnOnce(&mut Writer) + Send + 'static,
    ) {
        if self.writer.lock.is_free() {
            job(self.writer);
        } else {
            self.writer.lock.writes.push_back((request, Box::new(job)));
        }
    }

    /// Holds the lock until the transaction that leads to `up_to` has its outcome.
    pub(crate) fn hold_for_large(&mut self, up_to: Position) {
        self.writer.lock.holder = Holder::Large(up_to);
    }

    /// Gives the free lock to a move. [`Self::advance`] grants it.
    pub(crate) fn hold_for_move(&mut self, request: HoldRequest) {
        self.writer.lock.holder = Holder::Move(request);
    }

    /// Queues a transaction for the lock. [`Self::advance`] grants it.
    pub(crate) fn request(&mut self, begin: LockRequest) {
        // If this is a retry, roll back the first try's transaction, which no client can continue.
        if self.roll_back(begin.name) == Some(EndReason::Committed) {
            // Ignore a failed send: the caller may have timed out.
            let _ = begin.granted.send(Ok(None));
            return;
        }
        self.writer.lock.begins.push_back(begin);
    }

    /// Continues with the waiting jobs while the lock is free. It runs after every job that may have released the lock.
    pub(crate) fn advance(&mut self) {
        if self.writer.lock.is_free() {
            return;
        }
        for _ in 0..JOBS_IN_ROW_MAX {
            match std::mem::take(&mut self.writer.lock.holder) {
                Holder::None => {}
                Holder::Next(begin) => {
                    if let Some(begin) = self.grant(begin) {
                        self.writer.lock.holder = Holder::Next(begin);
                        return;
                    }
                    continue;
                }
                holder @ Holder::Transaction(_) => {
                    self.writer.lock.holder = holder;
                    return;
                }
                Holder::Move(mut request) => {
                    if request.advance(self.writer) {
                        self.writer.lock.holder = Holder::Move(request);
                        return;
                    }
                }
                Holder::Large(up_to) => {
                    let is_open = |entry: &InFlight| entry.proposed && entry.up_to == up_to;
                    if self.writer.in_flight.iter().any(is_open) {
                        self.writer.lock.holder = Holder::Large(up_to);
                        return;
                    }
                }
            }
            if let Some((_, write)) = self.writer.lock.due.pop_front() {
                write(self.writer);
            } else if let Some(begin) = self.writer.lock.begins.pop_front() {
                self.writer.lock.holder = Holder::Next(begin);
            } else if let Some((_, write)) = self.writer.lock.writes.pop_front() {
                write(self.writer);
            } else {
                return;
            }
        }
        if let Some(handle) = self.writer.handle.upgrade() {
            handle.post(|_| {});
        }
    }

    /// Grants the lock or refuses it. Returns the request if proposals are still in flight.
    fn grant(&mut self, mut request: LockRequest) -> Option<LockRequest> {
        if request.granted.is_closed() {
            return None;
        }
        if !self.writer.propose_and_check_settled() {
            return Some(request);
        }
        if !request.claim.begin() {
            return None;
        }
        let begun = self.writer.undecided.add(request.name);
        let began = self.begin(&mut request);
        if began.is_ok() {
            debug_assert!(matches!(self.writer.lock.holder, Holder::None));
            let (now, open) = (Instant::now(), &self.writer.context.open);
            self.writer.lock.holder = Holder::Transaction(OpenTransaction {
                name: request.name,
                term: request.term,
                after: request.after,
                permit: request.permit,
                begun,
                number: request.start.number,
                since: now,
                used: now,
                _registration: open.register(self.writer.database.id(), self.writer.handle.clone()),
            });
        } else {
            self.writer.exit_if_failed();
        }
        if request.granted.send(began.map(Some)).is_err() {
            self.end(None);
        }
        None
    }

    /// Begins SQLite's transaction, and sets the savepoints again that the client set while it only read.
    fn begin(&mut self, request: &mut LockRequest) -> Result<Position, Failure> {
        let (writer, start) = (&mut *self.writer, &mut request.start);
        let limit = request.deadline.limit;
        writer.check_may_run(request.term)?;
        if let Some(read) = &mut start.read {
            // No proposal is in flight, so readers see the state on which the transaction continues.
            debug_assert_eq!(writer.owner.tip(), writer.database.position());
            let seen = read.position();
            if seen.seq < writer.lock.restored && Some(seen) != writer.owner.position() {
                return Err(busy(Conflict::Restore));
            }
            check_unchanged(read, &writer.database)?;
        }
        let control = Control::until(request.deadline.expires.into_std());
        let began = writer.owner.begin(&control);
        began.map_err(|error| writer.failure(error, limit))?;
        if !start.savepoints.is_empty() {
            let (answer, served_by) = (writer.context.answer, &writer.context.served_by);
            let shape = AnswerShape::from(RowShape::Typed);
            let mut unread = Renderer::new(shape, ValueForm::default(), answer, served_by);
            let (owner, rights) = (&mut writer.owner, Right::Write.into());
            if let Err(error) =
                owner.run_in_transaction(rights, &start.savepoints, &control, &mut unread)
            {
                // Ignore a failed rollback here: `writer.failure` below detects it.
                let _ = owner.roll_back();
                return Err(writer.failure(error, limit));
            }
        }
        writer.owner.position().ok_or_else(not_leading)
    }

    /// Runs the statements of a step.
    pub(crate) fn run(
        &mut self,
        (name, number): (RequestId, u32),
        rights: Rights,
        run: &Run,
        deadline: Deadline,
    ) -> StepOutcome {
        if let Err(outcome) = self.count_step(name, number) {
            return outcome;
        }
        let mut sink = run.renderer(self.writer.context.answer, &self.writer.context.served_by);
        let control = Control::until(deadline.expires.into_std());
        let owner = &mut self.writer.owner;
        let ran = owner.run_in_transaction(rights, &run.statements, &control, &mut sink);
        self.note_use();
        match (ran, self.writer.owner.position()) {
            (Ok(()), Some(position)) => StepOutcome::Done(sink.finish(), position),
            (Ok(()), None) => self.end_as_lost(),
            (Err(error), _) => self.refuse_step(error, deadline.limit),
        }
    }

    /// Commits the transaction. Returns `None` if the outcome is sent through `answer`, or else why the COMMIT was rejected.
    pub(crate) fn commit(
        &mut self,
        (name, number): (RequestId, u32),
        rights: Rights,
        deadline: Deadline,
        answer: oneshot::Sender<Result<WriteResult, Failure>>,
        mut spans: Spans,
    ) -> Option<StepOutcome> {
        if let Err(outcome) = self.count_step(name, number) {
            // The baton names the transaction, so it does not matter what else the request has.
            let request = matches!(outcome, StepOutcome::Ended(_)).then_some(name.with_digest(0));
            return (!self.join_commit(request, answer)).then_some(outcome);
        }
        let Holder::Transaction(holder) = &self.writer.lock.holder else {
            return Some(StepOutcome::Ended(EndReason::Lost));
        };
        // An earlier request of the transaction may have had more rights.
        if !rights.has(Right::Write) {
            let (failure, is_open) = (Failure::lacks(Right::Write), true);
            return Some(StepOutcome::Refused { failure, is_open });
        }
        let (term, after) = (holder.term, holder.after);
        let stamp = self.writer.stamp(Some(name), after);
        spans.enter(Stage::Execute);
        let control = Control::until(deadline.expires.into_std());
        let transaction = match self.writer.owner.commit_transaction(&stamp, &control) {
            Ok(transaction) => transaction,
            Err(error) => {
                self.note_use();
                return Some(self.refuse_step(error, deadline.limit));
            }
        };
        let (permit, begun) = self.release().map(|it| (it.permit, it.begun)).unzip();
        self.writer.lock.abandoned = 0;
        let write = PendingWrite {
            request: Some(name),
            retry: None,
            since_ms: 0,
            term,
            waiter: Waiter {
                answer,
                _permit: permit,
                _begun: begun,
            },
            spans,
        };
        self.writer.add_to_batch((no_results(), transaction), write);
        self.writer.propose_batch();
        None
    }

    /// Subscribes `answer` to the outcome of an earlier try's COMMIT. Returns whether there was one.
    pub(crate) fn join_commit(
        &mut self,
        name: Option<RequestId>,
        answer: oneshot::Sender<Result<WriteResult, Failure>>,
    ) -> bool {
        let waiter = Waiter {
            answer,
            _permit: None,
            _begun: None,
        };
        self.writer.deduplicate(name, 0, waiter).is_none()
    }

    /// Rolls back the transaction with the id `name` if it holds the lock. Otherwise returns how it ended.
    pub(crate) fn roll_back(&mut self, name: RequestId) -> Option<EndReason> {
        if matches!(&self.writer.lock.holder, Holder::Transaction(holder) if holder.name == name) {
            self.writer.lock.abandoned = 0;
            self.end(None);
            return None;
        }
        Some(self.how_it_ended(name))
    }

    /// Rolls back the holder's transaction, because its base state is gone, its database is deleted or the node stops.
    pub(crate) fn revoke(&mut self) {
        if matches!(self.writer.lock.holder, Holder::Transaction(_)) {
            self.end(Some(EndReason::Lost));
        }
    }

    /// Rolls back the holder if others have waited for too long. Also keeps the reasons of read transactions that `ended`.
    ///
    /// `now` is the time when this job was queued. A step that waits behind it for a SQL thread does not count as idle time.
    pub(crate) fn end_overdue(&mut self, now: Instant, ended: Vec<(RequestId, EndReason)>) {
        for (name, reason) in ended {
            self.writer.lock.note_ended(name, reason);
        }
        let Holder::Transaction(holder) = &self.writer.lock.holder else {
            return;
        };
        let blocked = self.writer.lock.has_waiters().then_some(Blocked::Writer);
        let abandoned = self.writer.lock.abandoned;
        let Some(reason) = overdue(now - holder.used, now - holder.since, blocked, abandoned)
        else {
            return;
        };
        if matches!(reason, EndReason::Idle { .. }) {
            self.writer.lock.abandoned = abandoned.saturating_add(1);
        }
        tracing::info!(database = %self.writer.database.id(), over = ?reason, "an open transaction was undone");
        self.end(Some(reason));
    }

    /// Checks that this is the next step of the transaction that holds the lock, and advances its step number.
    fn count_step(&mut self, name: RequestId, number: u32) -> Result<(), StepOutcome> {
        let term = self.writer.context.term();
        if let Holder::Transaction(holder) = &mut self.writer.lock.holder
            && holder.name == name
        {
            if holder.number != number {
                return Err(StepOutcome::OutOfOrder);
            }
            if term == Some(holder.term) && self.writer.owner.is_interactive() {
                holder.number += 1;
                return Ok(());
            }
            return Err(self.end_as_lost());
        }
        Err(StepOutcome::Ended(self.how_it_ended(name)))
    }

    /// Returns why a transaction ended. A proposed COMMIT counts as committed; [`Self::join_commit`] gives its real outcome.
    fn how_it_ended(&self, name: RequestId) -> EndReason {
        let is_committed = !matches!(self.writer.committed(name), Ok(None));
        let in_flight = || {
            let mut requests = self.writer.in_flight.iter().map(|entry| entry.request);
            requests.any(|request| request == Some(name))
        };
        if is_committed || in_flight() {
            return EndReason::Committed;
        }
        let mut ended = self.writer.lock.ended.iter().rev();
        let reason = ended.find(|(known, _)| *known == name);
        reason.map_or(EndReason::Lost, |(_, reason)| *reason)
    }

    fn note_use(&mut self) {
        if let Holder::Transaction(holder) = &mut self.writer.lock.holder {
            holder.used = Instant::now();
        }
    }

    fn refuse_step(&mut self, error: ExecuteError, limit: Duration) -> StepOutcome {
        let failure = self.writer.failure(error, limit);
        let is_open = self.writer.owner.is_interactive();
        if !is_open {
            self.end(None);
        }
        StepOutcome::Refused { failure, is_open }
    }

    fn end_as_lost(&mut self) -> StepOutcome {
        self.end(Some(EndReason::Lost));
        StepOutcome::Ended(EndReason::Lost)
    }

    /// Rolls back the holder's transaction. Its client gets `reason` with its next request.
    fn end(&mut self, reason: Option<EndReason>) {
        let Some(holder) = self.release() else { return };
        if let Some(reason) = reason {
            self.writer.lock.note_ended(holder.name, reason);
        }
        if let Err(error) = self.writer.owner.roll_back() {
            tracing::error!(database = %self.writer.database.id(), %error, "a transaction could not be undone");
            self.writer.exit_if_failed();
        }
    }

    fn release(&mut self) -> Option<OpenTransaction> {
        match std::mem::take(&mut self.writer.lock.holder) {
            Holder::Transaction(holder) => {
                self.writer.lock.due.append(&mut self.writer.lock.writes);
                Some(holder)
            }
            other @ (Holder::None | Holder::Next(_) | Holder::Large(_) | Holder::Move(_)) => {
                self.writer.lock.holder = other;
                None
            }
        }
    }
}

/// Returns the reason if a transaction has timed out. `abandoned` counts the consecutive idle timeouts before it.
pub(crate) fn overdue(
    idle: Duration,
    length: Duration,
    blocked: Option<Blocked>,
    abandoned: u32,
) -> Option<EndReason> {
    let idle_max = if blocked.is_some() {
        let halved = IDLE_MAX / 2_u32.saturating_pow(abandoned.min(8));
        halved.max(IDLE_MIN)
    } else {
        UNCONTENDED_IDLE_MAX
    };
    if idle >= idle_max {
        return Some(EndReason::Idle {
            after: idle,
            blocked,
        });
    }
    let blocked = blocked.filter(|_| length >= DURATION_MAX)?;
    Some(EndReason::Long {
        after: length,
        blocked,
    })
}

/// Fails with `SQLITE_BUSY_SNAPSHOT` if something has changed that a transaction has read before its first write.
pub(crate) fn check_unchanged(read: &mut ReadSet, database: &Database) -> Result<(), Failure> {
    match sabotage::writes_on_old_states() {
        true => Ok(()),
        false => read.check(database).map_err(busy),
    }
}

fn busy(conflict: Conflict) -> Failure {
    let text = format!(
        "database is locked: SQLITE_BUSY (extended: SQLITE_BUSY_SNAPSHOT): {conflict}; roll it back and repeat it, or begin \
         it with BEGIN IMMEDIATE"
    );
    Failure::new(FailureKind::Sql, text)
}

/// The answer of a step that has no statements.
pub(crate) fn no_results() -> Rendered {
    Rendered {
        results: EMPTY_RESULTS,
        ..Rendered::default()
    }
}
