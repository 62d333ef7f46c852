//! Decides when a database buffers applied pages in memory, and writes them to the WAL once it is idle.

use tidemark_protocol::LocalId;

use super::Writer;

/// A database buffers pages only after this many applies. One that opens for a few writes would gain nothing from it.
const BUSY_APPLIES: u64 = 16;

/// Counts the applies since the database was opened.
#[derive(Debug, Default)]
pub(super) struct ApplyCounter {
    count: u64,
    at_last_scan: u64,
}

impl Writer {
    pub(super) fn count_apply(&mut self) {
        self.applies.count += 1;
        // Never buffer the catalogue's pages: startup and the offline tools read its files without replaying the Raft log.
        let is_catalogue = self.database.id() == LocalId::CATALOGUE;
        if self.applies.count == BUSY_APPLIES && !is_catalogue {
            let pool = &self.context.environment.budget.dirty_page_bytes;
            self.owner.keep_dirty_pages(pool.clone());
        }
    }

    /// Writes the dirty pages if nothing was applied since the last call. Busy databases can then use the memory.
    pub(crate) fn flush_if_idle(&mut self) {
        let count = self.applies.count;
        if std::mem::replace(&mut self.applies.at_last_scan, count) == count {
            self.write_dirty_pages();
        }
    }

    pub(super) fn write_dirty_pages(&mut self) {
        if self.replaced || self.deleted {
            return;
        }
        if let Err(error) = self.owner.write_dirty_pages() {
            let database = self.database.id();
            self.context.fail(format!("database {database}: {error}"));
        }
    }
}
