//! The catalogue's table of the replicas that have ever connected to this cell. It is created on the first connection.
//!
//! A disconnected replica still holds data and usage counters, so a row stays until an operator removes it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use tidemark_protocol::cluster::{KnownReplica, Unlisted};
use tidemark_protocol::{Epoch, Failure, LocalId, NodeId, Region, Statement, Value};

use crate::settings::set_setting;
use crate::sql::{statement, text};
use crate::tables::Tables;

const SCHEMA: &str = "\
CREATE TABLE IF NOT EXISTS replicas(
  node TEXT PRIMARY KEY NOT NULL,
  record TEXT NOT NULL
) STRICT, WITHOUT ROWID";

/// Setting: the catalogue epoch in which the table lists every replica. A recovery changes the epoch, which invalidates it.
const COMPLETE_IN: &str = "replicas_complete_in";

/// A row of the table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaRecord {
    #[serde(flatten)]
    pub replica: KnownReplica,
    /// The URLs of all replicas that were connected under this id at once, which happens if a data directory was copied.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub shared_by: BTreeSet<String>,
}

impl ReplicaRecord {
    /// Returns a placeholder for replicas that may be missing from the table, as after a recovery. Its id depends on `epoch`, so that
    /// a script that removes one placeholder by id cannot remove a later one.
    pub fn of_unlisted(unlisted: Unlisted, epoch: Epoch, region: Region) -> Self {
        let replica = KnownReplica {
            node: NodeId(!(u64::from(unlisted.cell.0) << 32 | u64::from(epoch.0))),
            region,
            url: None,
            unlisted: Some(unlisted),
        };
        let shared_by = BTreeSet::new();
        Self { replica, shared_by }
    }

    /// Inserts this record into `all`, replacing any with the same id but keeping its `shared_by` URLs.
    pub fn add_to(mut self, all: &mut BTreeMap<NodeId, Self>) {
        let earlier = all.remove(&self.replica.node);
        self.shared_by
            .extend(earlier.into_iter().flat_map(|it| it.shared_by));
        all.insert(self.replica.node, self);
    }

    /// Returns the replica, or each of those that share its id.
    pub fn into_replicas(self) -> Vec<KnownReplica> {
        if self.shared_by.is_empty() {
            return vec![self.replica];
        }
        let at = |url| KnownReplica {
            url: Some(url),
            ..self.replica.clone()
        };
        self.shared_by.into_iter().map(at).collect()
    }
}

/// Returns the statement that declares the table complete, until the cell is recovered.
pub fn declare_complete(epoch: Epoch) -> Statement {
    set_setting(COMPLETE_IN, "", epoch.0)
}

pub async fn is_complete(tables: &dyn Tables, epoch: Epoch) -> Result<bool, Failure> {
    let sql = "SELECT 1 FROM settings WHERE key = ? AND value = ?";
    let select = statement(sql, [text(COMPLETE_IN), text(epoch.0)]);
    Ok(!tables.read(LocalId::CATALOGUE, select).await?.is_empty())
}

/// Returns the statements that upsert these replicas. Unchanged rows are not written. An id marked as shared stays marked.
pub fn record(replicas: &[ReplicaRecord]) -> Vec<Statement> {
    let upsert = "INSERT INTO replicas VALUES (?1, json_patch('{}', ?2)) ON CONFLICT DO UPDATE \
                  SET record = json_patch(record, ?2) WHERE record <> json_patch(record, ?2)";
    let rows = replicas.iter().map(|record| {
        let json = serde_json::to_string(record).expect("plain data");
        statement(upsert, [text(record.replica.node), text(json)])
    });
    [statement(SCHEMA, [])].into_iter().chain(rows).collect()
}

/// Returns the statements that remove a replica, if it is recorded.
pub fn forget(node: NodeId) -> Vec<Statement> {
    let delete = statement("DELETE FROM replicas WHERE node = ?", [text(node)]);
    vec![statement(SCHEMA, []), delete]
}

/// Returns all replicas in the table, by id.
pub async fn list(tables: &dyn Tables) -> Result<Vec<ReplicaRecord>, Failure> {
    let select = |sql| tables.read(LocalId::CATALOGUE, statement(sql, []));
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

/// Returns a query that has a row if this replica is recorded. The query fails if the table is missing.
pub fn find(node: NodeId) -> Statement {
    statement("SELECT 1 FROM replicas WHERE node = ?", [text(node)])
}
