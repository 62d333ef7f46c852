//! Statistics of the log's flushes. They show how many entries share a flush.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

/// The percentiles are of this many recent flushes.
const RECENT_MAX: usize = 1024;

/// Flushes of the log since the start. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct FlushStats {
    /// Entries that one flush made durable: 1 to 2,048.
    pub(crate) entries: Histogram,
    /// How long a flush took, in seconds: 50 us to 1.6 s.
    pub(crate) seconds: Histogram,
    counted: Arc<Mutex<Counters>>,
}

#[derive(Debug, Default)]
struct Counters {
    count: u64,
    bytes: u64,
    recent: VecDeque<Duration>,
}

/// All flushes since the start.
pub(crate) struct Totals {
    pub(crate) count: u64,
    pub(crate) bytes: u64,
}

impl Default for FlushStats {
    fn default() -> Self {
        Self {
            entries: Histogram::new(exponential_buckets(1.0, 2.0, 12)),
            seconds: Histogram::new(exponential_buckets(50e-6, 2.0, 16)),
            counted: Arc::default(),
        }
    }
}

impl FlushStats {
    /// Records a flush. The histograms leave out flushes that held no entry.
    pub(crate) fn record_flush(&self, entries: u64, bytes: u64, took: Duration) {
        if entries > 0 {
            self.entries.observe(entries as f64);
            self.seconds.observe(took.as_secs_f64());
        }
        let mut counted = self.counted.lock();
        counted.count += 1;
        counted.bytes += bytes;
        counted.recent.truncate(RECENT_MAX - 1);
        counted.recent.push_front(took);
    }

    pub(crate) fn totals(&self) -> Totals {
        let Counters { count, bytes, .. } = *self.counted.lock();
        Totals { count, bytes }
    }

    /// Returns these percentiles of the recent flush times. Sorts them, so use it only for a metrics scrape.
    pub(crate) fn percentiles<const N: usize>(&self, percents: [usize; N]) -> [Duration; N] {
        let mut recent = Vec::from(self.counted.lock().recent.clone());
        recent.sort_unstable();
        let at = |percent: usize| recent.get(recent.len() * percent / 100).copied();
        percents.map(|percent| at(percent).unwrap_or_default())
    }
}
