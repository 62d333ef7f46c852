//! Refuses statements that would trigger known SQLite buffer or stack overflows, listed in `docs/reference/sqlite.md`.
//!
//! The guards run in the authorizer. Each measures the resource that would overflow, such as stack depth or the terms of one query.

use std::collections::{HashMap, HashSet};

use tidemark_libsql as c;
use tidemark_protocol::sql::AGGREGATES;
use xxhash_rust::xxh3::xxh3_64;

use super::{Action, Refusal, functions};
use crate::sql::VECTOR_INDEX;

/// The limit on a query's aggregate calls, and on its distinct columns. SQLite numbers both with 15 bits (CVE-2025-6965).
pub(super) const TERMS_MAX: usize = 32_000;
/// SQLite's limit on the tables in one FROM clause.
const JOINED_MAX: usize = 200;
/// Column references are deduplicated only beyond this many.
const DEDUP_THRESHOLD: usize = 1000;
/// The most stack that compiling may use, out of a thread's 2 MiB. SQLite compiles triggers and foreign key actions recursively.
const STACK_BYTES_MAX: usize = 1 << 20;

/// What the guards remember from one action to the next.
#[derive(Debug, Default)]
pub(crate) struct Guards {
    terms: Terms,
    /// An FTS5 function that was just authorized, and whose table argument must be the next action.
    pending_fts5_call: Option<&'static str>,
    /// The statement makes an index of a temporary table.
    indexes_temporary: bool,
    /// The statement makes an index whose name needs quotes.
    index_needs_quotes: bool,
}

impl Guards {
    /// Checks an action. `stack_bytes` is the stack that SQLite has used since the engine called it.
    pub(crate) fn check(&mut self, action: &Action<'_>, stack_bytes: usize) -> Result<(), Refusal> {
        if stack_bytes > STACK_BYTES_MAX {
            return Err(Refusal::Depth);
        }
        // SQLite authorizes a function's first argument right after the function. For FTS5 functions it must be the table.
        if let Some(function) = self.pending_fts5_call.take()
            && (action.code != c::SQLITE_READ || action.first != action.second)
        {
            return Err(Refusal::Table(function));
        }
        self.indexes_temporary |= action.code == c::SQLITE_CREATE_TEMP_INDEX;
        let is_plain = |it: char| it.is_ascii_alphanumeric() || "_$".contains(it) || !it.is_ascii();
        self.index_needs_quotes |= action.code == c::SQLITE_CREATE_INDEX
            && !action.first.is_some_and(|it| it.chars().all(is_plain));
        match action.code {
            // libSQL puts that name into statements of its own, without quotes, and runs them at once.
            c::SQLITE_FUNCTION
                if self.index_needs_quotes && action.second == Some(VECTOR_INDEX) =>
            {
                return Err(Refusal::VectorIndexName);
            }
            c::SQLITE_FUNCTION if self.indexes_temporary && action.second == Some(VECTOR_INDEX) => {
                return Err(Refusal::TemporaryVectors);
            }
            c::SQLITE_FUNCTION => {
                let name = action.second.unwrap_or_default();
                self.pending_fts5_call = functions::fts5_auxiliary(name);
                self.terms.aggregates += usize::from(AGGREGATES.binary_search(&name).is_ok());
            }
            c::SQLITE_READ => self.terms.add_column(action),
            // Any other action starts a new statement or query, so restart the counts.
            _ => self.terms = Terms::default(),
        }
        self.terms.check()
    }

    /// Runs the final check and resets the guards. Call this after a statement has been compiled.
    pub(crate) fn finish(&mut self) -> Result<(), Refusal> {
        let lacking = std::mem::take(self).pending_fts5_call;
        lacking.map_or(Ok(()), |function| Err(Refusal::Table(function)))
    }
}

/// Counts the aggregates and columns of the query that SQLite is resolving, including subqueries and views.
#[derive(Debug, Default)]
struct Terms {
    aggregates: usize,
    /// Counts every mention of a column.
    columns: usize,
    /// Each table's distinct columns, by name hash. The first `DEDUP_THRESHOLD` references are not included.
    of_tables: Option<HashMap<u64, HashSet<u64>>>,
    /// The most distinct columns of any one table.
    widest: usize,
}

impl Terms {
    fn add_column(&mut self, action: &Action<'_>) {
        self.columns += 1;
        if self.columns > DEDUP_THRESHOLD {
            let hash = |name: Option<&str>| xxh3_64(name.unwrap_or_default().as_bytes());
            let tables = self.of_tables.get_or_insert_default();
            let columns = tables.entry(hash(action.first)).or_default();
            columns.insert(hash(action.second));
            self.widest = self.widest.max(columns.len());
        }
    }

    fn check(&self) -> Result<(), Refusal> {
        let different = self.columns.min(DEDUP_THRESHOLD + self.widest * JOINED_MAX);
        if self.aggregates > TERMS_MAX || (self.aggregates > 0 && different > TERMS_MAX) {
            return Err(Refusal::Terms);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_is_in_order() {
        assert!(AGGREGATES.is_sorted());
    }
}
