//! A file to import, with its options, and its conversion to SQL.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{anyhow, bail};
use clap::Parser;
use parking_lot::Mutex;
use tidemark_engine::{FileError, SqliteFile};
use tidemark_protocol::convert::{Allowed, INPUT, SourceFile, table_for, unpacked_name};
use tidemark_protocol::dump::{DumpOptions, FIRST_LINE};

use super::input::{self, Input, STDIN};
use super::options::{RowOptions, delimiter};
use super::script::{Script, ScriptFile};
use super::table::Table;
use super::{Format, csv, encoding, json, sql};
use crate::counted;

/// A file, and what is to be known about it.
#[derive(clap::Args, Clone, Debug)]
pub struct Source {
    /// File to import, perhaps compressed with gzip or zstd; `-` for standard input
    #[arg(value_name = "FILE")]
    pub file: PathBuf,

    /// What the file holds [default: what its name or its content says]
    #[arg(long, value_enum)]
    format: Option<Format>,

    /// Table for rows of CSV or JSON; made if there is none [default: the file's name]
    #[arg(long, short, value_name = "NAME")]
    table: Option<String>,

    /// What the text is written in, such as windows-1252 [default: UTF-8, or what its byte-order mark says]
    #[arg(long, value_name = "NAME")]
    encoding: Option<String>,

    #[command(flatten)]
    rows: RowOptions,
}

impl Source {
    /// Whether the input is standard input.
    pub fn is_stdin(&self) -> bool {
        [STDIN, "/dev/stdin", "/dev/fd/0"]
            .iter()
            .any(|name| self.file == Path::new(name))
    }

    /// Whether the input is a pipe, with no file name to derive a table name from.
    fn is_unnamed(&self) -> bool {
        self.is_stdin()
            || self
                .file
                .parent()
                .is_some_and(|folder| folder.ends_with("fd"))
                && self.file.extension().is_none()
    }

    fn has_ending(&self, endings: &[&str]) -> bool {
        let own = unpacked_name(&self.file).extension().unwrap_or_default();
        endings
            .iter()
            .any(|ending| own.eq_ignore_ascii_case(ending))
    }

    /// The table for rows of CSV or JSON.
    pub fn table(&self) -> String {
        table_for(&self.file, self.table.as_deref())
    }

    /// Parses the arguments of the shell's `.import`: those of `tidemark import`, or a file followed by a table.
    pub fn parse_words(words: &[String]) -> Result<Self, clap::Error> {
        #[derive(Parser, Debug)]
        #[command(name = ".import", no_binary_name = true)]
        struct Command {
            #[command(flatten)]
            source: Source,

            /// The same as --table
            #[arg(value_name = "TABLE", conflicts_with = "table")]
            into: Option<String>,

            /// The same as --format csv
            #[arg(long, conflicts_with = "format")]
            csv: bool,
        }

        let Command { source, into, csv } = Command::try_parse_from(words)?;
        Ok(Self {
            table: into.or(source.table),
            format: if csv {
                Some(Format::Csv)
            } else {
                source.format
            },
            ..source
        })
    }
}

impl TryFrom<SourceFile> for Source {
    type Error = anyhow::Error;

    fn try_from(file: SourceFile) -> anyhow::Result<Self> {
        let delimiter = file.delimiter.as_deref().map(delimiter).transpose();
        let rows = RowOptions {
            delimiter: delimiter.map_err(anyhow::Error::msg)?,
            decimal_comma: file.decimal_comma.unwrap_or_default(),
            decimal_point: file.decimal_point.unwrap_or_default(),
            header_line: file.header_line.map(|line| line.get().into()),
            no_header: file.no_header.unwrap_or_default(),
            last_line: file.last_line.map(|line| line.get().into()),
            quotes: file.quotes.unwrap_or_default(),
            no_quotes: file.no_quotes.unwrap_or_default(),
            short_rows: file.short_rows.unwrap_or_default(),
            empty_rows: file.empty_rows,
            null: file.null,
            use_defaults: file.use_defaults.unwrap_or_default(),
            round_numbers: file.round_numbers.unwrap_or_default(),
        };
        if rows.quotes && rows.no_quotes {
            bail!("quotes and no_quotes contradict each other: set only one");
        }
        if rows.decimal_comma && rows.decimal_point {
            bail!("decimal_comma and decimal_point contradict each other: set only one");
        }
        Ok(Self {
            file: file.name.into(),
            format: None,
            table: file.table,
            encoding: file.encoding,
            rows,
        })
    }
}

