//! The catalogue's table `moves`. Both cells have a row for each attempt to move a database.
//!
//! ```text
//! source:  leaving ──> given           target:  copying ──> open ──> done
//!                 └──> refused                         └──> dropped
//! ```
//!
//! Every statement checks the row's current state, so a repeated or delayed statement changes nothing.

pub mod recovery;
pub mod steps;

use tidemark_protocol::{
    CellId, DatabaseId, Failure, FailureKind, LocalId, Position, Statement, Value,
};

use crate::settings::require;
use crate::sql::{integer, statement, text};
use crate::tables::{Tables, read_json};

/// Run once, when the cell becomes one of several. The rowid orders the attempts.
pub const SCHEMA: &str = "\
CREATE TABLE moves(
    target TEXT NOT NULL UNIQUE,
    source TEXT NOT NULL,
    uuid TEXT NOT NULL,
    name TEXT NOT NULL,
    number INTEGER NOT NULL,
    cell INTEGER NOT NULL,
    state TEXT NOT NULL,
    position TEXT,
    reason TEXT,
    at_ms INTEGER NOT NULL
) STRICT;
CREATE INDEX moves_by_source ON moves(source);
CREATE INDEX moves_by_uuid ON moves(uuid);
CREATE INDEX moves_by_name ON moves(name);
CREATE INDEX moves_by_state ON moves(state);";

/// Selects the most recent moves out of this cell. The targets of older moves notified the home cell long ago.
const SELECT_MOVED_AWAY: &str = "SELECT json_array(uuid, number) FROM moves WHERE state = 'given' \
                     ORDER BY rowid DESC LIMIT 10000";

/// The state of a move attempt in this cell.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RowState {
    /// At the source: the move was asked for, and is not decided.
    Leaving,
    /// At the source: the database belongs to the target. The state stays when the hidden copy is deleted.
    Given,
    /// At the source: the move was aborted, so this cell still owns the database.
    Refused,
    /// At the target: the copy is hidden.
    Copying,
    /// At the target: the database is served, and the source has not been notified yet.
    Open,
    /// At the target: the source has deleted its copy.
    Done,
    /// At the target: the copy is deleted.
    Dropped,
}

impl RowState {
    fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "leaving" => Self::Leaving,
            "given" => Self::Given,
            "refused" => Self::Refused,
            "copying" => Self::Copying,
            "open" => Self::Open,
            "done" => Self::Done,
            "dropped" => Self::Dropped,
            _ => return None,
        })
    }
}

/// One attempt to move a database.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MoveRow {
    /// The local id at the target. It also identifies the attempt.
    pub target: LocalId,
    /// The local id at the source.
    pub source: LocalId,
    pub uuid: DatabaseId,
    pub name: String,
    /// How often the database has moved if this attempt succeeds.
    pub number: u32,
    /// The target cell in the source's row, and the source cell in the target's row.
    pub cell: CellId,
    pub state: RowState,
    /// The position at which the source handed the database over.
    pub position: Option<Position>,
    /// The reason why the attempt was refused or dropped.
    pub reason: Option<String>,
    /// The time when the row got its state, in milliseconds since 1970. A row that is done keeps the time at which it became open.
    pub at_ms: u64,
}

impl MoveRow {
    /// Reads a row of `SELECT *`.
    fn parse(row: &[Value]) -> Option<Self> {
        let text = |column: usize| match row.get(column)? {
            Value::Text(text) => Some(text.as_str()),
            Value::Null | Value::Integer(_) | Value::Real(_) | Value::Blob(_) => None,
        };
        let integer = |column: usize| match row.get(column)? {
            Value::Integer(number) => Some(*number),
            Value::Null | Value::Text(_) | Value::Real(_) | Value::Blob(_) => None,
        };
        Some(Self {
            target: text(0)?.parse().ok()?,
            source: text(1)?.parse().ok()?,
            uuid: text(2)?.parse().ok()?,
            name: text(3)?.to_owned(),
            number: integer(4)?.try_into().ok()?,
            cell: CellId(integer(5)?.try_into().ok()?),
            state: RowState::parse(text(6)?)?,
            position: text(7).map(serde_json::from_str).transpose().ok()?,
            reason: text(8).map(str::to_owned),
            at_ms: integer(9)?.try_into().ok()?,
        })
    }
}

