//! Reverts the rows of one table, in an order in which they do not get into each other's way.
//!
//! 1. The inserted rows are deleted, and the updated ones go back.
//! 2. Updates may swap unique values. So the rows whose update has broken a unique index are all deleted, and inserted again.
//! 3. The deleted rows come back. They keep their rowids, and those whose rowid is taken come last.

use std::collections::{HashMap, HashSet};

use tidemark_engine::ExecuteError;
use tidemark_host::budget::WorkingMemory;
use tidemark_protocol::ValueRef;
use tidemark_protocol::difference::RowDifference;
use tidemark_protocol::dump::quoted;
use tidemark_protocol::revert::{RevertConflict, RevertedTable};
use tidemark_rows::literal;

use crate::decision::{Action, Assignments, Conflict, all_values, decide};
use crate::foreign_keys::{CHILD, ForeignKeys, PARENT};
use crate::later::{REPLACED, REUSED};
use crate::plan::{Entry, Plan, TablePlan, Version};
use crate::session::{Result, Session, Sql, or_abort, rowid_of};
use crate::{refusal, values};

/// How many rows of each kind of change, and how many conflicts, are shown for a table.
const EXAMPLES_MAX: u64 = 5;
/// The memory of an entry in a list or a hash table, besides its bytes.
const ENTRY_BYTES: usize = 96;

pub(super) struct TablePass<'p, 'o> {
    plan: &'p Plan,
    table: &'p TablePlan,
    session: &'p mut Session<'o>,
    keys: &'p mut ForeignKeys,
    obstacles: &'p mut HashMap<usize, String>,
    memory: WorkingMemory,
    /// How many of the equal rows that were inserted since are accounted for.
    returned: HashMap<u128, u64>,
    /// The entries of step 2, each with its row as it is and as it will be.
    swapped: Vec<(usize, [Vec<u8>; 2])>,
    /// The entries that need a new rowid.
    displaced: Vec<usize>,
    /// The hashes of the rows with a conflict, without their keys, as the transactions left them.
    conflicting: HashSet<u128>,
    /// Triggers keep a search index, which may know the rows by their present rowids.
    is_indexed: bool,
    report: RevertedTable,
}

impl<'p, 'o> TablePass<'p, 'o> {
    pub(super) fn new(
        plan: &'p Plan,
        table: &'p TablePlan,
        session: &'p mut Session<'o>,
        keys: &'p mut ForeignKeys,
        obstacles: &'p mut HashMap<usize, String>,
        memory: WorkingMemory,
    ) -> Self {
        let name = table.now.name.clone();
        Self {
            plan,
            table,
            session,
            keys,
            obstacles,
            memory,
            returned: HashMap::new(),
            swapped: Vec::new(),
            displaced: Vec::new(),
            conflicting: HashSet::new(),
            is_indexed: false,
            report: RevertedTable {
                name,
                ..RevertedTable::default()
            },
        }
    }

    pub(super) fn run(mut self, is_indexed: bool) -> Result<RevertedTable> {
        self.is_indexed = is_indexed;
        self.revert_all(|it| it.before.is_none())?;
        self.revert_all(|it| it.before.is_some() && it.after.is_some())?;
        self.swap()?;
        self.revert_all(|it| it.after.is_none())?;
        for offset in std::mem::take(&mut self.displaced) {
            self.revert(offset, false)?;
        }
        self.check_keys().map(|()| self.report)
    }

    /// Fails if a row with a conflict stays, and the transactions may have given rows other keys. Two
    /// entries are then one row, which would be lost or doubled if only one of them went back.
    fn check_keys(&self) -> Result<()> {
        let (table, report) = (self.table, &self.report);
        let first = report.conflicts.first().filter(|_| report.counts.kept > 0);
        let Some(RevertConflict { key, reason }) = first else {
            return Ok(());
        };
        let mut olds = (table.entries.iter()).filter_map(|it| self.plan.entry(table, *it).before);
        let has_moved = !table.then.layout.key.is_empty()
            && olds.any(|it| self.conflicting.contains(&self.content(&it)));
        if !has_moved && !table.may_have_new_keys {
            return Ok(());
        }
        let problem = format!(
            "the transaction may have changed primary keys, so its rows can only go back together, and there are conflicts: where {key}, {reason}. If each key still means the same row, overwrite the later values"
        );
        Err(ExecuteError::Refused(refusal(&table.now.name, &problem)))
    }

    /// Returns the hash of a row without its key.
    fn content(&self, row: &Version<'_>) -> u128 {
        let layout = &self.table.then.layout;
        let is_value = |at: &usize| !layout.key.contains(at) && !layout.columns[*at].is_generated;
        let columns = (0..row.values.len()).filter(is_value);
        values::hash(columns.map(|at| row.values[at]))
    }

