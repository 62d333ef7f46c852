//! SQL that resolves the moves of a cell restored from backup, after a real loss or in a recovery rehearsal.

use serde::{Deserialize, Serialize};
use tidemark_protocol::catalogue::HiddenReason;
use tidemark_protocol::{CellId, DatabaseId, Epoch, Failure, LocalId, Position, Statement, Value};

use super::MoveRow;
use crate::answers;
use crate::deletions::Deletion;
use crate::settings::FENCED;
use crate::sql::{integer, json, statement, text};
use crate::tables::{Tables, read_json};

/// Reads the periods that databases spent in this cell. A single query, so a moving database shows in exactly one state.
const STAYS: &str = "\
WITH asked(uuid) AS (SELECT value FROM json_each(?1)),
ids(uuid, local) AS (SELECT uuid, uuid FROM asked
  UNION SELECT uuid, target FROM moves WHERE uuid IN asked AND +state IN ('open', 'done'))
SELECT json_object('cell', ?2, 'uuid', ids.uuid, 'local', local,
  'name', coalesce(gave.name, held.name, came.name),
  'moves', coalesce(held.moves, gave.number - 1, came.number),
  'content', CASE WHEN held.uuid NOT NULL THEN 'held' WHEN local IN (DELETED) THEN 'history' ELSE 'gone' END,
  'from', json(iif(came.cell IS NULL, NULL, json_object('cell', came.cell, 'local', came.source, 'at', json(came.position)))),
  'to', json(iif(gave.cell IS NULL, NULL, json_object('cell', gave.cell, 'local', gave.target, 'at', json(gave.position)))))
FROM ids
LEFT JOIN databases held ON held.uuid = local AND held.name NOT GLOB '/*'
LEFT JOIN moves came ON came.target = local AND +came.state IN ('open', 'done')
LEFT JOIN moves gave ON gave.source = local AND +gave.state = 'given'
WHERE coalesce(held.uuid, came.uuid, gave.uuid) NOT NULL";
const DROP_ARRIVING: &str =
    "DELETE FROM databases WHERE uuid IN (SELECT target FROM moves WHERE state = 'copying')";
const END_MOVES: &str = "UPDATE moves SET state = CASE state WHEN 'leaving' THEN 'refused' WHEN 'copying' THEN 'dropped' \
     ELSE 'done' END WHERE state IN ('leaving', 'copying', 'open')";

/// The time that a database spent in one cell, under one local id.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Stay {
    pub cell: CellId,
    pub uuid: DatabaseId,
    pub local: LocalId,
    pub name: String,
    /// The database's move count, which orders its periods in different cells.
    pub moves: u32,
    pub content: Content,
    pub from: Option<MoveEnd>,
    /// Where the database moved next. `None` if the cell owns the database or has deleted it.
    pub to: Option<MoveEnd>,
    /// The position that the recovery restored. Set only while the cell waits to rejoin.
    pub recovered_at: Option<Position>,
}

/// Whether a cell still has a database's copy, only its history, or nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Content {
    Held,
    History,
    Gone,
}

/// The cell and local id at the other end of a move, and the position at which the database moved.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MoveEnd {
    pub cell: CellId,
    pub local: LocalId,
    pub at: Option<Position>,
}

/// Reads the successful moves, oldest first. `run` runs a query on the catalogue. Returns `None` if a row is malformed.
pub fn read_successful<E>(
    run: impl Fn(Statement) -> Result<Vec<Vec<Value>>, E>,
) -> Result<Option<Vec<MoveRow>>, E> {
    let exists = "SELECT 1 FROM sqlite_schema WHERE name = 'moves'";
    if run(statement(exists, []))?.is_empty() {
        return Ok(Some(Vec::new()));
    }
    let sql = "SELECT * FROM moves WHERE state IN ('given', 'open', 'done') ORDER BY rowid";
    let rows = run(statement(sql, []))?;
    Ok(rows.iter().map(|row| MoveRow::parse(row)).collect())
}

/// Returns the statements that abort the pending moves to or from a recovered `cell`, once for each `epoch` of that cell.
pub fn fence(own: CellId, cell: CellId, epoch: Epoch, now_ms: u64) -> Vec<Statement> {
    let (key, involved) = (format!("{FENCED}{cell}"), involves(own, cell));
    let is_new =
        format!("NOT EXISTS (SELECT 1 FROM settings WHERE key = '{key}' AND value >= {epoch})");
    let delete = format!(
        "DELETE FROM databases WHERE uuid IN (SELECT target FROM moves WHERE state = 'copying' AND {involved}) AND {is_new}"
    );
    let end = format!(
        "UPDATE moves SET state = iif(state = 'leaving', 'refused', 'dropped'), reason = ?, at_ms = ? \
         WHERE state IN ('leaving', 'copying') AND {involved} AND {is_new}"
    );
    let note = format!(
        "INSERT OR REPLACE INTO settings(key, value) SELECT '{key}', {epoch} WHERE {is_new}"
    );
    let reason = text(format!("cell {cell} was lost during the move"));
    let end = statement(&end, [reason, integer(now_ms)]);
    vec![statement(&delete, []), end, statement(&note, [])]
}

