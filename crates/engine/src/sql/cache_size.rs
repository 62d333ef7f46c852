//! Lets the page cache of a busy database's reader grow, as far as the node's budget has room.
//!
//! A connection counts its page misses over a few dozen statements. If there were several although its cache was full, the cache
//! doubles. A database that is seldom read never gets that far, and neither does one whose writes keep emptying the cache.
//!
//! Caches grow only while half of their pool stays free, which is left to the connections of other databases. Beyond that, a grown
//! cache halves at each count, down to the configured size. It also ends with its connection.
//!
//! The writer's cache does not grow, because it holds back the changed pages that [`super::transaction_size`] must count.

use std::ffi::CString;

use tidemark_host::budget::Pool;

use super::Sql;

/// A full cache grows after this many misses in one count.
const MISSES_MIN: u64 = 4;
/// One connection takes at most this fraction of the pool.
const POOL_DIVISOR: usize = 8;

/// The size of a connection's page cache.
#[derive(Clone, Copy, Debug)]
pub(super) struct CacheSize {
    configured_kib: u32,
    pub(super) kib: u32,
    /// The page misses of the last count, until [`Sql::resize_cache`] has seen them.
    pub(super) misses: Option<u64>,
}

impl CacheSize {
    pub(super) fn new(kib: u32) -> Self {
        Self {
            configured_kib: kib,
            kib,
            misses: None,
        }
    }

    pub(super) fn bytes(self) -> usize {
        (self.kib as usize) << 10
    }

    /// Returns the statement that gives a connection this size.
    pub(super) fn pragma(self) -> CString {
        CString::new(format!("PRAGMA cache_size=-{}", self.kib)).expect("a number has no zero byte")
    }

    /// Returns the size in KiB for a cache that holds `used` bytes, and has missed so many pages.
    fn next_kib(self, misses: u64, used: usize, pool: &Pool) -> u32 {
        let (bytes, half) = (self.bytes(), pool.size() / 2);
        let is_too_small = misses >= MISSES_MIN && used >= bytes / 8 * 7;
        if pool.used() > half {
            self.configured_kib.max(self.kib / 2)
        } else if is_too_small
            && 2 * bytes <= pool.size() / POOL_DIVISOR
            && pool.used() + bytes <= half
        {
            self.kib.saturating_mul(2)
        } else {
            self.kib
        }
    }
}

impl Sql {
    /// Adapts the cache of a private reader to its last count. Call this between transactions.
    #[inline]
    pub(crate) fn resize_cache(&mut self) {
        if let Some(misses) = self.cache_size.misses.take() {
            self.resize_cache_after(misses);
        }
    }

    #[cold]
    fn resize_cache_after(&mut self, misses: u64) {
        // Without its schema, SQLite would read the database for the PRAGMA.
        let Some(pool) = self.connection.cache_pool().filter(|_| self.has_schema()) else {
            return;
        };
        let kib = self
            .cache_size
            .next_kib(misses, self.connection.cache_bytes(), pool);
        let resized = CacheSize {
            kib,
            ..self.cache_size
        };
        // After a failure the cache keeps its size, which is only slower.
        if kib != self.cache_size.kib && self.connection.run_internal(&resized.pragma()).is_ok() {
            self.cache_size = resized;
        }
    }
}
