//! SQLite's WAL index (normally the `-shm` file), kept on the heap and shared by all connections of a database.
//!
//! The index takes at least 32 KiB, but is nearly all zeros for a short WAL. To save memory, only its non-zero words are kept while
//! no connection uses it. The next connection expands it again, and so need not run WAL recovery.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// An unused index is compacted only if it has at most this many non-zero words.
const PACKED_WORDS_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct WalIndex {
    regions: Vec<Box<[AtomicU64]>>,
    /// The compact form of an unused index: the offset and value of each non-zero word of its one region.
    packed: Vec<(usize, u64)>,
    connections: usize,
}

impl WalIndex {
    /// Notes that a connection begins to use the index.
    pub(crate) fn map(&mut self) {
        self.connections += 1;
    }

    /// Returns a region. It begins as zeros, and stays in place until all connections have called [`Self::unmap`].
    pub(crate) fn region(&mut self, number: usize, bytes: usize) -> *const AtomicU64 {
        while self.regions.len() <= number {
            let region = (0..bytes.div_ceil(8)).map(|_| AtomicU64::new(0));
            self.regions.push(region.collect());
        }
        for (place, word) in std::mem::take(&mut self.packed) {
            self.regions[0][place].store(word, Relaxed);
        }
        self.regions[number].as_ptr()
    }

    pub(crate) fn unmap(&mut self) {
        self.connections -= 1;
        let (0, [only]) = (self.connections, &mut self.regions[..]) else {
            return;
        };
        let words = only.iter_mut().map(|word| *word.get_mut()).enumerate();
        let packed = Vec::from_iter(words.filter(|(_, word)| *word != 0));
        if packed.len() <= PACKED_WORDS_MAX {
            self.packed = packed;
            self.regions.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: usize = 32 << 10;

    fn words(index: &WalIndex) -> Vec<u64> {
        Vec::from_iter(index.regions.iter().flatten().map(|it| it.load(Relaxed)))
    }

    #[test]
    fn the_next_connection_finds_every_word_and_only_an_unused_short_index_is_packed() {
        for (regions, step, is_packed) in [(1, 100, true), (1, 1, false), (2, 100, false)] {
            let mut index = WalIndex::default();
            index.map();
            index.map();
            index.region(regions - 1, BYTES);
            let all = index.regions.iter().flatten().zip(1..).step_by(step);
            all.for_each(|(word, value)| word.store(value, Relaxed));
            let written = words(&index);
            index.unmap();
            assert_eq!(words(&index), written);
            index.unmap();
            assert_eq!(index.regions.is_empty(), is_packed);
            index.map();
            index.region(0, BYTES);
            assert_eq!(words(&index), written);
        }
    }
}
