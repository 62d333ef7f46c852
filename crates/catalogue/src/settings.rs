//! The catalogue's table `settings`: values by key, for the cell and for single databases.

use std::fmt::Display;

use serde::de::DeserializeOwned;
use tidemark_protocol::attributes::{Attributes, Oversize};
use tidemark_protocol::catalogue::EpochEnd;
use tidemark_protocol::clock::ClockStep;
use tidemark_protocol::node::{EditDatabase, RevokedToken};
use tidemark_protocol::placement::CellEntry;
use tidemark_protocol::{
    BookmarkKey, CellId, DatabaseId, Epoch, Failure, LocalId, Reads, Region, Statement, Value,
};

use crate::changes::FORCE_FULL_RELOAD;
use crate::sql::{integer, json, statement, text};
use crate::tables::{Tables, read_json};

pub(crate) const SCHEMA: &str = "\
CREATE TABLE settings(key TEXT PRIMARY KEY NOT NULL, value ANY NOT NULL) STRICT, WITHOUT ROWID;";

/// Setting: the 16-byte key that signs bookmarks.
pub const BOOKMARK_KEY: &str = "bookmark_key";
/// Setting: the region of the cell's first leader.
pub const PRIMARY_REGION: &str = "primary_region";
/// Setting prefix for a revoked token, followed by the token's id. The value is its expiry in seconds since 1970, or 0 for never.
/// Older releases ignore these settings.
pub const REVOKED: &str = "revoked/";
/// Setting prefix for the [`Generations`](tidemark_protocol::embedded::Generations) of a database's embedded replicas, followed by
/// the database's name. The setting outlives the database.
pub const EMBEDDED: &str = "embedded/";
/// Setting prefix for the [`FormerIdentity`] of an undeleted database, followed by its UUID. The setting survives another deletion, as the
/// database may be undeleted again. It is removed when the former history expires.
pub const FORMER: &str = "former/";
/// Setting prefix for the [`Origin`](tidemark_protocol::catalogue::Origin) of a branch, followed by its UUID. Set only for a branch
/// that became visible before its pages were copied.
pub const ORIGIN: &str = "origin/";
/// Setting prefix for a database's [`CatalogueEntry::size_limit`](tidemark_protocol::CatalogueEntry::size_limit), followed by its
/// local id. After a deletion, it is kept as long as the row in `deletions`.
pub const SIZE_LIMIT: &str = "size_limit/";
/// Setting prefix for a database's [`Attributes`] as JSON, followed by its local id. The setting is kept as long as the record of the
/// database's deletion.
pub const ATTRIBUTES: &str = "attributes/";
/// Setting: the number of the newest row of the table `erasures`. Absent until the first erasure.
pub const ERASURES: &str = "erasures";
/// Setting prefix for a member's region, followed by the member's incarnation.
pub const REGION: &str = "region/";
/// Setting: 1 if all members run 0.4.0 or later, as far as the leader knows. Older releases ignore it.
pub const MEMBERS_UPGRADED: &str = "members_upgraded";
/// Setting prefix for a [`ClockStep`] as JSON.
pub const CLOCK_STEP: &str = "clock_step/";
/// Setting: the number of this cell, as an integer. A cluster of one cell has none.
pub const OWN_CELL: &str = "cell";
/// Setting prefix for a [`CellEntry`] as JSON, followed by the cell's number.
pub const CELL: &str = "cell/";
/// Setting: number of the newest row of `changes`. Catalogues that are older than that table have none.
pub const CHANGES: &str = "changes";
/// Setting prefix for the newest epoch in which a cell has reported to the home cell, followed by the cell's number.
pub const REPORTED: &str = "reported/";
/// The prefix of the settings that have the epoch of a cell's last rejoin.
pub const FENCED: &str = "fenced/";
/// The key prefix of the home's settings that mark a cell as lost, until the other cells are reconciled.
pub const LOST: &str = "lost/";

const SET_SETTING: &str = "INSERT OR REPLACE INTO settings(key, value) VALUES (?, ?)";
/// Deletes the revocations of expired tokens, which are rejected anyway.
const DELETE_EXPIRED: &str =
    "DELETE FROM settings WHERE substr(key, 1, ?) = ? AND value BETWEEN 1 AND ?";
