//! Reserves the pages that a connection keeps between its transactions from the node's budget.
//!
//! Each cache is small, but a node may have thousands. While a statement runs, what its cache gains counts as the statement's
//! memory. Afterwards the connection keeps it only if the pool has room. Otherwise the next transaction reads its pages again,
//! usually from the kernel's cache.

use std::ffi::c_int;

use libsql_ffi as c;

use super::Connection;

impl Connection {
    /// To be called when a transaction has ended, or waits for its client.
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
        // SAFETY: the connection is open, and both places are ours.
        unsafe { c::sqlite3_db_status(self.raw, what, &raw mut bytes, &raw mut highest, 0) };
        usize::try_from(bytes).unwrap_or_default()
    }
}
