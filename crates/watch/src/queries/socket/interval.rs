//! A watch whose query is rerun at a fixed interval, instead of after writes.

use std::sync::Arc;
use std::time::Duration;

use tidemark_protocol::live::Payer;
use tidemark_protocol::{Failure, Position};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::job::Job;
use crate::queries::database::WatchedDatabase;
use crate::queries::metrics::Reservations;
use crate::queries::query::Query;
use crate::queries::read::{self, AnswerAt};
use crate::queries::run::RunError;
use crate::queries::table::includes;

/// A longer interval could overflow the clock.
pub(super) const EVERY_MAX: Duration = Duration::from_secs(24 * 3600);

pub(super) struct Interval {
    query: Arc<Query>,
    every: Duration,
    run_max: Option<Duration>,
    job: Option<Job<Result<Sample, Failure>>>,
    /// The result that the socket has yet to take. No job starts until then, so nothing runs for a client that does not read.
    ready: Option<Sample>,
    /// The state of the last answer, and when the next one is due.
    last: Option<(Position, Instant)>,
    /// The rows read by this watch's own runs that the socket has not reported yet.
    pub(super) rows_read: u64,
    payer: Option<Arc<dyn Payer>>,
    _counted: Reservations,
}

struct Sample {
    found: AnswerAt,
    /// The answer was the newest at this time or later.
    taken: Instant,
    _counted: Reservations,
}

/// A guard that charges a run's time to the payer, even if the run fails or is cancelled.
struct ChargeGuard<'p> {
    payer: Option<&'p dyn Payer>,
    begun: Instant,
    at_most: Duration,
}

impl Drop for ChargeGuard<'_> {
    fn drop(&mut self) {
        if let Some(payer) = self.payer {
            payer.charge(self.begun.elapsed().min(self.at_most));
        }
    }
}

impl Interval {
    pub(super) fn new(
        database: &WatchedDatabase,
        query: Arc<Query>,
        every: Duration,
        run_max: Option<Duration>,
        payer: Option<Arc<dyn Payer>>,
    ) -> Result<Self, Failure> {
        let shared = &database.shared;
        shared.metrics.check_budget(database.id, 1, query.bytes())?;
        let _counted = shared.metrics.live.add(database.id, 1, query.bytes());
        Ok(Self {
            query,
            every,
            run_max,
            job: None,
            ready: None,
            last: None,
            rows_read: 0,
            payer,
            _counted,
        })
    }

    /// Starts the next run, or collects its answer. The first answer is at `oldest` or later.
    pub(super) fn poll(
        &mut self,
        database: &Arc<WatchedDatabase>,
        socket: &Arc<Notify>,
        oldest: Position,
    ) -> Result<Option<&AnswerAt>, Failure> {
        if let Some(outcome) = Job::finish(&mut self.job)? {
            let found = &self.ready.insert(outcome?).found;
            if found.has_run {
                self.rows_read += found.answer.tally.rows_read;
            }
        }
        if self.job.is_none() && self.ready.is_none() {
            let (oldest, due) = self.last.unwrap_or_else(|| (oldest, Instant::now()));
            let (database, query) = (Arc::clone(database), Arc::clone(&self.query));
            let (every, run_max, payer) = (self.every, self.run_max, self.payer.clone());
            self.job = Some(Job::spawn(socket, async move {
                sleep_until(due).await;
                loop {
                    match Box::pin(sample(
                        &database,
                        &query,
                        oldest,
                        every,
                        run_max,
                        payer.as_deref(),
                    ))
                    .await
                    {
                        Ok(sample) => return Ok(sample),
                        Err(RunError::Failed(failure)) => return Err(failure),
                        // Trigger a round, which also finds the copy unreadable, so that the socket notifies its client.
                        Err(RunError::Unreadable) => database.force_round(),
                    }
                    sleep(database.shared.config.check_every).await;
                }
            }));
        }
        Ok(self.ready.as_ref().map(|sample| &sample.found))
    }

    /// Marks the ready result as consumed, and schedules the next run. Returns whether there was a result.
    pub(super) fn take(&mut self) -> bool {
        let Some(Sample { found, taken, .. }) = self.ready.take() else {
            return false;
        };
        // Pause for at least half the interval, even if the query took longer than the interval.
        let due = (taken + self.every).max(Instant::now() + self.every / 2);
        self.last = Some((found.position, due));
        true
    }
}

/// Returns a cached result that is current or younger than the interval, or else runs the query. So sockets share runs.
async fn sample(
    database: &Arc<WatchedDatabase>,
    query: &Arc<Query>,
    oldest: Position,
    every: Duration,
    run_max: Option<Duration>,
    payer: Option<&dyn Payer>,
) -> Result<Sample, RunError> {
    let (shared, now) = (&database.shared, Instant::now());
    let present = shared
        .copies
        .find(database.uuid)
        .and_then(|copy| copy.position);
    let present = present
        .filter(|at| includes(*at, oldest))
        .ok_or(RunError::Unreadable)?;
    let latest = database
        .table
        .lock()
        .get(query, now)
        .map(|kept| kept.answer);
    let recent = latest.filter(|it| now < it.begun + every && includes(it.position, oldest));
    let (taken, found) = match (read::cached(database, query, present), recent) {
        (Some(found), _) => (now, found),
        (None, Some(answer)) => (
            answer.begun,
            AnswerAt {
                position: answer.position,
                answer,
                has_run: false,
            },
        ),
        (None, None) => {
            let mut bill = ChargeGuard {
                payer,
                begun: now,
                at_most: run_max.unwrap_or(Duration::MAX),
            };
            let found = read::run(database, query, oldest, run_max, true).await?;
            bill.at_most = if found.has_run {
                found.answer.tally.duration
            } else {
                Duration::ZERO
            };
            (now, found)
        }
    };
    // Charge the result to the memory budget, because a stalled client keeps it in memory.
    let bytes = if found.has_run {
        found.answer.bytes()
    } else {
        0
    };
    shared
        .metrics
        .check_budget(database.id, 0, bytes)
        .map_err(RunError::Failed)?;
    let _counted = shared.metrics.live.add(database.id, 0, bytes);
    Ok(Sample {
        found,
        taken,
        _counted,
    })
}
