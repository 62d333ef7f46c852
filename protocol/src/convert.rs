//! Jobs that convert files between SQL and other formats.
//!
//! The import and export API transfers only SQL. The command-line tool converts other formats itself. For a browser, the node runs
//! `tidemark convert` as a child process, which reads a [`Job`] and its input from the working directory, writes the output there,
//! and prints a [`ConversionReport`] as JSON.

use std::num::NonZeroU32;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// The file that holds the [`Job`], as JSON.
pub const JOB: &str = "job.json";
/// The file to convert.
pub const INPUT: &str = "input";
/// The converted file.
pub const OUTPUT: &str = "output";
/// The first bytes of every non-empty SQLite file.
pub const SQLITE_MAGIC: &[u8; 16] = b"SQLite format 3\0";
/// Lists the columns of the table `?1`, one [`ColumnRow`] each.
pub const COLUMNS: &str = "SELECT s.name AS \"table\", x.name, x.type AS declared, x.\"notnull\" AS is_required, \
    upper(coalesce(x.dflt_value, 'NULL')) <> 'NULL' AS has_default, x.pk > 0 AS is_key, x.hidden > 1 AS is_generated, \
    EXISTS (SELECT 1 FROM pragma_foreign_key_list(s.name) k WHERE k.\"table\" = s.name COLLATE NOCASE) AS refers_to_itself \
    FROM sqlite_schema s, pragma_table_xinfo(s.name) x WHERE s.type IN ('table', 'view') \
    AND s.name = ?1 COLLATE NOCASE AND x.hidden <> 1 ORDER BY x.cid";
/// The number of leading bytes needed to detect a file's [`Content`].
pub const HEAD_BYTES: u64 = 4096;

/// A column of an import's target table. Flags are SQL integers: 1 for true, 0 for false.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ColumnRow {
    /// The table's name, as the schema spells it.
    pub table: String,
    /// The column's name.
    pub name: String,
    /// The column's declared type.
    pub declared: String,
    /// Whether the column refuses NULL.
    pub is_required: u8,
    /// Whether the column has another default than NULL.
    pub has_default: u8,
    /// Whether the column is part of the primary key.
    pub is_key: u8,
    /// Whether SQLite computes the column.
    pub is_generated: u8,
    /// Whether the table has a foreign key to its own rows.
    pub refers_to_itself: u8,
}

/// A file's type, detected from its first bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Content {
    /// The file has no known signature.
    Text,
    /// The file is a SQLite database.
    Sqlite,
    /// The file is compressed with gzip.
    Gzip,
    /// The file is compressed with zstd.
    Zstd,
    /// A type that cannot be imported. The text names it, and tells the user what to do.
    Other(&'static str),
}

impl Content {
    /// Recognises a file by its first [`HEAD_BYTES`].
    pub fn of(head: &[u8]) -> Self {
        let at = |offset: usize, mark: &[u8]| head.get(offset..offset + mark.len()) == Some(mark);
        let has = |mark: &str| {
            head.windows(mark.len())
                .any(|found| found == mark.as_bytes())
        };
        let text = head
            .strip_prefix(b"\xef\xbb\xbf")
            .unwrap_or(head)
            .trim_ascii_start()
            .to_ascii_lowercase();
        let is_markup = ["<?xml", "<!doctype", "<html", "<table", "<tr>"]
            .iter()
            .any(|tag| text.starts_with(tag.as_bytes()));
        Self::Other(match head {
            _ if at(0, SQLITE_MAGIC) => return Self::Sqlite,
            [0x1f, 0x8b, ..] => return Self::Gzip,
            // The second pattern is a skippable frame, with which pzstd's output begins.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                return Self::Zstd;
            }
            [b'P', b'K', 3, 4, ..]
                if ["xl/", "[Content_Types]", "opendocument.spreadsheet", ".iwa"]
                    .into_iter()
                    .any(has) =>
            {
                "a spreadsheet or another office document: save it as CSV"
            }
            [b'P', b'K', 3, 4, ..] => {
                "a zip archive: unpack it first, or if it is a spreadsheet, save it as CSV"
            }
            [0xd0, 0xcf, 0x11, 0xe0, ..] => "a spreadsheet in Excel's old format: save it as CSV",
            _ if at(0, b"\xfd7zXZ\0") => "compressed with xz: unpack it first",
            _ if at(0, b"BZh") && at(4, b"1AY&SY") => "compressed with bzip2: unpack it first",
            [0x04, 0x22, 0x4d, 0x18, ..] => "compressed with lz4: unpack it first",
            [0x5d, 0, 0, ..] => "compressed with lzma: unpack it first",
            _ if at(0, b"7z\xbc\xaf") => "a compressed 7z archive: unpack it first",
            _ if at(0, b"Rar!\x1a") => "a compressed RAR archive: unpack it first",
            _ if at(257, b"ustar\0") || at(257, b"ustar  \0") => "a tar archive: unpack it first",
            _ if at(0, b"PAR1\x15") => "a Parquet file: save its rows as CSV",
            _ if at(0, b"ARROW1\0") => "an Arrow file: save its rows as CSV",
            _ if at(0, b"PGDMP\x01") => "an archive of pg_dump: export the tables as CSV",
            _ if at(8, b"DUCK") && at(13, b"\0\0\0") => {
                "a DuckDB database: export its tables as CSV"
            }
            _ if at(0, b"\0\x01\0\0Standard ") => "an Access database: export its tables as CSV",
            _ if at(0, b"%PDF-") => "a PDF document: get its table as CSV",
            [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => "text in UTF-32: save it as UTF-8",
            _ if is_markup => {
                "HTML or XML: if it has a table, open it in a spreadsheet and save it as CSV"
            }
            _ => return Self::Text,
        })
    }
}

