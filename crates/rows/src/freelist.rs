//! Follows SQLite's list of free pages.

use std::borrow::Borrow;

use tidemark_protocol::PAGE_SIZE;

use crate::pages::u32_at;

/// The offset in page 1 of the pointer to the first trunk page.
const FREELIST_AT: usize = 32;

/// Calls `visit` with each free page, and the number of its first bytes that the list uses. A list
/// that has a cycle ends once it has named more pages than the database has.
pub fn visit_free_pages<I: Borrow<[u8; PAGE_SIZE]>, E>(
    page_count: u32,
    mut read: impl FnMut(u32) -> Result<I, E>,
    mut visit: impl FnMut(u32, usize) -> Result<(), E>,
) -> Result<(), E> {
    let (mut trunk, mut count) = (u32_at(read(1)?.borrow(), FREELIST_AT), 0);
    while trunk != 0 && count <= page_count as usize {
        let image = read(trunk)?;
        // A trunk that counts more leaves than fit names the invalid page 0.
        let leaves = (u32_at(image.borrow(), 4) as usize).min(PAGE_SIZE / 4);
        visit(trunk, (8 + 4 * leaves).min(PAGE_SIZE))?;
        (0..leaves).try_for_each(|leaf| visit(u32_at(image.borrow(), 8 + 4 * leaf), 0))?;
        (trunk, count) = (u32_at(image.borrow(), 0), count + 1 + leaves);
    }
    Ok(())
}
