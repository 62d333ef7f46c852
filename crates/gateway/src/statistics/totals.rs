//! Totals of query statistics, per hour and per query text.

use std::time::Duration;

use hdrhistogram::Histogram;
use tidemark_protocol::render::Tally;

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

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QueryStats {
    /// How often the query ran.
    pub count: u64,
    pub rows_read: u64,
    pub rows_written: u64,
    pub rows_returned: u64,
    /// Time in SQLite.
    pub duration: Duration,
}

impl QueryStats {
    pub(super) fn add(&mut self, tally: &Tally) {
        self.merge(&Self {
            count: 1,
            rows_read: tally.rows_read,
            rows_written: tally.rows_written,
            rows_returned: tally.rows_returned,
            duration: tally.duration,
        });
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.count = self.count.saturating_add(other.count);
        self.rows_read = self.rows_read.saturating_add(other.rows_read);
        self.rows_written = self.rows_written.saturating_add(other.rows_written);
        self.rows_returned = self.rows_returned.saturating_add(other.rows_returned);
        self.duration = self.duration.saturating_add(other.duration);
    }
}
