//! Finds migrations that another tool has applied already, in that tool's own table.

use anyhow::Context as _;
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use tidemark_protocol::dump::quoted;

use super::file_name::{FileName, Kind, base_name, split_version};
use super::folder::Folder;
use super::layout::Member;
use super::ledger::Ledger;

/// In older versions it has no names, but the SHA-256 of each file.
const DRIZZLE: &str = "__drizzle_migrations";
const ATLAS: &str = "atlas_schema_revisions";
const FLYWAY: &str = "flyway_schema_history";
/// dbmate has a table of this name too, without the column `dirty`.
const GOLANG_MIGRATE: &str = "schema_migrations";
const GOOSE: &str = "goose_db_version";
const PRISMA: &str = "_prisma_migrations";
/// Each table, its column with the version or name of a migration, and a column that only that tool's table has.
const TABLES: [(&str, &str, &str); 12] = [
    (DRIZZLE, "hash", "created_at"),
    ("__diesel_schema_migrations", "version", "run_on"),
    (PRISMA, "migration_name", "checksum"),
    ("_sqlx_migrations", "version", "checksum"),
    ("_yoyo_migration", "migration_id", "migration_hash"),
    (ATLAS, "version", "version"),
    (FLYWAY, "version", "installed_rank"),
    (GOOSE, "version_id", "is_applied"),
    ("gorp_migrations", "id", "applied_at"),
    ("migrations", "id", "down"),
    ("refinery_schema_history", "version", "applied_on"),
    (GOLANG_MIGRATE, "version", "version"),
];