/// Upserts a revocation. Its expiry only grows, so a late retry cannot undo a newer revocation. 0 means no expiry.
const REVOKE: &str = "INSERT INTO settings(key, value) VALUES (?, ?) ON CONFLICT(key) DO UPDATE \
    SET value = excluded.value WHERE value <> 0 AND (excluded.value = 0 OR excluded.value > value)";
/// Updates a database's access and token generation from their stored values, so that concurrent edits both apply.
const RESTRICT: &str = "UPDATE settings SET value = json_set(value, \
    '$.access', iif(?1 IS NULL OR coalesce(value ->> 'access', 'full') IS ?2, coalesce(value ->> 'access', 'full'), ?1), \
    '$.token_generation', coalesce(value ->> 'token_generation', 0) + ?3) WHERE key = ?4";
/// Deletes expired clock jumps. The key range matches the prefix, because `0` is the character after `/`.
const PRUNE_STEPS: &str = "DELETE FROM settings WHERE key >= 'clock_step/' AND key < 'clock_step0' \
                            AND max(value ->> 'from_ms', value ->> 'to_ms') < ?";
const RECORD_ENDS: &str =
    "INSERT OR REPLACE INTO settings(key, value) SELECT key, value FROM json_each(?)";
/// How many epoch ends one statement records: about 90 KB.
const ENDS_PER_STATEMENT: usize = 1000;

/// The identity that an undeleted database had before its deletion.
#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display)]
#[display("{id} {created_at} {undeleted_ms}")]
pub struct FormerIdentity {
    /// The previous local id, under which the earlier history is stored.
    pub id: LocalId,
    /// The previous creation time, in ISO 8601.
    pub created_at: String,
    /// The time when the database was undeleted, in milliseconds since 1970. Every state under `id` is older.
    pub undeleted_ms: u64,
}

/// Sets the setting whose key is `kind` followed by `subject`.
pub fn set_setting(kind: &str, subject: impl Display, value: impl Display) -> Statement {
    statement(SET_SETTING, [text(format!("{kind}{subject}")), text(value)])
}

pub fn remove_setting(kind: &str, subject: impl Display) -> Statement {
    statement(
        "DELETE FROM settings WHERE key = ?",
        [text(format!("{kind}{subject}"))],
    )
}

/// Returns a statement that fails its transaction unless `query` has a row. [`is_unmet`] recognizes that failure.
pub(crate) fn require(query: &str, parameter: Value) -> Statement {
    let sql = format!("INSERT INTO settings(key, value) SELECT NULL, 0 WHERE NOT EXISTS ({query})");
    statement(&sql, [parameter])
}

pub fn is_unmet(failure: &Failure) -> bool {
    let text = "NOT NULL constraint failed: settings.key";
    failure.message.starts_with(text)
}

pub fn set_members_upgraded(are_upgraded: bool) -> Statement {
    statement(
        SET_SETTING,
        [text(MEMBERS_UPGRADED), Value::Integer(are_upgraded.into())],
    )
}

pub fn set_cell(entry: &CellEntry) -> Statement {
    statement(
        SET_SETTING,
        [text(format!("{CELL}{}", entry.id)), json(entry)],
    )
}

/// Returns the statement that records a revoked token.
pub fn set_revoked(token: &RevokedToken) -> Statement {
    let key = text(format!("{REVOKED}{}", token.id));
    statement(SET_SETTING, [key, integer(token.expires.unwrap_or(0))])
}

/// Returns the statement that sets or removes the individual size limit of a database in the catalogue.
pub fn set_size_limit(database: LocalId, limit: Option<u64>) -> Statement {
    let set = "INSERT OR REPLACE INTO settings(key, value) SELECT ? || uuid, ? FROM databases WHERE uuid = ?";
    match limit {
        Some(bytes) => statement(set, [text(SIZE_LIMIT), integer(bytes), text(database)]),
        None => remove_setting(SIZE_LIMIT, database),
    }
}

