//! What this node's clients have seen, for those that know nothing of bookmarks.
//!
//! For each token and database the newest state is kept that was handed out for a write. A read under the same token
//! gets that state or a later one. Of a pair that is not in here, because it never came, or came before the node
//! started or before too many others, the first read is the leader's to answer, which has everything.
//!
//! The pairs are known by a hash. Should two share one, the bookmark of one is refused for the other, whose read the
//! leader then answers.

use std::collections::HashMap;
use std::hash::BuildHasher;

use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use foldhash::fast::RandomState;
use parking_lot::{Mutex, MutexGuard};
use tidemark_protocol::{Bookmark, DatabaseId};

/// Maps with a lock each, so that databases do not wait for one another.
const SHARDS: usize = 16;
/// Pairs in one of them, of about 100 bytes. When it is full it begins anew.
const PAIRS_MAX: usize = 8192;

/// See the module.
#[derive(Default)]
pub(crate) struct Seen {
    hashed: RandomState,
    shards: [Mutex<HashMap<u64, Bookmark, RandomState>>; SHARDS],
}

/// A token and a database.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pair(u64);

impl Seen {
    pub(crate) fn pair(&self, headers: &HeaderMap, database: DatabaseId) -> Pair {
        let token = headers.get(AUTHORIZATION).map(|token| token.as_bytes());
        Pair(self.hashed.hash_one((token, database)))
    }

    pub(crate) fn get(&self, pair: Pair) -> Option<Bookmark> {
        self.shard(pair).get(&pair.0).copied()
    }

    /// Notes a state, unless a newer one is known.
    pub(crate) fn note(&self, pair: Pair, bookmark: Bookmark) {
        let mut shard = self.shard(pair);
        if shard.len() >= PAIRS_MAX && !shard.contains_key(&pair.0) {
            shard.clear();
        }
        let newest = shard.entry(pair.0).or_insert(bookmark);
        *newest = newer(*newest, bookmark);
    }

    /// Forgets a state that the database does not have.
    pub(crate) fn forget(&self, pair: Pair) {
        self.shard(pair).remove(&pair.0);
    }

    fn shard(&self, pair: Pair) -> MutexGuard<'_, HashMap<u64, Bookmark, RandomState>> {
        let shard = usize::try_from(pair.0 % SHARDS as u64).unwrap_or(0);
        // Every use leaves the map whole.
        let locked = self.shards[shard].lock();
        locked
    }
}

/// The later of two states.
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
        let seen = Seen::default();
        let mut headers = HeaderMap::new();
        let nobody = seen.pair(&headers, DatabaseId::CATALOGUE);
        headers.insert(AUTHORIZATION, "Bearer a".parse().unwrap());
        let somebody = seen.pair(&headers, DatabaseId::CATALOGUE);
        seen.note(somebody, at(2));
        seen.note(somebody, at(1));
        assert_eq!(seen.get(somebody), Some(at(2)));
        assert_eq!(seen.get(nobody), None);
        seen.forget(somebody);
        assert_eq!(seen.get(somebody), None);
    }

    #[test]
    fn there_are_never_more_pairs_than_the_bound() {
        let seen = Seen::default();
        for pair in 0..3 * (SHARDS * PAIRS_MAX) as u64 {
            seen.note(Pair(pair), at(1));
        }
        let kept: usize = (0..SHARDS as u64)
            .map(|at| seen.shard(Pair(at)).len())
            .sum();
        assert!(kept <= SHARDS * PAIRS_MAX, "{kept}");
    }
}
