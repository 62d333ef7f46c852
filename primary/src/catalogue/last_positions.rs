//! The catalogue's table of the positions at which databases were deleted.
//!
//! A voter's history may lack a database's last transactions. Once the files are gone, only this table can tell.

use std::time::Instant;

use tidemark_engine::{Control, Database, ReadError};
use tidemark_protocol::render::{AnswerLimit, ResultSink};
use tidemark_protocol::{DatabaseId, Position, Statement, Value, ValueRef};

use super::{CATALOGUE_DEADLINE, statement, text};

const SCHEMA: &str = "\
CREATE TABLE IF NOT EXISTS last_positions(
  deleted_ms INTEGER NOT NULL,
  uuid TEXT NOT NULL,
  epoch INTEGER NOT NULL,
  seq INTEGER NOT NULL,
  PRIMARY KEY(deleted_ms, uuid)
) STRICT, WITHOUT ROWID";

/// Returns the statements that record a database's position, and forget the deletions before `horizon_ms`.
pub(crate) fn record(
    database: DatabaseId,
    last: Position,
    deleted_ms: u64,
    horizon_ms: u64,
) -> [Statement; 3] {
    let (epoch, seq) = (integer(last.epoch.0.into()), integer(last.seq.0));
    let forget = "DELETE FROM last_positions WHERE deleted_ms < ?";
    let insert = "INSERT OR REPLACE INTO last_positions VALUES (?, ?, ?, ?)";
    [
        statement(SCHEMA, []),
        statement(forget, [integer(horizon_ms)]),
        statement(insert, [integer(deleted_ms), text(database), epoch, seq]),
    ]
}

/// Whether the database is known to have gone beyond `kept`. Blocks.
pub(crate) fn went_beyond(
    catalogue: &Database,
    database: DatabaseId,
    kept: Position,
) -> Result<bool, ReadError> {
    let control = Control::until(Instant::now() + CATALOGUE_DEADLINE);
    let has_row = |query| {
        let mut found = AnyRow(false);
        let read = catalogue.read(&[query], &control, &mut found);
        read.map(|_| found.0)
    };
    let exists = "SELECT 1 FROM sqlite_schema WHERE name = 'last_positions'";
    let later = "SELECT 1 FROM last_positions WHERE uuid = ? AND (epoch, seq) > (?, ?)";
    let (epoch, seq) = (integer(kept.epoch.0.into()), integer(kept.seq.0));
    Ok(has_row(statement(exists, []))? && has_row(statement(later, [text(database), epoch, seq]))?)
}

fn integer(number: u64) -> Value {
    Value::Integer(number.try_into().unwrap_or(i64::MAX))
}

struct AnyRow(bool);

impl ResultSink for AnyRow {
    fn cell(&mut self, _index: usize, _value: ValueRef<'_>) {}

    fn end_row(&mut self) -> Result<(), AnswerLimit> {
        self.0 = true;
        Ok(())
    }

    fn reset(&mut self) {
        self.0 = false;
    }
}
