//! Tells which requests write, so that they need not be tried on a read-only connection first.
//!
//! This is only a shortcut to the writer, which can run reads too.

use std::collections::HashSet;
use std::hash::BuildHasher;

use foldhash::fast::RandomState;
use parking_lot::Mutex;
use tidemark_protocol::Statement;
use tidemark_protocol::sql::{begins_with_write, only_reads};

/// The most statements that one database remembers.
const STATEMENTS_MAX: usize = 1024;

/// The hashes of a database's statements that were found to write.
#[derive(Debug, Default)]
pub(crate) struct KnownWrites(Mutex<HashSet<u64, RandomState>>);

impl KnownWrites {
    pub(crate) fn has_any(&self, statements: &[Statement]) -> bool {
        let known = self.0.lock();
        !known.is_empty()
            && statements
                .iter()
                .any(|statement| known.contains(&known.hasher().hash_one(&statement.sql)))
    }

    /// Notes that a request writes. Of several statements, it remembers the first whose verb says so.
    pub(crate) fn note(&self, statements: &[Statement]) {
        let writing = statements
            .iter()
            .find(|it| statements.len() == 1 || begins_with_write(&it.sql));
        // A transaction with many savepoints sends even a SELECT to the writer. Other requests must not follow it there.
        let Some(statement) =
            writing.filter(|it| begins_with_write(&it.sql) || !only_reads(&it.sql))
        else {
            return;
        };
        let mut known = self.0.lock();
        if known.len() >= STATEMENTS_MAX {
            known.clear();
        }
        let hash = known.hasher().hash_one(&statement.sql);
        known.insert(hash);
    }
}
