//! The outbox (the catalogue's table `untold`): changes to this cell's databases that have not reached the home cell.
//!
//! Triggers fill it in the transaction that makes the change, with at most one row for each database. The leader sends the rows to
//! the home, and then deletes them. After a crash in between, the next leader sends them again.

use tidemark_protocol::{Failure, LocalId, Statement};

use crate::registry::Notice;
use crate::settings::{ATTRIBUTES, SIZE_LIMIT, set_value};
use crate::sql::{integer, statement, text};
use crate::tables::{Tables, read_json};

/// The most notices in one message.
pub const BATCH: usize = 500;
/// The setting that says that [`resend_settings`] is done.
const SETTINGS_SENT: &str = "settings_sent";
const LAST_CHANGE_SQL: &str = "(SELECT value FROM settings WHERE key = 'changes')";

/// Returns the SQL that creates the table and its triggers.
pub(crate) fn schema() -> String {
    let trigger = |name: &str, event: &str, row: &str, pattern: &str, state: &str| {
        let entry = entry_json(row);
        format!(
            "CREATE TRIGGER tell_{name} AFTER {event} ON databases WHEN {row}.name GLOB '{pattern}' BEGIN
               DELETE FROM untold WHERE id = {row}.uuid;
               INSERT INTO untold(id, state, entry) VALUES ({row}.uuid, '{state}', {entry});
             END;"
        )
    };
    [
        "CREATE TABLE untold(number INTEGER PRIMARY KEY AUTOINCREMENT, id TEXT NOT NULL UNIQUE, \
         state TEXT NOT NULL, entry TEXT NOT NULL, deleted_by TEXT) STRICT;",
        &trigger("made", "INSERT", "new", "[^!/]*", "named"),
        &trigger("edited", "UPDATE", "new", "[^!/]*", "named"),
        &trigger("deleted", "DELETE", "old", "[^!/]*", "deleted"),
        &trigger("withdrawn", "DELETE", "old", "/*", "withdrawn"),
    ]
    .concat()
}

/// Returns the SQL for a row of `databases` as the JSON of a `CatalogueEntry`.
fn entry_json(row: &str) -> String {
    format!(
        "json_object('id', {row}.uuid, 'uuid', coalesce({row}.public_uuid, {row}.uuid), 'moves', {row}.moves, \
         'name', {row}.name, 'created_at', {row}.created_at, 'primary_location_hint', {row}.primary_location_hint, \
         'jurisdiction', {row}.jurisdiction, 'replicated', json(iif({row}.replicated, 'true', 'false')))"
    )
}

/// Returns the SQL that adds a database's size limit and attributes to its `entry`, so that the home can list them. The triggers cannot,
/// because a transaction may change these settings after the database's row.
fn with_settings(entry: &str, id: &str) -> String {
    let setting = |kind| format!("(SELECT value FROM settings WHERE key = '{kind}' || {id})");
    let (limit, attributes) = (setting(SIZE_LIMIT), setting(ATTRIBUTES));
    format!(
        "json_patch({entry}, json_object('size_limit', {limit}, 'attributes', json({attributes})))"
    )
}

/// Returns the statements that queue a notice for each database with a setting that lists show, unless that was done before. Releases
/// before 0.4.0 did not send these settings.
pub async fn resend_settings(tables: &dyn Tables) -> Result<Option<Vec<Statement>>, Failure> {
    let ids = format!(
        "SELECT substr(key, instr(key, '/') + 1) AS id FROM settings WHERE key GLOB '{SIZE_LIMIT}*' \
         OR (key GLOB '{ATTRIBUTES}*' AND (instr(value, 'access') OR instr(value, 'ancestors')))"
    );
    let is_due = format!(
        "SELECT json(1) WHERE CASE WHEN EXISTS (SELECT 1 FROM settings WHERE key = '{SETTINGS_SENT}') THEN 0 ELSE EXISTS ({ids}) END"
    );
    let is_due: Vec<u8> = read_json(tables, LocalId::CATALOGUE, statement(&is_due, [])).await?;
    let touch = format!("UPDATE databases SET replicated = replicated WHERE uuid IN ({ids})");
    let statements = || vec![statement(&touch, []), set_value(SETTINGS_SENT, integer(1))];
    Ok((!is_due.is_empty()).then(statements))
}

/// Returns the statement that deletes the rows up to the number `last`.
pub fn delete_up_to(last: u64) -> Statement {
    statement("DELETE FROM untold WHERE number <= ?", [integer(last)])
}

/// Returns the oldest [`BATCH`] notices, with the numbers of their rows.
pub async fn next_batch(tables: &dyn Tables) -> Result<Vec<(u64, Notice)>, Failure> {
    let entry = with_settings("entry", "untold.id");
    let sql = format!(
        "SELECT json_array(number, json_object('entry', {entry}, 'state', state, 'change', {LAST_CHANGE_SQL}, \
         'deleted_by', deleted_by)) FROM untold ORDER BY number LIMIT {BATCH}"
    );
    read_json(tables, LocalId::CATALOGUE, statement(&sql, [])).await
}

/// Returns notices for the next [`BATCH`] visible databases after a local id, whether or not they have changed.
pub async fn notices_after(tables: &dyn Tables, after: LocalId) -> Result<Vec<Notice>, Failure> {
    let entry = with_settings(&entry_json("databases"), "databases.uuid");
    let sql = format!(
        "SELECT json_object('entry', {entry}, 'state', 'named', 'change', {LAST_CHANGE_SQL}) FROM databases \
         WHERE uuid > ? AND name GLOB '[^!/]*' ORDER BY uuid LIMIT {BATCH}"
    );
    read_json(tables, LocalId::CATALOGUE, statement(&sql, [text(after)])).await
}

/// Returns the number of rows.
pub async fn count(tables: &dyn Tables) -> Result<u64, Failure> {
    let query = statement("SELECT json(count(*)) FROM untold", []);
    let mut rows = read_json(tables, LocalId::CATALOGUE, query).await?;
    Ok(rows.pop().unwrap_or(0))
}
