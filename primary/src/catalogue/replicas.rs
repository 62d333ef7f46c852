//! The home catalogue's table of the replicas that have ever connected to the cluster. The first of them creates it.
//!
//! A replica that is cut off keeps its copies and its counts of usage, so a row stays until an operator has it forgotten.

use tidemark_cells::Voter as _;
use tidemark_protocol::cluster::KnownReplica;
use tidemark_protocol::{Failure, LocalId, Statement, Value};

use super::{CatalogueView, statement, text};

const SCHEMA: &str = "\
CREATE TABLE IF NOT EXISTS replicas(
  node TEXT PRIMARY KEY NOT NULL,
  record TEXT NOT NULL
) STRICT, WITHOUT ROWID";

/// Returns the statements that record these replicas. They write nothing if all are recorded as they are.
pub(crate) fn record(replicas: &[KnownReplica]) -> Vec<Statement> {
    let upsert = "INSERT INTO replicas VALUES (?1, ?2) ON CONFLICT DO UPDATE SET record = ?2 WHERE record <> ?2";
    let rows = replicas.iter().map(|replica| {
        let json = serde_json::to_string(replica).expect("plain data");
        statement(upsert, [text(replica.node), text(json)])
    });
    [statement(SCHEMA, [])].into_iter().chain(rows).collect()
}

/// Returns the statements that remove a replica, if it is recorded.
pub(crate) fn forget(node: &str) -> Vec<Statement> {
    let delete = statement("DELETE FROM replicas WHERE node = ?", [text(node)]);
    vec![statement(SCHEMA, []), delete]
}

/// Returns all replicas, by id.
pub(crate) async fn list(catalogue: &CatalogueView) -> Result<Vec<KnownReplica>, Failure> {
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
