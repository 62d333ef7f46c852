//! An ordered map for tables that have a row for each database.
//!
//! A hash table takes up to 2.3 times the size of its entries, stalls while it grows, and is copied whole by a clone. This map keeps its
//! entries in sorted chunks with hardly any spare room. Clones share their chunks, and a change copies only the chunk that it touches.
//! So a clone is a cheap snapshot, which another thread can walk without a lock.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;

/// A chunk with more entries is split.
const CHUNK_MAX: usize = 256;
/// A full chunk gets room for this many more entries.
const GROWTH: usize = 16;

#[derive(Clone)]
struct Chunk<K, V> {
    /// No key of this chunk is lower, and all keys of earlier chunks are. The first chunk also takes lower keys.
    start: K,
    entries: Arc<Vec<(K, V)>>,
}

/// An ordered map that takes little more memory than its entries. The methods behave like those of a `BTreeMap`.
#[derive(Clone)]
pub struct CompactMap<K, V> {
    /// None of them is empty.
    chunks: Vec<Chunk<K, V>>,
    len: usize,
}

impl<K, V> CompactMap<K, V> {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the map has no entries.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the entries in the order of their keys.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.iter_from(0)
    }

    /// Returns the entries without the first `skipped`, which it does not visit.
    pub fn iter_from(&self, skipped: usize) -> impl Iterator<Item = (&K, &V)> {
        let entries = self.chunks.iter().flat_map(|chunk| chunk.entries.iter());
        entries.skip(skipped).map(|(key, value)| (key, value))
    }

    /// Returns the keys in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// Returns the values in the order of their keys.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

impl<K: Ord + Clone, V: Clone> CompactMap<K, V> {
    /// Returns the chunk in which a key belongs, and the key's place in it: `Ok` if it is there.
    fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(usize, Result<usize, usize>)>
    where
        K: Borrow<Q>,
    {
        let later = self.chunks.get(1..)?;
        let chunk = later.partition_point(|chunk| chunk.start.borrow() <= key);
        let entries = &self.chunks[chunk].entries;
        Some((chunk, entries.binary_search_by(|it| it.0.borrow().cmp(key))))
    }

    /// Returns the stored key that equals `key`, and its value.
    pub fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let (chunk, at) = self.find(key)?;
        let (key, value) = &self.chunks[chunk].entries[at.ok()?];
        Some((key, value))
    }

    /// Returns the value of a key.
    pub fn get(&self, key: &K) -> Option<&V> {
        self.get_key_value(key).map(|(_, value)| value)
    }

    /// Whether the map has this key.
    pub fn contains_key(&self, key: &K) -> bool {
        self.get(key).is_some()
    }

    /// Counts the keys up to and including `key`. With [`Self::iter_from`], that gives the entries after it.
    pub fn count_through<Q: Ord + ?Sized>(&self, key: &Q) -> usize
    where
        K: Borrow<Q>,
    {
        self.find(key).map_or(0, |(chunk, at)| {
            let earlier = self.chunks[..chunk].iter().map(|it| it.entries.len());
            earlier.sum::<usize>() + at.map_or_else(|at| at, |at| at + 1)
        })
    }

    /// Sets the value of a key, and returns the old one. An equal key is replaced too.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let Some((chunk, at)) = self.find(&key) else {
            *self = Self::from_iter([(key, value)]);
            return None;
        };
        let entries = Arc::make_mut(&mut self.chunks[chunk].entries);
        let at = match at {
            Ok(at) => return Some(std::mem::replace(&mut entries[at], (key, value)).1),
            Err(at) => at,
        };
        if entries.len() == entries.capacity() {
            entries.reserve_exact(GROWTH);
        }
        entries.insert(at, (key, value));
        self.len += 1;
        if entries.len() > CHUNK_MAX {
            let upper = Chunk::new(entries.split_off(CHUNK_MAX / 2));
            entries.shrink_to_fit();
            self.chunks.insert(chunk + 1, upper);
        }
        None
    }

    /// Removes a key, and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (chunk, Ok(at)) = self.find(key)? else {
            return None;
        };
        let entries = Arc::make_mut(&mut self.chunks[chunk].entries);
        let (_, value) = entries.remove(at);
        self.len -= 1;
        if entries.is_empty() {
            self.chunks.remove(chunk);
        } else if entries.capacity() > entries.len() + 2 * GROWTH {
            entries.shrink_to_fit();
        }
        Some(value)
    }
}

impl<K: Clone, V> Chunk<K, V> {
    fn new(entries: Vec<(K, V)>) -> Self {
        Self {
            start: entries[0].0.clone(),
            entries: Arc::new(entries),
        }
    }
}

impl<K, V> Default for CompactMap<K, V> {
    fn default() -> Self {
        Self {
            chunks: Vec::new(),
            len: 0,
        }
    }
}

/// Of several entries with the same key, one is kept.
impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for CompactMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut entries = Vec::from_iter(entries);
        entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        entries.dedup_by(|a, b| a.0 == b.0);
        let chunks = entries.chunks(CHUNK_MAX).map(|it| Chunk::new(it.to_vec()));
        Self {
            chunks: chunks.collect(),
            len: entries.len(),
        }
    }
}

impl<K: PartialEq, V: PartialEq> PartialEq for CompactMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Eq, V: Eq> Eq for CompactMap<K, V> {}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for CompactMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// Runs of neighbouring keys fill, split and empty whole chunks.
        #[test]
        fn behaves_like_a_b_tree_and_its_clones_do_not_change(
            first in prop::collection::btree_map(0..2000_u32, any::<u8>(), 0..700),
            runs in prop::collection::vec((0..2000_u32, 1..600_u32, any::<Option<u8>>()), 1..20),
        ) {
            let (mut map, mut model) = (CompactMap::from_iter(first.clone()), first);
            for (start, count, value) in runs {
                let before = (map.clone(), model.clone());
                for key in (start..start + count).rev() {
                    match value {
                        Some(value) => prop_assert_eq!(map.insert(key, value), model.insert(key, value)),
                        None => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                    }
                }
                prop_assert!(before.0.iter().eq(&before.1) && map.iter().eq(&model));
                prop_assert_eq!(map.len(), model.len());
                prop_assert!((0..2600).all(|key| map.get(&key) == model.get(&key)));
                for key in [start, start / 2, start + count] {
                    prop_assert!(map.iter_from(map.count_through(&key)).eq(model.range(key + 1..)));
                }
                let spare = |it: &Chunk<_, _>| it.entries.capacity() - it.entries.len();
                prop_assert!(map.chunks.iter().all(|it| spare(it) <= 2 * GROWTH));
            }
        }
    }
}