/// Returns the rows that meet an SQL condition, newest first. A cluster of one cell has none.
async fn select<const N: usize>(
    tables: &dyn Tables,
    condition: &str,
    params: [Value; N],
) -> Result<Vec<MoveRow>, Failure> {
    if tables.catalogue().is_some_and(|it| it.cells().is_none()) {
        return Ok(Vec::new());
    }
    let sql = format!("SELECT * FROM moves WHERE {condition} ORDER BY rowid DESC");
    let rows = tables
        .read(LocalId::CATALOGUE, statement(&sql, params))
        .await?;
    let parse = |row: &Vec<Value>| {
        let bad = || format!("the catalogue lists a move badly: {row:?}");
        MoveRow::parse(row).ok_or_else(|| Failure::new(FailureKind::Internal, bad()))
    };
    rows.iter().map(parse).collect()
}

/// Returns the newest row that meets an SQL condition on `?1`.
pub async fn newest(
    tables: &dyn Tables,
    condition: &str,
    key: Value,
) -> Result<Option<MoveRow>, Failure> {
    let condition = format!("rowid = (SELECT max(rowid) FROM moves WHERE {condition})");
    Ok(select(tables, &condition, [key]).await?.pop())
}

/// Returns this cell's row of an attempt.
pub async fn attempt(tables: &dyn Tables, target: LocalId) -> Result<Option<MoveRow>, Failure> {
    newest(tables, "target = ?1", text(target)).await
}

/// Returns the move that brought the database of this local id here.
pub async fn arrival(tables: &dyn Tables, local: LocalId) -> Result<Option<MoveRow>, Failure> {
    newest(
        tables,
        "target = ?1 AND +state IN ('open', 'done')",
        text(local),
    )
    .await
}

/// Returns the attempts that leave work for this cell. A `Given` attempt counts while its hidden copy exists.
pub async fn unfinished(tables: &dyn Tables) -> Result<Vec<MoveRow>, Failure> {
    let condition = "state IN ('leaving', 'copying', 'open') OR (+state = 'given' AND source IN \
        (SELECT uuid FROM databases WHERE name >= '!given-' AND name < '!given.'))";
    select(tables, condition, []).await
}

/// Returns all attempts to move a database, newest first.
pub async fn of_database(tables: &dyn Tables, uuid: DatabaseId) -> Result<Vec<MoveRow>, Failure> {
    select(tables, "uuid = ?", [text(uuid)]).await
}

/// Returns the successful moves of a database, newest first.
pub async fn successful(tables: &dyn Tables, uuid: DatabaseId) -> Result<Vec<MoveRow>, Failure> {
    let condition = "uuid = ? AND +state IN ('given', 'open', 'done')";
    select(tables, condition, [text(uuid)]).await
}

/// Returns the undecided attempts to leave this cell.
pub async fn leaving(tables: &dyn Tables) -> Result<Vec<MoveRow>, Failure> {
    select(tables, "state = 'leaving'", []).await
}

/// Returns the refused attempts that began after the one with this rowid.
pub async fn refused_after(tables: &dyn Tables, rowid: u64) -> Result<Vec<MoveRow>, Failure> {
    select(tables, "state = 'refused' AND rowid > ?", [integer(rowid)]).await
}

/// Returns the databases that this cell gave away last, each with its number of moves.
pub async fn recently_moved_away(tables: &dyn Tables) -> Result<Vec<(DatabaseId, u32)>, Failure> {
    read_json(tables, LocalId::CATALOGUE, statement(SELECT_MOVED_AWAY, [])).await
}

