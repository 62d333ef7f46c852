//! Queues each kind of write for a database's writer, and waits for its outcome.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tidemark_engine::SqlFile;
use tidemark_history::PastPages;
use tidemark_host::{Deadline, PostError, poll_until};
use tidemark_protocol::contract::DEADLINE_MAX;
use tidemark_protocol::node::Answer;
use tidemark_protocol::render::Rendered;
use tidemark_protocol::{
    Bookmark, BookmarkKey, Call, Cause, Delivered, Execute, Failure, FailureKind, LocalId,
    Position, Seq, TableRights, Term, rounded_limit,
};
use tidemark_revert::{Report, Revert};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::DatabaseHandle;
use crate::failures::{shut_down, unknown};
use crate::metrics::Stage;
use crate::pipeline::claim::Claim;
use crate::pipeline::spans::Spans;
use crate::pipeline::writer::{PendingWrite, Waiter, Writer};
use crate::stall_timeout::{at_most, step_deadline};

/// Extra wait beyond a running write's deadline, so that SQLite has time to abort it and report a definite failure.
pub(crate) const GRACE: Duration = Duration::from_millis(100);
/// With this many writes in flight, a database's responses are paced, and a node near its request limit rejects its writes.
const LONG_QUEUE: usize = 16;

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WriteResult {
    pub(crate) rendered: Rendered,
    /// The state that the request led to or, if it wrote nothing, the state that it saw.
    pub(crate) position: Position,
    pub(crate) wrote: bool,
    /// Whether the result is that of an earlier try of the same request.
    pub(crate) repeated: bool,
}

impl WriteResult {
    /// The result for a retry whose first try committed a write with these `results`.
    pub(crate) fn of_retry(results: Bytes, position: Position) -> Self {
        Self {
            rendered: Rendered {
                results,
                ..Rendered::default()
            },
            position,
            wrote: true,
            repeated: true,
        }
    }

    /// The result of a request that only read.
    pub(crate) fn of_read(rendered: Rendered, position: Position) -> Self {
        Self {
            rendered,
            position,
            wrote: false,
            repeated: false,
        }
    }

    pub(crate) fn into_answer(self, key: &BookmarkKey, database: LocalId) -> Answer {
        Answer {
            results: self.rendered.results,
            bookmark: Bookmark::issue_local(key, database, self.position),
            repeated: self.repeated,
            tally: self.rendered.tally,
            connection: self.rendered.connection,
            delivered: Delivered::default(),
            lease: None,
        }
    }
}

impl DatabaseHandle {
    /// Runs statements as one transaction, and answers once it is committed (step 1 of the pipeline). The write runs only in `term`,
    /// which admitted it. `after` is the sequence number of the request's bookmark. If the future is dropped before the write has
    /// begun, the write has no effect.
    pub(crate) async fn write(
        &self,
        request: Execute,
        after: Seq,
        term: Term,
        deadline: Deadline,
    ) -> Result<WriteResult, Failure> {
        let call = request.call;
        let execute =
            move |writer: &mut Writer, write| writer.execute(&request, after, deadline, write);
        self.submit(Some(call), term, deadline, Ok(execute)).await
    }

    /// Fails with `failure`, unless an earlier try of the request has written: then returns its result. Takes no write lock.
    pub(crate) async fn refuse(
        &self,
        failure: Failure,
        call: Call,
        term: Term,
        deadline: Deadline,
    ) -> Result<WriteResult, Failure> {
        let refused = Err::<fn(&mut Writer, PendingWrite), _>(failure);
        self.submit(Some(call), term, deadline, refused).await
    }

    /// Runs a file of SQL as one transaction.
    pub(crate) async fn import(
        &self,
        file: SqlFile,
        (call, tables): (Call, Option<Arc<TableRights>>),
        term: Term,
        deadline: Deadline,
    ) -> Result<WriteResult, Failure> {
        let import =
            move |writer: &mut Writer, write| writer.import(&file, (call, tables), deadline, write);
        self.submit(Some(call), term, deadline, Ok(import)).await
    }

    /// Restores a past state in one transaction. `answer` builds the response from the position before the restore.
    pub(crate) async fn restore(
        &self,
        past: impl Into<PastPages>,
        if_newest: Option<Position>,
        answer: impl FnOnce(Position) -> Vec<u8> + Send + 'static,
        call: Option<Call>,
        term: Term,
        deadline: Deadline,
    ) -> Result<WriteResult, Failure> {
        let past = past.into();
        let restore =
            move |writer: &mut Writer, write| writer.restore(&past, if_newest, answer, write);
        self.submit(call, term, deadline, Ok(restore)).await
    }

    /// Finishes a revert, or fails with the reason why it could not be prepared. A retry gets its first answer in either case.
    pub(crate) async fn revert(
        &self,
        prepared: Result<Revert, Failure>,
        decide: impl Fn(&Report) -> Result<Option<Vec<u8>>, Failure> + Send + 'static,
        call: Call,
        term: Term,
        deadline: Deadline,
    ) -> Result<WriteResult, Failure> {
        let running = step_deadline(deadline);
        let revert = prepared.map(|revert| {
            move |writer: &mut Writer, write| {
                writer.revert(revert, decide, call.rights, running, write);
            }
        });
        let committed = at_most(deadline, 2 * DEADLINE_MAX);
        self.submit(Some(call), term, committed, revert).await
    }

