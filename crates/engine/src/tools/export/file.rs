//! A plain SQLite file outside any node, which is read in place or created from SQL.
//!
//! An existing file is never written. It is read under SQLite's own locks, so other programs may use it meanwhile.

#![allow(clippy::disallowed_types)] // These files are a command's input and output, which other programs may have open.

use std::ffi::CStr;
use std::fs::OpenOptions;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tidemark_host::budget::{Budget, Holder, Sizes};
use tidemark_protocol::Rules;
use tidemark_protocol::convert::SQLITE_MAGIC;
use tidemark_protocol::dump::{DumpOptions, DumpOutput};
use tidemark_protocol::render::{Discard, ResultSink};
use tidemark_protocol::value::without_params;

use super::{dump, modules, read};
use crate::error::{EngineError, ExportError, ReadError};
use crate::ffi::{Code, Connection};
use crate::options::Limits;
use crate::sql::run_control::Control;
use crate::sql::{Access, DoubleQuotes, RunError, RunOptions, Sql, Texts, Work, engine_error};

/// How long to wait for another program's lock.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);
/// The deadline is very long, because the user is at the terminal and can interrupt.
const FOREVER: Duration = Duration::from_secs(30 * 24 * 3600);
/// The page cache size, large enough for most files that are created from SQL.
const CACHE_KIB: u32 = 64 << 10;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FileError {
    #[error("{path}: {cause}", path = path.display())]
    Io { path: PathBuf, cause: io::Error },
    #[error("{path} is no SQLite database", path = path.display())]
    Foreign { path: PathBuf },
    /// SQLite cannot read or create the file.
    #[error("{path}: {reason}", path = path.display())]
    Sqlite {
        path: PathBuf,
        /// SQLite's error message.
        reason: String,
    },
}

#[derive(Debug)]
pub struct SqliteFile {
    sql: Sql,
    path: PathBuf,
    /// The time limit of [`Self::run`].
    pub run_max: Duration,
}

impl SqliteFile {
    /// Opens an existing file read-only. A statement may use `statement_bytes` of memory, here and in [`Self::create`].
    pub fn open(path: &Path, statement_bytes: usize) -> Result<Self, FileError> {
        let io = |cause| FileError::Io {
            path: path.to_owned(),
            cause,
        };
        let mut head = Vec::new();
        let file = std::fs::File::open(path).map_err(io)?;
        file.take(SQLITE_MAGIC.len() as u64)
            .read_to_end(&mut head)
            .map_err(io)?;
        if head != SQLITE_MAGIC {
            let path = path.to_owned();
            return Err(FileError::Foreign { path });
        }
        let mut file = Self::connect(path, statement_bytes)?;
        let set = file.sql.set_read_only();
        set.map_err(|error| file.failed(&error))?;
        Ok(file)
    }

    /// Creates a file, which must not exist yet, and runs `sql` in it as one transaction.
    pub fn create(path: &Path, sql: &str, statement_bytes: usize) -> Result<Self, FileError> {
        let made = OpenOptions::new().write(true).create_new(true).open(path);
        made.map_err(|cause| FileError::Io {
            path: path.to_owned(),
            cause,
        })?;
        let mut file = Self::connect(path, statement_bytes)?;
        file.fill(sql).map_err(|error| file.failed(&error))?;
        Ok(file)
    }

    fn connect(path: &Path, statement_bytes: usize) -> Result<Self, FileError> {
        let limits = Limits {
            // No length limits: the content was within the limits of the database that it came from.
            length: u32::MAX,
            sql_length: u32::MAX,
            ..Limits::default()
        };
        let connection = Connection::open_plain(path, &limits, BUSY_TIMEOUT).map_err(|code| {
            FileError::Sqlite {
                path: path.to_owned(),
                reason: code.name().to_owned(),
            }
        })?;
        let budget = Budget::new(Sizes {
            statement_bytes,
            ..Sizes::default()
        });
        let mut file = Self {
            sql: Sql::new(
                connection.charged_to(&budget, Default::default(), Holder::NODE),
                0,
                CACHE_KIB,
            ),
            path: path.to_owned(),
            run_max: FOREVER,
        };
        let loaded = file.sql.load_schema();
        loaded.map_err(|error| file.failed(&describe(error)))?;
        Ok(file)
    }