    fn revert_all(&mut self, is_due: fn(&Entry<'_>) -> bool) -> Result<()> {
        let (plan, table) = (self.plan, self.table);
        let mut due = table
            .entries
            .iter()
            .filter(|it| is_due(&plan.entry(table, **it)));
        due.try_for_each(|offset| self.revert(*offset, true))
    }

    fn revert(&mut self, offset: usize, keeps_rowid: bool) -> Result<()> {
        let (table, entry) = (self.table, &self.plan.entry(self.table, offset));
        let key = &key_of(table, entry);
        // Another row that has taken the rowid of a deleted one is not in the way.
        let is_anonymous = entry.lacks_key && !table.is_virtual();
        let found = match is_anonymous && entry.after.is_none() {
            true => None,
            false => self.session.find(&table.now, key)?,
        };
        let present = found.as_deref().map(Version::read);
        let has_returned =
            is_anonymous && entry.after.is_none() && self.take_return(entry, keeps_rowid);
        let mut decision = decide(
            (table, entry),
            present.as_ref(),
            has_returned,
            self.plan.conflicts,
        );
        let values = present.as_ref().map(|it| &*it.values);
        if let Some(action) = &decision.action {
            let new = action.assignments();
            let new = new.map(|it| self.merged(present.as_ref(), it));
            let is_other_row = entry.mark & (REPLACED | REUSED) != 0 || table.may_have_new_keys;
            let known = self.obstacles.get(&offset).cloned().map(Conflict::firm);
            let rows = [values, new.as_deref()];
            let mut obstacle = known.or_else(|| self.keys.check(&table.now, rows, is_other_row));
            if obstacle.as_ref().is_none_or(|it| it.is_overwritten) {
                match self.write((offset, entry), action, present.as_ref(), keeps_rowid) {
                    Err(ExecuteError::Sql(error))
                        if error.code == "SQLITE_CONSTRAINT_ROWID" && keeps_rowid =>
                    {
                        self.displaced.push(offset);
                        return self.reserve(0);
                    }
                    Err(ExecuteError::Sql(error))
                        if error.code.starts_with("SQLITE_CONSTRAINT") =>
                    {
                        obstacle = Some(Conflict::firm(error.message));
                    }
                    written => written.map(|()| self.count(key, action, present.as_ref()))?,
                }
            }
            decision.conflict = obstacle.or(decision.conflict);
        }
        if let Some(conflict) = decision.conflict {
            let (reason, is_overwritten) = (conflict.reason, conflict.is_overwritten);
            if let Some(after) = &entry.after {
                self.reserve(0)?;
                self.conflicting.insert(self.content(after));
            }
            let is_back = |old| present.as_ref().is_some_and(|it| table.equals(old, it));
            if !is_overwritten && !entry.before.as_ref().is_some_and(is_back) {
                let old = entry.before.as_ref();
                let old = old.map(|it| self.merged(None, &all_values(table, it)));
                (self.keys).note(&table.now, PARENT, [old.as_deref(), None], true)?;
                (self.keys).note(&table.now, CHILD, [values, old.as_deref()], false)?;
            }
            let counts = &mut self.report.counts;
            *(if is_overwritten {
                &mut counts.overwritten
            } else {
                &mut counts.kept
            }) += 1;
            if counts.kept + counts.overwritten <= EXAMPLES_MAX {
                self.report.conflicts.push(RevertConflict {
                    key: condition(key),
                    reason,
                });
            }
        }
        Ok(())
    }

    /// Whether a row equal to this deleted one was inserted since. Each such row stands for one deleted row.
    fn take_return(&mut self, entry: &Entry<'_>, is_first_try: bool) -> bool {
        let hash = values::hash(entry.before.iter().flat_map(|it| it.values.iter().copied()));
        let inserted = self.table.returned.get(&hash).copied().unwrap_or(0);
        if inserted == 0 || !is_first_try {
            return false;
        }
        let taken = self.returned.entry(hash).or_default();
        *taken += 1;
        *taken <= inserted
    }

    fn write(
        &mut self,
        (offset, entry): (usize, &Entry<'_>),
        action: &Action<'_>,
        present: Option<&Version<'_>>,
        keeps_rowid: bool,
    ) -> Result<()> {
        let (table, old_rowid) = (&self.table.now, entry.before.as_ref().map(|it| it.rowid));
        let (present, assignments) = match (present, action.assignments()) {
            (Some(present), Some(assignments)) => (present, assignments),
            (Some(present), None) => return self.session.delete(table, present),
            (None, Some(values)) => return self.insert(values, old_rowid.filter(|_| keeps_rowid)),
            (None, None) => return Ok(()),
        };
        let update = |how| Sql::new(format!("UPDATE {how} {} SET ", quoted(&table.name)));
        let updated = self.session.run(
            update(or_abort(table))
                .pairs(&self.named(assignments), ", ")
                .only(table, present),
        );
        if matches!(&updated, Err(ExecuteError::Sql(it)) if it.code == "SQLITE_CONSTRAINT_UNIQUE") {
            let rowid = [ValueRef::Integer(present.rowid)];
            let new = &self.merged(Some(present), assignments);
            let rows =
                [&present.values, new].map(|it| values::encode(rowid.iter().chain(it).copied()));
            self.reserve(rows[0].len() + rows[1].len())?;
            self.swapped.push((offset, rows));
            return Ok(());
        }
        updated?;
        // A REPLACE has given the row another rowid, and a program may know it by the old one.
        if let Some(rowid) = old_rowid.filter(|it| {
            !self.is_indexed
                && self.has_hidden_rowid()
                && entry.after.as_ref().is_some_and(|after| after.rowid != *it)
        }) {
            self.session.run(
                update("OR IGNORE")
                    .pairs(&[rowid_of(table, rowid)], "")
                    .only(table, present),
            )?;
        }
        Ok(())
    }

    fn swap(&mut self) -> Result<()> {
        let (table, swapped) = (&self.table.now, std::mem::take(&mut self.swapped));
        for (_, [old, _]) in &swapped {
            self.session.delete(table, &Version::read(old))?;
        }
        for (offset, [_, new]) in &swapped {
            let Version { rowid, values } = Version::read(new);
            let stored = values
                .into_iter()
                .enumerate()
                .filter(|(at, _)| !table.layout.columns[*at].is_generated);
            match self.insert(&stored.collect(), Some(rowid)) {
                Err(ExecuteError::Sql(error)) if error.code.starts_with("SQLITE_CONSTRAINT") => {
                    self.obstacles.insert(*offset, error.message);
                }
                inserted => inserted?,
            }
        }
        Ok(())
    }

    fn insert(&mut self, values: &Assignments<'_>, rowid: Option<i64>) -> Result<()> {
        let (table, mut values) = (&self.table.now, self.named(values));
        values.extend(
            rowid
                .filter(|_| self.has_hidden_rowid())
                .map(|it| rowid_of(table, it)),
        );
        self.session.insert(table, &values)
    }

    /// Whether the rows have had, and still have, a rowid that is no column.
    fn has_hidden_rowid(&self) -> bool {
        let layouts = [&self.table.then.layout, &self.table.now.layout];
        layouts
            .iter()
            .all(|it| !it.is_without_rowid && it.rowid_alias.is_none())
    }

    fn named<'v>(&self, values: &Assignments<'v>) -> Vec<(&'p str, ValueRef<'v>)> {
        let columns = &self.table.now.layout.columns;
        values
            .iter()
            .map(|(at, value)| (&*columns[*at].name, *value))
            .collect()
    }

    /// Returns all values of a row after a write.
    fn merged<'v>(
        &self,
        present: Option<&Version<'v>>,
        values: &Assignments<'v>,
    ) -> Vec<ValueRef<'v>>
    where
        'p: 'v,
    {
        let columns = self.table.now.layout.columns.iter();
        let defaults = || columns.map(|it| it.default.borrowed()).collect();
        let mut row: Vec<_> = present.map_or_else(defaults, |it| it.values.clone());
        values.iter().for_each(|(at, value)| row[*at] = *value);
        row
    }