/// Returns the SQL condition for a move to or from `cell`.
fn involves(own: CellId, cell: CellId) -> String {
    format!("{cell} IN (cell, {own})")
}

/// Returns the databases that have a move to or from `cell`. If `cell` is this cell, adds all its visible databases.
pub async fn databases_involving(
    tables: &dyn Tables,
    own: CellId,
    cell: CellId,
) -> Result<Vec<DatabaseId>, Failure> {
    let involved = involves(own, cell);
    let sql = format!(
        "SELECT json_quote(uuid) FROM moves WHERE {involved} UNION \
         SELECT json_quote(coalesce(public_uuid, uuid)) FROM databases WHERE {cell} = {own} AND name GLOB '[^!/]*'"
    );
    read_json(tables, LocalId::CATALOGUE, statement(&sql, [])).await
}

/// Returns the periods that these databases spent in this cell.
pub async fn stays(
    tables: &dyn Tables,
    own: CellId,
    uuids: &[DatabaseId],
) -> Result<Vec<Stay>, Failure> {
    let exists = "SELECT json(1) FROM sqlite_schema WHERE name = 'deletions'";
    let mut found = read_json::<u8>(tables, LocalId::CATALOGUE, statement(exists, [])).await?;
    let deleted = found.pop().map(|_| "SELECT uuid FROM deletions");
    let sql = STAYS.replace("DELETED", deleted.unwrap_or_default());
    let query = statement(&sql, [json(&uuids), own.0.into()]);
    read_json(tables, LocalId::CATALOGUE, query).await
}

/// Raises a database's move count. Also updates the move that brought it here, whose row outlives a deletion.
pub fn raise_move_count(stay: &Stay, moves: u32) -> [Statement; 2] {
    [
        "UPDATE databases SET moves = ?1 WHERE uuid = ?2 AND moves = ?3",
        "UPDATE moves SET number = ?1 WHERE target = ?2 AND number = ?3",
    ]
    .map(|sql| statement(sql, [moves.into(), text(stay.local), stay.moves.into()]))
}

/// Records a handover that the recovered cell lost, so that requests and history reads reach the right cell.
pub fn give(stay: &Stay, to: MoveEnd, now_ms: u64) -> Vec<Statement> {
    let hidden = HiddenReason::Given(to.cell).name(stay.local, &stay.name);
    let note = "INSERT OR REPLACE INTO moves(target, source, uuid, name, number, cell, state, position, at_ms) \
         SELECT ?, uuid, ?, name, moves + 1, ?, 'given', ?, ? FROM databases WHERE uuid = ? AND name GLOB '[^!/]*'";
    let at = to.at.or(stay.recovered_at).map(|at| json(&at));
    let row = [
        text(to.local),
        text(stay.uuid),
        to.cell.0.into(),
        at.into(),
        integer(now_ms),
        text(stay.local),
    ];
    vec![
        statement(note, row),
        statement(
            "UPDATE databases SET name = ? WHERE uuid = ? AND name GLOB '[^!/]*'",
            [text(hidden), text(stay.local)],
        ),
        statement("DELETE FROM untold WHERE id = ?", [text(stay.local)]),
    ]
}

/// Returns the statements that undo a handover by making the source's hidden copy visible again, under `name`.
pub fn take_back(stay: &Stay, moves: u32, name: &str, now_ms: u64) -> Vec<Statement> {
    let sql = "UPDATE databases SET name = ? WHERE uuid = (SELECT source FROM moves WHERE target = ? AND state = 'given')";
    let rename = statement(sql, [text(name), target(stay)]);
    [
        raise_move_count(stay, moves),
        [rename, revoke_handover(stay, now_ms)],
    ]
    .concat()
}

/// Returns the statements that undo a handover after the source deleted its copy, so that clients can undelete the copy.
pub fn undo(stay: &Stay, now_ms: u64) -> Vec<Statement> {
    Deletion::reveal(stay.local)
        .into_iter()
        .chain(answers::reveal(stay.local))
        .chain([revoke_handover(stay, now_ms)])
        .collect()
}

fn revoke_handover(stay: &Stay, now_ms: u64) -> Statement {
    let sql = "UPDATE moves SET state = 'refused', reason = 'a cell was lost, and the move with it', at_ms = ? \
         WHERE target = ? AND state = 'given'";
    statement(sql, [integer(now_ms), target(stay)])
}

fn target(stay: &Stay) -> Value {
    stay.to.map(|to| text(to.local)).into()
}

/// Returns the statements that end all moves of the cell `own`, which becomes the home of a rehearsal.
pub fn end_for_rehearsal(own: CellId) -> [Statement; 3] {
    // This cell becomes cell 0. Give the live home cell its former id, so that no move has the same source and target.
    let renumber = "UPDATE moves SET cell = ? WHERE cell = 0";
    [
        statement(DROP_ARRIVING, []),
        statement(END_MOVES, []),
        statement(renumber, [own.0.into()]),
    ]
}
