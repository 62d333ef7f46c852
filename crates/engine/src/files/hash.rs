//! Page hashes, and the checksum of a whole database, which is the XOR of its page hashes.
//!
//! Each hash is seeded with the page number, so swapping two pages changes the checksum. Pages that do not exist hash to zero. So
//! does SQLite's lock-byte page at offset 1 GiB, which is never written.

use std::collections::HashMap;

use tidemark_protocol::{PAGE_SIZE, PageNo, StateChecksum, Transaction};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The page SQLite leaves alone because its lock bytes lie there.
pub const LOCK_PAGE: PageNo = PageNo(262_145);
const _: () = assert!((LOCK_PAGE.0 as usize - 1) * PAGE_SIZE == 1 << 30);

/// The hash of a page: XXH3-64 of the image with the page number as seed. Zero for the lock page.
pub fn page_hash(page: PageNo, image: &[u8; PAGE_SIZE]) -> u64 {
    if page == LOCK_PAGE {
        0
    } else {
        xxh3_64_with_seed(image, u64::from(page.0))
    }
}

/// The hashes of all pages of one state. Eight bytes per page of 4096.
#[derive(Clone, Debug, Default)]
pub(crate) struct PageHashes {
    hashes: Vec<u64>,
    checksum: StateChecksum,
    /// One bit for each page that was set since [`PageHashes::take_changed`].
    changed: Vec<u64>,
}

impl PageHashes {
    /// Wraps the page hashes of a state, page 1 first.
    pub(crate) fn of(hashes: Vec<u64>) -> Self {
        Self {
            checksum: StateChecksum::of(&hashes),
            hashes,
            changed: Vec::new(),
        }
    }

    /// Returns an empty table with capacity for `page_count` hashes.
    pub(crate) fn with_page_capacity(page_count: u32) -> Self {
        Self::of(Vec::with_capacity(with_spare(page_count as usize)))
    }

    /// Adds the hash of the page after the last.
    pub(crate) fn push(&mut self, hash: u64) {
        self.hashes.push(hash);
        self.checksum.0 ^= hash;
    }

    /// Returns the hashes in page order, page 1 first.
    pub(crate) fn as_slice(&self) -> &[u64] {
        &self.hashes
    }

    pub(crate) fn page_count(&self) -> u32 {
        u32::try_from(self.hashes.len()).expect("page numbers are 32 bits wide")
    }

    pub(crate) fn checksum(&self) -> StateChecksum {
        self.checksum
    }

    /// Returns the hash of a page, or zero if there is none.
    pub(crate) fn get(&self, page: PageNo) -> u64 {
        self.hashes.get(index(page)).copied().unwrap_or(0)
    }

    /// Cuts pages off, or adds pages without a hash.
    pub(crate) fn resize(&mut self, page_count: u32) {
        let count = page_count as usize;
        for hash in self.hashes.get(count..).unwrap_or_default() {
            self.checksum.0 ^= hash;
        }
        if count > self.hashes.capacity() {
            self.hashes
                .reserve_exact(with_spare(count) - self.hashes.len());
        }
        self.hashes.resize(count, 0);
    }

    /// Sets the hash of a page that exists.
    pub(crate) fn set(&mut self, page: PageNo, hash: u64) {
        let Some(slot) = self.hashes.get_mut(index(page)) else {
            return;
        };
        self.checksum.0 ^= std::mem::replace(slot, hash) ^ hash;
        let word = (page.0 / u64::BITS) as usize;
        if word >= self.changed.len() {
            self.changed.resize(word + 1, 0);
        }
        self.changed[word] |= 1 << (page.0 % u64::BITS);
    }

    /// Returns the pages that were set since the last call, in order. Some may have been cut off since.
    pub(crate) fn take_changed(&mut self) -> impl Iterator<Item = PageNo> + use<> {
        let words = std::mem::take(&mut self.changed).into_iter().zip(0..);
        words
            .filter(|(bits, _)| *bits != 0)
            .flat_map(|(bits, word)| {
                let set = (0..u64::BITS).filter(move |bit| (bits >> bit) & 1 == 1);
                set.map(move |bit| PageNo(word * u64::BITS + bit))
            })
    }

    /// Applies one transaction's changes.
    #[cfg(test)]
    fn advance(&mut self, change: &Change) {
        self.resize(change.pages_after);
        for (page, hash) in &change.pages {
            self.set(*page, *hash);
        }
    }
}

/// The hashes of the pages that one transaction wrote, and the new page count.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    pub(crate) pages: Vec<(PageNo, u64)>,
    pub(crate) pages_after: u32,
}

impl Change {
    pub(crate) fn new<'a>(
        pages: impl Iterator<Item = (PageNo, &'a [u8; PAGE_SIZE])>,
        pages_after: u32,
    ) -> Self {
        let pages = pages
            .map(|(page, image)| (page, page_hash(page, image)))
            .collect();
        Self { pages, pages_after }
    }

    pub(crate) fn of(transaction: &Transaction) -> Self {
        Self::new(transaction.pages(), transaction.header().pages_after)
    }
}

