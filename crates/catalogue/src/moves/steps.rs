//! The writes of a move to the catalogue. Each checks the state in its own transaction, so it may run twice or late.
//!
//! The crate `tidemark-moves` describes the steps.

use serde::{Deserialize, Serialize};
use tidemark_protocol::attributes::Attributes;
use tidemark_protocol::catalogue::{EpochEnd, HiddenReason};
use tidemark_protocol::env::Clock;
use tidemark_protocol::{CatalogueEntry, CellId, LocalId, Position, Statement, Value};

use super::MoveRow;
use crate::answers::{self, AnswerRow};
use crate::changes::FORCE_FULL_RELOAD;
use crate::registry::GenerationRange;
use crate::settings::{ATTRIBUTES, ORIGIN, SIZE_LIMIT};
use crate::sql::{integer, statement, text};

/// How many databases of a cell may wait for their move.
pub const LEAVING_MAX: u64 = 256;
pub const DELETED: &str = "the database was deleted";
/// The minimum time for which an attempt's row is kept. No message is delayed that long.
pub const KEPT_MS: u64 = 24 * 3600 * 1000;
/// How long a failed attempt's row is kept. The backup needs it to drop the copy, and `tidemark db follow` for a week.
const FAILED_KEPT_MS: u64 = 8 * KEPT_MS;

/// A database's metadata from the source's catalogue at the handover, which may be newer than at the start of the move.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MovedMetadata {
    pub replicated: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_limit: Option<u64>,
    #[serde(default, skip_serializing_if = "Attributes::is_empty")]
    pub attributes: Attributes,
    pub epoch_ends: Vec<EpochEnd>,
    /// The generations issued to the database's embedded replicas. The source issues none after the handover.
    pub generations: Option<GenerationRange>,
    /// The answers stored for retries under the database's name. The source adds none after the handover.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub answers: Vec<AnswerRow>,
}

/// Records a new move at the source (step 1). Does nothing if the database is gone or leaving, or too many are leaving.
pub fn leave(attempt: LocalId, to: CellId, entry: &CatalogueEntry, now_ms: u64) -> Vec<Statement> {
    let condition = format!(
        "EXISTS (SELECT 1 FROM databases WHERE uuid = ?2 AND name = ?4) \
         AND (SELECT count(*) < {LEAVING_MAX} AND total(source = ?2) = 0 FROM moves WHERE state = 'leaving')"
    );
    vec![insert("leaving", &condition, attempt, to, entry, now_ms)]
}

/// Records an offered move and its hidden copy at the target (step 1). `entry` is from the source's catalogue.
pub fn accept(
    attempt: LocalId,
    from: CellId,
    entry: &CatalogueEntry,
    now_ms: u64,
) -> Vec<Statement> {
    let is_new = "NOT EXISTS (SELECT 1 FROM moves WHERE target = ?1)";
    let list = format!(
        "INSERT INTO databases(uuid, name, created_at, primary_location_hint, jurisdiction, replicated, public_uuid, moves) \
         SELECT ?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8 + 1 WHERE {is_new}"
    );
    let hint = entry.primary_location_hint.as_ref();
    let row = [
        text(attempt),
        text(HiddenReason::Arriving.name(attempt, &entry.name)),
        text(&entry.created_at),
        hint.map_or(Value::Null, text),
        entry.jurisdiction.as_ref().map_or(Value::Null, text),
        integer(entry.replicated.into()),
        text(entry.uuid),
        integer(entry.moves.into()),
    ];
    vec![
        statement(&list, row),
        insert("copying", is_new, attempt, from, entry, now_ms),
    ]
}

fn insert(
    state: &str,
    condition: &str,
    attempt: LocalId,
    other: CellId,
    entry: &CatalogueEntry,
    now_ms: u64,
) -> Statement {
    let sql = format!(
        "INSERT INTO moves(target, source, uuid, name, number, cell, state, at_ms) \
         SELECT ?1, ?2, ?3, ?4, ?5 + 1, ?6, ?7, ?8 WHERE {condition}"
    );
    let row = [
        text(attempt),
        text(entry.id),
        text(entry.uuid),
        text(&entry.name),
        integer(entry.moves.into()),
        integer(other.0.into()),
        text(state),
        integer(now_ms),
    ];
    statement(&sql, row)
}

/// Hides the database at the source and marks the move as given (step 4), or refuses it if the database lost its name.
pub fn give(row: &MoveRow, at: Position, now_ms: u64) -> Vec<Statement> {
    let hidden = text(HiddenReason::Given(row.cell).name(row.source, &row.name));
    let hide = "UPDATE databases SET name = ? \
        WHERE (uuid, name) = (SELECT source, name FROM moves WHERE target = ? AND state = 'leaving')";
    let decide = "UPDATE moves SET state = 'given', position = ?, at_ms = ? WHERE target = ? AND state = 'leaving' \
        AND EXISTS (SELECT 1 FROM databases WHERE name = ?)";
    let mut statements = vec![
        statement(hide, [hidden.clone(), text(row.target)]),
        statement(
            decide,
            [position(at), integer(now_ms), text(row.target), hidden],
        ),
    ];
    statements.extend(super::refuse(row.target, DELETED, now_ms));
    statements
}