/// Returns the rowid of the newest attempt, or 0.
pub async fn last_rowid(tables: &dyn Tables) -> Result<u64, Failure> {
    let query = statement("SELECT json(coalesce(max(rowid), 0)) FROM moves", []);
    let mut rows = read_json(tables, LocalId::CATALOGUE, query).await?;
    Ok(rows.pop().unwrap_or(0))
}

/// Returns the newest moves that brought a database here from `cell`.
pub async fn arrivals_from(
    tables: &dyn Tables,
    cell: CellId,
    limit: usize,
) -> Result<Vec<MoveRow>, Failure> {
    let condition = format!(
        "rowid IN (SELECT rowid FROM moves WHERE cell = ? AND +state IN ('open', 'done') \
         ORDER BY rowid DESC LIMIT {limit})"
    );
    select(tables, &condition, [cell.0.into()]).await
}

/// Returns the newest attempt to move a database.
pub async fn newest_of_database(
    tables: &dyn Tables,
    uuid: DatabaseId,
) -> Result<Option<MoveRow>, Failure> {
    newest(tables, "uuid = ?1", text(uuid)).await
}

/// Returns the newest attempt whose source or target is this local id.
pub async fn newest_of_copy(
    tables: &dyn Tables,
    local: LocalId,
) -> Result<Option<MoveRow>, Failure> {
    newest(tables, "source = ?1 OR target = ?1", text(local)).await
}

/// Returns the newest move of a database that has succeeded or is arriving here.
pub async fn locate(tables: &dyn Tables, name_or_id: &str) -> Result<Option<MoveRow>, Failure> {
    let condition = "(uuid = ?1 OR name = ?1) AND state NOT IN ('leaving', 'refused', 'dropped')";
    newest(tables, condition, text(name_or_id)).await
}

/// Whether this local id is of a copy that a move has given away or dropped.
pub async fn is_left_behind(tables: &dyn Tables, local: LocalId) -> Result<bool, Failure> {
    let condition = "source = ?1 AND +state = 'given' OR target = ?1 AND +state = 'dropped'";
    Ok(newest(tables, condition, text(local)).await?.is_some())
}

/// Whether a database that arrived here was deleted without another move, or lost this name in a recovery.
pub async fn is_gone(
    tables: &dyn Tables,
    local: LocalId,
    name_or_id: &str,
) -> Result<bool, Failure> {
    let sql = "SELECT 1 FROM databases WHERE uuid = ?1 AND ?2 IN (name, public_uuid) \
         UNION ALL SELECT 1 FROM moves WHERE source = ?1 AND +state = 'given' AND ?2 IN (name, uuid)";
    let is_listed = statement(sql, [text(local), text(name_or_id)]);
    let rows = tables.read(LocalId::CATALOGUE, is_listed);
    Ok(rows.await?.is_empty())
}

/// Returns a statement that fails its transaction unless this attempt has a row.
pub fn require_attempt(target: LocalId) -> Statement {
    require("SELECT 1 FROM moves WHERE target = ?", text(target))
}

/// At the source: returns the statements that abort a move, unless it is already handed over or aborted.
pub fn refuse(target: LocalId, reason: &str, now_ms: u64) -> Vec<Statement> {
    let sql = "UPDATE moves SET state = 'refused', reason = ?, at_ms = ? WHERE target = ? AND state = 'leaving'";
    vec![statement(
        sql,
        [text(reason), integer(now_ms), text(target)],
    )]
}

/// At the target: returns the statements that delete the incoming copy, unless it already serves requests.
pub fn drop_copy(target: LocalId, reason: &str, now_ms: u64) -> Vec<Statement> {
    let delete = "DELETE FROM databases WHERE uuid = (SELECT target FROM moves WHERE target = ? AND state = 'copying')";
    let note = "UPDATE moves SET state = 'dropped', reason = ?, at_ms = ? WHERE target = ? AND state = 'copying'";
    vec![
        statement(delete, [text(target)]),
        statement(note, [text(reason), integer(now_ms), text(target)]),
    ]
}
