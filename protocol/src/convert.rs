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
pub const COLUMNS: &str = "SELECT s.name AS \"table\", x.name, x.type AS declared, x.\"notnull\" AS is_required, \
    upper(coalesce(x.dflt_value, 'NULL')) <> 'NULL' AS has_default, x.pk > 0 AS is_key, x.hidden > 1 AS is_generated, \
    EXISTS (SELECT 1 FROM pragma_foreign_key_list(s.name) k WHERE k.\"table\" = s.name COLLATE NOCASE) AS refers_to_itself \
    FROM sqlite_schema s, pragma_table_xinfo(s.name) x WHERE s.type IN ('table', 'view') \
    AND s.name = ?1 COLLATE NOCASE AND x.hidden <> 1 ORDER BY x.cid";
/// The number of a file's first bytes that tell its [`Content`].
pub const HEAD_BYTES: u64 = 4096;

/// A column of the table that rows go to. SQL has 1 for true, and 0 for false.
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

/// What a file is, by its first bytes.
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
    /// No import reads the file. The text says what it is and what to do.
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
            // The second is a frame to skip, with which pzstd begins.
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

/// What a client says of a file to import. The fields are the options of `tidemark import`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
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
    /// What stands between cells of CSV: a word such as `bar`, or the character.
    pub delimiter: Option<String>,
    /// The line of CSV below which rows are left out.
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
    /// Whether numbers may lose digits.
    pub round_numbers: Option<bool>,
}

/// What an import does with rows of empty cells.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EmptyRows {
    /// They are rows of NULLs.
    Keep,
    /// They are left out.
    Skip,
}

/// What a file to import may be, once it is unpacked.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Allowed {
    /// Whether it may be a SQLite file.
    pub sqlite: bool,
    /// The size of the largest text.
    pub text_bytes_max: u64,
}

impl Allowed {
    /// Users may convert anything on their own machines.
    pub const ALL: Self = Self {
        sqlite: true,
        text_bytes_max: u64::MAX,
    };
}

/// Returns a file's name without the ending that gzip or zstd added.
pub fn unpacked_name(file: &Path) -> &Path {
    let ending = file.extension().unwrap_or_default();
    let is_packed = ["gz", "gzip", "zst", "zstd"]
        .iter()
        .any(|packed| ending.eq_ignore_ascii_case(packed));
    file.file_stem()
        .filter(|_| is_packed)
        .map_or(file, Path::new)
}

/// The table that the rows of a file go to: the one that is named, or the file's name without its ending.
pub fn table_for(file: &Path, named: Option<&str>) -> String {
    let stem = unpacked_name(file)
        .file_stem()
        .unwrap_or_default()
        .to_string_lossy();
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
    ToSql(SourceFile, Vec<ColumnRow>, Allowed),
    /// From the SQL of an export.
    FromSql(OutputFile),
}

/// The file that an export becomes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OutputFile {
    /// What it is written as.
    pub format: FileFormat,
    /// The tables that were exported. If there are none, all were.
    pub tables: Vec<String>,
    /// Whether texts of CSV that a spreadsheet would run get an apostrophe in front.
    pub escape_formulas: bool,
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
