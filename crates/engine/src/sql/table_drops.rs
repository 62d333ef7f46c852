//! `PRAGMA check_drops`: the statements after it fail as a whole if dropping a table deletes or duplicates rows of another.
//!
//! With foreign keys on, `DROP TABLE` deletes the table's rows first, and so runs the actions of foreign keys and the
//! triggers of the tables that these reach. A migration may save those rows and copy them back.
//!
//! 1. The tables that a drop can reach are read before and after it. Each that has lost rows or references is a [`Loss`].
//! 2. A loss is settled once the rows are back, or the table is dropped or emptied without having been read. So rows that later
//!    statements delete are not blamed on the drop.
//! 3. A statement that copies rows into such a table, which it has already, is a [`Doubling`].
//! 4. At the end, an unsettled loss or a row that is still doubled is an error.

mod contents;
mod step;

use std::collections::BTreeSet;
use std::ffi::CStr;

use tidemark_protocol::sql::{tokens, unquoted};
use tidemark_protocol::{Value, failure_texts};

use self::contents::Contents;
use self::step::Step;
use super::RunError;
use super::errors::{failure, own_error};
use crate::ffi::{self, Code, Connection};

const CHILDREN: &CStr = c"
    SELECT t.name FROM sqlite_schema t, pragma_foreign_key_list(t.name, 'main') k
    WHERE t.type = 'table' AND t.rootpage > 0 AND lower(k.\"table\") = ?1";
const TRIGGERS: &CStr =
    c"SELECT sql FROM sqlite_schema WHERE type = 'trigger' AND lower(tbl_name) = ?1";
const DOING: &str = "check what a DROP TABLE does to other tables";

/// The effects of a request's `DROP TABLE` statements so far. Table names are in lower case.
#[derive(Debug, Default)]
pub(super) struct DropCheck {
    dropped: BTreeSet<String>,
    /// Pairs of a table that a drop could affect, and the dropped table.
    related: Vec<(String, String)>,
    losses: Vec<Loss>,
    doublings: Vec<Doubling>,
}

#[derive(Debug)]
struct Loss {
    table: String,
    dropped: String,
    before: Contents,
    /// Rows were deleted. Otherwise only references were cleared.
    has_lost_rows: bool,
    /// A statement copied from the table while its rows were missing.
    was_read: bool,
}

#[derive(Debug)]
struct Doubling {
    table: String,
    dropped: String,
    before: Contents,
}

/// A statement that is about to run, and the current contents of the tables that it may affect.
pub(super) struct BeforeStatement {
    step: Step,
    tables: Vec<(String, Contents)>,
}

impl DropCheck {
    pub(super) fn before(
        &self,
        connection: &Connection,
        sql: &str,
        statement: usize,
    ) -> Result<BeforeStatement, RunError> {
        let step = Step::of(sql);
        let read = || -> Result<_, Code> {
            let mut tables = Vec::new();
            for name in self.at_risk(connection, &step)? {
                let contents = match self.loss_of(&name) {
                    Some(loss) => Some(loss.before.clone()),
                    None => Contents::read(connection, &name)?,
                };
                tables.extend(contents.map(|contents| (name, contents)));
            }
            Ok(tables)
        };
        let tables = read().map_err(|code| failure(connection, code, None, statement, DOING))?;
        Ok(BeforeStatement { step, tables })
    }

    fn at_risk(&self, connection: &Connection, step: &Step) -> Result<BTreeSet<String>, Code> {
        if let Step::Drop(table) = step {
            return reached_from(connection, table);
        }
        let Step::Copy(copy) = step else {
            return Ok(BTreeSet::new());
        };
        // Saved rows come from a third table. Rows that are made from the rebuilt table, or from the target, are new.
        let is_third = |source: &String| *source != copy.table && !self.dropped.contains(source);
        if self.cause(&copy.table).is_none() || !copy.sources.iter().any(is_third) {
            return Ok(BTreeSet::new());
        }
        let mut tables = BTreeSet::from([copy.table.clone()]);
        if copy.replaces || self.loss_of(&copy.table).is_some() {
            tables.extend(reached_from(connection, &copy.table)?);
        }
        Ok(tables)
    }

    /// Records the rows that a statement lost, restored or duplicated. Call this after it has succeeded.
    pub(super) fn after(
        &mut self,
        connection: &Connection,
        watched: BeforeStatement,
        statement: usize,
    ) -> Result<(), RunError> {
        let noted = self.note(connection, watched);
        noted.map_err(|code| failure(connection, code, None, statement, DOING))
    }

    fn note(&mut self, connection: &Connection, watched: BeforeStatement) -> Result<(), Code> {
        match watched.step {
            Step::Drop(dropped) => {
                self.discard_loss(&dropped);
                self.related.retain(|(table, _)| *table != dropped);
                for (table, before) in watched.tables {
                    if let Some(now) = before.read_again(connection, &table)? {
                        self.note_loss(&table, &dropped, before, &now);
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
                        self.doublings.push(Doubling {
                            table,
                            dropped: dropped.clone(),
                            before,
                        });
                    } else if copy.replaces {
                        self.note_loss(&table, &dropped, before, &now);
                    }
                }
                for loss in &mut self.losses {
                    loss.was_read |= loss.table != copy.table && copy.names.contains(&loss.table);
                }
                self.settle(connection, Some(&copy.table))?;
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
                self.settle(connection, Some(&to))?;
            }
            Step::RenameColumn { table, from, to } => {
                for loss in self.losses.iter_mut().filter(|it| it.table == table) {
                    loss.before.rename_column(&from, &to);
                }
            }
            Step::Other => {}
        }
        Ok(())
    }

    fn loss_of(&self, table: &str) -> Option<&Loss> {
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

    fn note_loss(&mut self, table: &str, dropped: &str, before: Contents, now: &Contents) {
        let has_lost_rows = now.count < before.count;
        if let Some(loss) = self.losses.iter_mut().find(|it| it.table == table) {
            loss.has_lost_rows |= has_lost_rows;
        } else if has_lost_rows || before.cleared_in(now).is_some() {
            self.losses.push(Loss {
                table: table.to_owned(),
                dropped: dropped.to_owned(),
                before,
                has_lost_rows,
                was_read: false,
            });
        }
    }

    /// Discards the losses whose rows have been restored. Rows written directly to `target` may have been converted. Rows written by
    /// a trigger must be identical, because they could be blank replacements.
    fn settle(&mut self, connection: &Connection, target: Option<&str>) -> Result<(), Code> {
        for loss in std::mem::take(&mut self.losses) {
            let before = &loss.before;
            let is_back = |now: Contents| {
                let is_converted = target == Some(loss.table.as_str()) && before.resembles(&now);
                let has_rows = !loss.has_lost_rows || before.is_within(&now) || is_converted;
                has_rows && before.cleared_in(&now).is_none()
            };
            let now = before.read_again(connection, &loss.table)?;
            if !now.is_some_and(is_back) {
                self.losses.push(loss);
            }
        }
        Ok(())
    }

    /// Fails if any rows are still lost or duplicated. Call this after the last statement.
    pub(super) fn finish(
        mut self,
        connection: &Connection,
        statement: usize,
    ) -> Result<(), RunError> {
        let harm = self.harm(connection);
        let harm = harm.map_err(|code| failure(connection, code, None, statement, DOING))?;
        if harm.is_empty() {
            return Ok(());
        }
        let harm = Vec::from_iter(harm).join("; ");
        let message = failure_texts::check_drops_failed(&harm);
        Err(RunError::Sql(own_error(&message, statement)))
    }

    fn harm(&mut self, connection: &Connection) -> Result<BTreeSet<String>, Code> {
        self.settle(connection, None)?;
        let mut harm = BTreeSet::new();
        for loss in &self.losses {
            let (table, dropped, before) = (&loss.table, &loss.dropped, &loss.before);
            let now = before.read_again(connection, table)?;
            let has_rows = |now: &&Contents| !loss.has_lost_rows || now.count >= before.count;
            let cleared = now.as_ref().filter(has_rows);
            harm.insert(match cleared.and_then(|now| before.cleared_in(now)) {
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
        for doubling in &self.doublings {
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
fn reached_from(connection: &Connection, table: &str) -> Result<BTreeSet<String>, Code> {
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
