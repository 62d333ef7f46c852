//! The catalogue's table of the positions at which databases were deleted.
//!
//! A voter's history may lack a database's last transactions. Once the files are gone, only this table can tell.

use tidemark_engine::{Database, ReadError};
use tidemark_protocol::catalogue::LAST_POSITIONS;
use tidemark_protocol::{Epoch, LocalId, Position, Seq, Statement, Value};

use super::{integer, read_rows, statement, text};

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
        statement(LAST_POSITIONS, []),
        statement(forget, [integer(horizon_ms)]),
        statement(insert, [integer(deleted_ms), text(database), epoch, seq]),
    ]
}

/// Returns where a deleted database ended, if that is on record. Blocks.
pub(crate) fn read(
    catalogue: &Database,
    database: LocalId,
) -> Result<Option<(Epoch, Seq)>, ReadError> {
    let exists = "SELECT 1 FROM sqlite_schema WHERE name = 'last_positions'";
    if read_rows(catalogue, statement(exists, []))?.is_empty() {
        return Ok(None);
    }
    let sql = "SELECT epoch, seq FROM last_positions WHERE uuid = ?";
    let rows = read_rows(catalogue, statement(sql, [text(database)]))?;
    let ends = rows.iter().filter_map(|row| match row[..] {
        [Value::Integer(epoch), Value::Integer(seq)] => {
            Some((Epoch(epoch.try_into().ok()?), Seq(seq.try_into().ok()?)))
        }
        _ => None,
    });
    Ok(ends.max())
}
