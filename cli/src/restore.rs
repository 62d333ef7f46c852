//! `tidemark restore`: databases out of the history of a node, as ordinary SQLite files, or all of them as a cluster
//! ([`cluster`]).
//!
//! It reads files alone: the node that wrote them may run, be stopped, or be lost but for this folder. What it writes was
//! proved by the checksum of its state. A copy elsewhere is fetched first, as far as it is needed ([`source`]). Names are those of the catalogue at the time that is asked for, whose history is
//! there like any other.

mod cluster;
mod source;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use tidemark_archive::{Found, History, Pages, State};
use tidemark_engine::{Control, Database, Options, Owner, Rebuild, page_hash};
use tidemark_protocol::catalogue::{CatalogueReading, Origin};
use tidemark_protocol::{
    Bookmark, Catalogue, CatalogueReader, DatabaseId, PAGE_SIZE, PageNo, Position, Seq,
};

use self::source::Source;
use crate::config::JurisdictionPlace;

const PAGES: Pages = Pages {
    hash: page_hash,
    empty: Owner::EMPTY_PAGE,
};
/// Time for reading the catalogue.
const CATALOGUE_WAIT: Duration = Duration::from_secs(60);

/// What is wanted.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Folder of a node's history: `archive` in its data directory, unless it was told another. Or a copy of it elsewhere, as
    /// the node was told with --archive: s3://BUCKET/PREFIX, file:///FOLDER
    #[arg(long, value_name = "DIR")]
    from: PathBuf,
    /// Where the copy of a jurisdiction's databases is, as the node was told, such as eu=s3://BUCKET/PREFIX (repeat it, or
    /// separate by commas)
    #[arg(
        long,
        env = "TIDEMARK_ARCHIVE_JURISDICTION",
        value_name = "NAME=URL",
        value_delimiter = ','
    )]
    archive_jurisdiction: Vec<JurisdictionPlace>,
    /// File of the keys that encrypt that copy, as the node was told with --archive-key
    #[arg(long, env = "TIDEMARK_ARCHIVE_KEY", value_name = "FILE")]
    archive_key: Option<PathBuf>,
    /// File with authorities in PEM that the store's certificate may be from, beside those of the system and of AWS_CA_BUNDLE
    #[arg(long, env = "TIDEMARK_TLS_CA", value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Without --database: data directory of a new node, which begins a cluster with all databases. With it: folder for the
    /// SQLite files. Made if it is not there
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Time to go back to, such as 2026-12-17T23:49:31Z, or, with one database, a bookmark of it
    /// [default: the newest state there is]
    #[arg(long, value_name = "TIME")]
    at: Option<When>,
    /// Database to write as an SQLite file, by name or UUID; repeat it for more [default: a cluster of all of them]
    #[arg(long, value_name = "NAME")]
    database: Vec<String>,
}

/// Which state is wanted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum When {
    Time(jiff::Timestamp),
    Bookmark(Bookmark),
}

impl std::str::FromStr for When {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Ok(bookmark) = text.parse() {
            return Ok(Self::Bookmark(bookmark));
        }
        let time = text.parse().map(Self::Time);
        time.map_err(|error| format!("neither a time with its offset nor a bookmark: {error}"))
    }
}

/// A database to restore.
struct Wanted {
    database: DatabaseId,
    name: String,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    tokio::task::spawn_blocking(move || restore(&args))
        .await
        .context("restoring")?
}

fn restore(args: &Args) -> anyhow::Result<()> {
    let is_bookmark = matches!(args.at, Some(When::Bookmark(_)));
    ensure!(
        !is_bookmark || args.database.len() == 1,
        "a bookmark is of one database: name it with --database"
    );
    std::fs::create_dir_all(&args.data)
        .with_context(|| format!("make '{}'", args.data.display()))?;
    if args.database.is_empty() {
        return cluster::restore(args);
    }
    let source = Source::open(args)?;
    let wanted = wanted(args, &source)?;
    let mut out = std::io::stdout().lock();
    for Wanted { database, name } in wanted {
        let path = args.data.join(format!("{name}.db"));
        ensure!(!path.exists(), "'{}' is there already", path.display());
        let history = source.history(database)?;
        let position = position(&history, args.at);
        let position = position.with_context(|| format!("find the state of database {name}"))?;
        let origin = match lacks_content(&history, position) {
            true => catalogue(args, &source)
                .context("read the catalogue")?
                .origin(database),
            false => None,
        };
        let is_wanted = |origin: &Origin| position.is_none_or(|at| origin.first().reached(&at));
        let (history, position) = match origin.filter(is_wanted) {
            Some(origin) => (source.history(origin.database)?, Some(origin.position)),
            None => (history, position),
        };
        let position = position.with_context(|| format!("no state of database {name} was kept"))?;
        let state = State::build(&history, position, &path, PAGES);
        let state = state.with_context(|| format!("restore database {name}"))?;
        state.sync()?;
        let bytes = state.hashes().len() * PAGE_SIZE;
        writeln!(
            out,
            "{}: {bytes} bytes, position {position}",
            path.display()
        )?;
    }
    Ok(())
}

