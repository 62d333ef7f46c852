//! Computes which pages count as changed by a batch of transactions. Cached query results that read such a page are invalidated.
//!
//! * Every result depends on page 1, which represents the schema. A change to only its header counters is ignored.
//! * For a written interior page of a rowid table, only the old children whose page number or key range changed count, because
//!   searches into the other children are unaffected. An index's interior page counts itself, because a search may end in it.
//!   Interior pages cannot be ignored: an append or a truncation may leave the old leaf unwritten.
//! * Every version of a page in the batch is compared, because a client may request the state between two transactions.
//!
//! A free page may be mistaken for an interior page, which only causes needless reruns.

use std::collections::HashSet;
use std::ops::Range;

use tidemark_engine::Batch;
use tidemark_protocol::{FILE_HEADER_BYTES, PAGE_SIZE, PageNo};

/// A pseudo-page that every batch counts as written, for answers that any write invalidates.
pub(super) const ANY: PageNo = PageNo(0);
/// Every answer depends on this page.
pub(super) const SCHEMA: PageNo = PageNo(1);

const SCHEMA_VERSION: Range<usize> = 40..44;
/// The first byte of an interior page of a rowid table.
const TABLE_INTERIOR: u8 = 5;
/// From this page count on, an overflow page can also begin with the byte `TABLE_INTERIOR`.
const AMBIGUOUS_PAGES: u32 = (TABLE_INTERIOR as u32) << 24;

type Page = [u8; PAGE_SIZE];

pub(super) fn pages(batch: &Batch) -> Vec<PageNo> {
    // Invalidate everything rather than read old pages from disk, because this call blocks the owner connection.
    if batch.pins_snapshot() {
        return vec![SCHEMA];
    }
    let count = batch.base_page_count();
    let sizes = batch
        .transactions()
        .iter()
        .map(|it| it.header().pages_after);
    let smallest = sizes.fold(count, u32::min);
    let mut pages = vec![ANY];
    pages.extend((smallest..count).map(|before| PageNo(before + 1)));
    let mut old = [0; PAGE_SIZE];
    let written = batch.transactions().iter().flat_map(|it| it.pages());
    for (page, new) in written.filter(|(page, _)| page.0 <= smallest) {
        let may_narrow = page == SCHEMA || (new[0] == TABLE_INTERIOR && count < AMBIGUOUS_PAGES);
        if !may_narrow || !matches!(batch.old_page(page, &mut old), Ok(true)) {
            pages.push(page);
        } else if page == SCHEMA {
            if old[SCHEMA_VERSION] != new[SCHEMA_VERSION]
                || old[FILE_HEADER_BYTES..] != new[FILE_HEADER_BYTES..]
            {
                return vec![SCHEMA];
            }
        } else {
            pages.extend(changed_children(&old, new).unwrap_or_else(|| vec![page]));
        }
    }
    pages
}

fn changed_children(old: &Page, new: &Page) -> Option<Vec<PageNo>> {
    #[cfg(test)]
    if super::tests::Sabotage::LeavesAlone.is_on() {
        return children(old).map(|_| Vec::new());
    }
    let (old, new) = (children(old)?, children(new)?);
    let equal = old
        .iter()
        .zip(&new)
        .take_while(|(old, new)| old == new)
        .count();
    let kept: HashSet<_> = new[equal..].iter().collect();
    let changed = old[equal..].iter().filter(|child| !kept.contains(child));
    Some(changed.map(|child| child.page).collect())
}

/// A child, and the encoded keys on both sides of it. At the edges of its parent a key is empty.
#[derive(PartialEq, Eq, Hash)]
struct Child<'a> {
    above: &'a [u8],
    page: PageNo,
    up_to: &'a [u8],
}

/// Returns `None` unless this is an interior page of a rowid table.
fn children(image: &Page) -> Option<Vec<Child<'_>>> {
    if image[0] != TABLE_INTERIOR {
        return None;
    }
    let short = |at: usize| {
        Some(usize::from(u16::from_be_bytes(
            *image.get(at..)?.first_chunk()?,
        )))
    };
    let number = |at: usize| Some(PageNo(u32::from_be_bytes(*image.get(at..)?.first_chunk()?)));
    let mut children = Vec::new();
    let mut above = &[][..];
    for index in 0..short(3)? {
        let cell = short(12 + 2 * index)?;
        let (page, key) = (number(cell)?, image.get(cell + 4..)?);
        let continued = key.iter().take(8).take_while(|byte| **byte >= 0x80).count();
        let up_to = key.get(..=continued)?;
        children.push(Child { above, page, up_to });
        above = up_to;
    }
    let (page, up_to) = (number(8)?, &[][..]);
    children.push(Child { above, page, up_to });
    Some(children)
}
