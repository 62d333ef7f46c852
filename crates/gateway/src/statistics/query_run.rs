//! Counts a request in the statistics, however it ends.

use std::sync::Arc;
use std::time::Duration;

use tidemark_protocol::failure_texts::why_call_refused;
use tidemark_protocol::node::Answer;
use tidemark_protocol::render::Tally;
use tidemark_protocol::{Cause, DatabaseId, Executed, Failure, FailureKind};
use tokio::time::Instant;

use super::Run;
use crate::Gateway;

/// A request whose client hangs up after this time counts as timed out.
const ABANDONED_MIN: Duration = Duration::from_millis(100);
/// SQLite's errors for a text that is not SQL. With a stray quote, its values look like names, so the text must not be kept.
const NOT_SQL: [&str; 3] = ["syntax error", "unrecognized token", "incomplete input"];

/// A query that the node is running for a request.
#[derive(derive_more::Debug)]
#[debug("QueryRun")]
pub struct QueryRun<'r> {
    gateway: &'r Gateway,
    database: DatabaseId,
    /// `None` once the run has ended, or if it is not to be counted.
    text: Option<Arc<str>>,
    name: Option<&'r str>,
    begun: Instant,
}

impl Gateway {
    /// Starts to time a query. `text` comes from [`super::Statistics::identify`], and `name` is that of a named statement.
    pub fn begin_query<'r>(
        &'r self,
        database: DatabaseId,
        text: Option<Arc<str>>,
        name: Option<&'r str>,
    ) -> QueryRun<'r> {
        QueryRun {
            gateway: self,
            database,
            text,
            name,
            begun: Instant::now(),
        }
    }
}

impl QueryRun<'_> {
    pub fn end(self, outcome: &Result<Executed, Failure>) {
        match outcome {
            Ok(Executed::Answer(answer)) => self.answered(answer),
            Ok(Executed::Forward(_)) => self.forget(),
            Err(failure) => self.failed(failure),
        }
    }

    pub fn answered(mut self, answer: &Answer) {
        if answer.repeated {
            return self.forget();
        }
        self.count(answer.tally, answer.results.len(), None);
    }

    pub fn failed(mut self, failure: &Failure) {
        self.count_failure(failure);
    }

    /// Ends a request whose statements did not run here.
    pub fn forget(mut self) {
        self.text = None;
    }

    fn count_failure(&mut self, failure: &Failure) {
        let duration = self.begun.elapsed();
        self.count(
            Tally {
                duration,
                ..Tally::default()
            },
            0,
            Some(failure),
        );
    }

    fn count(&mut self, tally: Tally, answer_bytes: usize, failure: Option<&Failure>) {
        if let Some(text) = &self.text.take() {
            let run = Run {
                text,
                name: self.name,
                tally,
                answer_bytes,
                failure,
            };
            let now_ms = self.gateway.environment.clock.unix_ms();
            self.gateway.statistics.count(self.database, &run, now_ms);
        }
    }
}

impl Drop for QueryRun<'_> {
    fn drop(&mut self) {
        if self.text.is_some() && self.begun.elapsed() >= ABANDONED_MIN {
            self.count_failure(&Failure::new(FailureKind::Deadline, "the client hung up"));
        }
    }
}

/// Whether the statements caused a failure, and not the token, the node or other writes.
pub(super) fn is_fault_of_query(failure: &Failure) -> bool {
    let is_sql = || !NOT_SQL.iter().any(|it| failure.message.contains(it));
    (failure.kind == FailureKind::Sql && is_sql())
        || (failure.kind == FailureKind::Deadline && failure.cause != Some(Cause::WriterBusy))
        || failure.kind == FailureKind::TooLarge
        || why_call_refused(failure).is_some()
}
