//! Lets a `PRAGMA foreign_keys=OFF` from another connection count for the `DROP TABLE` of a rebuild.
//!
//! Some clients open a new connection for each statement. Their PRAGMA would be lost, and the drop of the old table would delete
//! the rows that refer to it. The leader decides whether a token's PRAGMA still counts. This module follows which tables that token
//! copies, because the PRAGMA counts only for dropping one of those.
//!
//! | the dropped table | the PRAGMA is recent | it is not |
//! |---|---|---|
//! | was copied since the PRAGMA | foreign keys are off for the drop | in doubt |
//! | was copied, and dropped once since. That drop may have been rolled back. | in doubt | in doubt |
//! | was read by a trigger or an `UPDATE`, which may have copied it | in doubt | in doubt |
//! | is not known to have been copied, but an earlier leader may have seen that, or a trigger has inserted rows | in doubt | in doubt |
//! | was not copied | as usual | as usual |
//!
//! A drop in doubt is refused if it costs rows of another table ([`super::drop_check`]). A copy counts even if it is rolled back,
//! since that only keeps rows, as the client has asked.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_protocol::sql::{Verb, head};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::authorizer::StatementFacts;
use super::table_drops::Step;

/// How long the PRAGMA counts after it was sent, or after the last copy or drop for which it counted.
const RECENT_MAX: Duration = Duration::from_secs(60);
/// The most names that are kept. After that, any table may have been copied.
const NAMES_MAX: usize = 4096;

/// What a leader knows of one token's `PRAGMA foreign_keys=OFF`. Clones share it.
#[derive(Clone, Debug)]
pub struct EarlierPragma(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    counts_until: Option<Instant>,
    knows_all_copies: bool,
    /// The hashes of the names that copying statements have read from, and whether the drop of such a table is in doubt.
    copied: BTreeMap<u64, bool>,
}

/// How a statement runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    AsUsual,
    WithoutForeignKeys,
    InDoubt,
}

impl EarlierPragma {
    /// Returns a PRAGMA that does not count until it is renewed. `knows_all_copies` is false if another leader has received it.
    pub fn new(knows_all_copies: bool) -> Self {
        Self(Arc::new(Mutex::new(State {
            counts_until: None,
            knows_all_copies,
            copied: BTreeMap::new(),
        })))
    }

    /// Notes that the token has sent the PRAGMA now.
    pub fn renew(&self) {
        self.0.lock().counts_until = Some(Instant::now() + RECENT_MAX);
    }

    /// Decides how the `DROP` at the start of `sql` runs.
    pub(super) fn judge(&self, sql: &str) -> Verdict {
        let Step::Drop(table) = Step::of(sql) else {
            return Verdict::AsUsual;
        };
        let state = self.0.lock();
        match state.copied.get(&hash(&table)) {
            Some(false) if state.is_recent() => Verdict::WithoutForeignKeys,
            None if state.knows_all_copies => Verdict::AsUsual,
            Some(_) | None => Verdict::InDoubt,
        }
    }

    /// Notes a statement that has written.
    pub(super) fn note(&self, sql: &str, facts: &StatementFacts) {
        let (step, mut state) = (Step::of(sql), self.0.lock());
        let read_indirectly = facts.read_indirectly.as_slice();
        state.knows_all_copies &= !facts.trigger_inserts;
        let known = |table: &str| state.copied.get(&hash(table)).copied();
        let (names, is_in_doubt) = match step {
            Step::Copy(copy) if head(sql).action() != Verb::Update => {
                ([&copy.names, read_indirectly].concat(), false)
            }
            Step::Copy(copy) => return state.doubt(copy.names.iter().chain(read_indirectly)),
            Step::Drop(table) if known(&table).is_some() => (vec![table], true),
            Step::Rename { from, to } if known(&from) == Some(false) => (vec![to], false),
            Step::Rename { from, to } if known(&from).is_some() => return state.doubt([&to]),
            Step::Empty(_) | Step::Other => return state.doubt(read_indirectly),
            Step::Drop(_)
            | Step::Rename { .. }
            | Step::RenameColumn { .. }
            | Step::DropColumn(_)
            | Step::Savepoint(_) => return,
        };
        for name in names {
            match state.copied.len() < NAMES_MAX || is_in_doubt {
                true => drop(state.copied.insert(hash(&name), is_in_doubt)),
                false => state.knows_all_copies = false,
            }
        }
        if state.is_recent() {
            state.counts_until = Some(Instant::now() + RECENT_MAX);
        }
    }
}

impl State {
    /// Notes that these tables may have been copied, unless more is known of them.
    fn doubt<'n>(&mut self, names: impl IntoIterator<Item = &'n String>) {
        for name in names {
            match self.copied.len() < NAMES_MAX {
                true => drop(self.copied.entry(hash(name)).or_insert(true)),
                false => self.knows_all_copies = false,
            }
        }
    }

    fn is_recent(&self) -> bool {
        self.counts_until.is_some_and(|end| Instant::now() < end)
    }
}

fn hash(name: &str) -> u64 {
    xxh3_64(name.as_bytes())
}
