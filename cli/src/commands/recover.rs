//! `tidemark recover` makes a cell of the newest states that are left. `tidemark restore` goes back to a moment.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use tidemark_host::{DiskPath, SystemClock};
use tidemark_protocol::Moment;
use tidemark_protocol::env::Clock as _;
use tidemark_recovery::{
    Abandoned, Goal, Options, Recovery, local_folder, make_cell, report, write_files,
};

use crate::terminal::OUTPUT;

/// What is left, and where the new cell begins.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// What is left: data directories of voters and replicas, folders of histories, and copies such as s3://BUCKET/PREFIX or
    /// file:///FOLDER. None of them is changed
    #[arg(required = true, value_name = "SOURCE")]
    sources: Vec<PathBuf>,
    /// Empty data directory for the first voter of the new cell. Made if it is not there [default: only report]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    #[command(flatten)]
    options: Options,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    tokio::task::spawn_blocking(move || recover(&args))
        .await
        .context("recovering")?
}

fn recover(args: &Args) -> anyhow::Result<()> {
    let recovery = Recovery {
        given: &Vec::from_iter(args.sources.iter().map(DiskPath::system)),
        options: &args.options,
        goal: Goal::Newest,
        abandoned: Abandoned::IsLoss,
        output: OUTPUT,
    };
    let Some(data) = &args.data else {
        return report(recovery);
    };
    let target = std::path::absolute(data).context("find the current directory")?;
    let above = target.ancestors().find_map(|path| path.canonicalize().ok());
    for source in &args.sources {
        let folder = local_folder(source).and_then(|path| path.canonicalize().ok());
        let is_inside = above.as_ref().zip(folder);
        ensure!(
            !is_inside.is_some_and(|(above, folder)| above.starts_with(folder)),
            "'{}' lies within the source '{}': choose a directory outside of all sources",
            data.display(),
            source.display()
        );
    }
    make_cell(recovery, &DiskPath::system(data))
}

/// What is wanted.
#[derive(clap::Args, Debug)]
pub(crate) struct RestoreArgs {
    /// Folder of a node's history (by default `archive` in its data directory), its backup as in the node's --archive
    /// (s3://BUCKET/PREFIX, file:///FOLDER), or a node's data directory. Repeat it for more
    #[arg(long, value_name = "DIR", required = true)]
    from: Vec<PathBuf>,
    /// Without --database: data directory of a new node, which begins a cluster with all databases. With it: folder for the
    /// SQLite files. Made if it is not there
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// State to go back to: '5m ago', '2026-12-26 09:46', or, with one database, a bookmark or its short form
    /// [default: the newest state there is]
    #[arg(long, value_name = "MOMENT", value_parser = crate::moment::parse)]
    at: Option<Moment>,
    /// Database to write as an SQLite file, by name or UUID; repeat it for more [default: a cluster of all of them]
    #[arg(long, value_name = "NAME")]
    database: Vec<String>,
    #[command(flatten)]
    options: Options,
}

pub(crate) async fn run_restore(args: RestoreArgs) -> anyhow::Result<()> {
    tokio::task::spawn_blocking(move || restore(&args))
        .await
        .context("restoring")?
}

fn restore(args: &RestoreArgs) -> anyhow::Result<()> {
    // A bookmark is of a database that the newest catalogue knows by its name.
    let time_ms = args.at.and_then(|at| at.time_ms(SystemClock.unix_ms()));
    let goal = time_ms.map_or(Goal::Newest, Goal::Time);
    ensure!(
        args.at.is_none() || time_ms.is_some() || args.database.len() == 1,
        "a bookmark is of one database: name it with --database"
    );
    let (options, data) = (&args.options, &DiskPath::system(&args.data));
    let recovery = Recovery {
        given: &Vec::from_iter(args.from.iter().map(DiskPath::system)),
        options,
        goal,
        abandoned: Abandoned::IsNoted,
        output: OUTPUT,
    };
    if args.database.is_empty() {
        return make_cell(recovery, data);
    }
    write_files(recovery, data, &args.database, args.at)
}
