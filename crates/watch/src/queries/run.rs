//! Runs queries on one state, and stores their answers.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use tidemark_engine::{ReadError, TrackedRead, View};
use tidemark_host::os::thread_time;
use tidemark_protocol::live::{Body, Precondition};
use tidemark_protocol::render::{AnswerBounds, AnswerLimit, Renderer, RowShape, ServedBy, Tally};
use tidemark_protocol::{Failure, FailureKind, Position, Statement, rounded_limit};
use tokio::time::Instant;

use super::database::WatchedDatabase;
use super::invalidation::{ANY, SCHEMA};
use super::query::{Answer, Query, error_body};
use super::table::Ticket;
use crate::OpenCopy;

/// The most attempts to open a view. A retry is needed only if the copy jumped to another state meanwhile.
const VIEW_ATTEMPTS_MAX: usize = 4;
/// Extra bytes allowed for `meta`, which the body omits. Its length varies, so it must not count towards the size limit.
const META_BYTES_MAX: usize = 4096;
/// Deterministic errors: the same statement fails again in the same state. Others may be transient, and are never cached.
const DETERMINISTIC_CODES: [&str; 7] = [
    "SQLITE_AUTH",
    "SQLITE_CONSTRAINT",
    "SQLITE_CORRUPT_VTAB",
    "SQLITE_ERROR",
    "SQLITE_MISMATCH",
    "SQLITE_RANGE",
    "SQLITE_TOOBIG",
];

/// Runs queries on one view, whose position is registered with the result table. Its methods block.
pub(super) struct Runner {
    /// Declared first, so that it is dropped before `_copy`.
    view: View,
    _copy: OpenCopy,
    ticket: Ticket,
    pub(super) database: Arc<WatchedDatabase>,
    /// The start time. The caller passes it in, because a SQL thread cannot use Tokio's clock.
    pub(super) begun: Instant,
}

/// A run fails either because of the copy or because of its query.
#[derive(Clone, Debug)]
pub(super) enum RunError {
    /// No query can run on the copy now.
    Unreadable,
    Failed(Failure),
}

impl Runner {
    pub(super) fn new(
        database: Arc<WatchedDatabase>,
        copy: OpenCopy,
        begun: Instant,
    ) -> Result<Self, ReadError> {
        for _ in 0..VIEW_ATTEMPTS_MAX {
            let ticket = database.table.lock().ticket();
            if ticket.is_first() {
                copy.wait_for_apply();
            }
            let view = copy.view()?;
            let viewed = database.table.lock().register_view(ticket, view.position());
            if let Some(ticket) = viewed {
                return Ok(Self {
                    view,
                    _copy: copy,
                    ticket,
                    database,
                    begun,
                });
            }
        }
        Err(ReadError::Damaged {
            database: copy.id(),
        })
    }

    pub(super) fn position(&self) -> Position {
        self.view.position()
    }

    /// Returns the query's cached result, if it is valid at this view's position.
    pub(super) fn cached(&self, query: &Query) -> Option<Arc<Answer>> {
        self.database.table.lock().reusable(query, self.position())
    }

