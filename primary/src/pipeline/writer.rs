//! The single writer of a database. It executes writes on the *tip* (the newest state, including uncommitted writes), applies them
//! once Raft commits them, and sends the responses.
//!
//! Step numbers refer to the list in [`super`].

mod bulk;
mod checkpoints;
mod dirty_pages;
mod invariants;

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tidemark_consensus::{CommittedRequest, RequestTable};
use tidemark_engine::{ApplyError, Control, Database, EngineError, ExecuteError, Owner, Stamp};
use tidemark_host::{Deadline, DiskPath, eager};
use tidemark_protocol::failure_texts::request_id_reused;
use tidemark_protocol::render::{Rendered, ScriptRenderer};
use tidemark_protocol::{
    DatabaseId, Execute, Failure, FailureKind, LocalId, Position, RequestId, Retry, Rules, Seq,
    Term, Transaction,
};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use self::checkpoints::Checkpoints;
use self::dirty_pages::ApplyCounter;
use super::context::PipelineContext;
use super::disk_space::DatabaseAdmission;
use super::handle::{CommittedWrite, DatabaseHandle, WriteResult};
use super::highest_proposed::HighestProposed;
use super::in_flight_ids::{InFlightGuard, InFlightIds};
use super::interactive::{LockState, WriteLock};
use super::proposal_batch::ProposalBatch;
use super::spans::Spans;
use crate::failures::{not_leading, shut_down, storage_failure, timed_out, unknown};
use crate::metrics::{DatabaseMeter, Stage};
use crate::sabotage;

/// The `result` array of a repeated request whose first answer was too long to keep.
pub(crate) const EMPTY_RESULTS: Bytes = Bytes::from_static(b"[]");
/// If an execution was shorter than this, the next one is expected to be short too.
const SHORT_EXECUTION_MAX: Duration = Duration::from_micros(500);
/// With up to this many writes in flight, the writer's thread sends the answers itself. More would delay the queue.
const INLINE_ANSWERS_MAX: usize = 4;
/// The retry delay suggested to clients after a transient failure.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A client that waits for the answer to a write.
#[derive(Debug)]
pub(crate) struct Waiter {
    pub(super) answer: oneshot::Sender<Result<WriteResult, Failure>>,
    /// The write's place in the queue. It is `None` if the client only asks how an earlier try ended.
    pub(super) _permit: Option<OwnedSemaphorePermit>,
    /// Lists the write's request id as in flight, from the time that the write begins.
    pub(super) _begun: Option<InFlightGuard>,
}

impl Waiter {
    fn send(self, answer: Result<WriteResult, Failure>) {
        // Ignore a failed send: the client may have disconnected.
        let _ = self.answer.send(answer);
    }
}

/// A write on its way from the queue to its proposal.
#[derive(Debug)]
pub(crate) struct PendingWrite {
    pub(super) request: Option<RequestId>,
    /// The age of the request, if an earlier try may have run.
    pub(super) retry: Option<Retry>,
    /// The client gets no answer that was stored before this time, in milliseconds since 1970.
    pub(super) since_ms: u64,
    /// The term in which the leader admitted the write.
    pub(super) term: Term,
    pub(super) waiter: Waiter,
    pub(super) spans: Spans,
}

/// The answer of an execution, and its transaction if it wrote anything.
pub(crate) type Execution = (Rendered, Option<Transaction>);

/// An executed request whose answer is held back until everything it saw is committed.
#[derive(Debug)]
pub(crate) struct InFlight {
    /// The answer is sent once this position is applied.
    pub(super) up_to: Position,
    /// Whether the request made a transaction.
    pub(super) proposed: bool,
    pub(super) request: Option<RequestId>,
    /// The answer to send. A SQLite error is held back too, because it can depend on uncommitted rows.
    answer: Result<WriteResult, Failure>,
    waiters: Vec<Waiter>,
    since: Instant,
    spans: Spans,
}

/// Committed transactions did not reach the files.
#[derive(Debug, derive_more::From)]
enum ApplyFailure {
    /// A write failed.
    #[from]
    Files(EngineError),
    /// The transactions do not start from the content of the files, or do not lead to their position.
    Content(ApplyError),
}

