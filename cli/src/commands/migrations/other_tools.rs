//! Finds migrations that another tool has applied already, in that tool's own table.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use anyhow::Context as _;
use ring::digest::{SHA256, digest};
use serde::Deserialize;
use tidemark_migrations::file_name::{FileName, Kind, base_name, split_version};
use tidemark_migrations::folder::Folder;
use tidemark_migrations::layout::{CHECKSUM_SEPARATOR, MigrationFile};
use tidemark_protocol::FailureKind;
use tidemark_protocol::dump::quoted;

use super::ledger::Ledger;

/// Drizzle's table. In older versions it has no file names, only the SHA-256 of each file.
const DRIZZLE: &str = "__drizzle_migrations";
const ATLAS: &str = "atlas_schema_revisions";
const FLYWAY: &str = "flyway_schema_history";
/// golang-migrate's table. dbmate uses the same name, but has no `dirty` column.
const GOLANG_MIGRATE: &str = "schema_migrations";
const FLYWAY_BEFORE_5: &str = "schema_version";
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
type ColumnSql = (&'static str, &'static str, &'static str);

/// Conditions that select the rows of migrations that failed or were undone.
const NOT_APPLIED: [ColumnSql; 8] = [
    (PRISMA, "finished_at", "finished_at IS NULL"),
    (PRISMA, "rolled_back_at", "rolled_back_at IS NOT NULL"),
    ("_sqlx_migrations", "success", "NOT success"),
    // Bit 4 of `type` marks a migration as resolved by `atlas migrate set`, which leaves `applied` below `total`.
    (ATLAS, "total", "applied < total AND type & 4 = 0"),
    (FLYWAY, "success", "NOT success"),
    (FLYWAY, "type", "type LIKE 'UNDO%'"),
    (GOOSE, "is_applied", "NOT is_applied"),
    (GOLANG_MIGRATE, "dirty", "dirty"),
];
/// Conditions that select the rows of failed migrations, which may have run in part.
const FAILED: [ColumnSql; 5] = [
    (
        PRISMA,
        "rolled_back_at",
        "finished_at IS NULL AND rolled_back_at IS NULL",
    ),
    ("_sqlx_migrations", "success", "NOT success"),
    (
        ATLAS,
        "total",
        "0 < applied AND applied < total AND type & 4 = 0",
    ),
    (FLYWAY, "success", "NOT success"),
    (GOLANG_MIGRATE, "dirty", "dirty"),
];
/// Expressions that reconstruct a migration's file name from its row.
const DESCRIPTIONS: [ColumnSql; 4] = [
    (
        "_sqlx_migrations",
        "description",
        "version || '_' || description || '.sql'",
    ),
    (
        ATLAS,
        "description",
        "version || '_' || description || '.sql'",
    ),
    ("migrations", "name", "id || '-' || name || '.sql'"),
    (
        "refinery_schema_history",
        "name",
        "'V' || version || '__' || name || '.sql'",
    ),
];
/// Conditions for rows that also cover all earlier versions: baselines, and the one row of golang-migrate.
const COVERS_EARLIER: [ColumnSql; 3] = [
    (ATLAS, "type", "type & 1"),
    (FLYWAY, "type", "type LIKE '%BASELINE'"),
    (GOLANG_MIGRATE, "dirty", "1"),
];

#[derive(Deserialize)]
struct Column {
    of: String,
    name: String,
}

#[derive(Debug, Deserialize)]
struct Row {
    key: String,
    is_not_applied: i64,
    has_failed: i64,
    is_covering: i64,
    /// Flyway's name of the file, or one that is made of the version and the description.
    script: String,
    /// Flyway's checksum of the file. Empty for other tools.
    checksum: String,
}

/// The table of another tool.
#[derive(Debug)]
pub(super) struct Table {
    pub(super) name: String,
    /// The tool's default name for this table, as in [`TABLES`].
    usual_name: &'static str,
    rows: Vec<Row>,
    /// Whether a row matches a file of this folder: by checksum, or by name if the row has no checksum.
    pub(super) matches_folder: bool,
    /// Whether the table is assumed to belong to this folder. Another module of the user's app may have its own Flyway table.
    pub(super) is_relevant: bool,
}

/// The state of a file according to another tool's table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum State {
    Applied,
    /// The file may have run, fully or in part. The text gives the evidence.
    InDoubt(String),
    /// The file never ran, was undone, or is repeatable and has changed.
    NotApplied,
}