    /// Runs a query by `read`, and stores its answer.
    pub(super) fn run(
        &self,
        query: &Arc<Query>,
        read: impl Fn(&View, &[Statement], &mut Renderer) -> TrackedRead,
    ) -> Result<Arc<Answer>, ReadError> {
        let shared = &self.database.shared;
        let max = shared.config.answer_bytes_max;
        let bounds = AnswerBounds {
            rows_max: u64::MAX,
            bytes_max: max + META_BYTES_MAX,
        };
        let served_by = ServedBy {
            region: String::new(),
            primary: false,
        };
        let renderer = || {
            Renderer::new(RowShape::Arrays, query.form, bounds, &served_by)
                .limited_to(query.tables.clone())
                // Several tokens share this answer.
                .hiding_traces(true)
        };
        let (mut sink, mut is_unmet) = (renderer(), false);
        shared.metrics.runs.inc();
        let (tracked, cpu_time) = timed(|| {
            let Some(precondition) = &query.precondition else {
                return read(&self.view, slice::from_ref(&query.statement), &mut sink);
            };
            let first = read(
                &self.view,
                slice::from_ref(&*precondition.statement),
                &mut renderer(),
            );
            is_unmet = first.result.is_err();
            if is_unmet {
                return first;
            }
            let statements = Vec::from_iter(query.statements().cloned());
            let mut tracked = read(&self.view, &statements, &mut sink);
            tracked.is_volatile |= first.is_volatile;
            tracked.pages.extend(first.pages);
            tracked.pages.sort_unstable();
            tracked.pages.dedup();
            tracked
        });
        #[cfg(test)]
        let cpu_time = cpu_time + super::tests::cold_time();
        let rendered = sink.finish();
        let tally = match tracked.result {
            Ok(()) => rendered.tally,
            // A failure empties the sink.
            Err(_) => Tally {
                rows_read: tracked.rows_read,
                duration: cpu_time,
                ..Tally::default()
            },
        };
        let body = match tracked.result {
            Ok(()) => match Body::from_results_after(query.steps().len(), &rendered.results) {
                Ok(body) if body.json.len() > max => Err(too_large(max)),
                body => body,
            },
            Err(ReadError::Answer(AnswerLimit::Bytes { .. })) => Err(too_large(max)),
            Err(ReadError::Sql(error))
                if DETERMINISTIC_CODES
                    .iter()
                    .any(|code| error.code.starts_with(code)) =>
            {
                Err(match &query.precondition {
                    Some(_) if is_unmet => Precondition::unmet(),
                    Some(precondition) => Precondition::explain(error.into(), &precondition.words),
                    None => error.into(),
                })
            }
            Err(error) => return Err(error),
        };
        let (body, error) = match body {
            Ok(body) => (body, None),
            Err(failure) => (
                error_body(&failure, query.precondition.as_deref()),
                Some(Box::new(failure)),
            ),
        };
        let pages = if tracked.pages.len() > shared.config.pages_max {
            [ANY, SCHEMA].into()
        } else {
            [SCHEMA].into_iter().chain(tracked.pages).collect()
        };
        let answer = Arc::new(Answer {
            body,
            error,
            position: self.position(),
            pages,
            is_volatile: tracked.is_volatile,
            is_slow: cpu_time > shared.config.live_run_max,
            tally,
            begun: self.begun,
        });
        self.database
            .table
            .lock()
            .store(&self.ticket, query, &answer);
        Ok(answer)
    }
}

/// Runs `work`, and also returns its CPU time, which does not depend on the machine's load.
pub(super) fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let before = thread_time().unwrap_or_default();
    let output = work();
    (
        output,
        thread_time().unwrap_or_default().saturating_sub(before),
    )
}

fn too_large(max: usize) -> Failure {
    let text = format!(
        "the answer exceeds the limit of {max} bytes for live queries and reads by GET; add a LIMIT, or read it by POST"
    );
    Failure::too_large(text)
}

pub(super) fn deadline_exceeded(limit: Duration) -> Failure {
    let limit = rounded_limit(limit);
    let text = format!("the read did not end within the deadline of {limit:?}");
    Failure::new(FailureKind::Deadline, text)
}

impl RunError {
    /// Converts the error of a run whose timeout was `limit`.
    pub(super) fn new(error: ReadError, limit: Duration) -> Self {
        Self::Failed(match error {
            ReadError::NotReadOnly { .. } => {
                let text = "the statement writes, but a live query or a read by GET may only read";
                Failure::bad_request(text)
            }
            ReadError::Sql(error) if error.is_file_error() => {
                Failure::new(FailureKind::Damaged, error.message)
            }
            ReadError::Sql(error) => error.into(),
            ReadError::Answer(limit) => limit.into(),
            ReadError::Deadline | ReadError::Budget { .. } => deadline_exceeded(limit),
            ReadError::Busy { .. } => Failure::overloaded(error.to_string()),
            ReadError::Damaged { .. } | ReadError::Storage(_) | _ => return Self::Unreadable,
        })
    }
}
