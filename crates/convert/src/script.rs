//! The SQL of an import, in a temporary file, with its MD5 and the source line of each statement.

use std::io::{BufWriter, Write};
use std::sync::Arc;

use anyhow::Context as _;
use md5::{Digest as _, Md5};
use tempfile::NamedTempFile;
use tidemark_engine::SqlFile;
use tidemark_host::DiskFile;
use tidemark_protocol::convert::{ConversionReport, Origin};
use tidemark_protocol::{ValueRef, dump};

/// SQL that is being written.
pub(super) struct Script {
    file: BufWriter<NamedTempFile>,
    hash: Md5,
    bytes: u64,
    lines: u64,
    converted: ConversionReport,
}

/// A finished script.
#[derive(Debug)]
pub struct ScriptFile {
    pub file: NamedTempFile,
    pub md5: String,
    pub bytes: u64,
    pub converted: ConversionReport,
}

impl ScriptFile {
    pub fn of_sql(sql: &str) -> anyhow::Result<Self> {
        let mut script = Script::new()?;
        script.write(sql.as_bytes())?;
        script.finish()
    }

    /// Returns a copy of this script that checks foreign keys only at its end, or `None` unless it is an export with a unique index.
    /// D1's exports and older Tidemark ones create indexes last, so an earlier check fails if a foreign key needs such an index.
    pub fn with_keys_checked_last(&self) -> anyhow::Result<Option<Self>> {
        let sql = SqlFile::open(Arc::new(DiskFile::from(self.file.reopen()?)))?;
        let text = sql.text();
        if !text.starts_with(dump::FIRST_LINE.trim_end())
            || !text.contains("\nCREATE UNIQUE INDEX ")
        {
            return Ok(None);
        }
        let mut script = Script::new()?;
        // No newline after the PRAGMA, so that all lines keep their numbers.
        script.write(b"PRAGMA foreign_keys=OFF;")?;
        script.write(text.as_bytes())?;
        script.finish().map(Some)
    }
}

impl Script {
    pub(super) fn new() -> anyhow::Result<Self> {
        let file = NamedTempFile::new().context("make a temporary file")?;
        Ok(Self {
            file: BufWriter::with_capacity(1 << 20, file),
            hash: Md5::new(),
            bytes: 0,
            lines: 0,
            converted: ConversionReport::default(),
        })
    }

    /// Begins a script whose source has no lines, such as a SQLite file.
    pub(super) fn without_lines() -> anyhow::Result<Self> {
        let mut script = Self::new()?;
        script.converted.origins = Some(Vec::new());
        Ok(script)
    }

    /// Adds a note for the user, unless it is there already.
    pub(super) fn note(&mut self, text: String) {
        if !self.converted.notes.contains(&text) {
            self.converted.notes.push(text);
        }
    }

    /// Writes text without recording a source line.
    pub(super) fn write(&mut self, text: &[u8]) -> anyhow::Result<()> {
        self.hash.update(text);
        self.bytes += text.len() as u64;
        self.file.write_all(text).context("write a temporary file")
    }

    /// Writes a statement, which came from line `source` of the file.
    pub(super) fn line(&mut self, text: &[u8], source: u64) -> anyhow::Result<()> {
        let line = self.lines + 1;
        // A statement may span lines: identifiers may contain newlines, though values never do.
        self.lines += 1 + text.iter().filter(|byte| **byte == b'\n').count() as u64;
        if self.converted.source_of(line) != Some(source) {
            let source = Some(source);
            let origins = self.converted.origins.get_or_insert_default();
            origins.push(Origin { line, source });
        }
        self.write(text)?;
        self.write(b"\n")
    }

    pub(super) fn finish(self) -> anyhow::Result<ScriptFile> {
        let file = self.file.into_inner().map_err(|error| error.into_error());
        let hash = self.hash.finalize();
        Ok(ScriptFile {
            file: file.context("write a temporary file")?,
            md5: hash.iter().map(|byte| format!("{byte:02x}")).collect(),
            bytes: self.bytes,
            converted: self.converted,
        })
    }
}

/// Appends a text as a SQL literal, on one line.
pub(super) fn text(out: &mut Vec<u8>, text: &str) {
    dump::write_value(out, ValueRef::Text(text.as_bytes()));
}