impl State {
    fn of(is_applied: bool) -> Self {
        if is_applied {
            Self::Applied
        } else {
            Self::NotApplied
        }
    }
}

/// The states of a folder's migrations according to another tool's table.
pub(super) struct ToolStates<'a> {
    pub(super) table: &'a str,
    /// The state of each migration, in their order.
    pub(super) states: Vec<State>,
}

/// Returns a SQL condition that is true if the row `t` of `sqlite_schema` may be another tool's table.
pub(super) fn condition() -> String {
    let names = TABLES.map(|(table, ..)| format!("'{table}'")).join(", ");
    format!("lower(t.name) IN ({names}) OR t.sql LIKE 'CREATE TABLE%installed_rank%script%'")
}

/// Reads the migration tables of other tools, including Flyway tables that may belong to other folders.
pub(super) async fn read(ledger: &Ledger, folder: &Folder) -> anyhow::Result<Vec<Table>> {
    let files = folder.files()?;
    // Skip "0", the checksum of an empty file, which identifies nothing.
    let checksums = LazyLock::new(|| {
        let all = files.iter().map(|it| checksum(folder, it));
        BTreeSet::from_iter(all.filter(|it| it != "0"))
    });
    let database = ledger.client.database(&ledger.uuid);
    let columns = format!(
        "SELECT lower(t.name) AS \"of\", lower(c.name) AS name FROM sqlite_schema t, pragma_table_info(t.name) c \
         WHERE t.type = 'table' AND ({})",
        condition()
    );
    let columns = database.prepare(columns).all::<Column>();
    let columns = columns.await.context("look for other tools' tables")?.rows;
    let mut tables = Vec::new();
    for (usual_name, key, other) in TABLES {
        let found = columns
            .iter()
            .filter(|it| it.name == other && (it.of == usual_name || usual_name == FLYWAY));
        for name in found.map(|it| it.of.clone()) {
            let has = |column: &str| columns.iter().any(|it| it.of == name && it.name == column);
            if !has(key) || ledger.table.eq_ignore_ascii_case(&name) {
                continue;
            }
            let rows = database
                .prepare(select(&name, usual_name, key, has))
                .all::<Row>()
                .await;
            let is_closed =
                (rows.as_ref()).is_err_and(|it| it.kind() == Some(FailureKind::Forbidden));
            if is_closed && ledger.ignores_other_tools {
                continue;
            }
            let rows = rows.with_context(|| format!("read the table {name}"))?.rows;
            let is_named = |row: &Row| {
                let is_there =
                    |it: &FileName| !it.version.is_empty() && row.has_text_of(folder, it);
                files.iter().any(is_there)
                    || !row.checksum.is_empty() && checksums.contains(&row.checksum)
            };
            tables.push(Table {
                matches_folder: rows.iter().any(is_named),
                is_relevant: !ledger.ignores_other_tools
                    && (name == usual_name || name == FLYWAY_BEFORE_5),
                name,
                usual_name,
                rows,
            });
        }
    }
    let is_named_flyway = |it: &Table| it.usual_name == FLYWAY && it.matches_folder;
    if tables.iter().any(is_named_flyway) {
        for table in tables.iter_mut().filter(|it| it.usual_name == FLYWAY) {
            table.is_relevant = table.matches_folder;
        }
    }
    Ok(tables)
}