/// A table, a column that it may have, and SQL that needs that column.
type ForColumn = (&'static str, &'static str, &'static str);

/// The rows of migrations that have failed or were undone.
const NOT_APPLIED: [ForColumn; 8] = [
    (PRISMA, "finished_at", "finished_at IS NULL"),
    (PRISMA, "rolled_back_at", "rolled_back_at IS NOT NULL"),
    ("_sqlx_migrations", "success", "NOT success"),
    // `atlas migrate set` adds 4 to the type, and leaves the counts as they are.
    (ATLAS, "total", "applied < total AND type & 4 = 0"),
    (FLYWAY, "success", "NOT success"),
    (FLYWAY, "type", "type LIKE 'UNDO%'"),
    (GOOSE, "is_applied", "NOT is_applied"),
    (GOLANG_MIGRATE, "dirty", "dirty"),
];
/// The rows that also stand for all earlier versions: baselines, and the one row of golang-migrate.
const COVERING: [ForColumn; 3] = [
    (ATLAS, "type", "type & 1"),
    (FLYWAY, "type", "type LIKE '%BASELINE'"),
    (GOLANG_MIGRATE, "dirty", "1"),
];

#[derive(Deserialize)]
struct Column {
    name: String,
}

#[derive(Deserialize)]
struct Row {
    key: String,
    is_not_applied: i64,
    is_covering: i64,
    /// Only Flyway has these two.
    script: String,
    checksum: String,
}

/// What another tool's table says of a folder.
pub(super) struct Listed {
    pub(super) table: &'static str,
    /// Whether each migration is applied, in their order.
    pub(super) is_applied: Vec<bool>,
    /// The rows do not tell for certain, so `is_applied` is only likely.
    pub(super) is_guessed: bool,
}

/// Returns the first table of another tool that lists a pending migration, or else the first that lists any.
pub(super) async fn listed(
    ledger: &Ledger,
    folder: &Folder,
    migrations: &[Member],
    is_pending: impl Fn(&Member) -> bool,
) -> anyhow::Result<Option<Listed>> {
    let database = ledger.client.database(&ledger.database.uuid);
    let tables = TABLES.map(|(table, ..)| format!("'{table}'")).join(", ");
    let columns = format!(
        "SELECT lower(t.name || '.' || c.name) AS name FROM sqlite_schema t, pragma_table_info(t.name) c \
         WHERE t.type = 'table' AND lower(t.name) IN ({tables})"
    );
    let columns = database.prepare(columns).all::<Column>();
    let columns = columns.await.context("look for other tools' tables")?.rows;
    let mut of_recorded = None;
    for (table, key, other) in TABLES {
        let has = |column: &str| {
            columns
                .iter()
                .any(|it| it.name == format!("{table}.{column}"))
        };
        if !has(key) || !has(other) || ledger.table.eq_ignore_ascii_case(table) {
            continue;
        }
        let rows = database.prepare(select(table, key, has)).all::<Row>().await;
        let rows = rows
            .with_context(|| format!("read the table {table}"))?
            .rows;
        let listed = match table {
            DRIZZLE => by_hash(&rows, folder, migrations),
            _ => Listed {
                table,
                is_applied: migrations
                    .iter()
                    // Our own record of a repeatable migration is newer.
                    .map(|it| {
                        (it.earlier_runs.is_empty() || !is_pending(it))
                            && is_applied(&rows, folder, &it.file)
                    })
                    .collect(),
                // golang-migrate's row is dirty after a failure in either direction.
                is_guessed: table == GOLANG_MIGRATE
                    && rows
                        .iter()
                        .any(|row| row.is_covering != 0 && row.is_not_applied != 0),
            },
        };
        let mut all = migrations.iter().zip(&listed.is_applied);
        if all.any(|(it, is_applied)| *is_applied && is_pending(it)) {
            return Ok(Some(listed));
        }
        if listed.is_applied.contains(&true) {
            of_recorded.get_or_insert(listed);
        }
    }
    Ok(of_recorded)
}

/// Returns the query for the rows of a table, oldest first.
fn select(table: &str, key: &str, has: impl Fn(&str) -> bool) -> String {
    let any = |conditions: &[ForColumn]| {
        let own = conditions
            .iter()
            .filter(|(of, column, _)| *of == table && has(column));
        let own = String::from_iter(own.flat_map(|(.., condition)| [" OR ", condition]));
        format!("coalesce(0{own}, 0)")
    };
    let text = |column| format!("coalesce(CAST({column} AS TEXT), '')");
    let of_flyway = |column| {
        text(if table == FLYWAY && has(column) {
            column
        } else {
            "NULL"
        })
    };
    let order = ["installed_rank", "started_at", "id"]
        .into_iter()
        .find(|it| has(it));
    format!(
        "SELECT {} AS key, {} AS is_not_applied, {} AS is_covering, {} AS script, {} AS checksum FROM {} ORDER BY {}",
        text(key),
        any(&NOT_APPLIED),
        any(&COVERING),
        of_flyway("script"),
        of_flyway("checksum"),
        quoted(table),
        order.unwrap_or("1")
    )
}

/// The newest row of a file decides.
fn is_applied(rows: &[Row], folder: &Folder, file: &FileName) -> bool {
    // Flyway's files may have moved to another subfolder.
    let is_script = |row: &Row| base_name(&row.script) == base_name(&file.path);
    let covers = |row: &Row| {
        row.is_covering != 0
            && !file.version.is_empty()
            && file.version < split_version(&row.key, false).0
    };
    match rows
        .iter()
        .rfind(|row| names(&row.key, file) || is_script(row))
    {
        Some(row) if row.is_not_applied != 0 => false,
        Some(row) if file.kind == Kind::Flyway('R') && !row.checksum.is_empty() => {
            // Flyway's ChecksumCalculator takes the CRC-32 of the lines without their ends, as a signed number.
            let mut crc = flate2::Crc::new();
            crc.update(
                folder
                    .read(&file.path)
                    .unwrap_or_default()
                    .replace(['\r', '\n'], "")
                    .as_bytes(),
            );
            row.checksum == crc.sum().cast_signed().to_string()
        }
        Some(_) => true,
        None => rows.iter().any(covers),
    }
}

fn by_hash(rows: &[Row], folder: &Folder, migrations: &[Member]) -> Listed {
    let mut unmatched = Vec::from_iter(rows.iter().map(|row| &row.key));
    let hash = |text: &str| {
        let bytes = digest(&SHA256, text.as_bytes());
        String::from_iter(bytes.as_ref().iter().map(|byte| format!("{byte:02x}")))
    };
    let mut is_applied = Vec::from_iter(migrations.iter().map(|it| {
        // Git may have changed the line ends since.
        let text = folder.read(&it.file.path).unwrap_or_default();
        let unix = text.replace("\r\n", "\n");
        let hashes = [hash(&text), hash(&unix), hash(&unix.replace('\n', "\r\n"))];
        let found = unmatched.iter().position(|key| hashes.contains(key));
        found.map(|at| unmatched.swap_remove(at)).is_some()
    }));
    let is_guessed = !unmatched.is_empty();
    // Each of the other rows may be that of a file which was edited afterwards.
    let others = is_applied.iter_mut().filter(|it| !**it);
    others.take(unmatched.len()).for_each(|it| *it = true);
    let table = DRIZZLE;
    Listed {
        table,
        is_applied,
        is_guessed,
    }
}

/// Whether another tool's key for a migration is this file's name or version.
fn names(key: &str, file: &FileName) -> bool {
    if let Some(rest) = file.path.strip_prefix(key).filter(|_| !key.is_empty())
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
