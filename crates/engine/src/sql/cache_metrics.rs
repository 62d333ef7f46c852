//! Process-wide hit and miss counters for the statement caches and page caches.
//!
//! To keep reads cheap, each connection counts locally, and adds to the totals every [`LOOKUPS_PER_REPORT`] statement lookups and when it closes.

use std::sync::atomic::{AtomicU64, Ordering};

/// A connection reports its counts after this many statement cache lookups.
const LOOKUPS_PER_REPORT: u32 = 64;

static STATEMENT_HITS: AtomicU64 = AtomicU64::new(0);
static STATEMENT_MISSES: AtomicU64 = AtomicU64::new(0);
static PAGE_HITS: AtomicU64 = AtomicU64::new(0);
static PAGE_MISSES: AtomicU64 = AtomicU64::new(0);

/// Hits and misses since the process started, as far as connections have reported them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CacheStats {
    /// Statements found in the cache.
    pub statement_hits: u64,
    /// Statements that had to be prepared.
    pub statement_misses: u64,
    /// Pages found in a connection's page cache.
    pub page_hits: u64,
    /// Pages that had to be read from the WAL or the database file.
    pub page_misses: u64,
}

/// The totals that connections have reported.
pub fn cache_stats() -> CacheStats {
    let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    CacheStats {
        statement_hits: read(&STATEMENT_HITS),
        statement_misses: read(&STATEMENT_MISSES),
        page_hits: read(&PAGE_HITS),
        page_misses: read(&PAGE_MISSES),
    }
}

/// The counts that one connection has not reported yet.
#[derive(Debug, Default)]
pub(crate) struct PendingMetrics {
    hits: u32,
    misses: u32,
}

impl PendingMetrics {
    /// Counts a statement cache hit or miss. Returns true if it is time to report.
    pub(crate) fn count(&mut self, was_prepared: bool) -> bool {
        if was_prepared {
            self.hits += 1;
        } else {
            self.misses += 1;
        }
        self.hits + self.misses >= LOOKUPS_PER_REPORT
    }

    /// Adds the counts to the process's totals, along with SQLite's page cache hits and misses since the last report.
    pub(crate) fn report(&mut self, (had, read): (u64, u64)) {
        let Self { hits, misses } = std::mem::take(self);
        for (counter, more) in [
            (&STATEMENT_HITS, hits.into()),
            (&STATEMENT_MISSES, misses.into()),
            (&PAGE_HITS, had),
            (&PAGE_MISSES, read),
        ] {
            counter.fetch_add(more, Ordering::Relaxed);
        }
    }
}
