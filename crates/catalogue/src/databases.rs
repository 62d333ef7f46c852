//! The catalogue's table `databases`. Its row is a [`CatalogueEntry`].

use tidemark_protocol::catalogue::HiddenReason;
use tidemark_protocol::{CatalogueEntry, DatabaseId, LocalId, Statement, Value};

use crate::in_memory::CatalogueError;
use crate::settings::{SIZE_LIMIT, add_attributes, require, set_size_limit};
use crate::sql::{as_number, as_text, statement, text};

pub(crate) const SCHEMA: &str = "\
CREATE TABLE databases(
  uuid TEXT PRIMARY KEY NOT NULL,
  name TEXT NOT NULL UNIQUE,
  created_at TEXT NOT NULL,
  primary_location_hint TEXT,
  jurisdiction TEXT,
  replicated INTEGER NOT NULL
) STRICT, WITHOUT ROWID;";

/// Adds [`CatalogueEntry::uuid`] and [`CatalogueEntry::moves`]. Run once, when the cluster gets its second cell. The column
/// `uuid` has the local id, and `public_uuid` is NULL until the database moves.
pub const PLACEMENT_SCHEMA: &str = "\
ALTER TABLE databases ADD COLUMN public_uuid TEXT;
ALTER TABLE databases ADD COLUMN moves INTEGER NOT NULL DEFAULT 0;";

/// Reads a database's size limit and attributes, followed by its row.
pub(crate) fn entry(row: &[Value]) -> Option<CatalogueEntry> {
    let (
        [
            size_limit,
            attributes,
            id,
            name,
            created_at,
            hint,
            jurisdiction,
            replicated,
        ],
        placement,
    ) = row.split_first_chunk()?;
    let id: LocalId = as_text(id)?.parse().ok()?;
    let uuid = placement.first().and_then(as_text);
    Some(CatalogueEntry {
        id,
        uuid: uuid.map_or(Some(id.uuid_if_first()), |uuid| uuid.parse().ok())?,
        moves: placement.get(1).map_or(Some(0), as_number)?,
        name: as_text(name)?,
        created_at: as_text(created_at)?,
        primary_location_hint: as_text(hint),
        jurisdiction: as_text(jurisdiction),
        replicated: *replicated != Value::Integer(0),
        attributes: match as_text(attributes) {
            Some(json) => serde_json::from_str(&json).ok()?,
            None => Default::default(),
        },
        size_limit: match size_limit {
            Value::Integer(bytes) => u64::try_from(*bytes).ok(),
            Value::Null | Value::Real(_) | Value::Text(_) | Value::Blob(_) => None,
        },
    })
}

pub(crate) fn bad_row(row: &[Value]) -> CatalogueError {
    CatalogueError::Row {
        row: format!("{row:?}"),
    }
}

/// Returns a statement that fails its transaction if the database is deleted, unfinished or moved to another cell.
pub fn require_owned(database: LocalId) -> Statement {
    let query = "SELECT 1 FROM databases WHERE uuid = ? AND name GLOB '[^!/]*'";
    require(query, text(database))
}

/// Returns the statements that add a database, with its size limit and attributes.
pub fn insert(entry: &CatalogueEntry) -> Vec<Statement> {
    let id = entry.id;
    assert!(
        !entry.has_moved(),
        "the row of database {id} would lack its UUID, {}",
        entry.uuid
    );
    let sql = "INSERT INTO databases(uuid, name, created_at, primary_location_hint, \
               jurisdiction, replicated) VALUES (?, ?, ?, ?, ?, ?)";
    let hint = entry.primary_location_hint.as_ref();
    let row = [
        text(id),
        text(&entry.name),
        text(&entry.created_at),
        hint.map_or(Value::Null, text),
        entry.jurisdiction.as_ref().map_or(Value::Null, text),
        Value::Integer(entry.replicated.into()),
    ];
    let mut statements = vec![statement(sql, row)];
    statements.extend(
        entry
            .size_limit
            .map(|bytes| set_size_limit(id, Some(bytes))),
    );
    if !entry.attributes.is_empty() {
        statements.push(add_attributes(id, &entry.attributes));
    }
    statements
}

/// Returns the statement that adds the registry's hidden row, unless that exists.
pub fn insert_registry(created_at: &str) -> Statement {
    let sql = "INSERT INTO databases(uuid, name, created_at, replicated) VALUES (?, ?, ?, 0) ON CONFLICT DO NOTHING";
    let registry = [
        text(LocalId::REGISTRY),
        text(HiddenReason::Registry.name(LocalId::REGISTRY, "registry")),
        text(created_at),
    ];
    statement(sql, registry)
}

/// Returns the statement that gives an unfinished database its name.
pub fn finish(database: LocalId, name: &str, created_at: &str) -> Statement {
    let sql = "UPDATE databases SET name = ?, created_at = ? WHERE uuid = ?";
    statement(sql, [text(name), text(created_at), text(database)])
}

/// Returns the statement that renames a database, if its name is still `from`.
pub fn rename(uuid: DatabaseId, from: &str, to: &str) -> Statement {
    let sql = "UPDATE databases SET name = ? WHERE name = ? AND coalesce(public_uuid, uuid) = ?";
    statement(sql, [text(to), text(from), text(uuid)])
}

/// Returns the statement that sets whether replicas hold a database. `None` updates the row and keeps its value.
pub fn set_replicated(database: LocalId, replicated: Option<bool>) -> Statement {
    let sql = "UPDATE databases SET replicated = coalesce(?, replicated) WHERE uuid = ?";
    let replicated = replicated.map_or(Value::Null, |it| Value::Integer(it.into()));
    statement(sql, [replicated, text(database)])
}

/// Returns a statement that updates a database's row and keeps its values.
pub fn touch(database: LocalId) -> Statement {
    let sql = "UPDATE databases SET name = name WHERE uuid = ?";
    statement(sql, [text(database)])
}

pub fn delete(database: LocalId) -> Statement {
    statement("DELETE FROM databases WHERE uuid = ?", [text(database)])
}

/// Returns the statement that deletes a database's row, if a move has given the database away.
pub fn delete_if_given(database: LocalId) -> Statement {
    let sql = "DELETE FROM databases WHERE uuid = ? AND name GLOB '!given-*'";
    statement(sql, [text(database)])
}

/// Returns the statements that delete a database which never got its name, and its size limit.
pub fn delete_unfinished(entry: &CatalogueEntry) -> Vec<Statement> {
    let database = entry.id;
    assert!(
        entry.is_unfinished(),
        "database {database} would be deleted as unfinished, although it has the name '{}'",
        entry.name
    );
    // The name must match too, because the write that names the database may still be in flight.
    let sql = "DELETE FROM databases WHERE uuid = ? AND name = ?";
    let delete = statement(sql, [text(database), text(&entry.name)]);
    let sql = "DELETE FROM settings WHERE key = ? AND NOT EXISTS (SELECT 1 FROM databases WHERE uuid = ?)";
    let forget = statement(
        sql,
        [text(format!("{SIZE_LIMIT}{database}")), text(database)],
    );
    vec![delete, forget]
}
