//! Follows the rows that a transaction loses or duplicates in other tables around a `DROP TABLE`, for [`super::drop_check`].
//!
//! With foreign keys on, `DROP TABLE` first deletes the table's rows, which cascades to other tables and fires their triggers. A
//! careful migration saves the affected rows and copies them back. The check works as follows:
//!
//! 1. Each table that a drop can affect is compared before and after it. Deleted rows or cleared references are a [`LostRows`].
//! 2. A loss is resolved when the rows are restored, or when the migration drops or empties that table without having copied from it.
//! 3. Copying rows into an affected table that still has them is a [`DuplicatedRows`].
//! 4. After the last statement, any unresolved loss or remaining duplicate is an error.

mod contents;
mod references;
mod step;

use std::collections::BTreeSet;
use std::ffi::CStr;

use tidemark_protocol::Value;
use tidemark_protocol::sql::{tokens, unquoted};

use self::contents::TableDigest;
pub(super) use self::step::Step;
use crate::ffi::{self, Code, Connection};

const CHILDREN: &CStr = c"
    SELECT t.name FROM sqlite_schema t, pragma_foreign_key_list(t.name, 'main') k
    WHERE t.type = 'table' AND t.rootpage > 0 AND lower(k.\"table\") = ?1";
const TRIGGERS: &CStr = c"
    SELECT sql FROM (SELECT * FROM sqlite_schema UNION ALL SELECT * FROM sqlite_temp_schema)
    WHERE type = 'trigger' AND lower(tbl_name) = ?1";

/// The effects of a transaction's `DROP TABLE` statements so far. Table names are in lower case.
#[derive(Clone, Debug, Default)]
pub(super) struct DropEffects {
    dropped: BTreeSet<String>,
    /// Pairs of a table that a drop could affect, and the dropped table.
    related: Vec<(String, String)>,
    losses: Vec<LostRows>,
    doublings: Vec<DuplicatedRows>,
}

#[derive(Clone, Debug)]
struct LostRows {
    table: String,
    dropped: String,
    before: TableDigest,
    /// Rows were deleted. Otherwise only references were cleared.
    has_lost_rows: bool,
    /// A statement copied from the table while its rows were missing.
    was_read: bool,
}

#[derive(Clone, Debug)]
struct DuplicatedRows {
    table: String,
    dropped: String,
    before: TableDigest,
}

/// A statement that is about to run, and the current contents of the tables that it may affect.
pub(super) struct BeforeStatement {
    pub(super) step: Step,
    tables: Vec<(String, TableDigest)>,
}

impl DropEffects {
    /// Reads the tables that a statement may harm. `written` has those that SQLite has compiled it to change.
    pub(super) fn before(
        &self,
        connection: &Connection,
        step: Step,
        written: &[String],
    ) -> Result<BeforeStatement, Code> {
        let (mut at_risk, mut tables) = (self.tables_at_risk(connection, &step)?, Vec::new());
        if let Step::Drop(dropped) = &step {
            let written = written.iter().map(|name| name.to_ascii_lowercase());
            at_risk.extend(written.filter(|name| name != dropped && !name.starts_with("sqlite_")));
        }
        for name in at_risk {
            let contents = match self.loss_of(&name) {
                Some(loss) => Some(loss.before.clone()),
                None => TableDigest::read(connection, &name)?,
            };
            tables.extend(contents.map(|contents| (name, contents)));
        }
        Ok(BeforeStatement { step, tables })
    }

    fn tables_at_risk(
        &self,
        connection: &Connection,
        step: &Step,
    ) -> Result<BTreeSet<String>, Code> {
        if let Step::Drop(table) = step {
            return affected_tables(connection, table);
        }
        let Step::Copy(copy) = step else {
            return Ok(BTreeSet::new());
        };
        // Only a copy from a table other than the target or a dropped one counts as restoring saved rows.
        let is_third = |source: &String| *source != copy.table && !self.dropped.contains(source);
        if self.cause(&copy.table).is_none() || !copy.sources.iter().any(is_third) {
            return Ok(BTreeSet::new());
        }
        let mut tables = BTreeSet::from([copy.table.clone()]);
        if copy.replaces || self.loss_of(&copy.table).is_some() {
            tables.extend(affected_tables(connection, &copy.table)?);
        }
        Ok(tables)
    }

    /// Records the rows that a statement lost, restored or duplicated. Call this after it has succeeded.
    pub(super) fn after(
        &mut self,
        connection: &Connection,
        watched: BeforeStatement,
    ) -> Result<(), Code> {
        let mut affected = Vec::from_iter(watched.tables.iter().map(|(name, _)| name.clone()));
        match watched.step {
            Step::Drop(dropped) => {
                self.discard_loss(&dropped);
                self.related.retain(|(table, _)| *table != dropped);
                affected.push(dropped.clone());
                for (table, before) in watched.tables {
                    if let Some(now) = before.read_again(connection, &table)? {
                        self.note_loss(&table, &dropped, [before, now], &affected);
                    }
                    self.related.push((table, dropped.clone()));
                }
                self.dropped.insert(dropped);
            }
            Step::Empty(table) => self.discard_loss(&table),
            Step::Copy(copy) => {
                let dropped = self.cause(&copy.table).unwrap_or_default().to_owned();
                for (table, before) in watched.tables {
                    let Some(now) = before.read_again(connection, &table)? else {
                        continue;
                    };
                    if before.is_doubled_in(&now) {
                        self.doublings.push(DuplicatedRows {
                            table,
                            dropped: dropped.clone(),
                            before,
                        });
                    } else if copy.replaces {
                        self.note_loss(&table, &dropped, [before, now], &affected);
                    }
                }
                for loss in &mut self.losses {
                    loss.was_read |= loss.table != copy.table && copy.names.contains(&loss.table);
                }
                self.resolve_losses(connection, Some(&copy.table))?;
            }
            Step::Rename { from, to } => {
                let losses = self.losses.iter_mut().map(|it| &mut it.table);
                let doublings = self.doublings.iter_mut().map(|it| &mut it.table);
                let related = self.related.iter_mut().map(|(table, _)| table);
                for table in losses.chain(doublings).chain(related) {
                    if *table == from {
                        table.clone_from(&to);
                    }
                }
                self.resolve_losses(connection, Some(&to))?;
            }
            Step::RenameColumn { table, from, to } => {
                for loss in self.losses.iter_mut().filter(|it| it.table == table) {
                    loss.before.rename_column(&from, &to);
                }
            }
            // Cleared references are given up with their column, unless a statement may have copied them to use them later.
            Step::DropColumn(table) if self.loss_of(&table).is_some_and(|it| !it.was_read) => {
                self.resolve_losses(connection, None)?;
            }
            Step::DropColumn(_) | Step::Savepoint(_) | Step::Other => {}
        }
        Ok(())
    }

    fn loss_of(&self, table: &str) -> Option<&LostRows> {
        self.losses.iter().find(|loss| loss.table == table)
    }

    /// Returns the dropped table whose drop could affect `table`.
    fn cause(&self, table: &str) -> Option<&str> {
        let found = self.related.iter().find(|(related, _)| related == table);
        found.map(|(_, dropped)| dropped.as_str())
    }

    /// Discards the loss of a table that was dropped or emptied, unless it was read while rows were missing.
    fn discard_loss(&mut self, table: &str) {
        self.losses.retain(|it| it.table != table || it.was_read);
    }

    /// Records what a statement has taken from `table`. `affected` has all tables whose rows it may have deleted.
    fn note_loss(
        &mut self,
        table: &str,
        dropped: &str,
        [mut before, now]: [TableDigest; 2],
        affected: &[String],
    ) {
        let has_lost_rows = now.count < before.count;
        if let Some(loss) = self.losses.iter_mut().find(|it| it.table == table) {
            loss.has_lost_rows |= has_lost_rows;
            loss.before.note_cleared(&now, affected);
        } else if has_lost_rows || before.cleared_in(&now, false).is_some() {
            before.note_cleared(&now, affected);
            self.losses.push(LostRows {
                table: table.to_owned(),
                dropped: dropped.to_owned(),
                before,
                has_lost_rows,
                was_read: false,
            });
        }
    }

    /// Discards the losses whose rows have been restored. In `target`, the table just written, similar rows suffice, as a migration
    /// may convert values. Other tables need identical rows, since a trigger may only have inserted blank replacements.
    fn resolve_losses(
        &mut self,
        connection: &Connection,
        target: Option<&str>,
    ) -> Result<(), Code> {
        for loss in std::mem::take(&mut self.losses) {
            let before = &loss.before;
            let is_back = |now: TableDigest| {
                let is_converted = target == Some(loss.table.as_str()) && before.resembles(&now);
                let has_rows = !loss.has_lost_rows || before.is_within(&now) || is_converted;
                has_rows && before.cleared_in(&now, loss.has_lost_rows).is_none()
            };
            let now = before.read_again(connection, &loss.table)?;
            if !now.is_some_and(is_back) {
                self.losses.push(loss);
            }
        }
        Ok(())
    }

    /// Describes the rows that are still lost, and those that are duplicated if `finds_duplicates`.
    pub(super) fn find_problems(
        mut self,
        connection: &Connection,
        finds_duplicates: bool,
    ) -> Result<BTreeSet<String>, Code> {
        self.resolve_losses(connection, None)?;
        let mut harm = BTreeSet::new();
        for loss in &self.losses {
            let (table, dropped, before) = (&loss.table, &loss.dropped, &loss.before);
            let now = before.read_again(connection, table)?;
            let has_rows = |now: &&TableDigest| !loss.has_lost_rows || now.count >= before.count;
            let cleared = now.as_ref().filter(has_rows);
            harm.insert(match cleared.and_then(|now| before.cleared_in(now, loss.has_lost_rows)) {
                Some((column, had, has)) => format!(
                    "dropping \"{dropped}\" clears references in \"{table}\".\"{column}\" ({had} before, {has} after)"
                ),
                None => {
                    let (had, has) = (before.count, now.as_ref().map_or(0, |now| now.count));
                    let others = if has < had { "" } else { ", but other ones" };
                    format!("dropping \"{dropped}\" deletes rows of \"{table}\" ({had} before, {has} after{others})")
                }
            });
        }
        for doubling in self.doublings.iter().filter(|_| finds_duplicates) {
            let (table, dropped, before) = (&doubling.table, &doubling.dropped, &doubling.before);
            let now = before.read_again(connection, table)?;
            if let Some(now) = now.filter(|now| before.has_copies_in(now)) {
                harm.insert(format!(
                    "copying rows back after dropping \"{dropped}\" doubles rows of \"{table}\" ({} before, {} after)",
                    before.count, now.count
                ));
            }
        }
        Ok(harm)
    }
}

/// Returns the other tables and views that a change of this table can reach, through any number of keys and triggers.
fn affected_tables(connection: &Connection, table: &str) -> Result<BTreeSet<String>, Code> {
    let mut reached = BTreeSet::from([table.to_owned()]);
    let mut unvisited = vec![table.to_owned()];
    while let Some(name) = unvisited.pop() {
        let mut next = texts(connection, CHILDREN, &name)?;
        for trigger in texts(connection, TRIGGERS, &name)? {
            let body = tokens(&trigger).find(|token| token.is("begin"));
            let body = &trigger[body.map_or(0, |begin| begin.end())..];
            next.extend(step::written_in(body).map(|name| unquoted(name).into_owned()));
        }
        let next = next.into_iter().map(|name| name.to_ascii_lowercase());
        unvisited.extend(next.filter(|name| reached.insert(name.clone())));
    }
    reached.remove(table);
    Ok(reached)
}

/// Returns the first column of a query about a table.
pub(super) fn texts(
    connection: &Connection,
    query: &CStr,
    table: &str,
) -> Result<Vec<String>, Code> {
    let mut query = connection.prepare_internal(query)?;
    let table = [Value::Text(table.to_owned())];
    let mut rows = query.bind(&table)?;
    let mut texts = Vec::new();
    while rows.step()? == ffi::Step::Row {
        texts.extend(rows.text(0));
    }
    Ok(texts)
}
