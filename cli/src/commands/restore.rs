//! `tidemark restore`: databases as of some moment, as ordinary SQLite files, or all of them as a cluster. It finds and proves
//! them as [`crate::commands::recover`] does.
//!
//! It reads files alone: the node that wrote them may run, be stopped, or be lost but for its history. Names are those of the
//! catalogue at the time that is asked for.

use std::io::Write as _;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use tidemark_protocol::{Bookmark, Catalogue, DatabaseId, Seq};

use crate::commands::recover::{Abandoned, Found, Goal, Options, Recovery, Remains, make_cell};

/// What is wanted.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Folder of a node's history (by default `archive` in its data directory), its backup as in the node's --archive
    /// (s3://BUCKET/PREFIX, file:///FOLDER), or a node's data directory. Repeat it for more
    #[arg(long, value_name = "DIR", required = true)]
    from: Vec<PathBuf>,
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
    #[command(flatten)]
    options: Options,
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

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    tokio::task::spawn_blocking(move || restore(&args))
        .await
        .context("restoring")?
}

fn restore(args: &Args) -> anyhow::Result<()> {
    // A bookmark is of a database that the newest catalogue knows by its name.
    let (goal, bookmark) = match args.at {
        None => (Goal::Newest, None),
        Some(When::Bookmark(bookmark)) => (Goal::Newest, Some(bookmark)),
        Some(When::Time(time)) => {
            let time_ms = time.as_millisecond().try_into();
            (Goal::Time(time_ms.context("--at is before 1970")?), None)
        }
    };
    ensure!(
        bookmark.is_none() || args.database.len() == 1,
        "a bookmark is of one database: name it with --database"
    );
    let (options, data) = (&args.options, &args.data);
    let recovery = Recovery {
        given: &args.from,
        options,
        goal,
        abandoned: Abandoned::IsNoted,
    };
    if args.database.is_empty() {
        return make_cell(recovery, data);
    }
    std::fs::create_dir_all(data).with_context(|| format!("make '{}'", data.display()))?;
    recovery.open(data, |remains| write_files(args, remains, goal, bookmark))
}

/// Writes each database that `args` names as a SQLite file.
fn write_files(
    args: &Args,
    remains: &Remains<'_>,
    goal: Goal,
    bookmark: Option<Bookmark>,
) -> anyhow::Result<()> {
    let (options, data) = (&args.options, &args.data);
    let (names, catalogue) = remains.catalogue(goal)?;
    let catalogue = catalogue.as_ref();
    let mut out = std::io::stdout().lock();
    for name in &args.database {
        let path = data.join(format!("{name}.db"));
        ensure!(!path.exists(), "'{}' is there already", path.display());
        let (database, mut losses) = resolve(name, remains, &names, catalogue)?;
        let draft = remains.workspace.new_path();
        let found = match bookmark {
            Some(bookmark) => {
                let database = owner(bookmark, database, catalogue)?;
                let wanted = bookmark.claimed();
                let found =
                    remains.state(database, catalogue, Goal::Exactly(wanted), Some(&draft))?;
                // The bookmark of a branch that has no content yet stands for its first state.
                ensure!(
                    found.proved.position == wanted || wanted.seq == Seq::ZERO,
                    "no source leads to position {wanted} of database {name}; the nearest state before it is {}",
                    found.proved.position
                );
                losses.clear();
                found
            }
            None => remains.state(database, catalogue, goal, Some(&draft))?,
        };
        losses.extend(remains.losses(&found));
        let lacking = losses.join("; ");
        ensure!(
            losses.is_empty() || found.proved.position.seq != Seq::ZERO,
            "no state of database {name} can be restored: {lacking}"
        );
        ensure!(
            losses.is_empty() || options.accept_loss,
            "database {name}: {lacking}. With --accept-loss it is restored to position {}",
            found.proved.position
        );
        tidemark_host::rename_durably(&draft, &path)
            .with_context(|| format!("write '{}'", path.display()))?;
        writeln!(out, "{}: {}", path.display(), found.proved)?;
        for loss in losses {
            writeln!(out, "{name}: MISSING: {loss}")?;
        }
    }
    Ok(())
}

/// The database of a name or UUID, and why a name may have gone to another database since.
fn resolve(
    name: &str,
    remains: &Remains<'_>,
    names: &Found<'_>,
    catalogue: Option<&Catalogue>,
) -> anyhow::Result<(DatabaseId, Vec<String>)> {
    if let Ok(database) = name.parse() {
        return Ok((database, Vec::new()));
    }
    let loss = remains.certain_loss(names);
    let loss = loss.map(|loss| format!("the catalogue, which has the names: {loss}"));
    let database = catalogue.and_then(|catalogue| catalogue.resolve(name));
    let database = database.with_context(|| match (&loss, names.earliest()) {
        (Some(loss), _) => format!("no database '{name}' is known ({loss}): name it by its UUID"),
        (None, Some(earliest)) => format!("there was no database '{name}' then: {earliest}"),
        (None, None) => format!("there was no database '{name}' then"),
    })?;
    Ok((database, Vec::from_iter(loss)))
}

/// The UUID under which the state of a bookmark is kept: a former one, if the database was undeleted since.
fn owner(
    bookmark: Bookmark,
    database: DatabaseId,
    catalogue: Option<&Catalogue>,
) -> anyhow::Result<DatabaseId> {
    // Without a catalogue the checksum alone shows that the state is the right one.
    let Some(catalogue) = catalogue else {
        return Ok(database);
    };
    let verify = |uuid| {
        bookmark
            .verify(catalogue.bookmark_key(), uuid)
            .map(|_| uuid)
    };
    let mut former = catalogue.former(database).map(|former| verify(former.uuid));
    Ok(verify(database).or_else(|error| former.find_map(Result::ok).ok_or(error))?)
}
