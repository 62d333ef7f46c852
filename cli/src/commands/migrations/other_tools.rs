//! Finds migrations that another tool has applied already, in that tool's own table.

use anyhow::Context as _;
use serde::Deserialize;
use tidemark_protocol::dump::quoted;

use super::file_name::{FileName, split_version};
use super::layout::Member;
use super::ledger::Ledger;

/// It has no names in older versions, but one row for each migration in order.
const DRIZZLE: &str = "__drizzle_migrations";
const FLYWAY: &str = "flyway_schema_history";
/// These rows each stand for all versions up to their own.
const FLYWAY_BASELINES: (&str, &str, &str) = (FLYWAY, "version", "type");
/// Each table, its column with the version or name of a migration, and a column that only that tool's table has.
const TABLES: [(&str, &str, &str); 14] = [
    (DRIZZLE, "hash", "created_at"),
    ("__diesel_schema_migrations", "version", "run_on"),
    ("_prisma_migrations", "migration_name", "checksum"),
    ("_sqlx_migrations", "version", "checksum"),
    ("_yoyo_migration", "migration_id", "migration_hash"),
    ("atlas_schema_revisions", "version", "version"),
    (FLYWAY, "script", "installed_rank"),
    (FLYWAY, "version", "installed_rank"),
    FLYWAY_BASELINES,
    ("goose_db_version", "version_id", "is_applied"),
    ("gorp_migrations", "id", "applied_at"),
    ("migrations", "id", "down"),
    ("refinery_schema_history", "version", "applied_on"),
    ("schema_migrations", "version", "version"),
];

#[derive(Deserialize)]
struct Row {
    text: String,
}

/// Returns the last pending migration that another tool has recorded, and that tool's table.
pub(super) async fn last_applied<'m>(
    ledger: &Ledger,
    migrations: &'m [Member],
    is_pending: impl Fn(&Member) -> bool,
) -> anyhow::Result<Option<(&'m Member, &'static str)>> {
    let database = ledger.client.database(&ledger.database.uuid);
    let tables = TABLES.map(|(table, ..)| format!("'{table}'")).join(", ");
    let columns = format!(
        "SELECT lower(t.name || '.' || c.name) AS text FROM sqlite_schema t, pragma_table_info(t.name) c \
         WHERE t.type = 'table' AND lower(t.name) IN ({tables})"
    );
    let columns = database.prepare(columns).all::<Row>();
    let columns = columns.await.context("look for other tools' tables")?.rows;
    for (table, key, other) in TABLES {
        let has = |column| {
            columns
                .iter()
                .any(|it| it.text == format!("{table}.{column}"))
        };
        if !has(key) || !has(other) || ledger.table.eq_ignore_ascii_case(table) {
            continue;
        }
        let are_baselines = (table, key, other) == FLYWAY_BASELINES;
        let keys = format!(
            "SELECT coalesce(CAST({key} AS TEXT), '') AS text FROM {} WHERE {}",
            quoted(table),
            if are_baselines {
                "type LIKE '%BASELINE'"
            } else {
                "1"
            }
        );
        let keys = database.prepare(keys).all::<Row>().await;
        let keys = keys
            .with_context(|| format!("read the table {table}"))?
            .rows;
        let is_applied = |(index, it): &(usize, &Member)| match table {
            DRIZZLE => *index < keys.len(),
            _ if are_baselines => keys.iter().any(|key| {
                !it.file.version.is_empty() && it.file.version <= split_version(&key.text, false).0
            }),
            _ => keys.iter().any(|key| names(&key.text, &it.file)),
        };
        let mut pending = migrations
            .iter()
            .enumerate()
            .filter(|(_, it)| is_pending(it));
        if let Some((_, last)) = pending.rfind(is_applied) {
            return Ok(Some((last, table)));
        }
    }
    Ok(None)
}

/// Whether another tool's key for a migration is this file's name or version.
fn names(key: &str, file: &FileName) -> bool {
    if let Some(rest) = file.path.strip_prefix(key)
        && (rest.is_empty() || rest.starts_with('/') || rest.eq_ignore_ascii_case(".sql"))
    {
        return true;
    }
    // Diesel's version has no dashes, and may end in a counter.
    let time = file.path.split('_').next().unwrap_or_default();
    let (version, rest) = split_version(key, false);
    // goose begins its table with a version 0 that is no file.
    let is_version = rest.is_empty() && !version.is_empty() && key != "0";
    is_version && (version == file.version || time.replace('-', "") == key)
}
