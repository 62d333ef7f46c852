//! Serves cacheable HTTP GET reads, and runs single queries on demand.
//!
//! A read first waits until the local copy meets its consistency requirements, which fix the oldest acceptable position. If the cache
//! has no result that recent, the read joins a running execution of the same query or starts one, and retries if that result is too
//! old. Each execution is its own task, and is cancelled when no request waits for it.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_engine::ReadPermit;
use tidemark_host::Deadline;
use tidemark_protocol::contract::{DEADLINE_MAX, Past};
use tidemark_protocol::live::{ETag, Read, ReadAnswer, ReadOutcome, Subscription, Update, Watch};
use tidemark_protocol::render::Tally;
use tidemark_protocol::{Failure, FailureKind, Freshness, OnMiss, Position, ReadContract, Why};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::Shared;
use super::database::{UNREADABLE, WatchedDatabase};
use super::observer::ObservedRun;
use super::query::{Answer, Query};
use super::run::{RunError, Runner, deadline_exceeded};
use super::socket::Socket;
use super::table::includes;
use crate::copies::{Admission, Contract};

/// The interval at which a long poll reruns a query that cannot be a live query.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// The query runs in flight, which identical requests may join.
pub(super) type Runs =
    Mutex<HashMap<Arc<Query>, watch::Sender<Option<Result<AnswerAt, RunError>>>>>;

#[derive(Clone)]
pub(super) struct AnswerAt {
    pub(super) answer: Arc<Answer>,
    /// A position at which the answer is valid.
    pub(super) position: Position,
    /// Whether SQL ran for this request.
    pub(super) has_run: bool,
}

/// One request by GET.
struct Reader<'a> {
    shared: &'a Arc<Shared>,
    request: Read,
    query: Arc<Query>,
    /// The exact state that the request names.
    at: Option<Position>,
    deadline: Deadline,
    needs_interval: bool,
    /// The statistics of the request's last run, except that `rows_read` sums all its runs. A long poll reads several times.
    tally: Tally,
}

pub(super) async fn answer(
    shared: &Arc<Shared>,
    mut request: Read,
) -> Result<ReadOutcome, Failure> {
    let mut at = None;
    if let Freshness::At(moment) = request.freshness {
        let Some(Past::Bookmark(bookmark)) = moment.as_past() else {
            return Ok(ReadOutcome::Past);
        };
        // Treat the request as a read by bookmark, which verifies the bookmark and waits for it.
        (request.read, request.freshness) = (ReadContract::Bookmark(bookmark), Freshness::Any);
        at = Some(bookmark.claimed());
    }
    let statement = std::mem::take(&mut request.statement);
    let mut reader = Reader {
        shared,
        query: Arc::new(Query {
            statement,
            precondition: request.precondition.take(),
            tables: request.tables.take(),
            form: request.form,
        }),
        at,
        deadline: Deadline::after(request.deadline),
        needs_interval: false,
        tally: Tally::default(),
        request,
    };
    match reader.request.unless.filter(|_| at.is_none()) {
        Some(etag) => Box::pin(reader.long_poll(etag)).await,
        None => reader.read().await,
    }
}