/// Converts the file at `path` to SQL, blocking the thread. `known` is the target table, if it exists. `statement_bytes` limits
/// SQLite's memory per statement. `show_progress` starts a progress indicator, which is dropped at the end.
pub fn to_sql<P>(
    args: &Source,
    path: &Path,
    known: Option<&Table>,
    allowed: Allowed,
    statement_bytes: usize,
    show_progress: fn() -> P,
) -> anyhow::Result<ScriptFile> {
    // Show no progress while reading standard input, because the user may be typing.
    let reading = (!args.is_stdin()).then(show_progress);
    let input = input::read(path, allowed)?;
    let _reading = reading.unwrap_or_else(show_progress);
    let script = match input {
        Input::Text(bytes) => return from_text(args, &bytes, known),
        Input::Sqlite | Input::SqliteCopy(_)
            if args.format.is_some_and(|format| format != Format::Sqlite) =>
        {
            bail!("this is a SQLite database file, whatever --format says")
        }
        Input::Sqlite => from_sqlite(path, statement_bytes),
        Input::SqliteCopy(folder) => from_sqlite(&folder.path().join(INPUT), statement_bytes),
    };
    // Drop the path, which may be a temporary one. The caller adds the user's file name.
    script.map_err(|error| match error.downcast_ref() {
        Some(FileError::Sqlite { reason, .. }) => anyhow!("{reason}"),
        _ => error,
    })
}

fn from_text(args: &Source, bytes: &[u8], known: Option<&Table>) -> anyhow::Result<ScriptFile> {
    let text = encoding::decode(bytes, args.encoding.as_deref())?;
    let named = args
        .format
        .or_else(|| Format::of_name(unpacked_name(&args.file)));
    let format = match named.or_else(|| detect(&text)) {
        Some(Format::Sqlite) => bail!("this is no SQLite database file, or it is encrypted"),
        Some(format) => format,
        // Assume CSV, the only format that cannot be detected from the content.
        None if args.table.is_some() || args.has_ending(&["txt", "psv"]) => Format::Csv,
        None => {
            bail!("neither the name nor the content says what it holds: --format csv, json or sql")
        }
    };
    let mut script = Script::new()?;
    if let Some(at) = text.find('\0') {
        let line = 1 + text[..at].matches('\n').count();
        // Zero bytes are allowed only in CSV cells, and not at the end of the file, where a crash may have left them.
        if format != Format::Csv || line == 1 || text.ends_with('\0') {
            bail!(
                "line {line} has a zero byte: this is no text, or one of another encoding (--encoding)"
            );
        }
    }
    if format == Format::Sql {
        sql::write(&mut script, &text)?;
        return script.finish();
    }
    if args.is_unnamed() && args.table.is_none() {
        bail!("rows from a pipe need --table");
    }
    let defer_foreign_keys = |script: &mut Script| script.line(FIRST_LINE.trim_end().as_bytes(), 1);
    if known.is_some_and(|table| table.refers_to_itself) {
        defer_foreign_keys(&mut script)?;
    }
    let name = args.table();
    let text = text.trim_start_matches('\u{feff}');
    let rows = if format == Format::Json {
        json::write(&mut script, text, &name, known, args.rows.round_numbers)?
    } else {
        let usual = if args.has_ending(&["tsv", "tab"]) {
            b'\t'
        } else {
            b','
        };
        csv::write(&mut script, (text, usual), &name, known, &args.rows)?
    };
    if rows == 0 {
        // Write a harmless PRAGMA, because a node refuses a script without a statement.
        defer_foreign_keys(&mut script)?;
    }
    // Report the rows in the file, not the rows stored: constraints and triggers may drop some.
    let rows = counted(rows, "row");
    script.note(format!("the file has {rows} for the table {name}"));
    script.finish()
}

fn from_sqlite(path: &Path, statement_bytes: usize) -> anyhow::Result<ScriptFile> {
    let mut file = SqliteFile::open(path, statement_bytes)?;
    file.check_modules()?;
    let mut script = Script::without_lines()?;
    // With this line, the import checks all foreign keys at its end, and names one that is violated.
    script.write(b"PRAGMA foreign_keys=OFF;\n")?;
    let script = Arc::new(Mutex::new((script, None)));
    let output = {
        let script = Arc::clone(&script);
        move |piece: bytes::Bytes| {
            let mut script = script.lock();
            let written = script.0.write(&piece);
            let is_written = written.is_ok();
            script.1 = written.err();
            is_written
        }
    };
    let read = file.export(&DumpOptions::default(), Box::new(output));
    let script = Arc::into_inner(script).expect("the export has ended");
    let (script, failed) = script.into_inner();
    if let Some(error) = failed {
        return Err(error);
    }
    read?;
    script.finish()
}

fn detect(text: &str) -> Option<Format> {
    let begin = text.trim_start();
    let word: String = begin
        .chars()
        .take_while(|c| c.is_alphanumeric() || "_,|".contains(*c))
        .collect();
    let word = word.to_ascii_uppercase();
    let words = [
        "PRAGMA", "BEGIN", "CREATE", "INSERT", "DROP", "DELETE", "UPDATE", "ALTER", "REPLACE",
        "WITH",
    ];
    if begin.starts_with(['{', '[']) {
        Some(Format::Json)
    } else if words.contains(&&*word) || begin.starts_with("--") || begin.starts_with("/*") {
        Some(Format::Sql)
    } else {
        None
    }
}
