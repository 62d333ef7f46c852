//! Converts the SQL of an export to another format, by way of a SQLite file.

use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, bail};
use tidemark_engine::{SqlFile, SqliteFile};
use tidemark_host::DiskFile;
use tidemark_protocol::convert::{FileFormat, OutputFile};
use tidemark_protocol::dump::quoted;

use super::{RowFormat, RowWriter};

/// Writes the SQL of an export in another format, into the folder `work`. Returns the file, and notes for the user. Blocks.
/// SQLite may take `statement_bytes` of memory for one statement.
pub fn from_sql(
    sql: &Path,
    output: &OutputFile,
    work: &Path,
    statement_bytes: usize,
) -> anyhow::Result<(PathBuf, Vec<String>)> {
    let form = match output.format {
        FileFormat::Sql => return Ok((sql.to_owned(), Vec::new())),
        FileFormat::Sqlite => {
            return build_db(sql, work, statement_bytes).map(|_| (work.join(DB_FILE), Vec::new()));
        }
        FileFormat::Csv => RowFormat::Csv,
        FileFormat::Tsv => RowFormat::Tsv,
        FileFormat::Json => RowFormat::Json,
        FileFormat::Jsonl => RowFormat::JsonLines,
    };
    let mut file = build_db(sql, work, statement_bytes)?;
    let table = only_table(&mut file, &output.tables)?;
    let path = work.join("rows");
    let out = std::fs::File::create(&path).context("write the rows")?;
    let mut rows = RowWriter::new(BufWriter::new(out), form)
        .for_import()
        .escape_formulas(output.escape_formulas);
    let read = file.read(&format!("SELECT * FROM {}", quoted(&table)), &mut rows);
    if let Some(row) = rows.invalid_text {
        bail!("row {row} has a text that is not UTF-8, which only --format sql or sqlite can hold");
    }
    let notes = rows.formula_note().into_iter().chain(rows.bytes_note());
    // Report a write error first, because it is what aborted the read.
    rows.finish().context("write the rows")?;
    read?;
    Ok((path, notes.collect()))
}

/// The name of the SQLite file in the work folder.
const DB_FILE: &str = "export.db";

fn build_db(sql: &Path, work: &Path, statement_bytes: usize) -> anyhow::Result<SqliteFile> {
    let sql = Arc::new(DiskFile::from(std::fs::File::open(sql)?));
    let sql = SqlFile::open(sql).context("read the export")?;
    Ok(SqliteFile::create(
        &work.join(DB_FILE),
        sql.text(),
        statement_bytes,
    )?)
}

/// Returns the table to export: the one that was named, or else the database's only table.
fn only_table(file: &mut SqliteFile, wanted: &[String]) -> anyhow::Result<String> {
    const TABLES: &str = "SELECT name FROM pragma_table_list WHERE schema = 'main' \
        AND type IN ('table', 'virtual') AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' \
        AND name NOT LIKE '%\\_shadow' ESCAPE '\\' ORDER BY name";
    if let [table] = wanted {
        return Ok(table.clone());
    }
    let mut names = Vec::new();
    let mut rows = RowWriter::new(&mut names, RowFormat::JsonLines);
    file.read(TABLES, &mut rows)?;
    rows.finish()?;
    #[derive(serde::Deserialize)]
    struct Row {
        name: String,
    }
    let names = serde_json::Deserializer::from_slice(&names).into_iter::<Row>();
    let names = names
        .map(|row| Ok(row?.name))
        .collect::<anyhow::Result<Vec<_>>>()?;
    match names.as_slice() {
        [table] => Ok(table.clone()),
        [] => bail!("the database has no table"),
        several => bail!(
            "CSV and JSON hold one table: --table with one of {}",
            several.join(", ")
        ),
    }
}