/// The page hashes after some further transactions, stored as the differences from a base [`PageHashes`].
#[derive(Clone, Debug)]
pub(crate) struct TipHashes {
    changed: HashMap<PageNo, u64>,
    page_count: u32,
    checksum: StateChecksum,
}

impl TipHashes {
    /// Starts equal to `base`.
    pub(crate) fn of(base: &PageHashes) -> Self {
        let (page_count, checksum) = (base.page_count(), base.checksum());
        Self {
            changed: HashMap::new(),
            page_count,
            checksum,
        }
    }

    pub(crate) fn page_count(&self) -> u32 {
        self.page_count
    }

    pub(crate) fn checksum(&self) -> StateChecksum {
        self.checksum
    }

    /// Returns the hash of a page, or zero if the page does not exist.
    pub(crate) fn get(&self, base: &PageHashes, page: PageNo) -> u64 {
        self.changed
            .get(&page)
            .copied()
            .unwrap_or_else(|| base.get(page))
    }

    /// Applies one more transaction's changes.
    pub(crate) fn advance(&mut self, base: &PageHashes, change: &Change) {
        // Pages cut off count as zero from now on, also if the database grows again later.
        for page in (change.pages_after + 1..=self.page_count).map(PageNo) {
            self.checksum.0 ^= self.get(base, page);
            self.changed.insert(page, 0);
        }
        self.page_count = change.pages_after;
        for (page, hash) in &change.pages {
            self.checksum.0 ^= self.get(base, *page) ^ hash;
            self.changed.insert(*page, *hash);
        }
    }

    /// Returns the state after applying `changes` to `base`.
    pub(crate) fn after<'a>(
        base: &PageHashes,
        changes: impl IntoIterator<Item = &'a Change>,
    ) -> Self {
        let mut ahead = Self::of(base);
        for change in changes {
            ahead.advance(base, change);
        }
        ahead
    }

    /// Pages that differ from the base, or once did.
    pub(crate) fn changed_count(&self) -> usize {
        self.changed.len()
    }

    pub(crate) fn shrink(&mut self) {
        self.changed.shrink_to_fit();
    }

    /// Drops the differences. Call it when the base has caught up.
    pub(crate) fn clear(&mut self) {
        self.changed.clear();
    }
}

/// Returns a capacity with a little room to grow, where a `Vec` would double it.
fn with_spare(count: usize) -> usize {
    count + count / 16
}

fn index(page: PageNo) -> usize {
    // Page 0 does not exist and must not alias page 1.
    (page.0 as usize).wrapping_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(pages: &[(u32, u8)], pages_after: u32) -> Change {
        let images: Vec<(PageNo, [u8; PAGE_SIZE])> = pages
            .iter()
            .map(|&(page, fill)| (PageNo(page), [fill; PAGE_SIZE]))
            .collect();
        Change::new(
            images.iter().map(|(page, image)| (*page, image)),
            pages_after,
        )
    }

    #[test]
    fn swapped_pages_do_not_cancel_out() {
        let mut one = PageHashes::default();
        one.advance(&change(&[(1, 1), (2, 2)], 2));
        let mut other = PageHashes::default();
        other.advance(&change(&[(1, 2), (2, 1)], 2));
        assert_ne!(one.checksum(), other.checksum());
    }

    #[test]
    fn the_lock_page_counts_as_nothing() {
        assert_eq!(page_hash(LOCK_PAGE, &[7; PAGE_SIZE]), 0);
        assert_ne!(page_hash(PageNo(1), &[7; PAGE_SIZE]), 0);
    }

    /// A page changes A, B, A while the first change is acknowledged, and truncated pages reappear. The incremental hashes of the
    /// uncommitted state must always equal a full recomputation.
    #[test]
    fn the_tip_agrees_with_the_whole_at_every_step() {
        let changes = [
            change(&[(1, 1), (2, 2), (3, 3), (4, 4)], 4),
            change(&[(2, 9)], 4),
            change(&[(1, 5)], 2), // shrinks
            change(&[(2, 2)], 2),
            change(&[(3, 6), (4, 4)], 4), // grows again
            change(&[(2, 9), (3, 3)], 4),
        ];
        for acknowledged in 0..=changes.len() {
            let mut base = PageHashes::default();
            changes[..acknowledged]
                .iter()
                .for_each(|change| base.advance(change));
            let mut ahead = TipHashes::of(&PageHashes::default());
            // The first `acknowledged` changes also reach the base hashes, each after it has reached `ahead`.
            let mut moving = PageHashes::default();
            for (index, change) in changes.iter().enumerate() {
                ahead.advance(&moving, change);
                if index < acknowledged {
                    moving.advance(change);
                }
            }
            let mut whole = base.clone();
            changes[acknowledged..]
                .iter()
                .for_each(|change| whole.advance(change));
            assert_eq!(
                ahead.checksum(),
                whole.checksum(),
                "{acknowledged} acknowledged"
            );
            let again = TipHashes::after(&base, &changes[acknowledged..]);
            assert_eq!(again.checksum(), whole.checksum());
            assert_eq!(again.page_count(), whole.page_count());
        }
    }
}
