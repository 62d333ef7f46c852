//! The catalogue's table of the positions at which databases were deleted.
//!
//! A voter's history may lack a database's last transactions. Once the files are gone, only this table reveals the gap.

use tidemark_protocol::{Epoch, LocalId, Position, Seq, Statement, Value};

use crate::sql::{integer, statement, text};

/// Creates the table of the positions at which databases were deleted.
const SCHEMA: &str = "\
CREATE TABLE IF NOT EXISTS last_positions(
  deleted_ms INTEGER NOT NULL,
  uuid TEXT NOT NULL,
  epoch INTEGER NOT NULL,
  seq INTEGER NOT NULL,
  PRIMARY KEY(deleted_ms, uuid)
) STRICT, WITHOUT ROWID";

/// Returns the statements that record a database's position, and prune the deletions before `horizon_ms`.
pub fn record(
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

/// Returns the last epoch and sequence number of a deleted database, if recorded. Blocks.
pub fn read<E>(
    database: LocalId,
    run: impl Fn(Statement) -> Result<Vec<Vec<Value>>, E>,
) -> Result<Option<(Epoch, Seq)>, E> {
    let exists = "SELECT 1 FROM sqlite_schema WHERE name = 'last_positions'";
    if run(statement(exists, []))?.is_empty() {
        return Ok(None);
    }
    let sql = "SELECT epoch, seq FROM last_positions WHERE uuid = ?";
    let rows = run(statement(sql, [text(database)]))?;
    let ends = rows.iter().filter_map(|row| match row[..] {
        [Value::Integer(epoch), Value::Integer(seq)] => {
            Some((Epoch(epoch.try_into().ok()?), Seq(seq.try_into().ok()?)))
        }
        _ => None,
    });
    Ok(ends.max())
}

/// Returns the statements that remove a database's position, if that is on record.
pub(crate) fn forget(database: LocalId) -> [Statement; 2] {
    let sql = "DELETE FROM last_positions WHERE uuid = ?";
    [statement(SCHEMA, []), statement(sql, [text(database)])]
}
