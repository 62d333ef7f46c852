//! `tidemark recover` builds a cell or SQLite files from surviving data directories and backups, at the newest or a past state.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tidemark_host::{DiskPath, SystemClock};
use tidemark_protocol::Moment;
use tidemark_protocol::env::Clock as _;
use tidemark_recovery::{
    AbandonedWrites, Goal, Options, Recovery, local_folder, make_cell, report, write_files,
};

use crate::terminal::OUTPUT;

/// What is left, and what is to be made of it.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// What is left: data directories of voters and replicas, folders of histories, and backups such as s3://BUCKET/PREFIX or
    /// file:///FOLDER. None of them is changed
    #[arg(required = true, value_name = "SOURCE")]
    sources: Vec<PathBuf>,
    #[command(flatten)]
    wanted: OutputArgs,
}

/// The arguments of `tidemark restore`, which differs only in how it names the sources.
#[derive(clap::Args, Debug)]
#[command(mut_arg("data", |data| data.required(true)))]
pub(crate) struct RestoreArgs {
    /// A source, as `recover` takes it. Repeat it for more
    #[arg(long, value_name = "SOURCE", required = true)]
    from: Vec<PathBuf>,
    #[command(flatten)]
    wanted: OutputArgs,
}

#[derive(clap::Args, Debug)]
struct OutputArgs {
    /// Empty data directory for the first voter of the new cell, or with --database the folder for the files. Made if it is not
    /// there [default: only report]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// State to go back to: '5m ago', '2026-12-26 09:46', or, with one database, a bookmark or its short form
    /// [default: the newest state there is]
    #[arg(long, value_name = "MOMENT", value_parser = crate::moment::parse)]
    at: Option<Moment>,
    /// Database to write as an SQLite file, by name or UUID; repeat it for more [default: a cell of all of them]
    #[arg(long, value_name = "NAME", requires = "data")]
    database: Vec<String>,
    #[command(flatten)]
    options: Options,
}

pub(crate) async fn run(Args { sources, wanted }: Args) -> anyhow::Result<()> {
    let wants_everything = wanted.at.is_none() && wanted.database.is_empty();
    let abandoned = match wants_everything {
        true => AbandonedWrites::IsLoss,
        false => AbandonedWrites::IsNoted,
    };
    let work = move || {
        check_no_overlap(&sources, &wanted)?;
        recover(&sources, &wanted, abandoned)
    };
    tokio::task::spawn_blocking(work)
        .await
        .context("recovering")?
}

pub(crate) async fn run_restore(RestoreArgs { from, wanted }: RestoreArgs) -> anyhow::Result<()> {
    let work = move || recover(&from, &wanted, AbandonedWrites::IsNoted);
    tokio::task::spawn_blocking(work)
        .await
        .context("recovering")?
}

/// Fails if the result would be written into a source.
fn check_no_overlap(sources: &[PathBuf], wanted: &OutputArgs) -> anyhow::Result<()> {
    let Some(data) = &wanted.data else {
        return Ok(());
    };
    let target = std::path::absolute(data).context("find the current directory")?;
    let above = target.ancestors().find_map(|path| path.canonicalize().ok());
    for source in sources {
        let folder = local_folder(source).and_then(|path| path.canonicalize().ok());
        let is_inside = above.as_ref().zip(folder);
        ensure!(
            !is_inside.is_some_and(|(above, folder)| above.starts_with(folder)),
            "'{}' lies within the source '{}': choose a directory outside of all sources",
            data.display(),
            source.display()
        );
    }
    Ok(())
}

fn recover(
    sources: &[PathBuf],
    wanted: &OutputArgs,
    abandoned: AbandonedWrites,
) -> anyhow::Result<()> {
    // For a bookmark `time_ms` is `None`, so the database's name is looked up in the newest catalogue.
    let time_ms = wanted.at.and_then(|at| at.time_ms(SystemClock.unix_ms()));
    ensure!(
        wanted.at.is_none() || time_ms.is_some() || wanted.database.len() == 1,
        "a bookmark is of one database: name it with --database"
    );
    let recovery = Recovery {
        given: &Vec::from_iter(sources.iter().map(DiskPath::system)),
        options: &wanted.options,
        // `now` means the newest state, even if a wrong clock has given it a later time.
        goal: time_ms
            .filter(|_| wanted.at != Some(Moment::Ago(Duration::ZERO)))
            .map_or(Goal::Newest, Goal::Time),
        abandoned,
        output: OUTPUT,
    };
    match &wanted.data.as_ref().map(DiskPath::system) {
        None => report(recovery),
        Some(data) if wanted.database.is_empty() => make_cell(recovery, data),
        Some(data) => write_files(recovery, data, &wanted.database, wanted.at),
    }
}
