//! The processor time of leases: two clusters get the same reads at the same time, and only one of them needs leases.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tidemark_client::Reads;
use tidemark_tests::{Api, Cells, Cluster};
use tokio::time::{Instant, sleep_until};

use super::{READ, api, create, is_local, leader};
use crate::median::median;
use crate::server::cpu_seconds;
use crate::table::Table;
use crate::world;

/// Each replica reads each database once in this time, which keeps the database open and registered.
const PASS: Duration = Duration::from_secs(20);
/// The first passes open and register the databases. The leader then closes those that it has read.
const WARM_UP_PASSES: usize = 4;
const PASSES: usize = 5;
const CONCURRENT_REQUESTS: usize = 64;

pub(super) async fn run(databases: u32, holders: usize) -> anyhow::Result<()> {
    let session = filled(Reads::Session, databases, holders).await?;
    let global = filled(Reads::Global, databases, holders).await?;
    let mut passes = [Vec::new(), Vec::new()];
    for _ in 0..WARM_UP_PASSES + PASSES {
        let (without, with) = tokio::try_join!(
            pass(&session, Reads::Session, databases),
            pass(&global, Reads::Global, databases)
        )?;
        passes[0].push(without);
        passes[1].push(with);
    }
    let table = Table::begin(
        "reads | the leader, % of a core | a replica | reads forwarded in a pass | seconds of a pass",
    );
    for (name, passes) in ["session", "global"].into_iter().zip(passes) {
        let [leader, replica, forwarded, seconds] =
            [0, 1, 2, 3].map(|at| median(&passes[WARM_UP_PASSES..], at));
        println!("| `{name}` | {leader:.1} | {replica:.1} | {forwarded:.0} | {seconds:.0} |");
    }
    table.end()
}

async fn filled(reads: Reads, databases: u32, holders: usize) -> anyhow::Result<Cells> {
    let mut places = world::places()?;
    places.truncate(holders.max(1));
    let cells = world::with_three_voters(&places).await?;
    let client = Cluster::client(leader(&cells).await);
    let created = stream::iter(0..databases)
        .map(|number| create(&client, name(number), reads))
        .buffer_unordered(CONCURRENT_REQUESTS);
    created.try_collect::<()>().await?;
    Ok(cells)
}

/// Reads each database at each replica, and returns the figures of one line of the table.
async fn pass(cells: &Cells, reads: Reads, databases: u32) -> anyhow::Result<[f64; 4]> {
    let pids = [leader(cells).await.pid(), cells.replicas[0].pid()];
    let replicas = Vec::from_iter(cells.replicas.iter().map(api));
    let (before, begun) = (
        [cpu_seconds(pids[0])?, cpu_seconds(pids[1])?],
        Instant::now(),
    );
    let forwarded = join_all(replicas.iter().map(|it| read_all(it, reads, databases))).await;
    let forwarded: u32 = forwarded.into_iter().sum();
    let seconds = begun.elapsed().as_secs_f64();
    let percent = |at: usize| cpu_seconds(pids[at]).map(|now| 100.0 * (now - before[at]) / seconds);
    Ok([percent(0)?, percent(1)?, f64::from(forwarded), seconds])
}

/// Spreads one read of each database over [`PASS`]. Returns how many the replica did not answer itself.
async fn read_all(replica: &Api, reads: Reads, databases: u32) -> u32 {
    let begun = Instant::now();
    let read = |number: u32| async move {
        sleep_until(begun + PASS * number / databases).await;
        let mut query = replica.query(&name(number), READ);
        if reads == Reads::Session {
            query = query.bookmark("first-unconstrained");
        }
        u32::from(!is_local(&query.ok().await))
    };
    let all = stream::iter(0..databases)
        .map(read)
        .buffer_unordered(CONCURRENT_REQUESTS);
    all.collect::<Vec<u32>>().await.into_iter().sum()
}

fn name(number: u32) -> String {
    format!("tenant-{number}")
}
