//! The catalogue's table of erased databases, with a row for each local id. The first erasure creates it.
//!
//! Rows are never deleted, because an offline voter or a backup may bring back an erased database's files at any time.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};
use tidemark_protocol::attributes::Attributes;
use tidemark_protocol::{DatabaseId, Failure, LocalId, Statement, Value};

use crate::settings::ERASURES;
use crate::sql::{statement, text};
use crate::tables::Tables;

const SCHEMA: &str = "\
CREATE TABLE IF NOT EXISTS erasures(
  number INTEGER PRIMARY KEY NOT NULL,
  id TEXT NOT NULL UNIQUE,
  uuid TEXT NOT NULL,
  record TEXT NOT NULL
) STRICT";
const INDEX: &str = "CREATE INDEX IF NOT EXISTS erasures_by_uuid ON erasures(uuid)";
/// Selects the [`Record`]s of all erased databases, for [`records`]. The table exists only after the first erasure.
pub const ALL_RECORDS: &str = "SELECT record FROM erasures";

/// A cell's record of one local id of a database, as needed for erasure.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    pub id: LocalId,
    pub uuid: DatabaseId,
    pub name: String,
    pub state: State,
    /// The time when the database was created, in milliseconds since 1970.
    pub created_ms: Option<u64>,
    /// The time when a client deleted the database, in milliseconds since 1970.
    pub deleted_ms: Option<u64>,
    /// The time when the database was erased, in milliseconds since 1970. Releases before 0.4.0 did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub erased_ms: Option<u64>,
    /// Whether the database has delete protection.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_protected: bool,
    /// The known UUIDs that the database had before it was undeleted.
    pub former: Vec<DatabaseId>,
    /// See [`Attributes::ancestors`].
    pub ancestors: Vec<DatabaseId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// Clients can use the database.
    Visible,
    /// In the catalogue, but hidden: the database is being created, or is the incoming or leftover copy of a move.
    Invisible,
    /// No longer in the catalogue. The Raft log, the history and the backup may still have its data.
    Gone,
    Erased,
}

impl Record {
    pub fn new(id: LocalId, uuid: DatabaseId, name: &str, attributes: &Attributes) -> Self {
        Self {
            id,
            uuid,
            name: name.to_owned(),
            state: State::Gone,
            created_ms: None,
            deleted_ms: None,
            erased_ms: None,
            is_protected: attributes.restrictions.delete_protection,
            former: Vec::from_iter(attributes.first_uuid),
            ancestors: attributes.ancestors.clone(),
        }
    }
}

/// Returns the statements that mark these local ids as erased, except those still in the `databases` table.
pub fn mark(records: Vec<Record>, now_ms: u64) -> Vec<Statement> {
    let insert = "INSERT OR IGNORE INTO erasures(id, uuid, record) SELECT ?1, ?2, ?3 \
                  WHERE NOT EXISTS (SELECT 1 FROM databases WHERE uuid = ?1)";
    let count = "INSERT OR REPLACE INTO settings(key, value) SELECT ?, coalesce(max(number), 0) FROM erasures";
    let mut statements = vec![statement(SCHEMA, []), statement(INDEX, [])];
    statements.extend(records.into_iter().map(|mut record| {
        (record.state, record.erased_ms) = (State::Erased, record.erased_ms.or(Some(now_ms)));
        let json = serde_json::to_string(&record).expect("plain data");
        statement(insert, [text(record.id), text(record.uuid), text(json)])
    }));
    statements.push(statement(count, [text(ERASURES)]));
    statements
}

/// Runs a single-column query on `erasures`. Returns no rows if the table does not exist yet.
async fn select(tables: &dyn Tables, query: Statement) -> Result<Vec<Value>, Failure> {
    if tables.catalogue().is_none_or(|it| it.erasures() == 0) {
        return Ok(Vec::new());
    }
    Ok(tables.read(LocalId::CATALOGUE, query).await?.concat())
}

fn parsed<T>(value: &Value, parse: impl Fn(&str) -> Option<T>) -> Result<T, Failure> {
    let parsed = match value {
        Value::Text(text) => parse(text),
        Value::Null | Value::Integer(_) | Value::Real(_) | Value::Blob(_) => None,
    };
    parsed.ok_or_else(|| {
        Failure::internal(format!("the catalogue lists an erasure badly: {value:?}"))
    })
}

/// Returns the records in which this name or UUID occurs.
pub async fn mentioning(tables: &dyn Tables, key: &str) -> Result<Vec<Record>, Failure> {
    let sql = "SELECT record FROM erasures WHERE instr(record, ?)";
    let rows = select(tables, statement(sql, [text(format!("\"{key}\""))])).await?;
    records(&rows)
}

/// Parses values of the column `record`.
pub fn records(values: &[Value]) -> Result<Vec<Record>, Failure> {
    let parse = |it| parsed(it, |json| serde_json::from_str(json).ok());
    values.iter().map(parse).collect()
}

/// Returns the records of the erased databases that had this name.
pub async fn named(tables: &dyn Tables, name: &str) -> Result<Vec<Record>, Failure> {
    let mut records = mentioning(tables, name).await?;
    records.retain(|it| it.name == name);
    Ok(records)
}

/// Returns all local ids that are erased.
pub async fn local_ids(tables: &dyn Tables) -> Result<HashSet<LocalId>, Failure> {
    let rows = select(tables, statement("SELECT id FROM erasures", [])).await?;
    rows.iter()
        .map(|it| parsed(it, |id| id.parse().ok()))
        .collect()
}

/// Returns the number of the newest erasure of any of these local ids.
pub async fn newest_number(tables: &dyn Tables, ids: &[LocalId]) -> Result<Option<u64>, Failure> {
    let sql = "SELECT max(number) FROM erasures WHERE id IN (SELECT value FROM json_each(?))";
    let rows = select(tables, statement(sql, [text(serde_json::json!(ids))])).await?;
    Ok(match rows[..] {
        [Value::Integer(number)] => number.try_into().ok(),
        _ => None,
    })
}

pub async fn is_erased(tables: &dyn Tables, uuid: DatabaseId) -> Result<bool, Failure> {
    let query = statement("SELECT 1 FROM erasures WHERE uuid = ?", [text(uuid)]);
    Ok(!select(tables, query).await?.is_empty())
}

/// Fails if the database was erased.
pub async fn refuse_erased(tables: &dyn Tables, uuid: DatabaseId) -> Result<(), Failure> {
    if !is_erased(tables, uuid).await? {
        return Ok(());
    }
    Err(Failure::bad_request(format!(
        "database {uuid} was erased, so nothing can bring it back"
    )))
}