    fn count(
        &mut self,
        key: &[(&str, ValueRef<'_>)],
        action: &Action<'_>,
        present: Option<&Version<'_>>,
    ) {
        let counts = &mut self.report.counts.changed;
        let (count, new) = match action {
            Action::Delete => (&mut counts.deleted, None),
            Action::Update(values) => (&mut counts.updated, Some(values)),
            Action::Insert(values) => (&mut counts.inserted, Some(values)),
        };
        *count += 1;
        if *count > EXAMPLES_MAX {
            return;
        }
        let is_shown = |at: &usize| new.is_none_or(|new| new.iter().any(|it| it.0 == *at));
        let old = present.map(|it| {
            Vec::from_iter(
                it.values
                    .iter()
                    .copied()
                    .enumerate()
                    .filter(|(at, _)| is_shown(at)),
            )
        });
        let listed = |values: &Assignments<'_>| {
            Vec::from_iter(
                self.named(values)
                    .into_iter()
                    .map(|(name, value)| (name.to_owned(), literal(value))),
            )
        };
        let (before, after) = (old.as_ref().map(listed), new.map(listed));
        self.report.rows.push(RowDifference {
            key: condition(key),
            before,
            after,
        });
    }

    fn reserve(&mut self, bytes: usize) -> Result<()> {
        self.memory
            .grow(ENTRY_BYTES + bytes)
            .map_err(ExecuteError::Refused)
    }
}

/// Returns the present names of the columns that identify a row, with its values.
fn key_of<'v>(table: &'v TablePlan, entry: &Entry<'v>) -> Vec<(&'v str, ValueRef<'v>)> {
    let row = entry
        .after
        .as_ref()
        .or(entry.before.as_ref())
        .expect("an entry has a row");
    if entry.lacks_key {
        return vec![rowid_of(&table.now, row.rowid)];
    }
    let (then, now) = (&table.then.layout, &table.now.layout);
    Vec::from_iter(
        (then.key.iter().zip(&now.key))
            .map(|(then, at)| (&*now.columns[*at].name, row.values[*then])),
    )
}

fn condition(key: &[(&str, ValueRef<'_>)]) -> String {
    Vec::from_iter(
        key.iter()
            .map(|(name, value)| format!("{} = {}", quoted(name), literal(*value))),
    )
    .join(" AND ")
}
