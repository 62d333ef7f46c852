//! The catalogue's table of deleted databases. No node keeps it in memory, and the first deletion creates it.

use super::reader::{bad_row, entry};
use super::{ATTRIBUTES, CatalogueEntry, CatalogueError, Origin, SIZE_LIMIT};
use crate::id::LocalId;
use crate::render::RowCollector;
use crate::value::{Statement, Value};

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

/// Creates the table of the positions at which databases were deleted.
pub const LAST_POSITIONS: &str = "\
CREATE TABLE IF NOT EXISTS last_positions(
  deleted_ms INTEGER NOT NULL,
  uuid TEXT NOT NULL,
  epoch INTEGER NOT NULL,
  seq INTEGER NOT NULL,
  PRIMARY KEY(deleted_ms, uuid)
) STRICT, WITHOUT ROWID";

const ENTRY: &str = "uuid, name, created_at, primary_location_hint, jurisdiction, replicated";

/// A database as it was listed when it was deleted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Deletion {
    /// Its last entry in the catalogue. A hidden one is the copy that a move left: no client lists or undeletes it.
    pub entry: CatalogueEntry,
    /// The state that it began with, if it was a large branch.
    pub origin: Option<Origin>,
    /// When it was deleted, in milliseconds since 1970.
    pub deleted_ms: u64,
    /// Whether it was never written to, so that it needs no history to be undeleted.
    pub was_empty: bool,
}

impl Deletion {
    /// Returns the statements that record this deletion, and forget those before `horizon_ms`. They record nothing
    /// unless the database is still listed under the name in its entry.
    pub fn record(&self, horizon_ms: u64) -> [Statement; 4] {
        let time = |ms: u64| Value::Integer(ms.try_into().unwrap_or(i64::MAX));
        let origin = self.origin.map(|origin| Value::Text(origin.to_string()));
        let insert = format!(
            "INSERT INTO deletions SELECT ?, ?, ?, {ENTRY} FROM databases WHERE uuid = ? AND name = ?"
        );
        let row = vec![
            time(self.deleted_ms),
            Value::Integer(self.was_empty.into()),
            origin.unwrap_or(Value::Null),
            Value::Text(self.entry.id.to_string()),
            Value::Text(self.entry.name.clone()),
        ];
        let forget = "DELETE FROM deletions WHERE deleted_ms < ?";
        let forget_settings = format!(
            "DELETE FROM settings WHERE key IN (SELECT '{SIZE_LIMIT}' || uuid FROM deletions WHERE deleted_ms < ?1 \
             UNION ALL SELECT '{ATTRIBUTES}' || uuid FROM deletions WHERE deleted_ms < ?1)"
        );
        [
            statement(SCHEMA, Vec::new()),
            statement(&forget_settings, vec![time(horizon_ms)]),
            statement(forget, vec![time(horizon_ms)]),
            statement(&insert, row),
        ]
    }

    /// Returns the statements that let clients undelete a copy that was given to another cell, which has lost it. The database
    /// did not end with that copy, so its position goes off the record.
    pub fn reveal(local: LocalId) -> [Statement; 4] {
        let sql = "UPDATE deletions SET name = substr(name, instr(name, uuid) + length(uuid) + 1) \
                   WHERE uuid = ? AND name LIKE '!given-%'";
        let forget = "DELETE FROM last_positions WHERE uuid = ?";
        let id = vec![Value::Text(local.to_string())];
        [
            statement(SCHEMA, Vec::new()),
            statement(sql, id.clone()),
            statement(LAST_POSITIONS, Vec::new()),
            statement(forget, id),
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
pub struct DeletionReader(RowCollector);

impl DeletionReader {
    /// Reads the deletions of one local id, or all of them. A first local id also finds the later ones of its database.
    /// `run` runs a statement on the catalogue.
    pub fn read<E>(
        only: Option<LocalId>,
        run: impl Fn(Statement, &mut RowCollector) -> Result<(), E>,
    ) -> Result<Self, E> {
        let mut reader = RowCollector::default();
        let mut has = |table: &str| {
            let exists = "SELECT 1 FROM sqlite_schema WHERE name = ?";
            run(
                statement(exists, vec![Value::Text(table.to_owned())]),
                &mut reader,
            )?;
            Ok(reader.rows.pop().is_some())
        };
        if has("deletions")? {
            // The move that brought a database here has its UUID.
            let moves = match has("moves")? {
                true => "SELECT target, uuid AS public, number FROM moves",
                false => "SELECT NULL AS target, NULL AS public, NULL AS number",
            };
            let sql = format!(
                "SELECT deleted_ms, was_empty, origin, (SELECT value FROM settings WHERE key = '{SIZE_LIMIT}' || uuid), \
                 (SELECT value FROM settings WHERE key = '{ATTRIBUTES}' || uuid), {ENTRY}, public, coalesce(number, 0) FROM deletions \
                 LEFT JOIN ({moves}) ON target = uuid WHERE coalesce(?, uuid) IN (uuid, public)"
            );
            let only = only.map_or(Value::Null, |uuid| Value::Text(uuid.to_string()));
            run(statement(&sql, vec![only]), &mut reader)?;
        }
        Ok(Self(reader))
    }

    /// Returns the deletions that were read.
    pub fn finish(self) -> Result<Vec<Deletion>, CatalogueError> {
        let deletion = |row: &Vec<Value>| Deletion::of_row(row).ok_or_else(|| bad_row(row));
        self.0.rows.iter().map(deletion).collect()
    }
}
