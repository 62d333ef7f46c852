//! Pairs the old and the new version of each table.

use std::collections::HashSet;

use tidemark_protocol::Value;

use crate::change::Table;
use crate::cursor::Rows;
use crate::error::Result;
use crate::pages::Pager;
use crate::pairing::records_differ;
use crate::sabotage::{Fault, is_injected};
use crate::schema::{Schema, StoredTable, extends};
use crate::walk::{CellRanges, Walk};

static NO_RUNS: CellRanges = CellRanges::new();

/// The old and the new database state that are being compared.
pub(crate) struct States<'a> {
    pub(crate) old: Pager<'a>,
    pub(crate) new: Pager<'a>,
}

pub(crate) struct TablePair<'a> {
    pub(crate) old: Option<&'a StoredTable>,
    pub(crate) new: Option<&'a StoredTable>,
    /// The new table, or the old one if it is gone.
    pub(crate) table: &'a Table,
    /// Whether an identical cell means the same row in both states. If not, the walk returns all old and all new rows.
    pub(crate) keeps_rows: bool,
    /// The cells that may differ according to the last walk, for each of the table's B-trees.
    old_runs: Vec<CellRanges>,
    new_runs: Vec<CellRanges>,
}

impl<'a> TablePair<'a> {
    pub(crate) fn new(
        old: Option<&'a StoredTable>,
        new: &'a StoredTable,
        keeps_rows: bool,
    ) -> Self {
        Self {
            old,
            new: Some(new),
            table: &new.table,
            keeps_rows,
            old_runs: Vec::new(),
            new_runs: Vec::new(),
        }
    }

    pub(crate) fn dropped(old: &'a StoredTable) -> Self {
        Self {
            new: None,
            ..Self::new(Some(old), old, false)
        }
    }

    /// Pairs the tables of two schemas by name, in name order. With `finds_renames`, a new table is paired with a removed one that
    /// has the same root page and columns. That is a guess, which [`crate::renames`] checks.
    pub(crate) fn all(old: &'a Schema, new: &'a Schema, finds_renames: bool) -> Vec<Self> {
        let mut continued = HashSet::new();
        let mut pairs = Vec::new();
        for after in &new.tables {
            let renamed = || {
                let before = &old.tables[*old.by_root.get(after.roots.first()?)?];
                let mut columns = before
                    .table
                    .layout
                    .columns
                    .iter()
                    .zip(&after.table.layout.columns);
                let is_renamed = finds_renames
                    && new.get(&before.table.name).is_none()
                    && before.roots == after.roots
                    && columns.all(|(before, after)| before.name == after.name)
                    && keeps_rows(&before.table, &after.table);
                is_renamed.then_some(before)
            };
            let before = old.get(&after.table.name).or_else(renamed);
            continued.extend(before.map(|before| &before.table.name));
            let keeps_rows = before.is_some_and(|before| keeps_rows(&before.table, &after.table));
            pairs.push(Self::new(before, after, keeps_rows));
        }
        let dropped = old
            .tables
            .iter()
            .filter(|it| !continued.contains(&it.table.name));
        pairs.extend(dropped.map(Self::dropped));
        pairs.sort_by_key(|pair| &pair.table.name);
        pairs
    }

    /// Whether old rows stay valid for a consumer that gets no schema changes, and reads a missing column as NULL.
    pub(crate) fn reads_alike_by_name(&self) -> bool {
        let mut olds = self.old.iter().flat_map(|it| &it.table.layout.columns);
        self.table
            .layout
            .columns
            .iter()
            .all(|new| match olds.next() {
                Some(old) => old.name == new.name && old.is_boolean() == new.is_boolean(),
                None => new.default == Value::Null,
            })
    }

    /// Finds the cells in which the tables may differ.
    pub(crate) fn walk_all(
        pairs: &mut [Self],
        walk: &mut Walk<'_>,
        states: &States<'_>,
    ) -> Result<()> {
        let roots =
            |stored: Option<&'a StoredTable>| stored.into_iter().flat_map(|it| &it.roots).copied();
        for pair in &mut *pairs {
            pair.old_runs.clear();
            pair.new_runs.clear();
            let mut old_roots = roots(pair.old.filter(|_| pair.keeps_rows));
            for root in roots(pair.new) {
                pair.new_runs
                    .push(walk.visit_new_tree(&states.new, root, old_roots.next())?);
            }
        }
        for pair in pairs {
            for root in roots(pair.old) {
                pair.old_runs.push(walk.visit_old_tree(&states.old, root)?);
            }
        }
        Ok(())
    }

    /// Returns the old and the new rows that the walk found. Both have the columns of `table`.
    pub(crate) fn rows(&'a self, states: &'a States<'a>) -> (Rows<'a>, Rows<'a>) {
        self.rows_of_tree(states, 0)
    }

    /// Whether any record differs, in any of the table's trees.
    pub(crate) fn is_touched(&self, states: &States<'_>) -> Result<bool> {
        for tree in 0..self.old_runs.len().max(self.new_runs.len()) {
            let (old, new) = self.rows_of_tree(states, tree);
            if records_differ(old, new)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn rows_of_tree(&'a self, states: &'a States<'a>, tree: usize) -> (Rows<'a>, Rows<'a>) {
        let rows = |pager, runs: &'a [CellRanges]| Rows {
            pager,
            table: self.table,
            runs: runs.get(tree).unwrap_or(&NO_RUNS),
        };
        (
            rows(&states.old, &self.old_runs),
            rows(&states.new, &self.new_runs),
        )
    }
}

/// Whether a consumer's rows of `old` stay valid under `new`, with values matched to columns by position.
fn keeps_rows(old: &Table, new: &Table) -> bool {
    let (olds, news) = (&old.layout.columns, &new.layout.columns);
    // A name at another index means that a column was dropped or moved, not that all later columns were renamed.
    let mut renamed = olds
        .iter()
        .zip(news)
        .filter(|(old, new)| old.name != new.name);
    let has_moved = renamed.any(|(old, _)| news.iter().any(|new| new.name == old.name));
    let fits = !has_moved
        && extends(&new.layout, &old.layout)
        && old.has_rows() == new.has_rows()
        && old.rowid_name() == new.rowid_name();
    fits || is_injected(Fault::NeverResets)
}