    fn failed(&self, error: &EngineError) -> FileError {
        FileError::Sqlite {
            path: self.path.clone(),
            reason: error.to_string(),
        }
    }

    /// Runs one of our exports. Like sqlite3, it lets the SQL insert rows into `sqlite_schema`.
    fn fill(&mut self, sql: &str) -> Result<(), EngineError> {
        self.set([c"SELECT tidemark_defensive(0)", c"PRAGMA writable_schema=1"])?;
        let control = Control::until(Instant::now() + FOREVER);
        let options = RunOptions::new(Access::Write, Rules::Script, &control);
        // In an export of only some tables, foreign keys may reference tables that were left out.
        self.sql.skip_foreign_keys()?;
        self.sql.begin_write()?;
        self.sql.begin_work(Work::Dump);
        let ran = self.sql.run(Texts::of_file(sql), options, &mut Discard);
        let ran = ran.map_err(describe)?;
        self.sql.store_double_quotes(DoubleQuotes::Unset)?;
        self.sql.commit(ran.count - 1).map_err(describe)?;
        self.sql.forget_last_transaction();
        self.sql.reset_settings()?;
        self.set([
            c"PRAGMA writable_schema=RESET",
            c"SELECT tidemark_defensive(1)",
        ])
    }

    fn set(&self, statements: [&CStr; 2]) -> Result<(), EngineError> {
        let connection = self.sql.connection();
        for statement in statements {
            let done = connection.run_internal(statement);
            done.map_err(|code| engine_error(connection, code, "make a file"))?;
        }
        Ok(())
    }

    /// Fails if the file has a virtual table whose module Tidemark does not support.
    pub fn check_modules(&self) -> Result<(), FileError> {
        let connection = self.sql.connection();
        let found = modules::first_unsupported(connection);
        let found = found
            .map_err(|code| self.failed(&engine_error(connection, code, "read the schema")))?;
        found.map_or(Ok(()), |reason| {
            let path = self.path.clone();
            Err(FileError::Sqlite { path, reason })
        })
    }

    /// Exports the file as SQL, as [`crate::Database::export`] does.
    pub fn export(&mut self, options: &DumpOptions, output: DumpOutput) -> Result<(), ExportError> {
        let control = Control::until(Instant::now() + FOREVER);
        let failed = |error| ReadError::from(describe(error));
        let done = dump(&mut self.sql, (options, false), &control, output, failed);
        self.sql.roll_back().map_err(ReadError::from)?;
        done
    }

    /// Runs SQL as one transaction, in a file that was [created](Self::create) here. Foreign keys are on, as at a node.
    pub fn run<S: ResultSink>(
        &mut self,
        sql: &str,
        rules: Rules,
        sink: &mut S,
    ) -> Result<(), String> {
        let control = Control::until(Instant::now() + self.run_max);
        let options = RunOptions::new(Access::Write, rules, &control);
        let enforced = self.sql.connection_mut().enforce_foreign_keys(true);
        enforced.map_err(|code| code.name().to_owned())?;
        let ran = self
            .sql
            .begin_write()
            .map_err(RunError::Storage)
            .and_then(|()| {
                let ran = self.sql.run(Texts::of_file(sql), options, sink)?;
                self.sql.commit(ran.count - 1)
            });
        let reset = self
            .sql
            .roll_back()
            .and_then(|()| self.sql.reset_settings());
        match ran.and(reset.map_err(RunError::Storage)) {
            Ok(()) => Ok(()),
            Err(RunError::Sql(error)) => Err(error.message),
            Err(error) => Err(describe(error).to_string()),
        }
    }

    pub fn read<S: ResultSink>(&mut self, sql: &str, sink: &mut S) -> Result<(), FileError> {
        let control = Control::until(Instant::now() + FOREVER);
        let statement = without_params(sql);
        let ran = read(&mut self.sql, &[statement], &control, sink);
        ran.map_err(|error| self.failed(&describe(error)))
    }
}