/// Returns the statement that gives a listed database these attributes, unless it has some.
pub fn add_attributes(database: LocalId, attributes: &Attributes) -> Statement {
    let add = "INSERT OR IGNORE INTO settings(key, value) SELECT ? || uuid, ? FROM databases WHERE uuid = ?";
    statement(
        add,
        [text(ATTRIBUTES), text(attributes.to_json()), text(database)],
    )
}

/// Like [`set_setting`], for a whole key and a value of any type.
pub fn set_value(key: impl Display, value: Value) -> Statement {
    statement(SET_SETTING, [text(key), value])
}

/// Returns the statement that adds the first settings of a new cell.
pub fn initialize(key: BookmarkKey, region: &Region) -> Statement {
    let key = Value::Blob(key.to_bytes().to_vec());
    let insert = "INSERT INTO settings(key, value) VALUES (?, ?), (?, ?)";
    statement(
        insert,
        [text(BOOKMARK_KEY), key, text(PRIMARY_REGION), text(region)],
    )
}

/// Returns the statement that removes all settings whose key begins with `kind`.
pub fn remove_all(kind: &str) -> Statement {
    let sql = "DELETE FROM settings WHERE key GLOB ?";
    statement(sql, [text(format!("{kind}*"))])
}

/// Returns the statements that revoke a token, and forget the tokens that have expired by `expiry_ms`.
pub fn revoke(token: &RevokedToken, expiry_ms: u64) -> Vec<Statement> {
    let length = Value::Integer(i64::try_from(REVOKED.len()).expect("a few bytes"));
    let expired = integer(expiry_ms / 1000);
    let forget = statement(DELETE_EXPIRED, [length, text(REVOKED), expired]);
    let key = text(format!("{REVOKED}{}", token.id));
    let revoke = statement(REVOKE, [key, integer(token.expires.unwrap_or(0))]);
    vec![forget, revoke]
}

/// Returns the statements that apply an edit to a database's restrictions.
pub fn restrict(database: LocalId, edit: &EditDatabase) -> [Statement; 2] {
    let [access, unless] =
        [edit.access, edit.unless_access].map(|it| it.map_or(Value::Null, |it| text(it.name())));
    let (rotations, key) = (
        integer(edit.rotates_tokens.into()),
        format!("{ATTRIBUTES}{database}"),
    );
    [
        add_attributes(database, &Attributes::default()),
        statement(RESTRICT, [access, unless, rotations, text(key)]),
    ]
}

/// Returns the statements that change a database's setting `reads`.
pub fn set_reads(database: LocalId, reads: Reads) -> [Statement; 2] {
    let patch = serde_json::json!({ "reads": reads });
    patch_attributes(database, &patch)
}

/// Returns the statements that turn a database's delete protection on or off.
pub fn set_delete_protection(database: LocalId, is_protected: bool) -> [Statement; 2] {
    let patch = serde_json::json!({ "delete_protection": is_protected.then_some(true) });
    patch_attributes(database, &patch)
}

/// Returns the statements that turn a database's drop protection on or off.
pub fn set_drop_protection(database: LocalId, is_protected: bool) -> [Statement; 2] {
    let patch = serde_json::json!({ "drop_protection": is_protected });
    patch_attributes(database, &patch)
}

/// Returns the statements that set or remove a database's [`Oversize`].
pub fn set_oversize(database: LocalId, oversize: Option<Oversize>) -> [Statement; 2] {
    patch_attributes(database, &serde_json::json!({ "oversize": oversize }))
}

/// Returns the statements that list a token's tag in a database's `foreign_keys_off`, or remove it if there is no time.
pub fn set_foreign_keys_off(database: LocalId, tag: &str, at_ms: Option<u64>) -> [Statement; 2] {
    let patch = serde_json::json!({ "foreign_keys_off": { tag: at_ms } });
    patch_attributes(database, &patch)
}

/// Returns the statements that merge `patch` into a database's attributes. A null in it removes the field.
fn patch_attributes(database: LocalId, patch: &serde_json::Value) -> [Statement; 2] {
    let sql = "UPDATE settings SET value = json_patch(value, ?) WHERE key = ?";
    [
        add_attributes(database, &Attributes::default()),
        statement(sql, [text(patch), text(format!("{ATTRIBUTES}{database}"))]),
    ]
}

