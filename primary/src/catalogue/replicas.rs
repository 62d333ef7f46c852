//! The catalogue's table of the replicas that have ever connected to this cell. The first of them creates it.
//!
//! A replica that is cut off keeps its copies and its counts of usage, so a row stays until an operator has it forgotten.

use std::sync::Arc;

use tidemark_cells::Voter as _;
use tidemark_cells::set_setting;
use tidemark_protocol::{Epoch, Failure, LocalId, NodeId, Statement, Value};

use super::{CatalogueView, read_rows, statement, text};
use crate::databases::Databases;
use crate::replica_record::ReplicaRecord;

const SCHEMA: &str = "\
CREATE TABLE IF NOT EXISTS replicas(
  node TEXT PRIMARY KEY NOT NULL,
  record TEXT NOT NULL
) STRICT, WITHOUT ROWID";

/// This setting has the epoch of the catalogue in which the table is known to be complete. A recovery begins another epoch.
const COMPLETE_IN: &str = "replicas_complete_in";

/// Returns the statement that declares the table complete, until the cell is recovered.
pub(crate) fn declare_complete(epoch: Epoch) -> Statement {
    set_setting(COMPLETE_IN, "", epoch.0)
}

pub(crate) async fn is_complete(catalogue: &CatalogueView, epoch: Epoch) -> Result<bool, Failure> {
    let sql = "SELECT 1 FROM settings WHERE key = ? AND value = ?";
    let select = statement(sql, [text(COMPLETE_IN), text(epoch.0)]);
    Ok(!catalogue.read(LocalId::CATALOGUE, select).await?.is_empty())
}

/// Returns the statements that record these replicas. They write nothing if all are recorded as they are. A shared id stays shared.
pub(crate) fn record(replicas: &[ReplicaRecord]) -> Vec<Statement> {
    let upsert = "INSERT INTO replicas VALUES (?1, json_patch('{}', ?2)) ON CONFLICT DO UPDATE \
                  SET record = json_patch(record, ?2) WHERE record <> json_patch(record, ?2)";
    let rows = replicas.iter().map(|record| {
        let json = serde_json::to_string(record).expect("plain data");
        statement(upsert, [text(record.replica.node), text(json)])
    });
    [statement(SCHEMA, [])].into_iter().chain(rows).collect()
}

/// Returns the statements that remove a replica, if it is recorded.
pub(crate) fn forget(node: NodeId) -> Vec<Statement> {
    let delete = statement("DELETE FROM replicas WHERE node = ?", [text(node)]);
    vec![statement(SCHEMA, []), delete]
}

/// Whether the table is known to have this replica. A table that is missing or unreadable does not.
///
/// It reads on the caller's thread, so that a replica can connect while tenants keep all SQL threads busy.
pub(crate) async fn contains(databases: &Arc<Databases>, node: NodeId) -> bool {
    let select = statement("SELECT 1 FROM replicas WHERE node = ?", [text(node)]);
    let catalogue = databases.handle(LocalId::CATALOGUE).await;
    catalogue.is_ok_and(|it| read_rows(it.database(), select).is_ok_and(|rows| !rows.is_empty()))
}

/// Returns all replicas in the table, by id.
pub(crate) async fn list(catalogue: &CatalogueView) -> Result<Vec<ReplicaRecord>, Failure> {
    let select = |sql| catalogue.read(LocalId::CATALOGUE, statement(sql, []));
    let table = select("SELECT 1 FROM sqlite_schema WHERE name = 'replicas'").await?;
    if table.is_empty() {
        return Ok(Vec::new());
    }
    let rows = select("SELECT record FROM replicas ORDER BY node").await?;
    let parse = |value: &Value| {
        let replica = match value {
            Value::Text(json) => serde_json::from_str(json).ok(),
            Value::Null | Value::Integer(_) | Value::Real(_) | Value::Blob(_) => None,
        };
        replica.ok_or_else(|| {
            Failure::internal(format!("the catalogue lists a replica badly: {value:?}"))
        })
    };
    rows.iter().flatten().map(parse).collect()
}