impl Reader<'_> {
    async fn read(&mut self) -> Result<ReadOutcome, Failure> {
        let (request, copies) = (&self.request, &self.shared.copies);
        let contract = Contract {
            read: request.read,
            freshness: request.freshness,
            on_miss: request.on_miss,
            deadline: self.deadline.remaining(),
        };
        let (present, delivered) = match copies.admit(request.database, contract).await? {
            Admission::At(position, delivered) => (position, delivered),
            Admission::Forward(why) => return Ok(ReadOutcome::Forward(why)),
        };
        let Some(copy) = copies.find(request.database) else {
            return Ok(ReadOutcome::Forward(Why::UnknownDatabase));
        };
        let database = WatchedDatabase::attach(self.shared, request.database, &copy);
        let of_present = || database.table.lock().oldest_to_read(present);
        let oldest = self.at.unwrap_or_else(of_present);
        let found = match cached(&database, &self.query, oldest) {
            Some(found) => Ok(found),
            None if self.at.is_some_and(|at| at != present) => return Ok(ReadOutcome::Past),
            None => {
                self.query.check_single()?;
                let run = run(&database, &self.query, oldest, request.run_max, false);
                let ran = Box::pin(self.deadline.timeout(run)).await;
                ran.map_err(|_| deadline_exceeded(self.deadline.limit))?
            }
        };
        let AnswerAt {
            answer,
            position,
            has_run,
        } = match found {
            Ok(found) => found,
            Err(RunError::Failed(failure)) => return Err(failure),
            Err(RunError::Unreadable) if database.is_gone() => {
                return Ok(ReadOutcome::Forward(Why::UnknownDatabase));
            }
            Err(RunError::Unreadable) if !copy.leads && request.on_miss == OnMiss::Forward => {
                return Ok(ReadOutcome::Forward(Why::Unreadable));
            }
            Err(RunError::Unreadable) => {
                return Err(Failure::new(FailureKind::Damaged, UNREADABLE));
            }
        };
        if self.at.is_some_and(|at| at != position) {
            return Ok(ReadOutcome::Past);
        }
        if let Some(failure) = &answer.error {
            let tally = if has_run {
                answer.tally
            } else {
                Tally::default()
            };
            return Ok(ReadOutcome::Failed(Failure::clone(failure), tally));
        }
        // An unchanged ETag would assure a long poll that nothing has changed, which a stale copy cannot guarantee.
        let is_equal = self.at.is_none() && request.unless == Some(answer.body.etag);
        if let Some(reason) = copy.stale.filter(|_| is_equal) {
            match request.on_miss {
                OnMiss::Stale => {}
                OnMiss::Forward if !copy.leads => return Ok(ReadOutcome::Forward(Why::Behind)),
                OnMiss::Forward => return Err(Failure::unavailable(reason)),
                OnMiss::Error => return Err(Failure::new(FailureKind::Stale, reason)),
            }
        }
        if has_run {
            let rows_read = self.tally.rows_read + answer.tally.rows_read;
            self.tally = Tally {
                rows_read,
                ..answer.tally
            };
        } else {
            self.shared.metrics.hits.inc();
            self.tally.rows_returned = answer.tally.rows_returned;
        }
        self.needs_interval = answer.needs_interval();
        Ok(ReadOutcome::Answer(ReadAnswer {
            body: answer.body.clone(),
            bookmark: copy.bookmark(position),
            is_volatile: answer.is_volatile,
            has_jurisdiction: copy.has_jurisdiction,
            tally: self.tally,
            delivered,
        }))
    }

    /// Reads until the result's ETag differs from `etag`, or the poll times out. Each read checks the contract again.
    async fn long_poll(&mut self, etag: ETag) -> Result<ReadOutcome, Failure> {
        let wait_max = self.deadline.limit.mul_f64(0.9);
        let wait = Deadline::after(self.shared.config.long_poll.min(wait_max));
        loop {
            match self.read().await? {
                ReadOutcome::Answer(equal) if equal.body.etag == etag && !wait.has_passed() => {
                    wait.timeout(self.wait_for_change(&equal))
                        .await
                        .unwrap_or(Ok(()))?;
                }
                outcome @ (ReadOutcome::Answer(_)
                | ReadOutcome::Failed(..)
                | ReadOutcome::Forward(_)
                | ReadOutcome::Past) => {
                    return Ok(outcome);
                }
            }
        }
    }

    /// Subscribes to the query, and returns when a read may give something else than `last`.
    async fn wait_for_change(&mut self, last: &ReadAnswer) -> Result<(), Failure> {
        let uuid = self.request.database;
        let Some(copy) = self.shared.copies.find(uuid) else {
            return Ok(());
        };
        let mut socket = Socket::new(
            WatchedDatabase::attach(self.shared, uuid, &copy),
            self.query.form,
        );
        let needs_interval = self.needs_interval || self.query.may_be_pragma();
        socket.watch(Watch {
            statement: self.query.statement.clone(),
            precondition: self.query.precondition.clone(),
            tables: self.query.tables.clone(),
            after: Some(last.bookmark),
            etag: Some(last.body.etag),
            every: needs_interval.then(|| POLL_EVERY.max(self.shared.config.every_min)),
            run_max: self.request.run_max,
            ..Watch::default()
        })?;
        loop {
            match socket.next().await {
                Update::State(state) if state.etags.iter().any(|(_, it)| *it != last.body.etag) => {
                    return Ok(());
                }
                Update::Stale(_) if self.request.on_miss != OnMiss::Stale => break,
                Update::State(_) | Update::Stale(_) => {}
                Update::RowsRead(shares) => {
                    self.tally.rows_read += shares.iter().map(|(_, rows)| rows).sum::<u64>();
                }
                // Fall back to reading: the next read reports the problem, if it affects reads at all.
                Update::Refused { .. } | Update::Forward(_) | Update::Failed(_) => break,
            }
        }
        sleep(self.shared.config.check_every).await;
        Ok(())
    }
}