/// The state that is wanted. `None`: it has none.
fn position(history: &History, at: Option<When>) -> anyhow::Result<Option<Position>> {
    match at {
        Some(When::Bookmark(bookmark)) => Ok(Some(bookmark.claimed())),
        Some(When::Time(time)) => at_time(history, time),
        None => Ok(newest(history)),
    }
}

/// Whether a database has no content at this position of its history. If it is a branch, its origin has.
fn lacks_content(history: &History, position: Option<Position>) -> bool {
    let is_empty = |position: Option<Position>| position.is_none_or(|at| at.seq == Seq::ZERO);
    is_empty(position) || is_empty(newest(history))
}

/// `None`: it has none.
fn newest(history: &History) -> Option<Position> {
    history.stretches().last().map(|stretch| stretch.last)
}

/// `None`: nothing was written to it by then.
fn at_time(history: &History, time: jiff::Timestamp) -> anyhow::Result<Option<Position>> {
    let time_ms = u64::try_from(time.as_millisecond()).context("it is before 1970")?;
    match history.at_time(time_ms)? {
        Found::At(position) | Found::Last(position) => Ok(Some(position)),
        Found::Before => match history.stretches().first() {
            Some(first) => {
                let begins = jiff::Timestamp::from_millisecond(i64::try_from(first.first_ms)?)?;
                bail!("its history begins at {begins}")
            }
            None => Ok(None),
        },
        Found::Gap { before, after } => {
            bail!("its history has a gap there, from position {before} to {after}")
        }
    }
}

/// The databases that are asked for, by the catalogue as of then.
fn wanted(args: &Args, source: &Source) -> anyhow::Result<Vec<Wanted>> {
    let by_id = |name: &String| {
        let database = name.parse().ok()?;
        let name = name.clone();
        Some(Wanted { database, name })
    };
    let ids: Option<Vec<_>> = args.database.iter().map(by_id).collect();
    if let Some(ids) = ids {
        return Ok(ids);
    }
    let catalogue = catalogue(args, source).context("read the catalogue")?;
    let known = args.database.iter().map(|name| {
        let database = catalogue.resolve(name);
        let database = database.with_context(|| format!("there was no database '{name}' then"))?;
        let name = name.clone();
        Ok::<_, anyhow::Error>(Wanted { database, name })
    });
    known.collect()
}

/// The catalogue as of then, read in a database of its own that goes again.
fn catalogue(args: &Args, source: &Source) -> anyhow::Result<Catalogue> {
    let history = source.history(DatabaseId::CATALOGUE)?;
    // A bookmark is of another database, which the newest one knows by its name.
    let at = args.at.filter(|at| matches!(at, When::Time(_)));
    let position = position(&history, at)?;
    let position = position.context("nothing was written to it by then")?;
    let scratch = Scratch(args.data.join(".catalogue"));
    std::fs::create_dir_all(&scratch.0)?;
    let state = State::build(&history, position, &scratch.0.join("state"), PAGES)?;
    let pages = u32::try_from(state.hashes().len())?;
    let directory = scratch.0.join("database");
    let mut copy = Rebuild::begin(&directory, DatabaseId::CATALOGUE, position, pages)?;
    let mut image = [0; PAGE_SIZE];
    for page in (1..=pages).map(PageNo) {
        state.page(page, &mut image)?;
        copy.write(page, &image)?;
    }
    copy.install()?;
    let opened = Database::open(&directory, DatabaseId::CATALOGUE, &Options::default())?;
    let mut reader = CatalogueReader::default();
    let control = Control::until(Instant::now() + CATALOGUE_WAIT);
    let statements = reader.statements();
    opened.database.read(&statements, &control, &mut reader)?;
    match reader.finish()? {
        CatalogueReading::Whole(catalogue) => Ok(catalogue),
        CatalogueReading::Changes(_) | CatalogueReading::Lost => {
            bail!("it was read in part")
        }
    }
}

/// A folder that goes with this.
struct Scratch(PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        // What is left of it is overwritten by the next.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
