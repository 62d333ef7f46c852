//! Reserves the memory that a connection keeps between its transactions from the node's budget.
//!
//! Each cache is small, but a node may have thousands. While a statement runs, what its cache gains counts as the statement's
//! memory. Afterwards the connection keeps it only if the pool has room. Otherwise the next transaction reads its pages again,
//! usually from the kernel's cache.

use std::ffi::c_int;

use libsql_ffi as c;

use super::Connection;

/// The memory of a connection with a small schema and a few statements, and of the index of its WAL.
const CONNECTION_BYTES: usize = 64 << 10;
/// A schema up to this size never makes its connection close.
const SMALL_SCHEMA_BYTES_MAX: usize = 16 << 10;
/// The number of connections that an active database needs, however large its schema is.
const NEEDED_CONNECTIONS: usize = 3;

impl Connection {
    /// Whether the node has memory for this connection while it is idle. If so, it is reserved until the connection closes.
    #[inline]
    pub(crate) fn may_stay_open(&self) -> bool {
        let Some(charge) = &self.charge else {
            return true;
        };
        let (own, all) = (self.schema_bytes(), &charge.budget.schema_bytes);
        let others = || all.used().saturating_sub(NEEDED_CONNECTIONS * own);
        let mut memory = charge.memory.borrow_mut();
        (own <= SMALL_SCHEMA_BYTES_MAX || others() <= all.size())
            && (memory.amount() > 0 || memory.try_grow(CONNECTION_BYTES))
    }

    /// Reserves the page cache's memory, or else empties the cache. Call when a transaction ends or waits for its client.
    pub(crate) fn reserve_or_empty_cache(&self) {
        if self.context.has_compiled.get() {
            self.measure_schema();
        }
        let Some(charge) = &self.charge else {
            return;
        };
        let (bytes, mut reserved) = (
            self.status_bytes(c::SQLITE_DBSTATUS_CACHE_USED),
            charge.cache.borrow_mut(),
        );
        let before = reserved.amount();
        if bytes <= before {
            reserved.shrink(before - bytes);
        } else if !reserved.try_grow(bytes - before) {
            // SAFETY: the connection is open. SQLite frees only pages that nothing uses.
            unsafe { c::sqlite3_db_release_memory(self.raw) };
            reserved.clear();
        }
    }

    pub(super) fn status_bytes(&self, what: c_int) -> usize {
        let (mut bytes, mut highest) = (0, 0);
        // SAFETY: the connection is open, and both out-pointers are valid.
        unsafe { c::sqlite3_db_status(self.raw, what, &raw mut bytes, &raw mut highest, 0) };
        usize::try_from(bytes).unwrap_or_default()
    }
}
