//! Faults that a test can switch on in this crate, to see that the checker notices them.
//!
//! Each fault is off until a test turns its fail point on. Other builds have no fail points.

use fail::fail_point;
use tidemark_protocol::{PAGE_SIZE, PageNo};

use crate::error::EngineError;
use crate::files::page_files::PageFiles;
use crate::files::wal_format::WalEnd;

/// Whether to inject a fault that drops the last transaction of each applied batch.
pub(crate) fn loses_transaction() -> bool {
    fail_point!("sabotage::transaction", |_| true);
    false
}

/// Whether to inject a fault that writes stale pages to the WAL, and disables the hash checks that would detect it.
pub(crate) fn keeps_old_pages() -> bool {
    fail_point!("sabotage::frames", |_| true);
    false
}

/// Injects a fault: commits the pages with their old content, so that readers see stale data at the new position.
pub(crate) fn write_old_pages(
    files: &PageFiles,
    end: WalEnd,
    pages: &[(PageNo, &[u8; PAGE_SIZE])],
    pages_after: u32,
) -> Result<WalEnd, EngineError> {
    let mut images = vec![[0; PAGE_SIZE]; pages.len()];
    for ((page, _), image) in pages.iter().zip(&mut images) {
        files.read_newest(*page, image)?;
    }
    let numbers = pages.iter().map(|(page, _)| *page);
    let same: Vec<_> = numbers.zip(&images).collect();
    files.append(end, &same, pages_after)
}

/// Whether to inject a fault that lets a shared connection keep the pages of the database that used it before.
pub(crate) fn keeps_cached_pages() -> bool {
    fail_point!("sabotage::pool_pages", |_| true);
    false
}

/// Whether to inject a fault that tells schemas apart only by their version.
pub(crate) fn ignores_schema_rows() -> bool {
    fail_point!("sabotage::pool_schema", |_| true);
    false
}

/// Whether to inject a fault that lets the writer keep its schema after its pages were refused, discarded, applied or restored.
pub(crate) fn keeps_writer_schema() -> bool {
    fail_point!("sabotage::writer_schema", |_| true);
    false
}

/// Whether to inject a fault that keeps the schema and the cached statements after a rollback, or a return to a savepoint.
pub(crate) fn keeps_schema_after_rollback() -> bool {
    fail_point!("sabotage::rollback_schema", |_| true);
    false
}

/// Whether to inject a fault that keeps the cached statements when a client's setting changes how they are compiled.
pub(crate) fn keeps_statements_after_setting() -> bool {
    fail_point!("sabotage::setting_statements", |_| true);
    false
}

/// Whether to inject a fault that lets readers notice another schema only by its version.
pub(crate) fn keeps_reader_schema() -> bool {
    fail_point!("sabotage::reader_schema", |_| true);
    false
}

/// Whether an injected fault leaves it to SQLite to notice another schema. It does not for an `EXPLAIN`, a description or some errors,
/// so those statements are compiled again. Otherwise they would give the fault away at once.
pub(crate) fn trusts_schema_version() -> bool {
    keeps_writer_schema() || keeps_reader_schema()
}

/// Whether to inject a fault that lets the writer keep its schema after it has committed other statistics.
pub(crate) fn keeps_writer_statistics() -> bool {
    fail_point!("sabotage::writer_statistics", |_| true);
    false
}

/// Whether to inject a fault that lets a token which is limited to tables read any table in a statement that also opens another.
pub(crate) fn checks_one_table() -> bool {
    fail_point!("sabotage::table_rights", |_| true);
    false
}
