//! A copy of a database, built only from change stream events.

use std::collections::BTreeMap;

use tidemark_protocol::changes::{Change, Column, Cursor, Event, Message, Row};
use tidemark_protocol::{Bookmark, Value};

/// A copy of a database built from change events. It begins empty, so give it a snapshot or the stream of a new database.
///
/// It checks that each event continues the last cursor, that changes come in order, and that each `before` matches its own row.
#[derive(Clone, Debug, Default)]
pub struct Mirror {
    tables: BTreeMap<String, Table>,
    cursor: Option<Cursor>,
    /// The state that the unfinished transaction leads to, and the rank of its last change.
    unfinished: Option<(Bookmark, Rank)>,
}

/// An event that a correct stream cannot have, or a difference from the database.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Mismatch(String);

/// Orders the changes of a transaction: by phase, by table, and within the table.
type Rank = (u8, String, u8);

#[derive(Clone, Debug, Default)]
struct Table {
    sql: Option<String>,
    columns: Vec<String>,
    key: Vec<String>,
    /// Keyed by whether the row's key is the rowid, and by the key's [`exact`] text.
    rows: BTreeMap<(bool, String), Vec<Value>>,
}

macro_rules! ensure {
    ($holds:expr, $($text:tt)*) => {
        if !$holds {
            return Err(Mismatch(format!($($text)*)));
        }
    };
}

impl Mirror {
    /// Applies a message if it has changes or is a heartbeat, and returns it.
    pub fn apply_json(&mut self, json: &[u8]) -> Result<Message, Mismatch> {
        let message = serde_json::from_slice(json).map_err(|error| {
            Mismatch(format!("{error}: {:.500}", String::from_utf8_lossy(json)))
        })?;
        if let Message::Changes(event) = &message {
            self.apply(event)?;
        }
        Ok(message)
    }

    pub fn apply(&mut self, event: &Event) -> Result<(), Mismatch> {
        self.check_cursor(event)?;
        for change in &event.changes {
            self.change(event, change).map_err(|why| {
                Mismatch(format!(
                    "at {}: {why}: {:.500}",
                    event.cursor,
                    format!("{change:?}")
                ))
            })?;
        }
        self.cursor = Some(event.cursor);
        self.unfinished.take_if(|_| event.last);
        Ok(())
    }

    /// Returns where to resume.
    pub fn cursor(&self) -> Option<Cursor> {
        self.cursor
    }

    /// Returns the mirror's state, unless it is inside a transaction or a snapshot.
    pub fn bookmark(&self) -> Option<Bookmark> {
        let whole = self.cursor.filter(|cursor| cursor.inside.is_none());
        whole.map(|cursor| cursor.bookmark)
    }

    /// Returns the names of the tables, sorted.
    pub fn tables(&self) -> impl Iterator<Item = &str> {
        self.tables.keys().map(String::as_str)
    }

    /// Returns the rows of a table, in no useful order.
    pub fn rows(&self, table: &str) -> impl Iterator<Item = &[Value]> {
        let table = self.tables.get(table).into_iter();
        table.flat_map(|table| table.rows.values().map(Vec::as_slice))
    }

    /// Returns the query that reads this table's rows from the database, for [`Self::compare`].
    pub fn select(&self, table: &str) -> String {
        let quote = |name: &str| format!("`{}`", name.replace('`', "``"));
        let columns = self
            .tables
            .get(table)
            .into_iter()
            .flat_map(|it| &it.columns);
        let columns = Vec::from_iter(columns.map(|name| quote(name))).join(", ");
        format!("SELECT {columns} FROM {}", quote(table))
    }

    /// Fails unless the table has exactly these rows, in any order.
    pub fn compare(&self, table: &str, rows: &[Vec<Value>]) -> Result<(), Mismatch> {
        ensure!(
            self.tables.contains_key(table),
            "the mirror has no table {table}"
        );
        let mut counts = BTreeMap::<String, (usize, usize)>::new();
        for row in self.rows(table) {
            counts.entry(exact(row)).or_default().0 += 1;
        }
        for row in rows {
            counts.entry(exact(row)).or_default().1 += 1;
        }
        for (row, (here, there)) in counts {
            ensure!(
                here == there,
                "table {table} has {row:.500} {there} times, and its mirror {here} times"
            );
        }
        Ok(())
    }