/// Returns the cached result that is valid at `oldest`, or else at a later position.
pub(super) fn cached(
    database: &WatchedDatabase,
    query: &Query,
    oldest: Position,
) -> Option<AnswerAt> {
    let kept = database.table.lock().get(query, Instant::now())?;
    let read = kept.answer.position;
    let position = if includes(read, oldest) { read } else { oldest };
    kept.is_valid_at(position).then_some(AnswerAt {
        answer: kept.answer,
        position,
        has_run: false,
    })
}

/// Starts or joins a run of the query, for a result at `oldest` or later. The local copy must have reached `oldest`.
///
/// Without `shares_volatile`, non-deterministic results are not shared, so two callers never get the same random numbers.
pub(super) async fn run(
    database: &Arc<WatchedDatabase>,
    query: &Arc<Query>,
    oldest: Position,
    run_max: Option<Duration>,
    shares_volatile: bool,
) -> Result<AnswerAt, RunError> {
    let own = loop {
        let (mut outcome, is_own) = join(database, query, run_max);
        let ran = outcome
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|ran| ran.clone());
        match ran.transpose()? {
            ran if is_own => break ran.ok_or(RunError::Unreadable)?,
            Some(found) if found.answer.is_volatile && !shares_volatile => {
                break run_alone(database, query, run_max).await?;
            }
            Some(found) if includes(found.position, oldest) => {
                return Ok(AnswerAt {
                    has_run: false,
                    ..found
                });
            }
            // The joined run read too old a state, or was being cancelled. Retry.
            _ => {}
        }
    };
    // The files may have been replaced by older ones since the contract was met.
    includes(own.position, oldest)
        .then_some(own)
        .ok_or(RunError::Unreadable)
}

/// Joins or starts a run of the query. Returns a receiver for the outcome, and whether this call started the run.
fn join(
    database: &Arc<WatchedDatabase>,
    query: &Arc<Query>,
    run_max: Option<Duration>,
) -> (watch::Receiver<Option<Result<AnswerAt, RunError>>>, bool) {
    /// A guard that removes the run from `runs` however its task exits, so that no request joins it afterwards.
    struct RunGuard(Arc<WatchedDatabase>, Arc<Query>);

    impl Drop for RunGuard {
        fn drop(&mut self) {
            self.0.runs.lock().remove(&self.1);
        }
    }

    let mut runs = database.runs.lock();
    if let Some(running) = runs.get(query) {
        return (running.subscribe(), false);
    }
    let (sender, outcome) = watch::channel(None);
    runs.insert(Arc::clone(query), sender.clone());
    drop(runs);
    let guard = RunGuard(Arc::clone(database), Arc::clone(query));
    tokio::spawn(async move {
        let ran = tokio::select! {
            biased;
            () = sender.closed() => return,
            ran = run_alone(&guard.0, &guard.1, run_max) => ran,
        };
        drop(guard);
        sender.send_replace(Some(ran));
    });
    (outcome, true)
}

async fn run_alone(
    database: &Arc<WatchedDatabase>,
    query: &Arc<Query>,
    run_max: Option<Duration>,
) -> Result<AnswerAt, RunError> {
    let begun = Instant::now();
    let copy = database.open().await.ok_or(RunError::Unreadable)?;
    let observed = ObservedRun::begin(database, query);
    let (held, lent, query) = (Arc::clone(database), copy.clone(), Arc::clone(query));
    let read = move |permit: &ReadPermit| {
        let runner = Runner::new(Arc::clone(&held), lent.clone(), begun)?;
        let kept = runner.cached(&query);
        let has_run = kept.is_none();
        let answer = match kept {
            Some(answer) => answer,
            None => runner.run(&query, |view, statement, sink| {
                view.read_tracked_in(permit, run_max, statement, sink)
            })?,
        };
        Ok(AnswerAt {
            answer,
            position: runner.position(),
            has_run,
        })
    };
    let expires = std::time::Instant::now() + DEADLINE_MAX;
    let ran = match copy
        .queue_read(&*database.shared.threads, expires, read)
        .await
    {
        Some(ran) => ran.map_err(|error| RunError::new(error, run_max.unwrap_or(DEADLINE_MAX))),
        None => Err(RunError::Failed(Failure::internal("the read panicked"))),
    };
    observed.end(ran.as_ref().map(|it| it.has_run.then_some(&*it.answer)));
    ran
}
