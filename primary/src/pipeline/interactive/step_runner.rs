//! Runs one *step* of an interactive transaction: a request with its BEGIN, statements, COMMIT or ROLLBACK.

use std::sync::Arc;

use parking_lot::Mutex;
use tidemark_engine::{Control, ReadError, ReadPermit};
use tidemark_host::Deadline;
use tidemark_protocol::failure_texts::committed_by_earlier_try;
use tidemark_protocol::interactive::{EndReason, Mode, Run};
use tidemark_protocol::render::Rendered;
use tidemark_protocol::{
    Failure, FailureKind, Position, RequestId, Right, Rights, Seq, Term, rounded_limit,
};
use tidemark_replication::read::INLINE_TIMEOUT;
use tokio::sync::oneshot;
use tokio::time::timeout_at;

use super::read_transactions::{ActiveStep, Lookup, PinnedReader, ReadState};
use super::write_lock::{LockRequest, ReadPhase, StepOutcome, check_unchanged, no_results};
use crate::failures::{not_leading, read_failure, shut_down, timed_out, unknown, within};
use crate::pipeline::claim::Claim;
use crate::pipeline::handle::{DatabaseHandle, GRACE};
use crate::pipeline::spans::Spans;
use crate::pipeline::writer::Writer;

/// Runs one request (a *step*) of an interactive transaction.
pub(crate) struct StepRunner<'a, C> {
    pub(crate) handle: &'a Arc<DatabaseHandle>,
    pub(crate) name: RequestId,
    /// The number of steps before this one.
    pub(crate) number: u32,
    /// The term in which the leader admitted the step.
    pub(crate) term: Term,
    pub(crate) deadline: Deadline,
    /// Asks a majority whether this node still leads. It fails if the deadline passes first.
    pub(crate) confirm: C,
}

