//! Jobs that convert files between SQL and other formats.
//!
//! Imports and exports travel as SQL. `tidemark import` and `export` convert where they run. A browser cannot, so a node
//! converts for it, in a process of its own: `tidemark convert` finds a [`Job`] and its input in the working directory.
//! It writes its output there, and prints [`Converted`] as JSON.

use std::num::NonZeroU32;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// The file that holds the [`Job`], as JSON.
pub const JOB: &str = "job.json";
/// The file to convert.
pub const INPUT: &str = "input";
/// The converted file.
pub const OUTPUT: &str = "output";
/// How each SQLite file begins that is not empty.
pub const SQLITE_MAGIC: &[u8; 16] = b"SQLite format 3\0";
/// Lists the columns of the table `?1`, one [`ColumnRow`] each.
pub const COLUMNS: &str = "SELECT s.name, x.name, x.type, x.\"notnull\" AND x.dflt_value IS NULL \
    FROM sqlite_schema s, pragma_table_xinfo(s.name) x WHERE s.type IN ('table', 'view') \
    AND s.name = ?1 COLLATE NOCASE AND x.hidden = 0 ORDER BY x.cid";

/// Table, column, declared type, and 1 if the column needs a value.
pub type ColumnRow = (String, String, String, i64);

/// What a client says of a file to import. The fields are the options of `tidemark import`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SourceFile {
    /// The file's name. Its ending tells the format.
    pub name: String,
    /// The table for rows of CSV or JSON.
    pub table: Option<String>,
    /// The encoding of text, such as `windows-1252`.
    pub encoding: Option<String>,
    /// Whether numbers of CSV are written as in 1,5.
    pub decimal_comma: Option<bool>,
    /// The line of CSV that has the names of the columns.
    pub header_line: Option<NonZeroU32>,
    /// Whether CSV has no such line.
    pub no_header: Option<bool>,
}

/// The table that the rows of a file go to: the one that is named, or the file's name without its ending.
pub fn table_for(file: &Path, named: Option<&str>) -> String {
    let stem = file.file_stem().unwrap_or_default().to_string_lossy();
    named.unwrap_or(&stem).to_owned()
}

/// What an export is written as.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FileFormat {
    /// SQL text.
    #[default]
    Sql,
    /// A SQLite database file.
    Sqlite,
    /// One table, with commas.
    Csv,
    /// One table, with tabs.
    Tsv,
    /// One table, as a list of objects.
    Json,
    /// One table, an object a line.
    Jsonl,
}

impl FileFormat {
    /// The ending of such a file's name.
    pub fn ending(self) -> &'static str {
        match self {
            Self::Sql => "sql",
            Self::Sqlite => "sqlite",
            Self::Csv => "csv",
            Self::Tsv => "tsv",
            Self::Json => "json",
            Self::Jsonl => "jsonl",
        }
    }
}

/// One conversion.
#[derive(Debug, Serialize, Deserialize)]
pub struct Job {
    /// What to do.
    pub conversion: Conversion,
    /// Bytes that each file may have which it writes.
    pub file_bytes_max: u64,
}

/// What a file is converted to.
#[derive(Debug, Serialize, Deserialize)]
pub enum Conversion {
    /// To SQL. The columns are those of the table that rows would go to; none if it does not exist.
    ToSql(SourceFile, Vec<ColumnRow>),
    /// From the SQL of an export of these tables, or of all.
    FromSql(FileFormat, Vec<String>),
}

/// What a conversion found out about its input.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Converted {
    /// What the user may want to know.
    pub notes: Vec<String>,
    /// Where the lines of the SQL came from. `None`: the source is that SQL.
    pub origins: Option<Vec<Origin>>,
}

/// From this line of the SQL on, each line came from the next line of the source.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Origin {
    /// The line of the SQL.
    pub line: u64,
    /// The line of the source. `None`: not known.
    pub source: Option<u64>,
}

impl Converted {
    /// The line of the source from which this line of the SQL came.
    pub fn source_of(&self, line: u64) -> Option<u64> {
        let origins = self.origins.as_ref()?;
        let after = origins.partition_point(|origin| origin.line <= line);
        let origin = origins.get(after.checked_sub(1)?)?;
        Some(origin.source? + (line - origin.line))
    }

    /// A node's refusal of the SQL, with the place in the user's own file instead of the place in the SQL.
    pub fn locate(&self, file: &str, refusal: &str) -> String {
        let parts = refusal.split_once(", in statement ");
        let Some((message, place)) = parts.filter(|_| self.origins.is_some()) else {
            return format!("{file}: {refusal}");
        };
        let line = place.split_once(" on line ").and_then(|(_, rest)| {
            let digits = rest.split(|c: char| !c.is_ascii_digit()).next()?;
            self.source_of(digits.parse().ok()?)
        });
        // A SQLite file has no lines. The statement names the table or index, which SQLite's message may not.
        match (line, place.split_once(": CREATE ")) {
            (Some(line), _) => format!("{file}, line {line}: {message}"),
            (None, Some((_, made))) => format!("{file}: {message}, in CREATE {made}"),
            (None, None) => format!("{file}: {message}"),
        }
    }
}