/// Makes the target's copy visible under its name, with the source's metadata (step 6).
pub fn open(
    row: &MoveRow,
    at: Position,
    metadata: &MovedMetadata,
    clock: &dyn Clock,
) -> Vec<Statement> {
    let now_ms = clock.unix_ms();
    let is_copying = "EXISTS (SELECT 1 FROM moves WHERE target = ?1 AND state = 'copying')";
    let database = row.target;
    let ends = metadata.epoch_ends.iter();
    let ends = ends.map(|end| EpochEnd { database, ..*end }.setting());
    let set =
        format!("INSERT OR REPLACE INTO settings(key, value) SELECT ?2, ?3 WHERE {is_copying}");
    let mut statements: Vec<_> = ends
        .map(|(key, value)| statement(&set, [text(database), text(key), text(value)]))
        .collect();
    if let Some(bytes) = metadata.size_limit {
        let key = text(format!("{SIZE_LIMIT}{database}"));
        statements.push(statement(&set, [text(database), key, integer(bytes)]));
    }
    if !metadata.attributes.is_empty() {
        let key = text(format!("{ATTRIBUTES}{database}"));
        let attributes = text(metadata.attributes.to_json());
        statements.push(statement(&set, [text(database), key, attributes]));
    }
    if !metadata.epoch_ends.is_empty() {
        statements.push(statement(FORCE_FULL_RELOAD, []));
    }
    let name =
        format!("UPDATE databases SET name = ?2, replicated = ?3 WHERE uuid = ?1 AND {is_copying}");
    let note = "UPDATE moves SET state = 'open', position = ?, at_ms = ? WHERE target = ? AND state = 'copying'";
    let replicated = integer(metadata.replicated.into());
    statements.extend([
        statement(&name, [text(database), text(&row.name), replicated]),
        statement(note, [position(at), integer(now_ms), text(database)]),
    ]);
    statements.extend(answers::adopt(&metadata.answers, clock.expiry_ms()));
    statements
}

/// Deletes the source's hidden copy (step 7). The target may have opened at a later position than the row has, because a write with
/// an unknown outcome can still commit.
pub fn delete_given(row: &MoveRow, opened: Position) -> Vec<Statement> {
    let hidden = HiddenReason::Given(row.cell).name(row.source, &row.name);
    let is_given = "EXISTS (SELECT 1 FROM moves WHERE target = ? AND state = 'given')";
    let delete = |from: &str, key: String| {
        let sql = format!("DELETE FROM {from} = ? AND {is_given}");
        statement(&sql, [text(key), text(row.target)])
    };
    let note = "UPDATE moves SET position = ? WHERE target = ? AND state = 'given'";
    vec![
        delete("databases WHERE name", hidden),
        delete("settings WHERE key", format!("{ORIGIN}{}", row.source)),
        statement(note, [position(opened), text(row.target)]),
    ]
}

/// Marks the move as done at the target (step 7).
pub fn done(attempt: LocalId) -> Vec<Statement> {
    let sql = "UPDATE moves SET state = 'done' WHERE target = ? AND state = 'open'";
    vec![statement(sql, [text(attempt)])]
}

/// Deletes the rows of old attempts. A successful move's row stays while this cell has the database or its history.
pub fn expire(has_deletions: bool, now_ms: u64) -> Vec<Statement> {
    let local = "iif(state = 'given', source, target)";
    let mut has_history =
        "SELECT substr(value, 1, 36) FROM settings WHERE key >= 'former/' AND key < 'former0'"
            .to_owned();
    if has_deletions {
        has_history += " UNION ALL SELECT uuid FROM deletions";
    }
    let is_gone = format!(
        "state IN ('given', 'done') AND {local} NOT IN (SELECT uuid FROM databases) AND {local} NOT IN ({has_history})"
    );
    let ends = format!(
        "DELETE FROM settings WHERE key >= 'ended/' AND key < 'ended0' \
         AND substr(key, 7, 36) IN (SELECT {local} FROM moves WHERE at_ms < ? AND {is_gone})"
    );
    let longer_ms = FAILED_KEPT_MS - KEPT_MS;
    let rows = format!(
        "DELETE FROM moves WHERE at_ms < ?1 AND (state IN ('refused', 'dropped') AND at_ms < ?1 - {longer_ms} OR {is_gone})"
    );
    let before = now_ms.saturating_sub(KEPT_MS);
    [ends, rows]
        .map(|sql| statement(&sql, [integer(before)]))
        .into()
}

fn position(at: Position) -> Value {
    text(serde_json::json!(at))
}
