//! `tidemark export`: a database, or tables of it, as a file of one state.

use std::ffi::OsStr;
use std::io::{BufWriter, ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::Parser;
use tempfile::{NamedTempFile, TempDir};
use tidemark_engine::{SqlFile, SqliteFile};
use tidemark_protocol::convert::FileFormat;
use tidemark_protocol::dump::DumpOptions;
use tokio::task::spawn_blocking;

use super::remote::Wanted;
use super::script::name as quoted;
use super::write::{Form, Rows};
use super::{Endpoint, Format, Target, spinner};

/// What to export.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(flatten)]
    target: Target,

    #[command(flatten)]
    destination: Destination,
}

/// What to write, and where.
#[derive(clap::Args, Debug)]
pub(crate) struct Destination {
    /// File to write [default: standard output]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,

    /// What to write [default: what the file's name says, or SQL]
    #[arg(long, value_enum)]
    format: Option<Format>,

    /// Only this table; may be given several times. CSV and JSON hold one
    #[arg(long = "table", short, value_name = "NAME")]
    tables: Vec<String>,

    /// Write over a file that is there
    #[arg(long)]
    force: bool,

    /// Fail if no leader can be reached [default: export the node's own copy then, with a warning]
    #[arg(long)]
    newest: bool,
}

impl Destination {
    /// As typed in the shell: a file, perhaps tables, and the options of `tidemark export`.
    pub(crate) fn typed(words: &[String]) -> Result<Self, clap::Error> {
        #[derive(Parser, Debug)]
        #[command(name = ".export", no_binary_name = true)]
        struct Command {
            #[command(flatten)]
            destination: Destination,

            /// The same as --output
            #[arg(required_unless_present = "output", conflicts_with = "output")]
            file: Option<PathBuf>,

            /// The same as --table
            #[arg(value_name = "TABLE")]
            only: Vec<String>,
        }

        let Command {
            destination,
            file,
            only,
        } = Command::try_parse_from(words)?;
        Ok(Self {
            output: file.or(destination.output),
            tables: [destination.tables, only].concat(),
            ..destination
        })
    }

    fn format(&self) -> FileFormat {
        let output = self.output.as_deref();
        let ending = output
            .and_then(Path::extension)
            .map(OsStr::to_ascii_lowercase);
        match self.format.or_else(|| Format::of_name(output?)) {
            None | Some(Format::Sql) => FileFormat::Sql,
            Some(Format::Sqlite) => FileFormat::Sqlite,
            Some(Format::Csv)
                if ending
                    .as_ref()
                    .is_some_and(|end| end == "tsv" || end == "tab") =>
            {
                FileFormat::Tsv
            }
            Some(Format::Csv) => FileFormat::Csv,
            Some(Format::Json) if ending.is_none_or(|end| end == "json") => FileFormat::Json,
            Some(Format::Json) => FileFormat::Jsonl,
        }
    }
}

/// Exports what is asked for.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let endpoint = args.target.connect(false).await?;
    out_of(args.destination, &endpoint).await
}

/// Exports a database that was found.
pub(crate) async fn out_of(args: Destination, endpoint: &Endpoint) -> anyhow::Result<()> {
    let format = args.format();
    if let Some(output) = args
        .output
        .as_deref()
        .filter(|output| output.exists() && !args.force)
    {
        bail!(
            "{} is there already: --force writes over it",
            output.display()
        );
    }
    if format == FileFormat::Sqlite && args.output.is_none() {
        bail!("a SQLite file needs a place: --output FILE");
    }
    // Beside the file, so that it takes its place whole.
    let folder = args.output.as_deref().and_then(Path::parent);
    let folder = folder.filter(|folder| !folder.as_os_str().is_empty());
    let work = match (&args.output, folder) {
        (Some(_), Some(folder)) => TempDir::new_in(folder),
        (Some(_), None) => TempDir::new_in("."),
        (None, _) => TempDir::new(),
    };
    let work = work.context("make a temporary directory")?;
    let sql = work.path().join("export.sql");
    let options = DumpOptions {
        tables: args.tables.clone(),
        ..DumpOptions::default()
    };
    let wanted = if args.newest {
        Wanted::Newest
    } else {
        Wanted::Any
    };
    fetch(endpoint, &options, wanted, &sql).await?;
    spawn_blocking(move || {
        let made = convert(&sql, format, &args.tables, work.path())?;
        deliver(&made, args.output.as_deref())
    })
    .await?
}

