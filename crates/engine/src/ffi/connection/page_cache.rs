//! Charges the memory of idle connections, mainly their page caches, to the node's memory budget.
//!
//! Most caches are small, but a node may have thousands. While a statement runs, cache growth is charged to the statement. When the
//! transaction ends, the cache is kept if the budget has room for it, and emptied otherwise.

use std::ffi::c_int;

use tidemark_host::budget::{Budget, Pool, Reservation};
use tidemark_libsql as c;

use super::Connection;
use crate::ffi::Code;

/// The memory of a connection with a small schema and a few statements.
const CONNECTION_BYTES: usize = 64 << 10;
/// A connection whose parsed schema is at most this large is never closed to free schema memory.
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
        let grow = |memory: &mut Reservation| match self.is_shared() {
            true => memory.try_grow(CONNECTION_BYTES),
            false => {
                Self::has_room_for_private(&charge.budget) && memory.try_grow(CONNECTION_BYTES)
            }
        };
        (own <= SMALL_SCHEMA_BYTES_MAX || others() <= all.size())
            && (memory.amount() > 0 || grow(&mut memory))
    }

    /// Whether one more private connection may stay open. A part of the memory is left for shared ones, which serve more databases.
    pub(crate) fn has_room_for_private(budget: &Budget) -> bool {
        let pool = &budget.sql_connection_bytes;
        pool.used() + CONNECTION_BYTES <= pool.size() - pool.size() / 32
    }

    /// Charges the page cache to the budget, or empties it if there is no room. Call when a transaction ends or goes idle.
    pub(crate) fn reserve_or_empty_cache(&self) {
        if self.context.has_compiled.get() {
            self.measure_schema();
        }
        let Some(charge) = &self.charge else {
            return;
        };
        let (bytes, mut reserved) = (self.cache_bytes(), charge.cache.borrow_mut());
        let before = reserved.amount();
        if bytes <= before {
            reserved.shrink(before - bytes);
        } else if !reserved.try_grow(bytes - before) {
            // SAFETY: the connection is open. SQLite frees only pages that nothing uses.
            unsafe { c::sqlite3_db_release_memory(self.raw) };
            reserved.clear();
        }
    }

    /// Returns the memory that the page cache takes now.
    pub(crate) fn cache_bytes(&self) -> usize {
        self.status_bytes(c::SQLITE_DBSTATUS_CACHE_USED)
    }

    /// Returns the pool to which the page cache is charged, if any.
    pub(crate) fn cache_pool(&self) -> Option<&Pool> {
        Some(&self.charge.as_ref()?.budget.page_cache_bytes)
    }

    /// Passes the changed pages of the open transaction to the WAL, except page 1 and those in use.
    pub(crate) fn flush_cache(&self) -> Result<(), Code> {
        // SAFETY: the connection is open.
        Code::check(unsafe { c::sqlite3_db_cacheflush(self.raw) })
    }

    pub(super) fn status_bytes(&self, what: c_int) -> usize {
        let (mut bytes, mut highest) = (0, 0);
        // SAFETY: the connection is open, and both out-pointers are valid.
        unsafe { c::sqlite3_db_status(self.raw, what, &raw mut bytes, &raw mut highest, 0) };
        usize::try_from(bytes).unwrap_or_default()
    }
}
