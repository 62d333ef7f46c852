//! Reports each run of a watched query, for the node's statistics. A run that many clients share is reported once.

use std::time::{Duration, Instant};

use tidemark_protocol::render::Tally;
use tidemark_protocol::{DatabaseId, Failure, Statement};

use super::database::WatchedDatabase;
use super::query::{Answer, Query};
use super::run::{RunError, deadline_exceeded};

/// A run that is cancelled after this time is reported as timed out. That is how a read ends at its deadline.
const ABANDONED_MIN: Duration = Duration::from_millis(100);

/// Is called when a run ends, on any thread. It must not block.
pub type RunObserver = Box<dyn Fn(&EndedRun<'_>) + Send + Sync>;

#[derive(Debug)]
pub struct EndedRun<'r> {
    pub database: DatabaseId,
    pub statement: &'r Statement,
    /// The statement of the query's precondition, if it has one.
    pub precondition: Option<&'r Statement>,
    pub tally: Tally,
    pub answer_bytes: usize,
    pub failure: Option<&'r Failure>,
}

/// A run that has begun.
pub(super) struct ObservedRun<'r> {
    database: &'r WatchedDatabase,
    query: &'r Query,
    /// `None` once the run has ended.
    begun: Option<Instant>,
}

impl<'r> ObservedRun<'r> {
    pub(super) fn begin(database: &'r WatchedDatabase, query: &'r Query) -> Self {
        let begun = Some(Instant::now());
        Self {
            database,
            query,
            begun,
        }
    }

    /// `Ok(None)` means that the answer came from the cache.
    pub(super) fn end(mut self, outcome: Result<Option<&Answer>, &RunError>) {
        let duration = self.begun.take().map(|it| it.elapsed()).unwrap_or_default();
        match outcome {
            Ok(Some(it)) => self.report(it.tally, it.body.json.len(), it.error.as_deref()),
            Err(RunError::Failed(failure)) => self.report_failure(duration, failure),
            Ok(None) | Err(RunError::Unreadable) => {}
        }
    }

    fn report_failure(&self, duration: Duration, failure: &Failure) {
        self.report(
            Tally {
                duration,
                ..Tally::default()
            },
            0,
            Some(failure),
        );
    }

    fn report(&self, tally: Tally, answer_bytes: usize, failure: Option<&Failure>) {
        (self.database.shared.observer)(&EndedRun {
            database: self.database.uuid,
            statement: &self.query.statement,
            precondition: self.query.precondition.as_ref().map(|it| &*it.statement),
            tally,
            answer_bytes,
            failure,
        });
    }
}

impl Drop for ObservedRun<'_> {
    fn drop(&mut self) {
        let duration = self.begun.map(|it| it.elapsed());
        if let Some(duration) = duration.filter(|it| *it >= ABANDONED_MIN) {
            self.report_failure(duration, &deadline_exceeded(duration));
        }
    }
}