/// The one writer of a database. Its jobs run one at a time, in order, on the SQL thread pool.
#[derive(Debug)]
pub(crate) struct Writer {
    pub(super) handle: Weak<DatabaseHandle>,
    pub(super) owner: Owner,
    pub(super) database: Arc<Database>,
    directory: DiskPath,
    pub(super) in_flight: VecDeque<InFlight>,
    /// The newest transactions in flight, which are not proposed yet. A long statement proposes them as it runs.
    batch: Arc<Mutex<ProposalBatch>>,
    /// A proposal was refused or lost. No write begins until the earlier ones have ended and the overlay is discarded.
    pub(super) stalled: bool,
    pub(super) lock: LockState,
    deleted: bool,
    /// Another copy replaces this one, whose files are no longer written.
    replaced: bool,
    checkpoints: Checkpoints,
    applies: ApplyCounter,
    proposed: HighestProposed,
    pub(super) requests: Arc<parking_lot::Mutex<RequestTable>>,
    pub(super) undecided: InFlightIds,
    meter: DatabaseMeter,
    admission: Arc<DatabaseAdmission>,
    pub(super) context: Arc<PipelineContext>,
}

impl Writer {
    pub(crate) fn new(
        handle: Weak<DatabaseHandle>,
        mut owner: Owner,
        database: Arc<Database>,
        directory: DiskPath,
        requests: Arc<parking_lot::Mutex<RequestTable>>,
        proposed: HighestProposed,
        context: Arc<PipelineContext>,
    ) -> Self {
        let batch = ProposalBatch::new(handle.clone(), Arc::clone(&context));
        let batch = Arc::new(Mutex::new(batch));
        let while_running = Arc::clone(&batch);
        owner.set_progress_hook(move || {
            let mut batch = lock(&while_running);
            batch.propose_if_overdue();
            batch.is_abandoned()
        });
        let admission = Arc::new(DatabaseAdmission::new(Arc::clone(&context), database.id()));
        if !database.id().is_internal() {
            owner.set_admission(admission.clone());
        }
        Self {
            handle,
            admission,
            owner,
            directory,
            in_flight: VecDeque::new(),
            batch,
            stalled: false,
            lock: LockState::default(),
            deleted: false,
            replaced: false,
            checkpoints: Checkpoints::new(database.position()),
            applies: ApplyCounter::default(),
            proposed,
            requests,
            undecided: InFlightIds::default(),
            meter: context.metrics.meter(database.id()),
            database,
            context,
        }
    }

