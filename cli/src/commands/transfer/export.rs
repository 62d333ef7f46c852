//! `tidemark export` writes a consistent snapshot of a database, or of some of its tables, to a file.

use std::ffi::OsStr;
use std::io::{ErrorKind, IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::Parser;
use flate2::Compression;
use flate2::write::GzEncoder;
use indicatif::HumanBytes;
use tempfile::NamedTempFile;
use tidemark_convert::{Format, from_sql};
use tidemark_host::{DiskPath, TempDir};
use tidemark_protocol::Moment;
use tidemark_protocol::convert::{FileFormat, OutputFile, unpacked_name};
use tidemark_protocol::dump::DumpOptions;
use tokio::task::spawn_blocking;

use super::remote::ExportState;
use super::{Endpoint, Target};
use crate::progress::Progress;
use crate::terminal::{self, note};

const STDOUT: &str = "/dev/stdout";
/// File extensions of unsupported formats, which are refused. Any other unknown extension gets SQL.
const UNSUPPORTED_FORMATS: [&str; 31] = [
    "xlsx", "xls", "xlsm", "xlsb", "ods", "numbers", "parquet", "arrow", "feather", "avro", "orc",
    "duckdb", "mdb", "accdb", "dbf", "xml", "html", "htm", "md", "markdown", "yaml", "yml", "toml",
    "pdf", "docx", "psv", "geojson", "bson", "pkl", "sav", "dta",
];
/// File extensions of unsupported archive and compression formats.
const UNSUPPORTED_ARCHIVES: [&str; 10] = [
    "zip", "tar", "tgz", "7z", "rar", "xz", "bz2", "lz4", "lzma", "br",
];

/// What to export.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Database, by name or UUID; wins over --database
    #[arg(value_name = "DATABASE")]
    name: Option<String>,

    #[command(flatten)]
    target: Target,

    #[command(flatten)]
    destination: Destination,
}

/// What to write, and where.
#[derive(clap::Args, Debug)]
pub(crate) struct Destination {
    /// File to write, compressed if it ends in .gz or .zst [default: standard output]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,

    /// What to write [default: what the file's name says, or SQL]
    #[arg(long, value_enum)]
    format: Option<Format>,

    /// Only this table; may be given several times. CSV and JSON hold one
    #[arg(long = "table", short, value_name = "NAME")]
    tables: Vec<String>,

    /// Put an apostrophe before texts of CSV that a spreadsheet would run as formulas
    #[arg(long)]
    escape_formulas: bool,

    /// State to export: '5m ago', '2026-12-26 09:46', a bookmark or its short form [default: now]
    #[arg(long, value_name = "MOMENT", value_parser = crate::moment::parse, conflicts_with = "newest")]
    at: Option<Moment>,

    /// Write over a file that is there
    #[arg(long)]
    force: bool,

    /// Fail if no leader can be reached, even if the database has session reads
    #[arg(long)]
    newest: bool,

    /// Export the node's own copy if no leader can be reached, although it may lack writes [default: only with session reads]
    #[arg(long, conflicts_with_all = ["newest", "at"])]
    allow_stale: bool,
}

impl Destination {
    /// Parses the arguments of the shell's `.export`: a file, optional tables, and the options of `tidemark export`.
    pub(crate) fn parse_words(words: &[String]) -> Result<Self, clap::Error> {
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

        let given = Command::try_parse_from(words)?;
        Ok(Self {
            output: given.file.or(given.destination.output),
            tables: [given.destination.tables, given.only].concat(),
            ..given.destination
        })
    }

    /// Fails if the output file's extension names an unsupported format.
    fn check_name(&self) -> anyhow::Result<()> {
        let ending = self
            .output
            .as_deref()
            .map(unpacked_name)
            .and_then(Path::extension);
        let ending = ending
            .unwrap_or_default()
            .to_string_lossy()
            .to_ascii_lowercase();
        if UNSUPPORTED_ARCHIVES.contains(&&*ending) {
            bail!("an export cannot write .{ending}: to compress it, end the name in .gz or .zst");
        }
        if self.format.is_none() && UNSUPPORTED_FORMATS.contains(&&*ending) {
            bail!(
                "an export cannot write .{ending}: end the name in .sql, .sqlite, .csv, .tsv, .json or .jsonl. Spreadsheets \
                 open .csv"
            );
        }
        Ok(())
    }

