//! Imports files into a real SQLite database, without a node.

use std::fs;
use std::sync::Arc;

use parking_lot::Mutex;
use tempfile::TempDir;
use tidemark_engine::SqliteFile;
use tidemark_protocol::convert::{Allowed, COLUMNS};
use tidemark_protocol::dump::DumpOptions;

use crate::{RowFormat, RowWriter, Source, Table, to_sql};

pub(super) struct Database {
    file: SqliteFile,
    _folder: TempDir,
}

impl Database {
    pub(super) fn new(sql: &str) -> anyhow::Result<Self> {
        let _folder = TempDir::new()?;
        let file = SqliteFile::create(&_folder.path().join("db"), sql, usize::MAX)?;
        Ok(Self { file, _folder })
    }

    /// Returns the rows of a query as exact JSON, an object a line.
    pub(super) fn query(&mut self, sql: &str) -> String {
        let mut out = Vec::new();
        let mut rows = RowWriter::new(&mut out, RowFormat::JsonLines);
        self.file.read(sql, &mut rows).unwrap();
        rows.finish().unwrap();
        String::from_utf8(out).unwrap()
    }

    pub(super) fn dump(&mut self) -> Vec<u8> {
        let text = Arc::new(Mutex::new(Vec::new()));
        let written = Arc::clone(&text);
        let output = move |piece: bytes::Bytes| {
            written.lock().extend_from_slice(&piece);
            true
        };
        self.file
            .export(&DumpOptions::default(), Box::new(output))
            .unwrap();
        std::mem::take(&mut text.lock())
    }
}

/// Runs `.import` with the arguments in `words`. Unless `columns` is empty, the table `t` exists with them. Also returns the notes.
pub(super) fn import(
    words: &str,
    columns: &str,
    content: &[u8],
) -> anyhow::Result<(Database, String)> {
    let words: Vec<_> = words.split(' ').map(str::to_owned).collect();
    let (mut sql, mut known) = (String::new(), None);
    if !columns.is_empty() {
        sql = match columns.strip_suffix(" STRICT") {
            Some(columns) => format!("CREATE TABLE t({columns}) STRICT;"),
            None => format!("CREATE TABLE t({columns});"),
        };
        let rows = Database::new(&sql)?.query(&COLUMNS.replace("?1", "'t'"));
        known = Table::of(
            rows.lines()
                .map(serde_json::from_str)
                .collect::<Result<_, _>>()?,
        );
        known.as_mut().unwrap().is_strict = columns.contains("STRICT");
    }
    let file = tempfile::NamedTempFile::new()?;
    fs::write(&file, content)?;
    let script = to_sql(
        &Source::parse_words(&words)?,
        file.path(),
        known.as_ref(),
        Allowed::ALL,
        usize::MAX,
        || (),
    )?;
    sql += &fs::read_to_string(&script.file)?;
    Ok((Database::new(&sql)?, script.converted.notes.join("\n")))
}

/// Asserts the rows of `t` after an import, as in `a:1,b:'x' a:2,b:null`, and a part of the notes.
#[track_caller]
pub(super) fn reads(words: &str, columns: &str, content: impl AsRef<[u8]>, rows: &str, note: &str) {
    let (mut database, notes) = import(words, columns, content.as_ref()).unwrap();
    let short = |row: &str| {
        row[2..row.len() - 1]
            .replace(",\"", ",")
            .replace("\":", ":")
            .replace('"', "'")
            .replace("\\'", "\"")
    };
    let found: Vec<_> = database
        .query("SELECT * FROM t")
        .lines()
        .map(short)
        .collect();
    assert_eq!(found.join(" "), rows, "{notes}");
    assert!(notes.contains(note), "{notes}");
}

#[track_caller]
pub(super) fn refuses(words: &str, columns: &str, content: impl AsRef<[u8]>, cause: &str) {
    let error = import(words, columns, content.as_ref())
        .map(|(_, notes)| notes)
        .unwrap_err();
    assert!(format!("{error:#}").contains(cause), "{error:#}");
}