/// A database, or one table of it, as SQL in a temporary file.
pub(crate) async fn dump(
    endpoint: &Endpoint,
    table: Option<String>,
) -> anyhow::Result<NamedTempFile> {
    let file = NamedTempFile::new().context("make a temporary file")?;
    let options = DumpOptions {
        tables: table.into_iter().collect(),
        ..DumpOptions::default()
    };
    fetch(endpoint, &options, Wanted::Any, file.path()).await?;
    Ok(file)
}

/// Writes the SQL into a file, and warns if it may not be the newest state.
async fn fetch(
    endpoint: &Endpoint,
    options: &DumpOptions,
    wanted: Wanted,
    into: &Path,
) -> anyhow::Result<()> {
    let request = endpoint.client.new_request_id();
    if let Some(bookmark) = endpoint
        .remote
        .export(options, wanted, into, request)
        .await?
    {
        writeln!(
            std::io::stderr(),
            "warning: no leader can be reached, so this export is a node's own copy and may be stale. It is the state at \
             position {}, bookmark {bookmark}",
            bookmark.claimed()
        )?;
    }
    Ok(())
}

/// Writes the SQL of an export in another format, into the folder `work`. Returns the file. Blocks.
pub(super) fn convert(
    sql: &Path,
    format: FileFormat,
    tables: &[String],
    work: &Path,
) -> anyhow::Result<PathBuf> {
    let form = match format {
        FileFormat::Sql => return Ok(sql.to_owned()),
        FileFormat::Sqlite => return built(sql, work).map(|_| work.join(BUILT)),
        FileFormat::Csv => Form::Csv,
        FileFormat::Tsv => Form::Tsv,
        FileFormat::Json => Form::Json,
        FileFormat::Jsonl => Form::JsonLines,
    };
    let mut file = built(sql, work)?;
    let table = only_table(&mut file, tables)?;
    rows(&mut file, &table, form, work)
}

/// The name of the SQLite file before it takes its place.
const BUILT: &str = "export.db";

fn built(sql: &Path, work: &Path) -> anyhow::Result<SqliteFile> {
    let bar = spinner("writing");
    let sql = SqlFile::open(std::fs::File::open(sql)?).context("read the export")?;
    let file = SqliteFile::create(&work.join(BUILT), sql.text())?;
    bar.finish_and_clear();
    Ok(file)
}

/// The table that is meant.
fn only_table(file: &mut SqliteFile, wanted: &[String]) -> anyhow::Result<String> {
    const TABLES: &str = "SELECT name FROM pragma_table_list WHERE schema = 'main' \
        AND type IN ('table', 'virtual') AND name NOT LIKE 'sqlite\\_%' ESCAPE '\\' \
        AND name NOT LIKE '%\\_shadow' ESCAPE '\\' ORDER BY name";
    if let [table] = wanted {
        return Ok(table.clone());
    }
    let mut names = Vec::new();
    let mut rows = Rows::new(&mut names, Form::JsonLines);
    file.read(TABLES, &mut rows)?;
    rows.finish()?;
    #[derive(serde::Deserialize)]
    struct Row {
        name: String,
    }
    let names = serde_json::Deserializer::from_slice(&names).into_iter::<Row>();
    let names = names
        .map(|row| Ok(row?.name))
        .collect::<anyhow::Result<Vec<_>>>()?;
    match names.as_slice() {
        [table] => Ok(table.clone()),
        [] => bail!("the database has no table"),
        several => bail!(
            "CSV and JSON hold one table: --table with one of {}",
            several.join(", ")
        ),
    }
}

fn rows(file: &mut SqliteFile, table: &str, form: Form, work: &Path) -> anyhow::Result<PathBuf> {
    let path = work.join("rows");
    let out = std::fs::File::create(&path).context("write the rows")?;
    let mut rows = Rows::new(BufWriter::new(out), form);
    let read = file.read(&format!("SELECT * FROM {}", quoted(table)), &mut rows);
    // What went wrong with the output explains why the read ended.
    rows.finish().context("write the rows")?;
    read?;
    Ok(path)
}

fn deliver(made: &Path, output: Option<&Path>) -> anyhow::Result<()> {
    let Some(output) = output else {
        let mut file = std::fs::File::open(made)?;
        let mut out = std::io::stdout().lock();
        let written = std::io::copy(&mut file, &mut out).and_then(|_| out.flush());
        return match written {
            // Whoever reads it has seen enough.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
            written => Ok(written?),
        };
    };
    std::fs::File::open(made)?.sync_all()?;
    std::fs::rename(made, output).with_context(|| format!("write {}", output.display()))
}
