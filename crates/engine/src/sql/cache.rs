//! The cache of prepared statements.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

use xxhash_rust::xxh3::xxh3_64;

use crate::ffi::Prepared;

/// Prepared statements by text, least recently used first out.
#[derive(Debug)]
pub(super) struct StatementCache {
    /// Keyed by the hash of the SQL. On a collision, the newer statement replaces the older.
    statements: HashMap<u64, Cached, BuildHasherDefault<IdentityHasher>>,
    capacity: usize,
    clock: u64,
}

/// A cached statement; absent while it runs.
#[derive(Debug)]
struct Cached {
    text: Box<str>,
    prepared: Option<Prepared>,
    last_used: u64,
}

impl StatementCache {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            statements: HashMap::default(),
            capacity,
            clock: 0,
        }
    }

    pub(super) fn clear(&mut self) {
        self.statements.clear();
    }

    pub(super) fn take(&mut self, sql: &str) -> Option<Prepared> {
        let cached = self.statements.get_mut(&hash(sql))?;
        cached.prepared.take_if(|_| *cached.text == *sql)
    }

    pub(super) fn put(&mut self, sql: &str, prepared: Prepared) {
        self.clock += 1;
        let last_used = self.clock;
        let hash = hash(sql);
        if let Some(cached) = self.statements.get_mut(&hash) {
            if *cached.text != *sql {
                cached.text = sql.into();
            }
            cached.prepared = Some(prepared);
            cached.last_used = last_used;
            return;
        }
        if self.capacity == 0 {
            return;
        }
        if self.statements.len() >= self.capacity {
            let oldest = self
                .statements
                .iter()
                .min_by_key(|(_, cached)| cached.last_used);
            if let Some(oldest) = oldest.map(|(hash, _)| *hash) {
                self.statements.remove(&oldest);
            }
        }
        self.statements.insert(
            hash,
            Cached {
                text: sql.into(),
                prepared: Some(prepared),
                last_used,
            },
        );
    }
}

fn hash(sql: &str) -> u64 {
    xxh3_64(sql.as_bytes())
}

/// An identity hasher, for keys that are hashes already.
#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("keys are u64");
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}
