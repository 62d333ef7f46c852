//! Writes beside another tenant's import, and when a holder or the leader is killed.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tidemark_tests::{Api, Cells, Cluster, Node, wait};
use tokio::time::sleep;

use super::{GLOBAL, READ, SESSION, WRITE, api, is_local, percentiles, wait_for_leases};
use crate::bulk;
use crate::table::Table;

/// A client's pause between two requests.
const REST: Duration = Duration::from_millis(50);
/// How long the clients go on after a kill. It is more than an election and a lease take.
const AFTER_KILL: Duration = Duration::from_secs(10);
/// Longest that an import may take to reach a replica.
const SHIPPING_WAIT: Duration = Duration::from_secs(300);
const OTHER_TENANT: &str = "other";

#[derive(Clone, Copy)]
enum Event {
    Nothing,
    Import,
    KilledHolder,
    KilledLeader,
}

pub(super) async fn run(cells: &mut Cells, times: usize) -> anyhow::Result<()> {
    bulk::write_file(cells.directory())?;
    let mut table = Table::begin(
        "beside | write under `session`, ms: p50 | p99 | longest | under `global`, p50 | p99 | longest | \
         read at a replica, p50 | p99 | longest | longest extra delay",
    );
    for (name, event) in [
        ("nothing", Event::Nothing),
        ("an import of 50 MB", Event::Import),
        ("a killed holder", Event::KilledHolder),
        ("a killed leader", Event::KilledLeader),
    ] {
        table.line(name, measure(cells, event, times)).await;
    }
    table.end()
}

async fn measure(cells: &mut Cells, event: Event, times: usize) -> anyhow::Result<String> {
    let mut all: [Vec<Duration>; 3] = Default::default();
    let mut extra = Duration::ZERO;
    for _ in 0..times {
        wait_for_leases(cells).await;
        let leader = cells.leader(0).await;
        let follower = api(&cells.voters[0][(leader + 1) % 3]);
        // The holder that is killed gets no reader.
        let first = usize::from(matches!(event, Event::KilledHolder));
        let holders = Vec::from_iter(cells.replicas[first..].iter().map(api));
        let is_over = Cell::new(false);
        let happen = async {
            let happened = event.happen(cells, leader).await;
            is_over.set(true);
            happened
        };
        let (happened, session, global, reads) = tokio::join!(
            happen,
            repeat(&follower, SESSION, WRITE, &is_over),
            repeat(&follower, GLOBAL, WRITE, &is_over),
            join_all(holders.iter().map(|it| repeat(it, GLOBAL, READ, &is_over)))
        );
        happened?;
        let [without, with] =
            [&session, &global].map(|it| it.iter().copied().max().unwrap_or_default());
        extra = extra.max(with.saturating_sub(without));
        for (all, more) in all.iter_mut().zip([session, global, reads.concat()]) {
            all.extend(more);
        }
    }
    let columns = all.map(|mut it| percentiles(&mut it, &[50, 99, 100]));
    Ok(format!("{} | {}", columns.join(" | "), extra.as_millis()))
}

/// Repeats a statement until the event is over. Returns the time from each first try to its success.
async fn repeat(node: &Api, database: &str, sql: &str, is_over: &Cell<bool>) -> Vec<Duration> {
    let mut times = Vec::new();
    while !is_over.get() {
        let begun = Instant::now();
        while !(node.query(database, sql).send().await).is_ok_and(|it| it.status == 200) {
            assert!(
                begun.elapsed() < wait::SOON,
                "{database} keeps failing: {sql}"
            );
            sleep(REST).await;
        }
        times.push(begun.elapsed());
        sleep(REST).await;
    }
    times
}

impl Event {
    async fn happen(self, cells: &mut Cells, leader: usize) -> anyhow::Result<()> {
        match self {
            Self::Nothing => sleep(AFTER_KILL).await,
            Self::Import => import(cells, &cells.voters[0][leader]).await?,
            Self::KilledHolder => kill_for_a_while(&mut cells.replicas[0]).await,
            Self::KilledLeader => kill_for_a_while(&mut cells.voters[0][leader]).await,
        }
        Ok(())
    }
}

/// Imports into a new database, and deletes it when all replicas have it.
async fn import(cells: &Cells, leader: &Node) -> anyhow::Result<()> {
    api(leader).create(OTHER_TENANT).await;
    bulk::import(leader, cells.directory(), OTHER_TENANT).await?;
    let sql = "SELECT max(id) FROM bulk";
    let bookmark = api(leader).query(OTHER_TENANT, sql).ok().await.bookmark();
    for replica in cells.replicas.iter().map(api) {
        wait::until("a replica has the import", SHIPPING_WAIT, async || {
            let read = replica.query(OTHER_TENANT, sql).bookmark(&bookmark);
            read.send().await.ok().filter(is_local)
        })
        .await;
    }
    let client = Cluster::client(leader);
    Ok(client.delete_database(OTHER_TENANT).await?)
}

async fn kill_for_a_while(node: &mut Node) {
    node.kill();
    sleep(AFTER_KILL).await;
    node.start();
    node.ready().await;
}