/// Returns the versions that Flyway has applied, as file names. A baseline version counts as applied.
pub(super) fn applied_by_flyway(tables: &[Table]) -> Vec<FileName> {
    let rows = tables
        .iter()
        .filter(|it| it.usual_name == FLYWAY)
        .flat_map(|it| &it.rows);
    let mut applied: Vec<FileName> = Vec::new();
    for row in rows {
        let names = [&row.script, &format!("V{}__.sql", row.key)];
        let mut files = names.into_iter().filter_map(|name| FileName::of(name));
        let Some(file) = files.find(|it| matches!(it.kind, Kind::Flyway(_))) else {
            continue;
        };
        applied.retain(|it| it.version != file.version);
        applied.extend((row.is_not_applied == 0).then_some(file));
    }
    applied
}

/// Returns the first table that lists a pending migration, or else the first that lists any.
pub(super) fn find_states<'a>(
    tables: &'a [Table],
    folder: &Folder,
    migrations: &[MigrationFile],
    recorded: &[&str],
) -> anyhow::Result<Option<ToolStates<'a>>> {
    let is_pending = |it: &MigrationFile| !recorded.contains(&&*it.name);
    let mut of_recorded = None;
    for table in tables {
        let listed = match table.usual_name {
            DRIZZLE => states_by_hash(&table.rows, folder, migrations),
            _ => table.states_by_name(folder, migrations, recorded)?,
        };
        let all = migrations.iter().zip(&listed.states);
        let known = Vec::from_iter(all.filter(|(_, state)| **state != State::NotApplied));
        if known.iter().any(|(it, _)| is_pending(it)) {
            return Ok(Some(listed));
        }
        if !known.is_empty() {
            of_recorded.get_or_insert(listed);
        }
    }
    Ok(of_recorded)
}

impl Table {
    /// For a Flyway table, returns the numbered files that it lists as applied.
    pub(super) fn scripts(&self) -> impl Iterator<Item = &str> {
        let rows = self.rows.iter().filter(|row| {
            self.usual_name == FLYWAY && row.is_not_applied == 0 && !row.key.is_empty()
        });
        rows.map(|row| base_name(&row.script))
    }

    /// Returns the scripts that Flyway has run, which should therefore exist in the folder. A baseline row stands for unknown earlier
    /// scripts, so it is returned too, unless its version is 0 or `files` has a file at or below that version.
    pub(super) fn expected_scripts(&self, files: &[FileName]) -> impl Iterator<Item = &str> {
        let is_known_baseline = move |row: &Row| {
            let version = split_version(&row.key, false).0;
            let is_covered = |it: &FileName| !it.version.is_empty() && it.version <= version;
            row.is_covering != 0
                && FileName::of(&row.script).is_none()
                && (row.key == "0" || self.is_relevant && files.iter().any(is_covered))
        };
        let rows = self.rows.iter().filter(move |row| {
            self.usual_name == FLYWAY && row.is_not_applied == 0 && !is_known_baseline(row)
        });
        rows.map(|row| base_name(&row.script))
    }

    /// Returns the name under which Flyway has run the text of this file.
    fn script_with_text_of(&self, folder: &Folder, file: &FileName) -> Option<&str> {
        let sum = (self.usual_name == FLYWAY)
            .then(|| checksum(folder, file))
            .filter(|it| it != "0")?;
        let row = self.rows.iter().rfind(|row| row.checksum == sum)?;
        (row.is_not_applied == 0 && !row.matches_file(file)).then_some(&row.script)
    }

    pub(super) fn has_text_of(&self, folder: &Folder, file: &FileName) -> bool {
        self.rows.iter().any(|row| row.has_text_of(folder, file))
    }

