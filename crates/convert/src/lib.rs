//! Converts files to SQL and back. Imports and exports are always transferred as SQL, whatever the file's format.
//!
//! ```text
//! to_sql:    CSV, JSON, a SQLite file or SQL → Script (SQL in a temporary file)
//! from_sql:  SQL → a SQLite file → CSV or JSON
//! ```
//!
//! Each line of generated SQL is mapped to its input line, so that an error can point into the user's file.

mod csv;
mod encoding;
mod from_sql;
mod input;
mod json;
mod number;
mod options;
mod row_writer;
mod script;
mod source;
mod sql;
mod table;
#[cfg(test)]
mod tests;
mod zeros;

use std::path::Path;

use clap::ValueEnum;

pub use self::encoding::decode;
pub use self::from_sql::from_sql;
pub use self::row_writer::{RowFormat, RowWriter};
pub use self::script::ScriptFile;
pub use self::source::{Source, to_sql};
pub use self::table::Table;

/// What a file holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Format {
    /// SQL, such as a `.dump` of sqlite3
    Sql,
    /// A SQLite database file
    Sqlite,
    /// A table with a header, its cells between commas, semicolons, tabs or bars
    Csv,
    /// JSON objects: a list of them, or one after another
    Json,
}

impl Format {
    /// Returns the format that the file's extension indicates, if any.
    pub fn of_name(path: &Path) -> Option<Self> {
        let end = path.extension()?.to_str()?.to_ascii_lowercase();
        match end.as_str() {
            "sql" | "dump" => Some(Self::Sql),
            "db" | "db3" | "sqlite" | "sqlite3" => Some(Self::Sqlite),
            "csv" | "tsv" | "tab" => Some(Self::Csv),
            "json" | "jsonl" | "ndjson" => Some(Self::Json),
            _ => None,
        }
    }
}

/// Formats a count with its noun: `1 row`, `2 rows`.
pub fn counted(count: u64, of: &str) -> String {
    match count {
        1 => format!("1 {of}"),
        count => format!("{count} {of}s"),
    }
}

/// Shortens a piece of a file for a message.
fn excerpt(text: &str) -> String {
    const CHARS_MAX: usize = 40;
    match text.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