    fn check_cursor(&self, event: &Event) -> Result<(), Mismatch> {
        let (old, new) = (self.cursor, event.cursor);
        // A heartbeat between transactions may have `last` unset, if the next transaction is not ready.
        let last = event.last || (event.changes.is_empty() && new.inside.is_none());
        ensure!(
            last == new.inside.is_none(),
            "last is {} at {new}",
            event.last
        );
        ensure!(
            !last || new.bookmark == event.bookmark,
            "{new} is not its event's bookmark"
        );
        if event.changes.is_empty() && !last {
            ensure!(
                old.is_none_or(|old| old == new),
                "a heartbeat moves the cursor to {new}"
            );
            return Ok(());
        }
        let count = |cursor: Cursor| cursor.inside.map_or(0, |inside| inside.count);
        let received = old.map_or(0, count) + event.changes.len() as u64;
        ensure!(
            last || count(new) == received,
            "{new} follows {received} changes"
        );
        let Some(old) = old else {
            return Ok(());
        };
        let age = event.bookmark.claimed().age(&old.bookmark.claimed());
        let follows = match (event.snapshot, event.changes.is_empty()) {
            (true, false) => event.bookmark == old.bookmark,
            (true, true) => event.bookmark == old.bookmark && received == 0,
            (false, true) => received == 0 && (age.is_gt() || new == old),
            // Transactions without changes may lie in between.
            (false, false) => age.is_gt() && new.has_reached(&old.bookmark),
        };
        ensure!(
            follows && event.snapshot == old.is_in_snapshot(),
            "{new} does not follow {old}"
        );
        Ok(())
    }

    fn change(&mut self, event: &Event, change: &Change) -> Result<(), Mismatch> {
        let (phase, table, step) = match change {
            Change::Drop { table } => {
                self.tables.remove(table).ok_or_else(no_table)?;
                (0, table, 0)
            }
            Change::Rename { table, from } => {
                let renamed = self.tables.remove(from).ok_or_else(no_table)?;
                ensure!(
                    self.tables.insert(table.clone(), renamed).is_none(),
                    "the name is in use"
                );
                (1, table, 0)
            }
            Change::Truncate { table } => {
                self.table(table)?.rows.clear();
                (2, table, 0)
            }
            Change::Schema {
                table,
                before,
                after,
                columns,
                key,
                added,
            } => {
                let altered = self.tables.entry(table.clone()).or_default();
                let old = altered.sql.replace(after.clone());
                ensure!(old == *before, "the table was {old:?}");
                altered.alter(columns, key, added)?;
                (2, table, 1)
            }
            Change::Touched { table } => {
                self.table(table)?;
                (2, table, 2)
            }
            Change::Delete { table, key, before } => {
                self.table(table)?.replace(key, Some(before), None)?;
                (3, table, 0)
            }
            Change::Update {
                table,
                key,
                before,
                after,
            } => {
                ensure!(
                    exact(values(before)) != exact(values(after)),
                    "nothing differs"
                );
                self.table(table)?.replace(key, Some(before), Some(after))?;
                (3, table, 1)
            }
            Change::Create { table, key, after } | Change::Read { table, key, after } => {
                let is_read = matches!(change, Change::Read { .. });
                ensure!(is_read == event.snapshot, "snapshot is {}", event.snapshot);
                self.table(table)?.replace(key, None, Some(after))?;
                (3, table, 1)
            }
            Change::Unknown => return Err(Mismatch("the op is unknown".to_owned())),
        };
        let rank = (phase, table.clone(), step);
        if let Some((bookmark, last)) = &self.unfinished {
            ensure!(
                *bookmark == event.bookmark,
                "the transaction to {bookmark} has not ended"
            );
            ensure!(*last <= rank, "it is out of order");
        }
        self.unfinished = Some((event.bookmark, rank));
        Ok(())
    }

    fn table(&mut self, name: &str) -> Result<&mut Table, Mismatch> {
        self.tables.get_mut(name).ok_or_else(no_table)
    }
}

impl Table {
    fn alter(&mut self, columns: &[Column], key: &[String], added: &Row) -> Result<(), Mismatch> {
        self.columns = columns.iter().map(|column| column.name.clone()).collect();
        self.key = key.to_vec();
        for row in self.rows.values_mut() {
            row.extend(values(added).cloned());
            ensure!(
                row.len() == columns.len(),
                "the rows have {} columns",
                row.len()
            );
        }
        Ok(())
    }