    fn states_by_name(
        &self,
        folder: &Folder,
        migrations: &[MigrationFile],
        recorded: &[&str],
    ) -> anyhow::Result<ToolStates<'_>> {
        // Count the files in our own table as known, even if they are gone: those are checked separately.
        let (rows, mut known) = (&self.rows, folder.files()?);
        known.extend(
            recorded
                .iter()
                .filter_map(|it| FileName::of(it.split(CHECKSUM_SEPARATOR).next()?)),
        );
        let has_run = rows
            .iter()
            .filter(|row| row.is_not_applied == 0 || row.has_failed != 0);
        let without_file = has_run.filter(|row| !known.iter().any(|file| row.matches_file(file)));
        let without_file = Vec::from_iter(without_file.filter_map(Row::file));
        // If undoing a migration fails, golang-migrate marks the version before it as dirty.
        let dirty = rows
            .iter()
            .find(|row| self.usual_name == GOLANG_MIGRATE && row.has_failed != 0);
        let after_dirty = dirty.and_then(|row| {
            migrations
                .windows(2)
                .find(|it| row.matches_file(&it[0].file) && !recorded.contains(&&*it[0].name))
        });
        let state = |MigrationFile {
                         file,
                         name,
                         earlier_runs,
                         ..
                     }: &MigrationFile| {
            // If we have run this repeatable migration, our table is newer than the other tool's.
            if !earlier_runs.is_empty() && !earlier_runs.contains(name) {
                return State::NotApplied;
            }
            let is_repeatable = |it: &FileName| it.kind == Kind::Flyway('R');
            let mut alike = without_file
                .iter()
                .filter(|old| is_repeatable(old) == is_repeatable(file));
            match (
                self.state(folder, file),
                alike.find(|old| old.may_be_renamed_to(file)),
            ) {
                (State::NotApplied, Some(old)) => State::InDoubt(format!(
                    "the table lists {}, which may be its earlier name",
                    old.path
                )),
                (State::NotApplied, None) if after_dirty.is_some_and(|it| it[1].name == *name) => {
                    State::InDoubt(
                        "the version before it is dirty, as after a failure to undo this one"
                            .to_owned(),
                    )
                }
                (State::NotApplied, None) if !recorded.contains(&&**name) => {
                    let script = self.script_with_text_of(folder, file);
                    script.map_or(State::NotApplied, |it| {
                        State::InDoubt(format!("its text has run as {it}"))
                    })
                }
                (state, _) => state,
            }
        };
        let mut states = Vec::from_iter(migrations.iter().map(state));
        // If the tool failed on a file that is gone, the first unapplied file may repeat part of it. Mark that file as in doubt.
        let next = migrations
            .iter()
            .zip(&mut states)
            .find(|(_, state)| **state != State::Applied);
        if let Some((_, state)) = next.filter(|(it, _)| !recorded.contains(&&*it.name))
            && let Some(failed) = self
                .failures()
                .find(|row| !migrations.iter().any(|it| row.matches_file(&it.file)))
        {
            let failed = failed.file().map_or(failed.key.clone(), |it| it.path);
            *state = State::InDoubt(format!(
                "{failed} has failed, and is none of the files that run here. This one may repeat a part of it, or lack the rest"
            ));
        }
        Ok(ToolStates {
            table: &self.name,
            states,
        })
    }

    /// Returns the rows of failures after which the same migration has no further row.
    fn failures(&self) -> impl Iterator<Item = &Row> {
        let rows = self.rows.iter().enumerate();
        let is_last = |at: usize, row: &Row| {
            self.rows[at + 1..]
                .iter()
                .all(|it| (&it.key, &it.script) != (&row.key, &row.script))
        };
        rows.filter(move |(at, row)| row.has_failed != 0 && is_last(*at, row))
            .map(|(_, row)| row)
    }

    /// Returns the state of a file according to its newest row.
    fn state(&self, folder: &Folder, file: &FileName) -> State {
        let covers = |row: &Row| {
            row.is_covering != 0
                && (row.is_not_applied == 0 || self.usual_name == GOLANG_MIGRATE)
                && !file.version.is_empty()
                && file.version < split_version(&row.key, false).0
        };
        let is_applied = match self.rows.iter().rfind(|row| row.matches_file(file)) {
            Some(row) if row.has_failed != 0 => return State::InDoubt("it has failed".to_owned()),
            Some(row) if row.is_not_applied != 0 => false,
            Some(row) if file.kind == Kind::Flyway('R') => row.has_checksum_of(folder, file),
            Some(_) => true,
            None => self.rows.iter().any(covers),
        };
        State::of(is_applied)
    }
}