    /// Writes the first transaction of a branch, unless it has one.
    pub(crate) async fn fill(
        &self,
        content: PastPages,
        term: Term,
        deadline: Deadline,
    ) -> Result<WriteResult, Failure> {
        let fill = move |writer: &mut Writer, write| writer.fill(&content, write);
        self.submit(None, term, deadline, Ok(fill)).await
    }

    /// Queues a write and waits for its result. `call` has the request id and the age of a write that a client may retry.
    /// If `run` is a failure, the writer only looks for an earlier try.
    async fn submit(
        &self,
        call: Option<Call>,
        term: Term,
        deadline: Deadline,
        run: Result<impl FnOnce(&mut Writer, PendingWrite) + Send + 'static, Failure>,
    ) -> Result<WriteResult, Failure> {
        let request = call.and_then(|it| it.request);
        let Deadline { expires, limit } = deadline;
        let nothing_happened = || {
            let limit = rounded_limit(limit);
            let text = format!(
                "the write did not begin within its deadline of {limit:?}: other writes or an open transaction came before it"
            );
            Failure::new(FailureKind::Deadline, text).caused_by(Cause::WriterBusy)
        };
        if self.context.environment.budget.is_near_request_limit() && self.has_long_queue() {
            return Err(overloaded());
        }
        let permit = deadline.timeout(Arc::clone(&self.permits).acquire_owned());
        let permit = permit.await.map_err(|_| nothing_happened())?;
        let permit = Some(permit.map_err(|_| shut_down())?);
        let (claim, guard) = Claim::new();
        let (answer, outcome) = oneshot::channel();
        let mut write = PendingWrite {
            request,
            retry: call.and_then(|it| it.retry),
            since_ms: call.map_or(0, |it| it.since_ms),
            term,
            waiter: Waiter {
                answer,
                _permit: permit,
                _begun: None,
            },
            spans: Spans::begin(self.id, term, request),
        };
        let (gauge, queued) = (self.context.metrics.queue(), Instant::now());
        let job = move |writer: &mut Writer| {
            // To wait for the lock may end the transaction that holds it, so only a write that has yet to run does so.
            // A refusal stays behind an earlier try that waits, which may still take effect.
            let lock = &writer.lock;
            let waits = !lock.is_free() && (run.is_ok() || lock.is_awaited_by(request));
            if waits {
                let Some(new) = writer.skip_if_retry(write) else {
                    // The earlier try decides the outcome, so a timeout must not report that nothing happened.
                    claim.begin();
                    return;
                };
                write = new;
            }
            let job = move |writer: &mut Writer| {
                drop(gauge);
                if claim.begin() {
                    writer.context.metrics.stage(Stage::Queue, queued.elapsed());
                    write.spans.enter(Stage::Execute);
                    match run {
                        Ok(run) => {
                            write.waiter._begun = request.map(|it| writer.undecided.add(it));
                            writer.note_written();
                            run(writer, write);
                        }
                        Err(failure) => writer.refuse_unless_retry(failure, write),
                    }
                }
            };
            match waits {
                true => writer.write_lock().when_free(request, job),
                false => job(writer),
            }
        };
        match self.strand.try_post(job) {
            Ok(()) => {}
            Err(PostError::Full { .. }) => return Err(overloaded()),
            Err(error) => {
                self.on_writer_panic(error);
                return Err(shut_down());
            }
        }
        match tokio::time::timeout_at(expires + GRACE, outcome).await {
            Ok(Ok(Err(failure))) if failure.kind == FailureKind::Unavailable => {
                // If a deletion blocked the write, wait for the deletion's outcome, which decides the error for the client.
                let is_decided =
                    || self.is_deleted() || !self.context.write_fences.is_deleting(self.id);
                Box::pin(poll_until(deadline.remaining(), is_decided)).await;
                Err(if self.is_deleted() {
                    Failure::no_database(self.uuid())
                } else {
                    failure
                })
            }
            Ok(Ok(result)) => {
                if self.has_long_queue() {
                    self.context.burst_pacer.pace(&self.pacing_lock).await;
                }
                result
            }
            Ok(Err(_closed)) => {
                // Check now whether the writer has panicked: there may be no later request to detect it.
                if !self.wait_drained().await {
                    self.on_writer_panic(PostError::Poisoned);
                }
                if guard.0.withdraw() {
                    Err(shut_down())
                } else {
                    Err(unknown(request, "the writer stopped"))
                }
            }
            Err(_elapsed) if guard.0.withdraw() => Err(nothing_happened()),
            Err(_elapsed) => Err(unknown(request, "its deadline passed")),
        }
    }

    fn has_long_queue(&self) -> bool {
        let free = self.permits.available_permits();
        free == 0 || self.context.writes_in_flight_max - free >= LONG_QUEUE
    }
}

fn overloaded() -> Failure {
    Failure::overloaded("D1 DB is overloaded. Too many requests queued.")
        .retry_after(Duration::from_millis(200))
}
