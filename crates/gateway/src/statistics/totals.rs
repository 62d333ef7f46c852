//! Totals of query statistics, per hour and per query text.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use tidemark_protocol::FailureKind;
use tidemark_protocol::render::Tally;

use super::{Run, milliseconds};

/// The most names that are kept for one query. Several named statements can have the same SQL.
const NAMES_MAX: usize = 4;
/// Longer durations count as this many microseconds.
const DURATION_MAX_US: u64 = 600_000_000;
/// One significant digit keeps a duration within ten percent.
const DIGITS: u8 = 1;

/// The totals of one database's requests in one hour.
#[derive(Clone, Debug, Default)]
pub struct HourStats {
    /// Requests that wrote nothing.
    pub read_queries: u64,
    /// Requests that wrote.
    pub write_queries: u64,
    pub rows_read: u64,
    pub rows_written: u64,
    pub answer_bytes: u64,
    /// Time in SQLite.
    pub duration: Duration,
    /// A histogram of the time in SQLite per request, in microseconds. Only recent hours have one.
    durations: Option<Histogram<u32>>,
}

impl HourStats {
    /// Counts a request. Returns whether it allocated the histogram, which it does only if `has_room`.
    pub(super) fn add(&mut self, tally: &Tally, answer_bytes: u64, has_room: bool) -> bool {
        match tally.wrote {
            true => self.write_queries += 1,
            false => self.read_queries += 1,
        }
        self.rows_read = self.rows_read.saturating_add(tally.rows_read);
        self.rows_written = self.rows_written.saturating_add(tally.rows_written);
        self.answer_bytes = self.answer_bytes.saturating_add(answer_bytes);
        self.duration = self.duration.saturating_add(tally.duration);
        let begins = self.durations.is_none() && self.count() == 1 && has_room;
        if begins {
            let durations = Histogram::new_with_bounds(1, DURATION_MAX_US, DIGITS);
            self.durations = Some(durations.expect("sound bounds"));
        }
        if let Some(durations) = &mut self.durations {
            let micros = u64::try_from(tally.duration.as_micros()).unwrap_or(u64::MAX);
            durations.saturating_record(micros);
        }
        begins
    }

    /// Adds `other` to these totals. The sum has a histogram only if both have one.
    pub fn merge(&mut self, other: &Self) {
        self.read_queries += other.read_queries;
        self.write_queries += other.write_queries;
        self.rows_read = self.rows_read.saturating_add(other.rows_read);
        self.rows_written = self.rows_written.saturating_add(other.rows_written);
        self.answer_bytes = self.answer_bytes.saturating_add(other.answer_bytes);
        self.duration = self.duration.saturating_add(other.duration);
        let both = self.durations.take().zip(other.durations.as_ref());
        self.durations = both.and_then(|(mut sum, other)| sum.add(other).ok().map(|()| sum));
    }

    /// Frees the histogram, and returns whether there was one.
    pub(super) fn drop_distribution(&mut self) -> bool {
        self.durations.take().is_some()
    }

    pub fn count(&self) -> u64 {
        self.read_queries + self.write_queries
    }

    /// Returns the 90th percentile of the durations.
    pub fn duration_p90(&self) -> Option<Duration> {
        let durations = self.durations.as_ref()?;
        Some(Duration::from_micros(durations.value_at_quantile(0.9)))
    }
}

#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct QueryStats {
    /// How often the query ran, including `timeouts` and `errors`.
    #[serde(rename = "runs")]
    pub count: u64,
    pub timeouts: u64,
    pub errors: u64,
    /// The named statements that have this SQL.
    pub names: Vec<String>,
    pub rows_read: u64,
    pub rows_written: u64,
    pub rows_returned: u64,
    /// Time in SQLite. A run that failed counts with its waits.
    pub total_ms: f64,
}

impl QueryStats {
    /// Counts a run. Returns the bytes of its name, if that is new.
    pub(super) fn add(&mut self, run: &Run<'_>) -> usize {
        let is_late = run.failure.map(|it| it.kind == FailureKind::Deadline);
        self.merge(&Self {
            count: 1,
            timeouts: u64::from(is_late == Some(true)),
            errors: u64::from(is_late == Some(false)),
            names: Vec::new(),
            rows_read: run.tally.rows_read,
            rows_written: run.tally.rows_written,
            rows_returned: run.tally.rows_returned,
            total_ms: milliseconds(run.tally.duration),
        });
        let added = run.name.filter(|name| self.add_name(name));
        added.map_or(0, str::len)
    }

    fn add_name(&mut self, name: &str) -> bool {
        let is_new = self.names.len() < NAMES_MAX && self.names.iter().all(|it| it != name);
        self.names.extend(is_new.then(|| name.to_owned()));
        is_new
    }

    pub fn mean_ms(&self) -> f64 {
        self.total_ms / self.count.max(1) as f64
    }

    pub fn merge(&mut self, other: &Self) {
        for name in &other.names {
            self.add_name(name);
        }
        self.timeouts = self.timeouts.saturating_add(other.timeouts);
        self.errors = self.errors.saturating_add(other.errors);
        self.count = self.count.saturating_add(other.count);
        self.rows_read = self.rows_read.saturating_add(other.rows_read);
        self.rows_written = self.rows_written.saturating_add(other.rows_written);
        self.rows_returned = self.rows_returned.saturating_add(other.rows_returned);
        self.total_ms += other.total_ms;
    }
}