impl Row {
    /// Whether this row has the file's name, and either its checksum or none.
    fn has_text_of(&self, folder: &Folder, file: &FileName) -> bool {
        base_name(&self.script) == base_name(&file.path) && self.has_checksum_of(folder, file)
    }

    fn has_checksum_of(&self, folder: &Folder, file: &FileName) -> bool {
        self.checksum.is_empty() || self.checksum == checksum(folder, file)
    }

    /// Whether this row describes `file`, ignoring subfolders. Both version and description must match, because a Git merge may give
    /// the version number to a different file.
    fn matches_file(&self, file: &FileName) -> bool {
        let described = FileName::of(&self.script)
            .filter(|it| matches!(it.kind, Kind::Flyway('V') | Kind::Plain));
        let is_described_alike = described.is_none_or(|it| it.words == file.words);
        (key_matches_file(&self.key, file) && is_described_alike)
            || base_name(&self.script) == base_name(&file.path)
    }

    /// Returns the file that this row names, or `None` if the tool records only a number.
    fn file(&self) -> Option<FileName> {
        let names = [&self.script, &self.key, &format!("{}.sql", self.key)];
        names
            .into_iter()
            .find_map(|name| FileName::of(name))
            .filter(|it| !it.words.is_empty())
    }
}

/// Flyway's ChecksumCalculator takes the CRC-32 of the lines without their ends, as a signed number.
fn checksum(folder: &Folder, file: &FileName) -> String {
    let mut crc = flate2::Crc::new();
    let text = folder.read(&file.path).unwrap_or_default();
    crc.update(text.replace(['\r', '\n'], "").as_bytes());
    crc.sum().cast_signed().to_string()
}

/// Returns the query for the rows of the table `name`, oldest first. `table` is what its tool usually calls it.
fn select(name: &str, table: &str, key: &str, has: impl Fn(&str) -> bool) -> String {
    let any = |conditions: &[ColumnSql]| {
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
        "SELECT {} AS key, {} AS is_not_applied, {} AS has_failed, {} AS is_covering, {} AS script, {} AS checksum FROM {} ORDER BY {}",
        text(key),
        any(&NOT_APPLIED),
        any(&FAILED),
        any(&COVERS_EARLIER),
        match DESCRIPTIONS.iter().find(|it| it.0 == table && has(it.1)) {
            Some((.., script)) => text(script),
            None => of_flyway("script"),
        },
        of_flyway("checksum"),
        quoted(name),
        order.unwrap_or("1")
    )
}

fn states_by_hash(
    rows: &[Row],
    folder: &Folder,
    migrations: &[MigrationFile],
) -> ToolStates<'static> {
    let mut unmatched = Vec::from_iter(rows.iter().map(|row| &row.key));
    let hash = |text: &str| {
        let bytes = digest(&SHA256, text.as_bytes());
        String::from_iter(bytes.as_ref().iter().map(|byte| format!("{byte:02x}")))
    };
    let mut states = Vec::from_iter(migrations.iter().map(|it| {
        // Git may have changed the line ends since.
        let text = folder.read(&it.file.path).unwrap_or_default();
        let unix = text.replace("\r\n", "\n");
        let hashes = [hash(&text), hash(&unix), hash(&unix.replace('\n', "\r\n"))];
        let found = unmatched.iter().position(|key| hashes.contains(key));
        State::of(found.map(|at| unmatched.swap_remove(at)).is_some())
    }));
    let others = states.iter_mut().filter(|it| **it == State::NotApplied);
    for (state, key) in others.zip(unmatched) {
        *state = State::InDoubt(format!(
            "the hash {key} matches no file, and may be of an earlier text of this one"
        ));
    }
    ToolStates {
        table: DRIZZLE,
        states,
    }
}

/// Whether another tool's key for a migration is this file's name or version.
fn key_matches_file(key: &str, file: &FileName) -> bool {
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