    pub(super) fn write_lock(&mut self) -> WriteLock<'_> {
        WriteLock { writer: self }
    }

    /// Runs a write's statements (step 2 of the pipeline). `after` is the sequence number of the request's bookmark.
    pub(super) fn execute(
        &mut self,
        request: &Execute,
        after: Seq,
        deadline: Deadline,
        write: PendingWrite,
    ) {
        // Propose an overdue batch first, because this execution and the following ones may be long.
        lock(&self.batch).propose_if_overdue();
        let Some(write) = self.skip_if_retry(write) else {
            return;
        };
        let began = Instant::now();
        let execution = self.run(request, after, write.term, deadline);
        let took = began.elapsed();
        self.context.metrics.stage(Stage::Execute, took);
        self.finish_execution(execution, write);
        let batch = lock(&self.batch);
        // If no earlier proposal is in flight, waiting gains nothing.
        let alone = batch.len() >= self.in_flight.len();
        let due = alone || batch.is_full() || took > SHORT_EXECUTION_MAX;
        drop(batch);
        if due {
            self.propose_batch();
        }
        self.check();
    }

    /// Fails a request that cannot run, unless it is a retry. Runs no statement, so a transaction may be open.
    pub(super) fn refuse_unless_retry(&mut self, failure: Failure, write: PendingWrite) {
        if let Some(write) = self.skip_if_retry(write) {
            // After the end of the term, the log may have an earlier try that this writer does not know.
            let failure = self.check_may_run(write.term).err().unwrap_or(failure);
            self.refuse(failure, write.waiter, write.spans);
        }
    }

    /// Returns the write, or `None` if it is a retry, which gets the result of its earlier try instead. If a full request table
    /// may have dropped that result, the retry ends with an unknown outcome.
    pub(super) fn skip_if_retry(&mut self, write: PendingWrite) -> Option<PendingWrite> {
        let Some(waiter) = self.deduplicate(write.request, write.since_ms, write.waiter) else {
            write.spans.record_retry();
            return None;
        };
        if let Err(failure) = self.check_remembered(write.retry) {
            self.refuse(failure, waiter, write.spans);
            return None;
        }
        Some(PendingWrite { waiter, ..write })
    }

    /// Fails if the request table is full, and no longer reaches back to a retry's first try.
    fn check_remembered(&self, retry: Option<Retry>) -> Result<(), Failure> {
        if let Some(retry) = retry
            && let Some(remembered) = self.requests.lock().span_if_full()
        {
            retry.check(self.context.environment.clock.unix_ms(), remembered)?;
        }
        Ok(())
    }

    /// Adds an executed write to the batch, or refuses one that failed.
    fn finish_execution(&mut self, execution: Result<Execution, Failure>, write: PendingWrite) {
        match execution {
            Ok(execution) => self.add_to_batch(execution, write),
            Err(failure) => self.refuse(failure, write.waiter, write.spans),
        }
        self.note_overlay();
    }

    fn note_overlay(&mut self) {
        let bytes = self.owner.overlay_bytes();
        self.meter.overlay(bytes);
        self.admission.settle(bytes);
    }

    /// Answers a request that failed. If the failure depends on the state that it saw, the answer waits for that state's
    /// commit.
    fn refuse(&mut self, failure: Failure, waiter: Waiter, mut spans: Spans) {
        let tip = self
            .owner
            .tip()
            .filter(|tip| Some(*tip) != self.owner.position());
        match (failure.kind, tip) {
            (FailureKind::Sql | FailureKind::TooLarge | FailureKind::BadRequest, Some(up_to)) => {
                self.in_flight.push_back(InFlight {
                    up_to,
                    proposed: false,
                    request: None,
                    answer: Err(failure),
                    waiters: vec![waiter],
                    since: Instant::now(),
                    spans,
                });
            }
            _ => {
                spans.record_outcome(Err(failure.kind.name()));
                waiter.send(Err(failure));
            }
        }
    }

    /// Looks up a request in the request table. A disk error shuts the node down, as retries could no longer be detected.
    pub(super) fn committed(
        &self,
        request: RequestId,
    ) -> std::io::Result<Option<(RequestId, CommittedRequest)>> {
        let found = self.requests.lock().get(&request);
        found.inspect_err(|error| {
            let directory = &self.directory;
            self.context.fail(format!(
                "read a temporary file of request ids in {directory}: {error}"
            ));
        })
    }

    /// Answers a retry with its first try's result, or attaches it to that try if in flight. Refuses another
    /// request under a used id. Otherwise returns the waiter.
    pub(super) fn deduplicate(
        &mut self,
        request: Option<RequestId>,
        since_ms: u64,
        waiter: Waiter,
    ) -> Option<Waiter> {
        let Some(request) = request.filter(|_| !sabotage::skips_dedup()) else {
            return Some(waiter);
        };
        let Ok(committed) = self.committed(request) else {
            waiter.send(Err(unknown(Some(request), "this node's disk failed")));
            return None;
        };
        let in_flight = self
            .in_flight
            .iter_mut()
            .find(|it| it.request == Some(request));
        let first = committed.as_ref().map(|it| it.0);
        let first = first.or_else(|| in_flight.as_ref()?.request);
        if first.is_some_and(|first| first.is_reused_by(request)) {
            waiter.send(Err(request_id_reused()));
        } else if let Some((_, outcome)) = committed {
            let visible = outcome.answer.filter(|_| outcome.at_ms >= since_ms);
            let results = visible.unwrap_or(EMPTY_RESULTS);
            waiter.send(Ok(WriteResult::of_retry(results, outcome.position)));
        } else if let Some(entry) = in_flight {
            entry.waiters.push(waiter);
        } else {
            return Some(waiter);
        }
        None
    }

    /// Checks that a write that was admitted in `term` may begin now.
    pub(super) fn check_may_run(&self, term: Term) -> Result<(), Failure> {
        if self.deleted {
            return Err(Failure::no_database(self.uuid()));
        }
        if self.replaced || self.context.term() != Some(term) {
            // The term that admitted the write is over, so the leader's checks may no longer hold.
            return Err(not_leading());
        }
        self.context
            .write_fences
            .check(self.database.id(), term, || self.uuid())?;
        if self.stalled {
            return Err(Failure::unavailable(
                "a transaction before this one was refused; the database starts over in a moment",
            )
            .retry_after(RETRY_DELAY));
        }
        Ok(())
    }

    pub(super) fn stamp(&self, request: Option<RequestId>, after: Seq) -> Stamp {
        Stamp {
            request,
            proposed_at_ms: self.context.environment.clock.unix_ms(),
            after: after.max(self.proposed.get()),
        }
    }

    fn run(
        &mut self,
        request: &Execute,
        after: Seq,
        term: Term,
        deadline: Deadline,
    ) -> Result<Execution, Failure> {
        self.check_may_run(term)?;
        fail::fail_point!("primary::before_execute");
        let stamp = self.stamp(request.call.request, after);
        let control = Control::until(deadline.expires.into_std()).within(request.run_max);
        let (owner, served_by) = (&mut self.owner, &self.context.served_by);
        let (rules, rights, statements) = (request.rules, request.call.rights, &request.statements);
        let ran = match rules {
            Rules::Request => {
                let mut sink = request.renderer(self.context.answer, served_by);
                let ran =
                    owner.execute_under(rules, rights, statements, &stamp, &control, &mut sink);
                ran.map(|transaction| (sink.finish(), transaction))
            }
            Rules::Script => {
                let mut sink = ScriptRenderer::new(served_by)
                    .on(request.connection.clone())
                    .limited_to(request.tables.clone())
                    .hiding_traces(request.call.hides_traces());
                let ran =
                    owner.execute_under(rules, rights, statements, &stamp, &control, &mut sink);
                ran.map(|transaction| (sink.finish(), transaction))
            }
        };
        ran.map_err(|error| self.failure(error, request.time_max()))
    }

    /// Turns an error of the engine into the client's failure, and shuts the node down if the files have failed.
    pub(super) fn failure(&self, error: ExecuteError, limit: Duration) -> Failure {
        self.exit_if_failed();
        // A deletion and a stop end a statement as its deadline would.
        if matches!(error, ExecuteError::Deadline) {
            if self.handle.upgrade().is_some_and(|it| it.is_deleted()) {
                return Failure::no_database(self.uuid());
            } else if self.context.is_stopping.load(Ordering::Relaxed) {
                return shut_down();
            }
        }
        execute_failure(error, self.uuid(), limit)
    }

    /// Returns the UUID for error messages. The fallback is harmless: if the handle is gone, no request is waiting.
    fn uuid(&self) -> DatabaseId {
        let handle = self.handle.upgrade();
        handle.map_or(self.database.id().uuid_if_first(), |handle| handle.uuid())
    }

    /// Holds the answer back, and adds the transaction to the batch.
    pub(super) fn add_to_batch(&mut self, (rendered, transaction): Execution, write: PendingWrite) {
        let (request, mut spans) = (write.request, write.spans);
        spans.enter(Stage::Replicate);
        let stage = spans.stage();
        let up_to = self
            .owner
            .tip()
            .expect("a database that executed has a position");
        let proposed = transaction.is_some();
        let answer = Ok(WriteResult {
            rendered,
            position: up_to,
            wrote: proposed,
            repeated: false,
        });
        let mut waiters = vec![write.waiter];
        if sabotage::answers_before_commit() {
            for waiter in waiters.drain(..) {
                waiter.send(answer.clone());
            }
        }
        self.in_flight.push_back(InFlight {
            up_to,
            proposed,
            request: request.filter(|_| proposed),
            answer,
            waiters,
            since: Instant::now(),
            spans,
        });
        match transaction {
            None => self.send_answers(),
            Some(transaction) => {
                debug_assert_eq!(
                    transaction.header().next,
                    up_to,
                    "the answer must wait for the commit of this record"
                );
                debug_assert_ne!(
                    self.database.position(),
                    Some(up_to),
                    "readers see a transaction that is not proposed yet"
                );
                self.proposed.set(up_to.seq);
                let bytes = transaction.encoded().len();
                lock(&self.batch).push(write.term, transaction, stage);
                let consensus = self.context.consensus.get();
                if consensus.is_some_and(|consensus| consensus.is_interleaved(bytes)) {
                    self.write_lock().hold_for_large(up_to);
                }
            }
        }
    }

    /// Proposes the batch (step 3 of the pipeline). Runs before every job but an execution, and before the writer goes idle.
    pub(crate) fn propose_batch(&mut self) {
        eager::scope(|| {
            let mut batch = lock(&self.batch);
            // After Raft rejects a proposal, drop the transactions built on it. A later job reports the failure to their clients.
            self.stalled |= batch.is_refused();
            if self.stalled {
                batch.clear();
            } else {
                batch.propose();
                self.stalled = batch.is_refused();
            }
        });
    }

    /// Runs whenever the writer yields its SQL thread.
    pub(crate) fn pause(&mut self) {
        self.propose_batch();
        self.owner.release_idle_memory();
        if self.in_flight.is_empty() {
            self.in_flight.shrink_to_fit();
        }
    }

    /// Proposes what was executed, and returns whether no proposal is in flight.
    pub(super) fn propose_and_check_settled(&mut self) -> bool {
        self.propose_batch();
        !self.stalled && self.in_flight.is_empty()
    }

    /// Applies all newly committed transactions at once (step 5 of the pipeline).
    pub(crate) fn apply_committed(&mut self) {
        let Some(handle) = self.handle.upgrade() else {
            return;
        };
        let committed = handle.take_committed();
        if !committed.is_empty() {
            // Roll back any open transaction. This node proposes nothing while one holds the lock, so another leader made these commits.
            self.write_lock().revoke();
        }
        // The memory is released when this function returns.
        let mut reservations = Vec::new();
        if self.replaced || handle.is_deleted() {
            return;
        }
        let mut acknowledged: Option<Seq> = None;
        let mut foreign: Vec<Transaction> = Vec::new();
        let mut mine = self.in_flight.iter_mut().filter(|entry| entry.proposed);
        let mut next_of_mine = mine.next();
        let transactions = committed.len();
        for CommittedWrite {
            transaction,
            reservation,
        } in committed
        {
            reservations.push(reservation);
            let next = transaction.header().next;
            match next_of_mine {
                Some(entry) if foreign.is_empty() && entry.up_to == next => {
                    let metrics = &self.context.metrics;
                    metrics.stage(Stage::Replicate, entry.since.elapsed());
                    entry.spans.enter(Stage::Apply);
                    acknowledged = Some(next.seq);
                    next_of_mine = mine.next();
                }
                _ => foreign.push(transaction),
            }
        }
        let began = Instant::now();
        let outcome = self.apply(&handle, acknowledged, &foreign);
        self.context.metrics.applied(transactions, began.elapsed());
        self.note_overlay();
        if let Err(error) = outcome {
            // The Raft log has the transactions and the files do not, so no request may be answered from the files.
            let was_damaged = handle.is_damaged();
            handle.mark_damaged();
            self.context.metrics.damaged();
            self.fail_all(|entry| unknown(entry.request, "the database's files failed"));
            let database = self.database.id();
            match error {
                ApplyFailure::Files(error) => {
                    self.context.fail(format!("database {database}: {error}"))
                }
                // The damage was already reported, and the copy is being repaired.
                ApplyFailure::Content(_) if was_damaged => {}
                // Keep the node running: a restart would not fix the copy's content.
                ApplyFailure::Content(error) => {
                    tracing::error!(%database, %error, "committed transactions do not fit this copy");
                }
            }
            return;
        }
        fail::fail_point!("primary::before_answer");
        handle.notify_readers();
        if self.in_flight.len() <= INLINE_ANSWERS_MAX {
            eager::scope(|| self.send_answers());
        } else {
            self.send_answers();
        }
        if self.database.id() == LocalId::CATALOGUE {
            self.context.catalogue_changed.notify_one();
        }
        self.check();
        self.count_apply();
        self.checkpoint_if_due();
    }

    /// Applies this leader's transactions up to `acknowledged`, and then those that other leaders made.
    fn apply(
        &mut self,
        handle: &DatabaseHandle,
        acknowledged: Option<Seq>,
        foreign: &[Transaction],
    ) -> Result<(), ApplyFailure> {
        if let Some(seq) = acknowledged {
            // These records were executed here, so their pages are in the overlay.
            self.owner.apply_pending(seq)?;
            debug_assert!(
                self.database.position().is_none_or(|seen| seen.seq <= seq),
                "readers see more than is committed"
            );
        }
        if foreign.is_empty() {
            return Ok(());
        }
        if acknowledged.is_some() {
            // Answer the writes just applied first, because all others in flight are failed below.
            handle.notify_readers();
            self.send_answers();
        }
        if self.owner.tip() != self.owner.position() {
            // Another leader's transactions replace those that this node has executed but not committed.
            self.owner.discard()?;
            self.fail_all(|entry| unknown(entry.request, "another node leads"));
        }
        let mut rest = foreign;
        while let (None, [first, others @ ..]) = (self.owner.position(), rest) {
            if let Some(position) = self.owner.replay(first)? {
                tracing::info!(database = %self.database.id(), %position, "the log identified the content");
            }
            rest = others;
        }
        // Skip transactions that the files already contain, as when the Raft log is replayed after a restart.
        let Some(current) = self.owner.position() else {
            return Ok(());
        };
        let new = rest.iter().position(|t| !current.reached(&t.header().next));
        let Some(new) = new else { return Ok(()) };
        match self.owner.apply(&rest[new..]) {
            Ok(_) => Ok(()),
            Err(ApplyError::Storage(error)) => Err(error.into()),
            // The state machine has checked each base, so the fault is in this copy.
            Err(error) => Err(ApplyFailure::Content(error)),
        }
    }

    /// Sends the answers whose state is applied (step 6 of the pipeline).
    fn send_answers(&mut self) {
        let Some(acknowledged) = self.owner.position() else {
            return;
        };
        while self
            .in_flight
            .front()
            .is_some_and(|entry| acknowledged.reached(&entry.up_to))
        {
            let mut entry = self.in_flight.pop_front().expect("looked at above");
            if entry.proposed {
                self.context.metrics.committed(entry.since.elapsed());
                self.meter.committed();
            }
            let outcome = entry.answer.as_ref().map(|written| written.position);
            entry
                .spans
                .record_outcome(outcome.map_err(|failure| failure.kind.name()));
            let mut waiters = entry.waiters.into_iter();
            let first = waiters.next();
            // The other waiters are retries that arrived while the first try was in flight. Their own statements have not run.
            for retry in waiters {
                let again =
                    |it: WriteResult| WriteResult::of_retry(it.rendered.results, it.position);
                retry.send(entry.answer.clone().map(again));
            }
            if let Some(first) = first {
                first.send(entry.answer);
            }
        }
        self.end_stall();
    }

    pub(crate) fn refused(&mut self, next: Position, why: &'static str) {
        self.drop_from(next, |_| {
            Failure::unavailable(format!("the write did not happen: {why}"))
                .retry_after(RETRY_DELAY)
        });
    }

    pub(crate) fn on_proposal_lost(&mut self, next: Position) {
        self.drop_from(next, |entry| {
            unknown(entry.request, "contact with the log was lost")
        });
    }

    pub(crate) fn mark_deleted(&mut self) {
        self.deleted = true;
        self.write_lock().revoke();
        let database = self.uuid();
        // A proposed write has an unknown outcome: it may have committed before the deletion, and would survive an undelete.
        self.fail_all(|entry| match entry.proposed {
            true => unknown(entry.request, "the database was deleted"),
            false => Failure::no_database(database),
        });
    }

    pub(crate) fn mark_replaced(&mut self) {
        self.write_lock().revoke();
        // Write out the dirty pages, because these files are reopened if the replacement fails.
        self.write_dirty_pages();
        self.replaced = true;
        self.fail_all(|entry| {
            unknown(entry.request, "another voter's copy took the place of this")
        });
    }

    pub(crate) fn step_down(&mut self) {
        self.write_lock().revoke();
        self.fail_all(|entry| unknown(entry.request, "this node leads no more"));
        if self.owner.tip() != self.owner.position() {
            self.stalled = true;
        }
        self.end_stall();
    }

    fn drop_from(&mut self, next: Position, failure: impl Fn(&InFlight) -> Failure) {
        let mut entries = self.in_flight.iter();
        let Some(at) = entries.position(|e| e.proposed && e.up_to == next) else {
            return;
        };
        self.stalled = true;
        self.fail_after(at, failure);
        self.end_stall();
    }

    fn fail_all(&mut self, failure: impl Fn(&InFlight) -> Failure) {
        self.fail_after(0, failure);
    }

    /// Fails all requests in flight but the first `kept`.
    fn fail_after(&mut self, kept: usize, failure: impl Fn(&InFlight) -> Failure) {
        for mut entry in self.in_flight.drain(kept..) {
            let failure = failure(&entry);
            entry.spans.record_outcome(Err(failure.kind.name()));
            for waiter in entry.waiters {
                waiter.send(Err(failure.clone()));
            }
        }
    }

    /// Ends a stall once nothing is in flight any more.
    fn end_stall(&mut self) {
        if !self.stalled || !self.in_flight.is_empty() {
            return;
        }
        match self.owner.discard() {
            Ok(()) => self.stalled = false,
            Err(error) => {
                tracing::error!(database = %self.database.id(), %error, "discard failed");
                self.exit_if_failed();
            }
        }
        self.note_overlay();
    }

    /// Shuts the node down after a storage failure: the database could neither apply commits nor let the Raft log be purged.
    pub(super) fn exit_if_failed(&self) {
        if let Some(failure) = self.owner.failure() {
            let database = self.database.id();
            self.context.fail(format!("database {database}: {failure}"));
        }
    }
}

