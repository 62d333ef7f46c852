//! Decides whether a table or column with a new name was really renamed, or was dropped and another one created.
//!
//! The two cases can look alike: a new table reuses a dropped table's root page, and a new column takes a dropped column's index.
//! Comparing two states also cannot show whether a row changed before or after a rename. The rules are:
//!
//! - Rows carry over to the new name only if every old row is unchanged. Otherwise the whole table is sent again, so that an update's
//!   `before` never shows a value under a name that it never had.
//! - A table is reported as renamed only if it kept its rows, or if the schema version rose too little for a DROP plus a CREATE.
//!   Otherwise a drop and a creation are reported, which give the consumer the correct state either way.

use tidemark_protocol::sql::tokens;

use crate::change::Change;
use crate::error::{Error, Result};
use crate::node::Node;
use crate::pages::u32_at;
use crate::pairing::report_rows;
use crate::schema::{SCHEMA_ROOT, Schema, StoredTable};
use crate::table_pair::{States, TablePair};
use crate::walk::Walk;

/// The offset of the schema version in page 1. Each statement that changes the schema increments it.
const SCHEMA_VERSION_AT: usize = 40;

/// Corrects wrongly guessed renames in `pairs`, which must then be walked again. Returns each corrected table's old and new name.
pub(crate) fn correct(
    pairs: &mut Vec<TablePair<'_>>,
    (old_schema, new_schema): (&Schema, &Schema),
    states: &States<'_>,
    walk: &Walk<'_>,
    key_bytes_max: usize,
) -> Result<Vec<(String, String)>> {
    let (mut corrected, mut dropped) = (Vec::new(), Vec::new());
    let mut is_shortest = None;
    for pair in pairs.iter_mut().filter(|pair| pair.keeps_rows) {
        let (Some(old), Some(new)) = (pair.old, pair.new) else {
            continue;
        };
        let has_new_name = old.table.name != new.table.name;
        let mut columns = (old.table.layout.columns.iter()).zip(&new.table.layout.columns);
        if !has_new_name && columns.all(|(old, new)| old.name == new.name) {
            continue;
        }
        let has_all_rows = has_all_old_rows(pair, states, walk, key_bytes_max)?;
        let is_same_table = if !has_new_name {
            true
        } else if old.rowid != new.rowid {
            false
        } else if has_all_rows && !is_empty(old, states)? {
            // Check the old name too, because a restore may undo a rename.
            has_quoted_name(new) || has_quoted_name(old)
        } else {
            if is_shortest.is_none() {
                is_shortest =
                    Some(count_schema_changes(states)? == new_schema.statements_since(old_schema));
            }
            has_quoted_name(new) && is_shortest == Some(true)
        };
        if !is_same_table {
            dropped.push(TablePair::dropped(old));
            *pair = TablePair::new(None, new, false);
        } else if !has_all_rows && new.table.has_rows() {
            pair.keeps_rows = false;
        } else {
            continue;
        }
        corrected.push((old.table.name.clone(), new.table.name.clone()));
    }
    pairs.append(&mut dropped);
    pairs.sort_by_key(|pair| &pair.table.name);
    Ok(corrected)
}

fn has_all_old_rows(
    pair: &TablePair<'_>,
    states: &States<'_>,
    walk: &Walk<'_>,
    key_bytes_max: usize,
) -> Result<bool> {
    if !pair.table.has_rows() {
        return Ok(!pair.is_touched(states)?);
    }
    let (old, new) = pair.rows(states);
    let mut stop_at_old_row = |change: Change<'_>| match matches!(change, Change::Create(_)) {
        true => Ok(()),
        false => Err(Error::Stopped),
    };
    match report_rows(old, new, Some(walk), key_bytes_max, &mut stop_at_old_row) {
        Err(Error::Stopped) => Ok(false),
        outcome => outcome.map(|()| true),
    }
}

fn is_empty(old: &StoredTable, states: &States<'_>) -> Result<bool> {
    for root in &old.roots {
        let node = Node::read(&states.old, *root)?;
        if !node.is_leaf || node.cell_count > 0 {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether the table's SQL has its name in double quotes, as `RENAME TO` always writes it.
fn has_quoted_name(stored: &StoredTable) -> bool {
    let mut words = tokens(&stored.table.sql).skip_while(|word| !word.is("TABLE"));
    words.nth(1).is_some_and(|name| name.text.starts_with('"'))
}

/// Returns how many statements have changed the schema between the states.
fn count_schema_changes(states: &States<'_>) -> Result<usize> {
    let old = u32_at(&*states.old.get(SCHEMA_ROOT)?, SCHEMA_VERSION_AT);
    let new = u32_at(&*states.new.get(SCHEMA_ROOT)?, SCHEMA_VERSION_AT);
    Ok(new.wrapping_sub(old) as usize)
}
