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
//! | resembles a newer one, which a program may have filled itself, or before the PRAGMA | in doubt | in doubt |
//! | was not copied | as usual | as usual |
//!
//! A drop in doubt is refused if it costs rows of another table ([`super::drop_check`]). A copy counts even if it is rolled back,
//! since that only keeps rows, as the client has asked.

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_protocol::sql::{Verb, head};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::authorizer::StatementFacts;
use super::table_drops::{Step, count_rows, texts};
use crate::ffi::{Code, Connection};

/// How long the PRAGMA counts after it was sent, or after the last copy or drop for which it counted.
const RECENT_MAX: Duration = Duration::from_secs(60);
/// The most names that are kept. After that, any table may have been copied.
const NAMES_MAX: usize = 4096;
/// What tools add to a table's name for its successor.
const SUCCESSOR_WORDS: [&str; 6] = ["", "new", "tmp", "temp", "copy", "v"];
/// The ordinary tables, newest first.
const TABLES: &CStr = c"SELECT lower(name) FROM sqlite_schema
    WHERE type = 'table' AND rootpage > 0 AND name != ?1 AND name NOT GLOB 'sqlite_*' ORDER BY rowid DESC";
const COLUMNS: &CStr = c"SELECT lower(name) FROM pragma_table_info(?1, 'main')";

/// What a leader knows of one token's `PRAGMA foreign_keys=OFF`. Clones share it.
#[derive(Clone, Debug)]
pub struct EarlierPragma(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    counts_until: Option<Instant>,
    knows_all_copies: bool,
    /// The hashes of the names that copying statements have read from, and whether the drop of such a table is in doubt.
    copied: BTreeMap<u64, bool>,
    /// How often the token has sent the PRAGMA.
    renewals: u64,
    /// The value of `renewals` when it created a table, by the hash of the name. All tables of a dump share that value.
    created: BTreeMap<u64, u64>,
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
            renewals: 0,
            created: BTreeMap::new(),
        })))
    }

    /// Notes that the token has sent the PRAGMA now.
    pub fn renew(&self) {
        let mut state = self.0.lock();
        state.counts_until = Some(Instant::now() + RECENT_MAX);
        state.renewals += 1;
    }

    /// Decides how the `DROP` at the start of `sql` runs.
    pub(super) fn judge(&self, sql: &str, connection: &Connection) -> Result<Verdict, Code> {
        let Step::Drop(table) = Step::of(sql) else {
            return Ok(Verdict::AsUsual);
        };
        let state = self.0.lock();
        let created = match state.copied.get(&hash(&table)) {
            Some(false) if state.is_recent() => return Ok(Verdict::WithoutForeignKeys),
            None if state.knows_all_copies => state.created.clone(),
            Some(_) | None => return Ok(Verdict::InDoubt),
        };
        drop(state);
        Ok(match has_successor(&table, &created, connection)? {
            true => Verdict::InDoubt,
            false => Verdict::AsUsual,
        })
    }

    /// Notes a statement that has written.
    pub(super) fn note(&self, sql: &str, facts: &StatementFacts) {
        let (step, mut state) = (Step::of(sql), self.0.lock());
        let read_indirectly = facts.read_indirectly.as_slice();
        state.knows_all_copies &= !facts.trigger_inserts;
        if let (Verb::Create, Some(table)) = (head(sql).verb, head(sql).table()) {
            let renewals = state.renewals;
            state.note_created(&table.name, renewals);
        } else if let Step::Rename { from, to } = &step
            && let Some(renewals) = state.created.remove(&hash(from))
        {
            state.note_created(to, renewals);
        }
        let known = |table: &str| state.copied.get(&hash(table)).copied();
        match step {
            Step::Copy(copy) if head(sql).action() != Verb::Update => {
                state.set(copy.names.iter().chain(read_indirectly), false);
            }
            Step::Copy(copy) => state.doubt(copy.names.iter().chain(read_indirectly)),
            Step::Drop(table) if known(&table).is_some() => state.set([&table], true),
            Step::Rename { from, to } if known(&from) == Some(false) => state.set([&to], false),
            Step::Rename { from, to } if known(&from).is_some() => state.doubt([&to]),
            Step::Empty(_) | Step::Other => state.doubt(read_indirectly),
            Step::Drop(_)
            | Step::Rename { .. }
            | Step::RenameColumn { .. }
            | Step::DropColumn(_)
            | Step::Savepoint(_) => {}
        }
    }
}

/// Whether a table with rows may take the place of `table`. It has the name which tools give to a successor. Or it is newer, did not
/// come with `table` in one dump, and resembles it.
fn has_successor(
    table: &str,
    created: &BTreeMap<u64, u64>,
    connection: &Connection,
) -> Result<bool, Code> {
    let (own, columns) = (
        created.get(&hash(table)),
        texts(connection, COLUMNS, table)?,
    );
    let names = texts(connection, TABLES, "")?;
    let Some(own_place) = names.iter().position(|it| it == table) else {
        return Ok(false);
    };
    let own_rows = count_rows(connection, table)?;
    for (place, name) in names.iter().enumerate() {
        let added = name.strip_prefix(table).or(name.strip_suffix(table));
        let added = added.map(|it| it.trim_matches(|it: char| !it.is_alphabetic()));
        let is_named_so = added.is_some_and(|it| SUCCESSOR_WORDS.contains(&it));
        let renewals = created.get(&hash(name));
        let is_newer = own < renewals || (own.is_none() && place < own_place);
        if place == own_place || !(is_named_so || is_newer) {
            continue;
        }
        let mut shared = texts(connection, COLUMNS, name)?;
        shared.retain(|it| columns.contains(it));
        // More is asked of a table that the token has not created, because any schema has some that are alike.
        let (is_own, has_most) = (renewals.is_some(), 2 * shared.len() > columns.len());
        if !(is_named_so || is_own || has_most) {
            continue;
        }
        let rows = count_rows(connection, name)?;
        let resembles = rows == own_rows || (has_most && (is_own || place == 0));
        if rows > 0 && (is_named_so || resembles) {
            return Ok(true);
        }
    }
    Ok(false)
}

impl State {
    /// Notes that these tables were copied, or with `is_in_doubt` dropped. That makes a recent PRAGMA count for longer.
    fn set<'n>(&mut self, names: impl IntoIterator<Item = &'n String>, is_in_doubt: bool) {
        for name in names {
            self.doubt([name]);
            if let Some(known) = self.copied.get_mut(&hash(name)) {
                *known = is_in_doubt;
            }
        }
        if self.is_recent() {
            self.counts_until = Some(Instant::now() + RECENT_MAX);
        }
    }

    /// Notes that these tables may have been copied, unless more is known of them.
    fn doubt<'n>(&mut self, names: impl IntoIterator<Item = &'n String>) {
        for name in names {
            match self.copied.len() < NAMES_MAX {
                true => drop(self.copied.entry(hash(name)).or_insert(true)),
                false => self.knows_all_copies = false,
            }
        }
    }

    /// Notes that the token has created a table after so many PRAGMAs.
    fn note_created(&mut self, table: &str, renewals: u64) {
        match self.created.len() < NAMES_MAX {
            true => drop(self.created.insert(hash(table), renewals)),
            false => self.knows_all_copies = false,
        }
    }

    fn is_recent(&self) -> bool {
        self.counts_until.is_some_and(|end| Instant::now() < end)
    }
}

fn hash(name: &str) -> u64 {
    xxh3_64(name.as_bytes())
}
