//! Detects SQL dumps in the shell's input. A dump is kept in a temporary file until it is whole, and then loaded at once.
//!
//! ```text
//! sqlite3:   PRAGMA foreign_keys=OFF; BEGIN TRANSACTION; … COMMIT;
//! Tidemark:  PRAGMA defer_foreign_keys=TRUE; …
//! ```
//!
//! A Tidemark dump has no COMMIT: it ends at the end of the input, or at the first statement that a dump would not contain. If the
//! input turns out to be an ordinary script that only began like a dump, the buffered statements are read back and run normally.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Write as _};
use std::path::Path;

use tempfile::NamedTempFile;
use tidemark_protocol::dump::{FIRST_LINE, TRANSACTION_BEGIN};
use tidemark_protocol::sql::{Verb, head};

use super::statement::{is_complete, skip_blank};
use super::statement_kind::{self, Kind};
use super::statement_queue::STATEMENTS_MAX;

/// The settings that a dump may have after its first lines.
const SETTINGS: [&str; 5] = [
    "defer_foreign_keys",
    "writable_schema",
    "user_version",
    "application_id",
    "double_quoted_strings",
];
/// The last line that `sqlite3 .dump` writes if it failed.
pub(crate) const FAILED_DUMP_TRAILER: &str = "ROLLBACK; -- due to errors";
/// A node may refuse a longer statement, except in an import.
const STATEMENT_BYTES_MAX: usize = 100_000;

/// The program that wrote a dump.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Origin {
    Sqlite,
    Tidemark,
}

impl Origin {
    /// The origin of the dump that a statement begins, if it begins one.
    pub(crate) fn of(statement: &str, follows_keys_off: bool) -> Option<Self> {
        match line(statement) {
            line if follows_keys_off && TRANSACTION_BEGIN.lines().nth(1) == Some(line) => {
                Some(Self::Sqlite)
            }
            line if line == FIRST_LINE.trim_end() => Some(Self::Tidemark),
            _ => None,
        }
    }
}

/// Whether a statement is the first line of a dump of sqlite3.
pub(crate) fn is_foreign_keys_off(statement: &str) -> bool {
    TRANSACTION_BEGIN.lines().next() == Some(line(statement))
}

/// Strips a leading byte-order mark, white space and comments from a statement.
fn line(statement: &str) -> &str {
    skip_blank(statement.trim_start_matches('\u{feff}'))
}

/// Whether these statements are a dump, from its first line to its last.
pub(crate) fn is_whole(statements: &[&str]) -> bool {
    let begins = |first: &str, origin| Origin::of(first, true) == Some(origin);
    match statements {
        [off, begin, body @ .., end]
            if is_foreign_keys_off(off) && begins(begin, Origin::Sqlite) =>
        {
            Kind::of(end) == Kind::Commit && body.iter().all(|one| can_be_in_dump(one))
        }
        [first, body @ ..] if begins(first, Origin::Tidemark) => {
            !body.is_empty() && body.iter().all(|one| can_be_in_dump(one))
        }
        _ => false,
    }
}

/// Whether a statement may be in the body of a dump. Invalid SQL counts too, so that a broken dump fails as a whole.
pub(crate) fn can_be_in_dump(statement: &str) -> bool {
    match Kind::of(statement) {
        Kind::Insert | Kind::Write => true,
        Kind::Other => match statement_kind::pragma_name(statement) {
            Some(name) => SETTINGS.contains(&&*name),
            None => {
                !is_complete(statement) || statement_kind::names(statement).all(|it| it != "pragma")
            }
        },
        Kind::Begin
        | Kind::Commit
        | Kind::Rollback
        | Kind::Savepoint
        | Kind::NoTransaction
        | Kind::Read
        | Kind::Returning => false,
    }
}

/// Whether a statement writes a virtual table into the schema, as dumps do. Only an import can run that.
pub(crate) fn writes_schema(statement: &str) -> bool {
    statement_kind::pragma_name(statement).is_some_and(|name| name == "writable_schema")
        || ["INSERT INTO sqlite_schema", "INSERT INTO sqlite_master"]
            .iter()
            .any(|row| skip_blank(statement).starts_with(row))
}

/// A dump that is being read.
pub(crate) struct Dump {
    pub(crate) origin: Origin,
    file: BufWriter<NamedTempFile>,
    /// The number of statements after the dump's header.
    pub(crate) statements: usize,
    is_committed: bool,
    /// Whether any statement is very long, touches an internal table of SQLite or of a vector index, or may
    /// define something with a double-quoted string.
    needs_import: bool,
    /// Whether the dump writes to `sqlite_schema`, which only an import can do.
    pub(crate) writes_schema: bool,
}

impl Dump {
    pub(crate) fn new(origin: Origin) -> io::Result<Self> {
        let mut file = BufWriter::new(NamedTempFile::new()?);
        match origin {
            Origin::Sqlite => write!(file, "{TRANSACTION_BEGIN}")?,
            Origin::Tidemark => write!(file, "{FIRST_LINE}")?,
        }
        Ok(Self {
            origin,
            file,
            statements: 0,
            is_committed: false,
            needs_import: false,
            writes_schema: false,
        })
    }

    /// Adds a statement if it belongs to the dump. Returns whether it does.
    pub(crate) fn take(&mut self, statement: &str) -> io::Result<bool> {
        if !can_be_in_dump(statement) {
            self.is_committed =
                self.origin == Origin::Sqlite && Kind::of(statement) == Kind::Commit;
            if !self.is_committed {
                return Ok(false);
            }
        }
        let is_internal = |name: String| {
            name.starts_with("sqlite_") || name.ends_with("_shadow") || name == "libsql_vector_idx"
        };
        self.needs_import = self.needs_import
            || statement.len() > STATEMENT_BYTES_MAX
            || (head(statement).verb == Verb::Create && statement.contains('"'))
            || statement_kind::names(statement).any(is_internal);
        self.writes_schema |= writes_schema(statement);
        self.statements += 1;
        writeln!(self.file, "{statement}")?;
        Ok(true)
    }

    /// Whether the dump's final COMMIT has been read.
    pub(crate) fn is_committed(&self) -> bool {
        self.is_committed
    }

    /// Whether the dump would be a complete transaction if the input ended here.
    pub(crate) fn may_end(&self) -> bool {
        self.is_committed || self.origin == Origin::Tidemark
    }

    /// Whether to load the dump as an import. A short one of plain statements runs on the connection instead.
    pub(crate) fn is_for_import(&self) -> bool {
        self.may_end()
            && (self.needs_import || self.writes_schema || self.statements > STATEMENTS_MAX)
    }

    /// Flushes the temporary file, and returns its path.
    pub(crate) fn path(&mut self) -> io::Result<&Path> {
        self.file.flush()?;
        Ok(self.file.get_ref().path())
    }

    /// Reads the statements back, the first lines included.
    pub(crate) fn read(&mut self) -> io::Result<impl Iterator<Item = io::Result<String>> + use<>> {
        let mut file = BufReader::new(File::open(self.path()?)?);
        Ok(std::iter::from_fn(move || {
            let mut text = String::new();
            loop {
                match file.read_line(&mut text) {
                    Err(error) => return Some(Err(error)),
                    Ok(0) => return (!text.is_empty()).then_some(Ok(text)),
                    Ok(_) if text.ends_with(";\n") && is_complete(&text) => return Some(Ok(text)),
                    Ok(_) => {}
                }
            }
        }))
    }
}