impl<C: Fn() -> F, F: Future<Output = Result<bool, Failure>>> StepRunner<'_, C> {
    /// Begins the transaction. `after` is the sequence number of the request's bookmark.
    pub(crate) async fn begin(&self, mode: Mode, after: Seq) -> Result<StepOutcome, Failure> {
        let handle = self.handle;
        if mode == Mode::Write {
            let position = self.lock(ReadPhase::default(), after).await?;
            return Ok(match self.confirm_or_abandon().await? {
                true => StepOutcome::Done(no_results(), position),
                false => StepOutcome::NotLeading,
            });
        }
        let open = &handle.context.open;
        if open.has(handle.id()) {
            // Roll back first: an earlier try of this BEGIN may have left the transaction open on the writer.
            handle.abandon(self.name);
        }
        let registration = open.register(handle.id(), Arc::downgrade(handle));
        let state = ReadState {
            mode,
            after,
            reader: None,
        };
        let transactions = &handle.read_transactions;
        transactions.begin(self.name, state, registration)?;
        self.done_at(None)
    }

    pub(crate) async fn run(&self, rights: Rights, run: Run) -> Result<StepOutcome, Failure> {
        match self.handle.read_transactions.take(self.name, self.number) {
            Lookup::Here(step) => Box::pin(self.run_on_reader(step, rights, run)).await,
            Lookup::NotHere => self.run_on_writer(rights, run).await,
            Lookup::OutOfOrder => Ok(StepOutcome::OutOfOrder),
        }
    }

    /// Commits the transaction, or returns how an earlier try of the COMMIT ended.
    pub(crate) async fn commit(&self, rights: Rights) -> Result<StepOutcome, Failure> {
        let (name, number, deadline) = (self.name, self.number, self.deadline);
        match self.handle.read_transactions.take(name, number) {
            Lookup::Here(mut step) => return self.done_at(step.position()),
            Lookup::OutOfOrder => return Ok(StepOutcome::OutOfOrder),
            Lookup::NotHere => {}
        }
        let (answer, written) = oneshot::channel();
        let spans = Spans::begin(self.handle.id(), self.term, Some(name));
        let commit = move |writer: &mut Writer| {
            writer
                .write_lock()
                .commit((name, number), rights, deadline, answer, spans)
        };
        let refused = self.handle.ask(commit);
        let lost = |_closed| unknown(Some(name), "the writer stopped");
        let committed = async {
            match refused.await.map_err(lost)? {
                Some(outcome) => Ok(outcome),
                None => self.done_at(Some(written.await.map_err(lost)??.position)),
            }
        };
        let committed = timeout_at(deadline.expires + GRACE, committed).await;
        committed.unwrap_or_else(|_| Err(unknown(Some(name), "its deadline passed")))
    }

    pub(crate) async fn roll_back(&self) -> Result<StepOutcome, Failure> {
        let (handle, name) = (self.handle, self.name);
        // Record the rollback, so that a delayed duplicate of the first statement does not begin the transaction again.
        let note = move |writer: &mut Writer| writer.lock.note_ended(name, EndReason::RolledBack);
        if handle.read_transactions.end(name) {
            handle.post(note);
        } else {
            let ended = handle.ask(move |writer| {
                let ended = writer.write_lock().roll_back(name);
                note(writer);
                ended
            });
            if let Some(reason) = ended.await.map_err(|_| shut_down())? {
                return Ok(StepOutcome::Ended(reason));
            }
        }
        self.done_at(None)
    }

    /// The outcome of a step without results, at this position or else at the applied one.
    fn done_at(&self, position: Option<Position>) -> Result<StepOutcome, Failure> {
        let position = position.or_else(|| self.handle.database().position());
        let position = position.ok_or_else(not_leading)?;
        Ok(StepOutcome::Done(no_results(), position))
    }

    /// Runs statements of a transaction that has not written yet. If they write, it moves to the writer.
    async fn run_on_reader(
        &self,
        mut step: ActiveStep<'_>,
        rights: Rights,
        run: Run,
    ) -> Result<StepOutcome, Failure> {
        let (handle, deadline) = (self.handle, self.deadline);
        let (mode, known) = (step.state().mode, step.state().reader.clone());
        // A read-only transaction always tries the reader: `known_writes` may be stale after a schema change.
        if mode == Mode::Read || !handle.known_writes.has_any(&run.statements) {
            let is_new = known.is_none();
            let reader = match known {
                Some(reader) => reader,
                None => {
                    // Apply all commits before taking the snapshot: the client may already have seen them on a replica.
                    let applied = within(deadline, handle.caught_up()).await?;
                    applied.map_err(|_| not_leading())?;
                    let transactions = &handle.read_transactions;
                    match transactions
                        .pin_reader(handle.database(), handle.uuid(), deadline)
                        .await
                    {
                        Ok(mut reader) => {
                            if mode != Mode::Read {
                                reader.pinned.track();
                            }
                            Arc::new(Mutex::new(reader))
                        }
                        Err(failure) => return fail_step(step, failure),
                    }
                }
            };
            let read = self.read(&reader, &run).await?;
            if let Err(ReadError::Deadline) = read {
                // End the transaction, because the SQL thread may still be using its reader.
                let (failure, is_open) = (timed_out(deadline.limit), false);
                return Ok(StepOutcome::Refused { failure, is_open });
            }
            let has_answered = reader.lock().pinned.has_answered();
            if is_new
                && has_answered
                && let Some(end) = outcome_if_unconfirmed((self.confirm)().await)
            {
                return Ok(end);
            }
            // The transaction need not keep a snapshot of which its client has seen nothing.
            step.state().reader = has_answered.then_some(reader);
            match read {
                Ok((rendered, position)) => {
                    step.put_back();
                    return Ok(StepOutcome::Done(rendered, position));
                }
                Err(ReadError::NotReadOnly { .. }) => {}
                Err(error) => {
                    return fail_step(
                        step,
                        read_failure(error, self.handle.uuid(), deadline.limit),
                    );
                }
            }
        }
        if mode == Mode::Read {
            let text = "attempt to write a readonly database: SQLITE_READONLY: the transaction was begun to read";
            return fail_step(step, Failure::new(FailureKind::Sql, text));
        }
        if !rights.has(Right::Write) {
            return fail_step(step, Failure::lacks(Right::Write));
        }
        handle.known_writes.note(&run.statements);
        self.upgrade(step, rights, run).await
    }

    /// Reads on this thread, or on a SQL thread if that takes long.
    async fn read(
        &self,
        reader: &Arc<Mutex<PinnedReader>>,
        run: &Run,
    ) -> Result<Result<(Rendered, Position), ReadError>, Failure> {
        let (context, expires) = (&self.handle.context, self.deadline.expires.into_std());
        let inline = Control {
            deadline: expires.min(std::time::Instant::now() + INLINE_TIMEOUT),
            steps_max: Some(context.inline_steps_max),
        };
        let (bounds, served_by) = (context.answer, context.served_by.clone());
        let mut sink = run.renderer(bounds, &served_by);
        let statements = &run.statements;
        let read = reader.lock().pinned.read(statements, &inline, &mut sink);
        match read {
            Err(ReadError::Budget { .. } | ReadError::Busy { .. } | ReadError::Deadline) => {}
            read => return Ok(read.map(|position| (sink.finish(), position))),
        }
        let (reader, run) = (Arc::clone(reader), run.clone());
        let read = move |permit: &ReadPermit| {
            let (mut reader, mut sink) = (reader.lock(), run.renderer(bounds, &served_by));
            let position = reader.pinned.read_in(permit, &run.statements, &mut sink)?;
            Ok((sink.finish(), position))
        };
        let threads = &*context.environment.threads;
        let read = self.handle.database().queue_read(threads, expires, read);
        read.await.ok_or_else(shut_down)
    }

    /// Takes the write lock for a transaction that has only read, and runs its first write.
    async fn upgrade(
        &self,
        mut step: ActiveStep<'_>,
        rights: Rights,
        run: Run,
    ) -> Result<StepOutcome, Failure> {
        let (after, reader) = (step.state().after, step.state().reader.as_deref());
        let savepoints = reader.map(|reader| reader.lock().pinned.savepoints().to_vec());
        let mut read = reader.and_then(|reader| reader.lock().pinned.read_set());
        let has_read = read.is_some();
        // This only spares the wait for the lock. The check that counts is made under it.
        if let Some(read) = &mut read
            && let Err(failure) = check_unchanged(read, self.handle.database())
        {
            return fail_step(step, failure);
        }
        let start = ReadPhase {
            number: self.number,
            read,
            savepoints: savepoints.unwrap_or_default(),
        };
        match self.lock(start, after).await {
            Ok(_) => drop(step),
            Err(failure) if failure.kind == FailureKind::Sql => return fail_step(step, failure),
            // SQLite also reports "busy" if others write for too long. The client may try again.
            Err(failure) if failure.kind == FailureKind::Deadline => {
                return fail_step(step, Failure::overloaded(failure.message));
            }
            Err(failure) => return Err(failure),
        }
        // Confirm leadership, unless the transaction's first read has already done so.
        if !has_read && let Some(end) = outcome_if_unconfirmed(self.confirm_or_abandon().await) {
            return Ok(end);
        }
        self.run_on_writer(rights, run).await
    }

    /// Waits for the write lock. Returns the state on which the transaction continues.
    async fn lock(&self, start: ReadPhase, after: Seq) -> Result<Position, Failure> {
        let (handle, deadline) = (self.handle, self.deadline);
        let late = || {
            let limit = rounded_limit(deadline.limit);
            let text = format!(
                "the transaction did not begin within its deadline of {limit:?}: others are open, or wait longer"
            );
            Failure::new(FailureKind::Deadline, text)
        };
        // The transaction holds the permit until its outcome is known.
        let permit = deadline.timeout(Arc::clone(&handle.permits).acquire_owned());
        let permit = permit.await.map_err(|_| late())?.map_err(|_| shut_down())?;
        let (claim, guard) = Claim::new();
        let (granted, position) = oneshot::channel();
        let request = LockRequest {
            name: self.name,
            start,
            after,
            term: self.term,
            deadline,
            claim,
            permit,
            granted,
        };
        handle.post(move |writer| writer.write_lock().request(request));
        let Ok(position) = deadline.timeout(position).await else {
            if !guard.0.withdraw() {
                handle.abandon(self.name);
            }
            return Err(late());
        };
        if let Some(position) = position.map_err(|_closed| shut_down())?? {
            return Ok(position);
        }
        self.await_earlier_commit(self.name).await?;
        Err(committed_by_earlier_try())
    }

    /// Waits for the outcome of a COMMIT that an earlier try proposed. It must not be reported as committed before then.
    /// Fails if `name` has the digest of another request than the one with that COMMIT.
    async fn await_earlier_commit(&self, name: RequestId) -> Result<(), Failure> {
        let (name, (answer, written)) = (Some(name), oneshot::channel());
        self.handle
            .post(move |writer| _ = writer.write_lock().join_commit(name, answer));
        match timeout_at(self.deadline.expires + GRACE, written).await {
            Ok(Ok(written)) => written.map(drop),
            Ok(Err(_)) | Err(_) => Err(unknown(name, "an earlier try has no outcome yet")),
        }
    }

    async fn confirm_or_abandon(&self) -> Result<bool, Failure> {
        let leads = (self.confirm)().await;
        if !matches!(leads, Ok(true)) {
            self.handle.abandon(self.name);
        }
        leads
    }

    async fn run_on_writer(&self, rights: Rights, run: Run) -> Result<StepOutcome, Failure> {
        let (step, deadline) = ((self.name, self.number), self.deadline);
        let job = move |writer: &mut Writer| writer.write_lock().run(step, rights, &run, deadline);
        let Ok(outcome) = timeout_at(deadline.expires + GRACE, self.handle.ask(job)).await else {
            self.handle.abandon(self.name);
            return Err(timed_out(deadline.limit));
        };
        let outcome = outcome.map_err(|_closed| shut_down())?;
        if matches!(outcome, StepOutcome::Ended(EndReason::Committed)) {
            self.await_earlier_commit(self.name.with_digest(0)).await?;
        }
        Ok(outcome)
    }
}

/// Fails the current request, and leaves its transaction open.
fn fail_step(step: ActiveStep<'_>, failure: Failure) -> Result<StepOutcome, Failure> {
    step.put_back();
    let is_open = true;
    Ok(StepOutcome::Refused { failure, is_open })
}

/// Returns the outcome to report if leadership could not be confirmed, which ends the transaction. Otherwise returns `None`.
fn outcome_if_unconfirmed(leads: Result<bool, Failure>) -> Option<StepOutcome> {
    match leads {
        Ok(true) => None,
        Ok(false) => Some(StepOutcome::NotLeading),
        Err(late) => Some(StepOutcome::Refused {
            failure: Failure::overloaded(late.message),
            is_open: false,
        }),
    }
}
