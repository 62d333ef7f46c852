//! A file to import: what the user says of it, and the SQL that it becomes.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::bail;
use clap::Parser;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use parking_lot::Mutex;
use tidemark_engine::SqliteFile;
use tidemark_protocol::convert::{SQLITE_MAGIC, SourceFile, table_for};
use tidemark_protocol::dump::DumpOptions;

use super::csv::CsvOptions;
use super::script::{Script, ScriptFile};
use super::table::Table;
use super::{Format, csv, encoding, json};
use crate::output::{counted, spinner};

/// The name that stands for standard input.
const STDIN: &str = "-";

/// A file, and what is to be known about it.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct Source {
    /// File to import; `-` for standard input
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,

    /// What the file holds [default: what its name or its content says]
    #[arg(long, value_enum)]
    format: Option<Format>,

    /// Table for rows of CSV or JSON; made if there is none [default: the file's name]
    #[arg(long, short, value_name = "NAME")]
    table: Option<String>,

    /// What the text is written in, such as windows-1252 [default: UTF-8 or UTF-16 if it is that]
    #[arg(long, value_name = "NAME")]
    encoding: Option<String>,

    /// What stands between cells of CSV [default: what fits the header]
    #[arg(long, value_parser = PossibleValuesParser::new(["comma", "semicolon", "tab"]).map(|word| delimiter(&word)))]
    delimiter: Option<u8>,

    /// Numbers of CSV are written as in 1,5
    #[arg(long)]
    decimal_comma: bool,

    /// Line of CSV that has the names of the columns
    #[arg(long, value_name = "NUMBER", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    header_line: u64,

    /// CSV has no such line: its cells go to the columns of the table in their order
    #[arg(long)]
    no_header: bool,
}

fn delimiter(word: &str) -> u8 {
    match word {
        "semicolon" => b';',
        "tab" => b'\t',
        _ => b',',
    }
}

impl Source {
    /// Whether it comes from standard input.
    pub(crate) fn is_stdin(&self) -> bool {
        self.file == Path::new(STDIN)
    }

    /// The table for rows of CSV or JSON.
    pub(crate) fn table(&self) -> String {
        table_for(&self.file, self.table.as_deref())
    }

    /// As typed in the shell: like the words of `tidemark import`, or with the table behind the file.
    pub(crate) fn parse_words(words: &[String]) -> Result<Self, clap::Error> {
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

impl From<SourceFile> for Source {
    fn from(file: SourceFile) -> Self {
        let SourceFile {
            name,
            table,
            encoding,
            decimal_comma,
            header_line,
            no_header,
        } = file;
        Self {
            file: name.into(),
            format: None,
            table,
            encoding,
            delimiter: None,
            decimal_comma: decimal_comma.unwrap_or_default(),
            header_line: header_line.map_or(1, |line| line.get().into()),
            no_header: no_header.unwrap_or_default(),
        }
    }
}

/// The file at `path` as SQL. `known` is the table that rows would go to, if it exists. Blocks.
pub(crate) fn to_sql(
    args: &Source,
    path: &Path,
    known: Option<&Table>,
) -> anyhow::Result<ScriptFile> {
    let is_stdin = path == Path::new(STDIN);
    let head = if is_stdin {
        Vec::new()
    } else {
        let file = std::fs::File::open(path)?;
        let mut head = Vec::new();
        file.take(SQLITE_MAGIC.len() as u64)
            .read_to_end(&mut head)?;
        head
    };
    if head == SQLITE_MAGIC {
        if args.format.is_some_and(|format| format != Format::Sqlite) {
            bail!("this is a SQLite database file, whatever --format says");
        }
        return from_sqlite(path);
    }
    let mut bytes = Vec::new();
    if is_stdin {
        std::io::stdin().lock().read_to_end(&mut bytes)?;
    } else {
        std::fs::File::open(path)?.read_to_end(&mut bytes)?;
    }
    if bytes.starts_with(SQLITE_MAGIC) {
        bail!("a SQLite database file cannot come through a pipe: name the file");
    }
    if bytes.starts_with(&[0x1f, 0x8b]) || bytes.starts_with(b"PK\x03\x04") {
        bail!("this is a compressed file or a spreadsheet's own: unpack it, or save it as CSV");
    }
    let (text, encoding) = encoding::decode(&bytes, args.encoding.as_deref())?;
    let format = match args.format.or_else(|| Format::of_name(&args.file)) {
        Some(Format::Sqlite) => bail!("this is no SQLite database file"),
        Some(format) => format,
        None => match detect(&text) {
            // Only CSV needs a table and cannot be detected from its content.
            None if args.table.is_some() => Format::Csv,
            None => bail!(
                "neither the name nor the content says what it holds: --format csv, json or sql"
            ),
            Some(format) => format,
        },
    };
    let mut script = Script::new()?;
    if args.encoding.is_none() && encoding == encoding_rs::WINDOWS_1252 {
        if format == Format::Json {
            bail!("JSON is UTF-8, which this is not: say with --encoding what it is written in");
        }
        let note = "the file is not UTF-8: read as windows-1252 (--encoding says otherwise)";
        script.note(note.to_owned());
    }
    if format == Format::Sql {
        script.write(text.as_bytes())?;
        return script.finish();
    }
    if is_stdin && args.table.is_none() {
        bail!("rows from a pipe need --table");
    }
    let name = args.table();
    let bar = spinner("reading");
    let rows = if format == Format::Json {
        json::write(&mut script, &text, &name, known)?
    } else {
        let shape = CsvOptions {
            delimiter: args.delimiter,
            header_line: args.header_line,
            has_header: !args.no_header,
            has_decimal_comma: args.decimal_comma,
        };
        csv::write(&mut script, &text, &name, known, shape)?
    };
    bar.finish_and_clear();
    let rows = counted(rows, "row");
    script.note(format!("{rows} for the table {name}"));
    script.finish()
}

fn from_sqlite(path: &Path) -> anyhow::Result<ScriptFile> {
    let mut file = SqliteFile::open(path)?;
    file.check_modules()?;
    let bar = spinner("reading");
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
    bar.finish_and_clear();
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
        .take_while(|c| c.is_ascii_alphabetic())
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
