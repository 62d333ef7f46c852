//! The time until a branch of a large database accepts its first write, compared with copying the file.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use tidemark_client::Past;
use tidemark_tests::{Cell, Layout};

use crate::history::KEPT_WITHIN;
use crate::large::{Large, NAME, caught_up, patient_client, quiet};
use crate::median::median;
use crate::server::{node_program, written_bytes};
use crate::table::Table;

/// The longest that a branch may refuse writes.
const WRITE_WAIT: Duration = Duration::from_secs(120);

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Size of the database.
    #[arg(long, default_value = "1024")]
    mib: u64,
    /// Voters. They share the disk, so `cp` makes as many copies.
    #[arg(long, default_value = "1")]
    voters: usize,
    /// Rounds per line; medians are printed. Each branch stays until the end.
    #[arg(long, default_value = "3")]
    rounds: usize,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let layout = Layout {
        voters: args.voters,
        replicas: 0,
        relays: false,
    };
    let cell = Cell::of(&node_program()?, layout).await;
    let large = Large::fill(&cell.voters[cell.leader().await], args.mib << 20).await?;
    let past = Past::Bookmark(large.client.current_bookmark(NAME).await?);
    large.database.exec(large.set_mark(1)).await?;
    quiet(&cell.voters, KEPT_WITHIN).await?;

    let mut table = Table::begin(
        "a branch of | voters | file, MiB | first query, s | first write, s | `cp` and `sync` for each voter, s | \
         first write in times of that | written by a voter, in sizes: least | most",
    );
    for (what, at, mark) in [("the present", None, 1), ("a past state", Some(past), 0)] {
        let measure = async {
            let mut rounds = Vec::new();
            for number in 0..args.rounds {
                let name = format!("branch-{mark}-{number}");
                rounds.push(round(&cell, &large, &name, at, mark).await?);
            }
            let [read, write, copy, least, most] =
                std::array::from_fn(|figure| median(&rounds, figure));
            let size = (args.mib << 20) as f64;
            Ok(format!(
                "{} | {} | {read:.2} | {write:.2} | {copy:.2} | {:.2} | {:.2} | {:.2}",
                args.voters,
                large.file.metadata()?.len() >> 20,
                write / copy,
                least / size,
                most / size,
            ))
        };
        table.line(what, measure).await;
    }
    table.end()
}

/// Creates a branch and checks its marker rows. Returns the seconds until its first query, until its first write, and for the file
/// copies; then the fewest and most bytes that a voter wrote until all were idle.
async fn round(
    cell: &Cell,
    large: &Large,
    name: &str,
    at: Option<Past>,
    mark: u64,
) -> anyhow::Result<[f64; 5]> {
    let written = || -> anyhow::Result<Vec<f64>> {
        cell.voters
            .iter()
            .map(|voter| written_bytes(voter.pid()))
            .collect()
    };
    // The copies stay until the end of the round: removing them would keep the disk busy.
    let copies = tempfile::tempdir()?;
    let copy = copy(&large.file, copies.path(), cell.voters.len())?;

    let (before, begun) = (written()?, Instant::now());
    large.client.branch_database(NAME, name, at).await?;
    let branch = large.client.database(name);
    large.check(mark, |sql| branch.prepare(sql)).await?;
    let read = begun.elapsed().as_secs_f64();
    while let Err(error) = branch.exec(large.set_mark(2)).await {
        anyhow::ensure!(begun.elapsed() < WRITE_WAIT, error);
    }
    let write = begun.elapsed().as_secs_f64();

    large.check(2, |sql| branch.prepare(sql)).await?;
    large.check(1, |sql| large.database.prepare(sql)).await?;
    for voter in &cell.voters {
        caught_up(&large.client, &patient_client(voter)?, name).await?;
    }
    quiet(&cell.voters, KEPT_WITHIN).await?;
    let mut bytes: Vec<_> = written()?
        .iter()
        .zip(before)
        .map(|(after, before)| after - before)
        .collect();
    bytes.sort_by(f64::total_cmp);
    Ok([read, write, copy, bytes[0], bytes[bytes.len() - 1]])
}

/// Returns the seconds until `folder` has `count` durable copies of a file.
fn copy(file: &Path, folder: &Path, count: usize) -> anyhow::Result<f64> {
    rustix::fs::sync();
    let begun = Instant::now();
    for number in 0..count {
        let copy = folder.join(number.to_string());
        let status = Command::new("cp").arg(file).arg(&copy).status()?;
        anyhow::ensure!(status.success(), "cp ended with {status}");
        std::fs::File::open(copy)?.sync_all()?;
    }
    Ok(begun.elapsed().as_secs_f64())
}