fn execute_failure(error: ExecuteError, database: DatabaseId, limit: Duration) -> Failure {
    match error {
        ExecuteError::Sql(error) => error.into(),
        ExecuteError::Answer(limit) => limit.into(),
        ExecuteError::Refused(failure) => failure,
        ExecuteError::Forbidden { right } => Failure::lacks(right),
        ExecuteError::Deadline => timed_out(limit),
        // The process is about to end. Another voter, or this one after a restart, can run the request.
        ExecuteError::Storage(error @ EngineError::Poisoned { .. }) => {
            Failure::unavailable(storage_failure(&error, database).message).retry_after(RETRY_DELAY)
        }
        ExecuteError::TooLarge { text, .. } => Failure {
            text,
            ..Failure::too_large(error.to_string())
        },
        error @ ExecuteError::Backlog { .. } => {
            Failure::overloaded(error.to_string()).retry_after(RETRY_DELAY)
        }
        ExecuteError::Damaged { .. } | ExecuteError::Storage(EngineError::Damaged { .. }) => {
            Failure::new(
                FailureKind::Damaged,
                "this node's copy of the database is damaged and waits for repair; nothing happened, try again",
            )
        }
        ExecuteError::Storage(error) => storage_failure(&error, database),
        ExecuteError::NotOpen { .. } => {
            Failure::internal(format!("no transaction is open in database {database}"))
        }
        error @ (ExecuteError::Budget { .. } | _) => Failure::internal(error.to_string()),
    }
}

/// Locks the batch, and panics if it is poisoned. A proposal's panic can be caught by SQLite's progress handler, and must still stop
/// the writer, whose batch may be half proposed.
fn lock(batch: &Mutex<ProposalBatch>) -> MutexGuard<'_, ProposalBatch> {
    batch
        .lock()
        .expect("a proposal that panicked ended the writer")
}