/// Returns the statements that record jumps of the wall clock, and delete those before `horizon_ms`.
pub fn record_clock_steps(steps: &[ClockStep], horizon_ms: u64) -> Vec<Statement> {
    let mut statements = vec![statement(PRUNE_STEPS, [integer(horizon_ms)])];
    statements.extend(steps.iter().map(|step| {
        let key = format!("{CLOCK_STEP}{}", clock_step_name(step));
        statement(SET_SETTING, [text(key), text(serde_json::json!(step))])
    }));
    statements
}

pub fn remove_clock_step(step: &ClockStep) -> Statement {
    remove_setting(CLOCK_STEP, clock_step_name(step))
}

fn clock_step_name(step: &ClockStep) -> String {
    format!("{}-{}-{}", step.since_ms, step.from_ms, step.to_ms)
}

/// Returns the statements that record where the epochs of restored databases ended.
pub fn record_epoch_ends(ends: impl Iterator<Item = EpochEnd>) -> Vec<Statement> {
    let mut settings: Vec<_> = ends.map(|end| end.setting()).collect();
    settings.sort_unstable();
    let insert = |settings: &[(String, String)]| {
        let object: serde_json::Value = settings.iter().cloned().collect();
        statement(RECORD_ENDS, [text(object)])
    };
    let inserts = settings.chunks(ENDS_PER_STATEMENT).map(insert);
    inserts.chain([statement(FORCE_FULL_RELOAD, [])]).collect()
}

/// Reads a setting whose value is JSON.
pub async fn read<T: DeserializeOwned>(
    tables: &dyn Tables,
    key: String,
) -> Result<Option<T>, Failure> {
    let query = statement("SELECT value FROM settings WHERE key = ?", [text(key)]);
    Ok(read_json(tables, LocalId::CATALOGUE, query).await?.pop())
}

/// Reads a setting whose value is plain text.
pub async fn read_text(tables: &dyn Tables, key: String) -> Result<Option<String>, Failure> {
    let sql = "SELECT json_quote(value) FROM settings WHERE key = ?";
    let query = statement(sql, [text(key)]);
    Ok(read_json(tables, LocalId::CATALOGUE, query).await?.pop())
}

/// Returns the cells that have a setting [`LOST`].
pub async fn lost_cells(tables: &dyn Tables) -> Result<Vec<CellId>, Failure> {
    let sql = "SELECT value FROM settings WHERE key GLOB ?";
    let query = statement(sql, [text(format!("{LOST}*"))]);
    read_json(tables, LocalId::CATALOGUE, query).await
}

/// Returns the newest epoch after `epoch` in which `cell` has reported or rejoined.
pub async fn later_epoch(
    tables: &dyn Tables,
    cell: CellId,
    epoch: Epoch,
) -> Result<Option<Epoch>, Failure> {
    let [reported, fenced] = [REPORTED, FENCED].map(|kind| text(format!("{kind}{cell}")));
    let sql = "SELECT json(value) FROM settings WHERE key IN (?, ?) AND value > ? ORDER BY value";
    let later = statement(sql, [reported, fenced, epoch.0.into()]);
    Ok(read_json(tables, LocalId::CATALOGUE, later).await?.pop())
}

/// Returns the attributes in which a UUID occurs, with the local ids of their databases.
pub async fn attributes_mentioning(
    tables: &dyn Tables,
    uuid: DatabaseId,
) -> Result<Vec<(LocalId, Attributes)>, Failure> {
    let sql = "SELECT key, value FROM settings WHERE key >= 'attributes/' AND key < 'attributes0' AND instr(value, ?)";
    let rows = tables.read(LocalId::CATALOGUE, statement(sql, [text(uuid)]));
    let parse = |row: &Vec<Value>| {
        let [Value::Text(key), Value::Text(json)] = row.as_slice() else {
            return None;
        };
        key.strip_prefix(ATTRIBUTES)?
            .parse()
            .ok()
            .zip(serde_json::from_str(json).ok())
    };
    Ok(rows.await?.iter().filter_map(parse).collect())
}