    fn format(&self) -> FileFormat {
        let output = self.output.as_deref().map(unpacked_name);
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

/// Runs `tidemark export`.
pub(crate) async fn run(mut args: Args) -> anyhow::Result<()> {
    args.target.override_database(args.name);
    let endpoint = args.target.connect(false).await?;
    export_to(args.destination, &endpoint).await
}

/// Exports the endpoint's database to a file or to standard output.
pub(crate) async fn export_to(args: Destination, endpoint: &Endpoint) -> anyhow::Result<()> {
    args.check_name()?;
    let format = args.format();
    let file = args.output.as_deref().filter(|output| !is_stream(output));
    if let Some(output) = file.filter(|output| output.exists() && !args.force) {
        bail!(
            "{} is there already: --force writes over it",
            output.display()
        );
    }
    if format == FileFormat::Sqlite && args.output.is_none() {
        bail!("a SQLite file needs a place: --output FILE");
    }
    // Work in the output's folder, so that a rename can put the result in place.
    let folder = file.and_then(Path::parent);
    let folder = folder.filter(|folder| !folder.as_os_str().is_empty());
    let work = match file {
        Some(_) => {
            TempDir::with_prefix_in(".tmp", &DiskPath::system(folder.unwrap_or(Path::new("."))))
        }
        None => TempDir::new(),
    };
    let work = work.context("make a temporary directory")?;
    let sql = work.path().join("export.sql");
    let options = DumpOptions {
        tables: args.tables.clone(),
        ..DumpOptions::default()
    };
    let wanted = if let Some(at) = args.at {
        ExportState::Past(
            endpoint
                .client
                .find_bookmark(&endpoint.database, at)
                .await?,
        )
    } else if args.newest {
        ExportState::Newest
    } else if args.allow_stale {
        ExportState::Any
    } else {
        usual_state(endpoint).await
    };
    fetch(endpoint, &options, wanted, &sql).await?;
    let (database, is_file) = (endpoint.database.clone(), file.is_some());
    spawn_blocking(move || {
        let output = OutputFile {
            format,
            tables: args.tables,
            escape_formulas: args.escape_formulas,
        };
        let writing = Progress::spinner("writing");
        let (made, notes) = from_sql(&sql, &output, work.path(), usize::MAX)?;
        drop(writing);
        let made = compress(made, args.output.as_deref()).context("compress the export")?;
        let size = HumanBytes(made.metadata()?.len());
        deliver(&made, args.output.as_deref())?;
        for note in notes {
            note!("{note}");
        }
        if let Some(file) = args.output.filter(|_| is_file) {
            note!("exported {database} to {} ({size})", file.display());
        }
        Ok(())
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
    fetch(endpoint, &options, usual_state(endpoint).await, file.path()).await?;
    Ok(file)
}

/// Returns the state that the database's setting `reads` asks for. The export itself reports a database that cannot be described.
async fn usual_state(endpoint: &Endpoint) -> ExportState {
    match endpoint.client.describe_database(&endpoint.database).await {
        Ok(info) if info.reads.is_none() => ExportState::Any,
        Ok(_) | Err(_) => ExportState::Newest,
    }
}

/// Writes the SQL into a file, and warns if it may not be the newest state.
async fn fetch(
    endpoint: &Endpoint,
    options: &DumpOptions,
    wanted: ExportState,
    into: &Path,
) -> anyhow::Result<()> {
    let request = endpoint.client.new_request_id();
    if let Some(bookmark) = endpoint
        .remote
        .export(options, wanted, into, request)
        .await?
    {
        note!(
            "warning: no leader can be reached, so this export is a node's own copy and may be stale. It is the state at \
             position {}, bookmark {bookmark}",
            bookmark.claimed()
        );
    }
    Ok(())
}

/// Compresses a file if the output's name asks for it. Returns the file to deliver.
fn compress(made: PathBuf, output: Option<&Path>) -> std::io::Result<PathBuf> {
    let output = output.filter(|output| unpacked_name(output) != *output);
    let Some(ending) = output.and_then(Path::extension) else {
        return Ok(made);
    };
    let _compressing = Progress::spinner("compressing");
    let compressed = made.with_extension(ending);
    let mut from = std::fs::File::open(made)?;
    let to = std::fs::File::create(&compressed)?;
    if ending
        .to_ascii_lowercase()
        .as_encoded_bytes()
        .starts_with(b"gz")
    {
        let mut encoder = GzEncoder::new(to, Compression::default());
        std::io::copy(&mut from, &mut encoder)?;
        encoder.finish()?;
    } else {
        let mut encoder = zstd::Encoder::new(to, zstd::DEFAULT_COMPRESSION_LEVEL)?;
        encoder.include_checksum(true)?;
        std::io::copy(&mut from, &mut encoder)?;
        encoder.finish()?;
    }
    Ok(compressed)
}

/// Whether the output is a pipe or a device, which must be written and not replaced.
fn is_stream(output: &Path) -> bool {
    output == Path::new(STDOUT)
        || output
            .metadata()
            .is_ok_and(|found| !found.is_file() && !found.is_dir())
}

fn deliver(made: &Path, output: Option<&Path>) -> anyhow::Result<()> {
    let Some(output) = output.filter(|output| *output != Path::new(STDOUT)) else {
        let mut file = std::fs::File::open(made)?;
        let mut out = terminal::stdout();
        let written = std::io::copy(&mut file, &mut out).and_then(|_| out.flush());
        return match written {
            // A closed pipe (as with `| head`) is not an error.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
            written => Ok(written?),
        };
    };
    if is_stream(output) {
        let copy = |mut out: std::fs::File| {
            let mut file = std::fs::File::open(made)?;
            match out.is_terminal() {
                true => std::io::copy(&mut file, &mut terminal::Escaping::new(out)),
                false => std::io::copy(&mut file, &mut out),
            }
        };
        let copied = std::fs::File::options()
            .write(true)
            .open(output)
            .and_then(copy);
        return copied
            .map(drop)
            .with_context(|| format!("write {}", output.display()));
    }
    // Sync only the file: the user's directory may not support fsync.
    std::fs::File::open(made)?.sync_all()?;
    std::fs::rename(made, output).with_context(|| format!("write {}", output.display()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_name_of_another_format_is_refused() {
        for (words, is_taken) in [
            ("x.xlsx", false),
            ("x.Parquet.gz", false),
            ("x.tar.gz", false),
            ("x.csv.xz --format csv", false),
            ("x.xls --format csv", true),
            ("x.bak", true),
            ("shop.2026-01-01", true),
        ] {
            let words: Vec<_> = words.split(' ').map(str::to_owned).collect();
            let checked = Destination::parse_words(&words).unwrap().check_name();
            assert_eq!(checked.is_ok(), is_taken, "{words:?}");
        }
    }

    #[test]
    fn the_name_gives_both_format_and_compression() {
        let folder = TempDir::new().unwrap();
        let made = folder.path().join("rows").to_path_buf();
        std::fs::write(&made, "rows").unwrap();
        let written = |name: &str, format| {
            let args = Destination::parse_words(&[name.to_owned()]).unwrap();
            assert_eq!(args.format(), format);
            std::fs::File::open(compress(made.clone(), args.output.as_deref()).unwrap()).unwrap()
        };
        let gzip = flate2::read::GzDecoder::new(written("out/t.tsv.GZ", FileFormat::Tsv));
        assert_eq!(std::io::read_to_string(gzip).unwrap(), "rows");
        let zstd = written("t.json.zst", FileFormat::Json);
        assert_eq!(zstd::decode_all(zstd).unwrap(), b"rows");
        let plain = written("out/t.csv", FileFormat::Csv);
        assert_eq!(std::io::read_to_string(plain).unwrap(), "rows");
    }
}