/// A client's description of a file to import. The fields are the options of `tidemark import`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SourceFile {
    /// The file's name. Its extension determines the format.
    pub name: String,
    /// The table for rows of CSV or JSON.
    pub table: Option<String>,
    /// The encoding of text, such as `windows-1252`.
    pub encoding: Option<String>,
    /// Whether numbers in CSV use a decimal comma, as in 1,5.
    pub decimal_comma: Option<bool>,
    /// Whether numbers in CSV use a decimal point, also in 1.234.
    pub decimal_point: Option<bool>,
    /// The line of CSV that has the names of the columns.
    pub header_line: Option<NonZeroU32>,
    /// Whether the CSV has no header line.
    pub no_header: Option<bool>,
    /// The CSV field delimiter: a word such as `bar`, or the character.
    pub delimiter: Option<String>,
    /// The last line of the CSV to import.
    pub last_line: Option<NonZeroU32>,
    /// Whether quotation marks enclose cells, whatever the file looks like.
    pub quotes: Option<bool>,
    /// Whether quotation marks are ordinary characters.
    pub no_quotes: Option<bool>,
    /// Whether rows of CSV may lack their last cells.
    pub short_rows: Option<bool>,
    /// What to do with rows of empty cells.
    pub empty_rows: Option<EmptyRows>,
    /// A word that stands for an empty cell.
    pub null: Option<String>,
    /// Whether empty cells get a column's default also where it allows NULL.
    pub use_defaults: Option<bool>,
    /// Whether numbers may lose digits, or zeros at their ends.
    pub round_numbers: Option<bool>,
}

/// What an import does with rows of empty cells.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EmptyRows {
    /// Import empty rows as rows of NULLs.
    Keep,
    /// Skip empty rows.
    Skip,
}

/// The limits on a file to import, after decompression.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Allowed {
    /// Whether SQLite database files are allowed.
    pub sqlite: bool,
    /// The maximum size of a text file.
    pub text_bytes_max: u64,
}

impl Allowed {
    /// No limits, for conversions on the user's own machine.
    pub const ALL: Self = Self {
        sqlite: true,
        text_bytes_max: u64::MAX,
    };
}

/// Returns a file's name without the extension that gzip or zstd added.
pub fn unpacked_name(file: &Path) -> &Path {
    let ending = file.extension().unwrap_or_default();
    let is_packed = ["gz", "gzip", "zst", "zstd"]
        .iter()
        .any(|packed| ending.eq_ignore_ascii_case(packed));
    file.file_stem()
        .filter(|_| is_packed)
        .map_or(file, Path::new)
}

/// Returns an import's target table: `named`, or else the file's name without its extension.
pub fn table_for(file: &Path, named: Option<&str>) -> String {
    let stem = unpacked_name(file)
        .file_stem()
        .unwrap_or_default()
        .to_string_lossy();
    named.unwrap_or(&stem).to_owned()
}

/// The file format of an export.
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
    /// Returns the format's file extension.
    pub fn file_extension(self) -> &'static str {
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
    /// The conversion to perform.
    pub conversion: Conversion,
    /// The maximum size of each file that the job writes.
    pub file_bytes_max: u64,
}

/// What a file is converted to.
#[derive(Debug, Serialize, Deserialize)]
pub enum Conversion {
    /// To SQL. The columns are those of the table that rows would go to; none if it does not exist.
    ToSql(SourceFile, Vec<ColumnRow>, Allowed),
    /// From the SQL of an export.
    FromSql(OutputFile),
}

/// The file that an export becomes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OutputFile {
    /// The output format.
    pub format: FileFormat,
    /// The tables that were exported. If there are none, all were.
    pub tables: Vec<String>,
    /// Whether to put an apostrophe before CSV text that a spreadsheet would run as a formula.
    pub escape_formulas: bool,
}

/// The report of a finished conversion.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ConversionReport {
    /// Notices to show to the user.
    pub notes: Vec<String>,
    /// Maps lines of the generated SQL to lines of the input. `None`: the input was SQL already.
    pub origins: Option<Vec<Origin>>,
}

/// The start of a run of SQL lines that correspond one to one to consecutive lines of the input.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Origin {
    /// The line of the SQL.
    pub line: u64,
    /// The line of the source. `None`: not known.
    pub source: Option<u64>,
}

impl ConversionReport {
    /// The line of the source from which this line of the SQL came.
    pub fn source_of(&self, line: u64) -> Option<u64> {
        let origins = self.origins.as_ref()?;
        let after = origins.partition_point(|origin| origin.line <= line);
        let origin = origins.get(after.checked_sub(1)?)?;
        Some(origin.source? + (line - origin.line))
    }

    /// Rewrites a node's SQL error so that it points into the user's file, and not into the generated SQL.
    pub fn locate(&self, file: &str, refusal: &str) -> String {
        let parts = crate::failure_texts::split_location(refusal);
        let Some((message, line, statement)) = parts.filter(|_| self.origins.is_some()) else {
            return format!("{file}: {refusal}");
        };
        // A SQLite file has no lines. The statement names the table or index, which SQLite's message may not.
        match (
            self.source_of(line as u64),
            statement.strip_prefix("CREATE "),
        ) {
            (Some(line), _) => format!("{file}, line {line}: {message}"),
            (None, Some(made)) => format!("{file}: {message}, in CREATE {made}"),
            (None, None) => format!("{file}: {message}"),
        }
    }
}
