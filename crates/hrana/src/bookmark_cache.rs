//! Gives read-your-writes to clients that know nothing of bookmarks.
//!
//! For each token and database, the cache keeps the newest bookmark that a write returned. A read under the same token
//! gets that state or a later one. If there is no entry, because the client is new, the node restarted or the entry was
//! evicted, the leader answers the first read.
//!
//! Keys are hashes. A collision is harmless: another database's bookmark fails verification, and the read goes to the leader.

use std::collections::HashMap;
use std::hash::BuildHasher;

use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use foldhash::fast::RandomState;
use parking_lot::{Mutex, MutexGuard};
use tidemark_protocol::Bookmark;

/// Each shard has its own lock, so that databases do not wait for one another.
const SHARDS: usize = 16;
/// The maximum number of entries per shard, about 100 bytes each. A full shard is cleared.
const ENTRIES_MAX: usize = 8192;

/// The newest bookmark of each token and database.
#[derive(Default)]
pub(crate) struct BookmarkCache {
    hasher: RandomState,
    shards: [Mutex<HashMap<u64, Bookmark, RandomState>>; SHARDS],
}

/// The hash of a token and a database.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CacheKey(u64);

impl BookmarkCache {
    /// Builds a key from the token and the database's tag, a short id that any node can read from a bookmark.
    pub(crate) fn key(&self, headers: &HeaderMap, tag: u32) -> CacheKey {
        let token = headers.get(AUTHORIZATION).map(|token| token.as_bytes());
        CacheKey(self.hasher.hash_one((token, tag)))
    }

    pub(crate) fn get(&self, key: CacheKey) -> Option<Bookmark> {
        self.shard(key).get(&key.0).copied()
    }

    /// Caches a bookmark, unless a newer one is cached.
    pub(crate) fn note(&self, key: CacheKey, bookmark: Bookmark) {
        let mut shard = self.shard(key);
        if shard.len() >= ENTRIES_MAX && !shard.contains_key(&key.0) {
            shard.clear();
        }
        let newest = shard.entry(key.0).or_insert(bookmark);
        *newest = newer(*newest, bookmark);
    }

    /// Evicts a bookmark that turned out to be invalid for the database.
    pub(crate) fn forget(&self, key: CacheKey) {
        self.shard(key).remove(&key.0);
    }

    fn shard(&self, key: CacheKey) -> MutexGuard<'_, HashMap<u64, Bookmark, RandomState>> {
        let shard = usize::try_from(key.0 % SHARDS as u64).unwrap_or(0);
        self.shards[shard].lock()
    }
}

/// Returns the later of two states.
pub(crate) fn newer(one: Bookmark, other: Bookmark) -> Bookmark {
    match one.claimed().reached(&other.claimed()) {
        true => one,
        false => other,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn at(seq: u32) -> Bookmark {
        let text = format!("00000001-00000000-{seq:08x}-{}", "0".repeat(32));
        text.parse().unwrap()
    }

    #[test]
    fn the_newest_state_of_each_pair_is_kept() {
        let cache = BookmarkCache::default();
        let mut headers = HeaderMap::new();
        let nobody = cache.key(&headers, 0);
        headers.insert(AUTHORIZATION, "Bearer a".parse().unwrap());
        let somebody = cache.key(&headers, 0);
        cache.note(somebody, at(2));
        cache.note(somebody, at(1));
        assert_eq!(cache.get(somebody), Some(at(2)));
        assert_eq!(cache.get(nobody), None);
        cache.forget(somebody);
        assert_eq!(cache.get(somebody), None);
    }

    #[test]
    fn there_are_never_more_pairs_than_the_bound() {
        let cache = BookmarkCache::default();
        for key in 0..3 * (SHARDS * ENTRIES_MAX) as u64 {
            cache.note(CacheKey(key), at(1));
        }
        let kept: usize = (0..SHARDS as u64)
            .map(|at| cache.shard(CacheKey(at)).len())
            .sum();
        assert!(kept <= SHARDS * ENTRIES_MAX, "{kept}");
    }
}
