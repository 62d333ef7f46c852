//! The catalogue's table of deleted databases. No node keeps it in memory, and the first deletion creates it.

use super::reader::{bad_row, entry};
use super::{CatalogueEntry, CatalogueError, Origin};
use crate::id::DatabaseId;
use crate::render::{AnswerLimit, ResultSink};
use crate::value::{Statement, Value, ValueRef};

const SCHEMA: &str = "\
CREATE TABLE IF NOT EXISTS deletions(
  deleted_ms INTEGER NOT NULL,
  was_empty INTEGER NOT NULL,
  origin TEXT,
  uuid TEXT NOT NULL,
  name TEXT NOT NULL,
  created_at TEXT NOT NULL,
  primary_location_hint TEXT,
  jurisdiction TEXT,
  replicated INTEGER NOT NULL,
  PRIMARY KEY(deleted_ms, uuid)
) STRICT, WITHOUT ROWID";

const ENTRY: &str = "uuid, name, created_at, primary_location_hint, jurisdiction, replicated";

/// A database as it was listed when it was deleted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Deletion {
    /// Its last entry in the catalogue.
    pub entry: CatalogueEntry,
    /// The state that it began with, if it was a large branch.
    pub origin: Option<Origin>,
    /// When it was deleted, in milliseconds since 1970.
    pub deleted_ms: u64,
    /// Whether it was never written to, so that it needs no history to be undeleted.
    pub was_empty: bool,
}

impl Deletion {
    /// Returns the statements that record this deletion, and forget those before `horizon_ms`. They must run while the
    /// database is still listed.
    pub fn record(&self, horizon_ms: u64) -> [Statement; 3] {
        let time = |ms: u64| Value::Integer(ms.try_into().unwrap_or(i64::MAX));
        let origin = self.origin.map(|origin| Value::Text(origin.to_string()));
        let insert =
            format!("INSERT INTO deletions SELECT ?, ?, ?, {ENTRY} FROM databases WHERE uuid = ?");
        let row = vec![
            time(self.deleted_ms),
            Value::Integer(self.was_empty.into()),
            origin.unwrap_or(Value::Null),
            Value::Text(self.entry.id.to_string()),
        ];
        let forget = "DELETE FROM deletions WHERE deleted_ms < ?";
        [
            statement(SCHEMA, Vec::new()),
            statement(forget, vec![time(horizon_ms)]),
            statement(&insert, row),
        ]
    }

    fn of_row(row: &[Value]) -> Option<Self> {
        let [Value::Integer(deleted_ms), was_empty, origin, rest @ ..] = row else {
            return None;
        };
        Some(Self {
            entry: entry(rest)?,
            origin: if let Value::Text(text) = origin {
                Some(Origin::parse(text)?)
            } else {
                None
            },
            deleted_ms: u64::try_from(*deleted_ms).ok()?,
            was_empty: *was_empty != Value::Integer(0),
        })
    }
}

fn statement(sql: &str, params: Vec<Value>) -> Statement {
    let sql = sql.to_owned();
    Statement { sql, params }
}

/// Collects the rows of the table.
#[derive(Debug, Default)]
pub struct DeletionReader {
    rows: Vec<Vec<Value>>,
    row: Vec<Value>,
}

impl DeletionReader {
    /// Reads the deletion of one database, or all of them. `run` runs a statement on the catalogue.
    pub fn read<E>(
        only: Option<DatabaseId>,
        run: impl Fn(Statement, &mut Self) -> Result<(), E>,
    ) -> Result<Self, E> {
        let mut reader = Self::default();
        let exists = "SELECT 1 FROM sqlite_schema WHERE name = 'deletions'";
        run(statement(exists, Vec::new()), &mut reader)?;
        if reader.rows.pop().is_some() {
            let sql = format!(
                "SELECT deleted_ms, was_empty, origin, {ENTRY} FROM deletions WHERE uuid = coalesce(?, uuid)"
            );
            let only = only.map_or(Value::Null, |uuid| Value::Text(uuid.to_string()));
            run(statement(&sql, vec![only]), &mut reader)?;
        }
        Ok(reader)
    }

    /// Returns the deletions that were read.
    pub fn finish(self) -> Result<Vec<Deletion>, CatalogueError> {
        let deletion = |row: &Vec<Value>| Deletion::of_row(row).ok_or_else(|| bad_row(row));
        self.rows.iter().map(deletion).collect()
    }
}

impl ResultSink for DeletionReader {
    fn cell(&mut self, _index: usize, value: ValueRef<'_>) {
        self.row.push(value.to_owned());
    }

    fn end_row(&mut self) -> Result<(), AnswerLimit> {
        self.rows.push(std::mem::take(&mut self.row));
        Ok(())
    }

    fn reset(&mut self) {
        *self = Self::default();
    }
}