/// Describes a failure as text. The caller treats all kinds alike.
fn describe(error: RunError) -> EngineError {
    let message = match error {
        RunError::Storage(error) => return error,
        RunError::Sql(error) => error.message,
        RunError::Answer(limit) => limit.to_string(),
        RunError::NotReadOnly { .. } => "it would write".to_owned(),
        RunError::Forbidden { right } => format!("it needs the right '{right}'"),
        RunError::Budget | RunError::Deadline => "it takes too long".to_owned(),
    };
    EngineError::Sqlite {
        doing: "run SQL",
        message,
        code: Code::ERROR,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)] // Tests reach files directly.
    #![allow(clippy::unwrap_used)]

    use std::sync::{Arc, Mutex};

    use bytes::Bytes;
    use tidemark_protocol::dump::{LAST_LINE, SECOND_LINE};

    use super::*;

    fn exported(file: &mut SqliteFile) -> String {
        let text = Arc::new(Mutex::new(Vec::new()));
        let written = Arc::clone(&text);
        let output = move |piece: Bytes| {
            written.lock().unwrap().extend_from_slice(&piece);
            true
        };
        file.export(&DumpOptions::default(), Box::new(output))
            .unwrap();
        let text = String::from_utf8(std::mem::take(&mut *text.lock().unwrap())).unwrap();
        let text = text.strip_suffix(LAST_LINE).unwrap();
        text.replacen(SECOND_LINE, "", 1)
    }

    #[test]
    fn an_export_makes_a_file_whose_export_it_is() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("made.db");
        let text = "PRAGMA defer_foreign_keys=TRUE;\n\
            CREATE TABLE child(id INTEGER PRIMARY KEY AUTOINCREMENT, of REFERENCES parent(id));\n\
            CREATE TABLE parent(id INTEGER PRIMARY KEY);\n\
            PRAGMA writable_schema=ON;\n\
            INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)VALUES('table','t','t',0,\
            'CREATE VIRTUAL TABLE t USING fts5(a, content='''')');\n\
            CREATE TABLE IF NOT EXISTS 't_data'(id INTEGER PRIMARY KEY, block BLOB);\n\
            CREATE TABLE IF NOT EXISTS 't_idx'(segid, term, pgno, PRIMARY KEY(segid, term)) WITHOUT ROWID;\n\
            CREATE TABLE IF NOT EXISTS 't_docsize'(id INTEGER PRIMARY KEY, sz BLOB);\n\
            CREATE TABLE IF NOT EXISTS 't_config'(k PRIMARY KEY, v) WITHOUT ROWID;\n\
            INSERT INTO \"child\" (\"id\",\"of\") VALUES(1,2);\n\
            INSERT INTO \"parent\" (\"id\") VALUES(2);\n\
            INSERT INTO \"t_data\" (\"id\",\"block\") VALUES(1,X'0101');\n\
            INSERT INTO \"t_data\" (\"id\",\"block\") VALUES(10,X'000000000101010001010101');\n\
            INSERT INTO \"t_data\" (\"id\",\"block\") VALUES(137438953473,X'0000000D05307175617905020204');\n\
            INSERT INTO \"t_idx\" (\"segid\",\"term\",\"pgno\") VALUES(1,X'',2);\n\
            INSERT INTO \"t_docsize\" (\"id\",\"sz\") VALUES(5,X'01');\n\
            INSERT INTO \"t_config\" (\"k\",\"v\") VALUES('version',4);\n";
        drop(SqliteFile::create(&path, text, usize::MAX).unwrap());
        let mut file = SqliteFile::open(&path, usize::MAX).unwrap();
        let again = exported(&mut file);
        assert!(again.starts_with(text), "{again}");
        file.read("SELECT rowid FROM t('quay')", &mut Discard)
            .unwrap();
        let error = file.read("DELETE FROM child", &mut Discard).unwrap_err();
        assert!(error.to_string().ends_with("it would write"), "{error}");

        let path = directory.path().join("part.db");
        let part = "PRAGMA defer_foreign_keys=TRUE;\n\
            CREATE TABLE child(id INTEGER PRIMARY KEY, of REFERENCES parent(id));\n\
            INSERT INTO \"child\" (\"id\",\"of\") VALUES(1,2);\n";
        let mut file = SqliteFile::create(&path, part, usize::MAX).unwrap();
        assert_eq!(exported(&mut file), part);

        let there = SqliteFile::create(&path, "", usize::MAX).unwrap_err();
        assert!(matches!(there, FileError::Io { .. }), "{there}");
        let text = directory.path().join("text");
        std::fs::write(&text, "SELECT 1").unwrap();
        let foreign = SqliteFile::open(&text, usize::MAX).unwrap_err();
        assert!(
            foreign.to_string().ends_with("text is no SQLite database"),
            "{foreign}"
        );
    }
}
