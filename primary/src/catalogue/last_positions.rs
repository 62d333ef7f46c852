//! The catalogue's table of the positions at which databases were deleted.
//!
//! A voter's history may lack a database's last transactions. Once the files are gone, only this table can tell.

use tidemark_engine::{Database, ReadError};
use tidemark_protocol::{LocalId, Position, Statement};

use super::{integer, read_rows, statement, text};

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
    database: LocalId,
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

/// Whether the database has gone beyond `kept`, or `None` if its position is not on record. Blocks.
pub(crate) fn went_beyond(
    catalogue: &Database,
    database: LocalId,
    kept: Position,
) -> Result<Option<bool>, ReadError> {
    let has_row = |query| read_rows(catalogue, query).map(|rows| !rows.is_empty());
    let exists = "SELECT 1 FROM sqlite_schema WHERE name = 'last_positions'";
    let later = "SELECT 1 FROM last_positions WHERE uuid = ? AND (epoch, seq) > (?, ?)";
    let (epoch, seq) = (integer(kept.epoch.0.into()), integer(kept.seq.0));
    let recorded = "SELECT 1 FROM last_positions WHERE uuid = ?";
    if !has_row(statement(exists, []))? || !has_row(statement(recorded, [text(database)]))? {
        return Ok(None);
    }
    has_row(statement(later, [text(database), epoch, seq])).map(Some)
}