    fn replace(
        &mut self,
        key: &Row,
        before: Option<&Row>,
        after: Option<&Row>,
    ) -> Result<(), Mismatch> {
        let is_rowid = !names(key).eq(&self.key);
        for row in before.into_iter().chain(after) {
            ensure!(
                names(row).eq(&self.columns),
                "the columns are {:?}",
                self.columns
            );
            let own = names(key).filter_map(|name| row.get(name));
            ensure!(
                is_rowid || exact(own) == exact(values(key)),
                "the row has another key"
            );
        }
        let key = (is_rowid, exact(values(key)));
        let old = match after {
            Some(after) => self.rows.insert(key, values(after).cloned().collect()),
            None => self.rows.remove(&key),
        };
        let old = old.as_ref().map(exact);
        let reported = before.map(|before| exact(values(before)));
        ensure!(
            old == reported,
            "the row was {:.500}",
            old.as_deref().unwrap_or("missing")
        );
        Ok(())
    }
}

fn no_table() -> Mismatch {
    Mismatch("there is no such table".to_owned())
}

fn names(row: &Row) -> impl Iterator<Item = &String> {
    row.0.iter().map(|(name, _)| name)
}

fn values(row: &Row) -> impl Iterator<Item = &Value> {
    row.0.iter().map(|(_, value)| value)
}

/// Returns a text that differs whenever the values do, also in type or in the sign of zero.
fn exact<'v>(values: impl IntoIterator<Item = &'v Value>) -> String {
    format!("{:?}", Vec::from_iter(values))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::{Value as Json, json};

    use super::*;

    fn bookmark(seq: u8) -> String {
        format!("00000001-00000000-{seq:08x}-{:032}", 0)
    }

    fn event(seq: u8, changes: &[Json]) -> Json {
        json!({"type": "changes", "cursor": bookmark(seq), "bookmark": bookmark(seq), "last": true, "changes": changes})
    }

    /// A part of the transaction from 2 to 3.
    fn part(count: u8, changes: &[Json]) -> Json {
        let mut event = event(3, changes);
        event["cursor"] = format!("{}.t{count}.{:016}", bookmark(2), 0).into();
        event["last"] = false.into();
        event
    }

    fn row(op: &str, rowid: u8, value: impl Into<Json>) -> Json {
        let row = json!({"v": value.into()});
        json!({"op": op, "table": "t", "key": {"rowid": rowid}, "before": row, "after": row})
    }

    fn mirror(events: &[Json]) -> Result<Mirror, Mismatch> {
        let schema = json!({"op": "schema", "table": "t", "after": "", "columns": [{"name": "v", "type": ""}], "key": [], "added": {}});
        let mut mirror = Mirror::default();
        for event in [event(2, &[schema, row("c", 1, 7)])].iter().chain(events) {
            mirror.apply_json(event.to_string().as_bytes())?;
        }
        Ok(mirror)
    }

    #[test]
    fn right_stream_gives_the_rows_with_their_types() {
        let mirror = mirror(&[part(1, &[row("d", 1, 7)]), event(3, &[row("c", 2, 8)])]).unwrap();
        assert_eq!(mirror.compare("t", &[vec![8.into()]]), Ok(()));
        assert!(mirror.compare("t", &[vec![8.0.into()]]).is_err());
        assert!(mirror.compare("t", &[]).is_err());
    }

    #[test]
    fn each_wrong_stream_is_refused() {
        let new = || row("c", 2, 8);
        for (events, why) in [
            (vec![event(2, &[new()])], "does not follow"),
            (vec![event(1, &[])], "does not follow"),
            (vec![part(1, &[new()]), event(3, &[])], "does not follow"),
            (vec![part(2, &[new()])], "follows 1 changes"),
            (
                vec![part(1, &[new()]), event(4, &[row("c", 3, 8)])],
                "has not ended",
            ),
            (
                vec![event(3, &[row("c", 1, 7)])],
                "the row was [Integer(7)]",
            ),
            (
                vec![event(3, &[row("d", 1, 7.0)])],
                "the row was [Integer(7)]",
            ),
            (vec![event(3, &[row("d", 2, 7)])], "the row was missing"),
            (vec![event(3, &[row("u", 1, 7)])], "nothing differs"),
            (vec![event(3, &[new(), row("d", 1, 7)])], "out of order"),
        ] {
            let found = mirror(&events).unwrap_err().to_string();
            assert!(found.contains(why), "{found}, expected {why}");
        }
    }
}
