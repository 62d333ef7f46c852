//! Faults that a test can switch on in this crate, to see that the checker notices them.
//!
//! Each fault is off until a test turns its fail point on. Other builds have no fail points.

use fail::fail_point;
use tidemark_protocol::{PAGE_SIZE, PageNo};

use crate::ffi::{Code, InnerWal};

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
    inner: &mut InnerWal,
    pages: &[(PageNo, &[u8; PAGE_SIZE])],
    pages_after: u32,
) -> Result<(), Code> {
    let mut images = vec![[0; PAGE_SIZE]; pages.len()];
    for ((page, _), image) in pages.iter().zip(&mut images) {
        inner.read_page(*page, image)?;
    }
    let numbers = pages.iter().map(|(page, _)| *page);
    let same: Vec<_> = numbers.zip(&images).collect();
    inner.write_commit(&same, pages_after)
}
