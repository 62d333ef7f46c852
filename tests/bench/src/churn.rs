//! Creates and deletes databases, branches and streams for hours, at a constant data size. Resource usage must not grow.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures_util::future::try_join_all;
use tidemark_client::Client;
use tidemark_tests::{Bound, Cell, Confined, Layout, Node};
use tokio::time::{MissedTickBehavior, interval};

use crate::server::{node_program, status_figure};
use crate::table::Table;

/// The number of databases that are never deleted.
const TENANTS: u64 = 200;
const ROWS: u64 = 100;
/// A round is due this often. It creates a database and a branch, deletes two earlier ones, and opens and closes two streams.
const ROUND_EVERY: Duration = Duration::from_secs(1);
const UPDATES_PER_ROUND: u64 = 20;
/// The number of rounds after which a temporary database is deleted.
const ROUNDS_KEPT: u64 = 30;
/// With the defaults, the history would grow for a month, and under this light load the log for over an hour.
const FLAGS: [&str; 4] = ["--history", "10min", "--checkpoint-every", "64MiB"];
const PATIENCE: Duration = Duration::from_secs(120);

#[derive(clap::Args)]
pub(crate) struct Args {
    /// How long.
    #[arg(long, default_value = "120")]
    minutes: u64,
    /// Minutes between two lines.
    #[arg(long, default_value = "15")]
    every: u64,
    /// Memory of each node. Bounding it needs root.
    #[arg(long, default_value = "512")]
    mib: u64,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let confined = Confined::new(&node_program()?, Bound::Memory(args.mib << 20));
    let confined = confined.context("bound the memory of a process")?;
    let cell = Cell::with_flags(&confined.program(), Layout::default(), &FLAGS).await;
    let client = cell
        .nodes()
        .skip(1)
        .fold(Client::builder(cell.voters[0].url()), |builder, node| {
            builder.url(node.url())
        });
    let client = client.deadline(PATIENCE).build()?;
    for tenant in 0..TENANTS {
        create(&client, &format!("tenant-{tenant}")).await?;
    }
    let mut table = Table::begin(
        "minute | rounds | memory, MiB: voters and replica | file handles | threads | disk, MiB",
    );
    let (began, mut rounds, mut due) = (Instant::now(), 0, interval(ROUND_EVERY));
    due.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for minute in (1..=args.minutes / args.every).map(|line| line * args.every) {
        let measure = async {
            while began.elapsed().as_secs() < 60 * minute {
                due.tick().await;
                rounds += 1;
                round(&cell, &client, rounds).await?;
            }
            let of_nodes = cell.nodes().map(held).collect::<anyhow::Result<Vec<_>>>()?;
            let column =
                |at: usize| Vec::from_iter(of_nodes.iter().map(|it| format!("{:.0}", it[at])));
            Ok(format!(
                "{rounds} | {}",
                [0, 1, 2, 3].map(|at| column(at).join(", ")).join(" | ")
            ))
        };
        table.line(&minute.to_string(), measure).await;
    }
    table.end()
}

async fn create(client: &Client, name: &str) -> anyhow::Result<()> {
    client.create_database(name).await?;
    let sql = format!(
        "CREATE TABLE t (id INTEGER PRIMARY KEY, v); \
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS}) \
         INSERT INTO t SELECT i, randomblob(200) FROM n"
    );
    client.database(name).exec(sql).await?;
    Ok(())
}

async fn round(cell: &Cell, client: &Client, number: u64) -> anyhow::Result<()> {
    let any_tenant = || format!("tenant-{}", fastrand::u64(..TENANTS));
    let (watched, nodes) = (any_tenant(), Vec::from_iter(cell.nodes()));
    let node = nodes[fastrand::usize(..nodes.len())];
    let mut streams = Vec::new();
    for stream in [
        "changes?since=snapshot".to_owned(),
        format!("live?sql=SELECT+{number},v+FROM+t"),
    ] {
        let url = format!("{}/tidemark/v1/databases/{watched}/{stream}", node.url());
        streams.push(reqwest::get(url).await?);
    }
    let update = async |name: String| {
        let (database, row) = (client.database(name), fastrand::u64(1..=ROWS));
        let sql = format!("UPDATE t SET v = randomblob(200) WHERE id = {row}");
        database.prepare(sql).run().await
    };
    let updated = (1..UPDATES_PER_ROUND)
        .map(|_| any_tenant())
        .chain([watched]);
    try_join_all(updated.map(update)).await?;
    create(client, &format!("new-{number}")).await?;
    let branch = format!("branch-{number}");
    client.branch_database(&any_tenant(), &branch, None).await?;
    update(branch).await?;
    if number > ROUNDS_KEPT {
        for kind in ["new", "branch"] {
            client
                .delete_database(&format!("{kind}-{}", number - ROUNDS_KEPT))
                .await?;
        }
    }
    for stream in streams {
        stream.error_for_status()?.chunk().await?;
    }
    Ok(())
}

/// Returns a node's own memory, file handles, threads and disk.
fn held(node: &Node) -> anyhow::Result<[f64; 4]> {
    let pid = node.pid();
    Ok([
        status_figure(pid, "RssAnon")? / 1024.0,
        std::fs::read_dir(format!("/proc/{pid}/fd"))?.count() as f64,
        status_figure(pid, "Threads")?,
        disk_bytes(&node.data()) as f64 / f64::from(1 << 20),
    ])
}

/// Returns the disk usage under `path`. Files that are deleted during the scan count as empty.
fn disk_bytes(path: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt as _;
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    let below: u64 = entries.map(|entry| disk_bytes(&entry.path())).sum();
    below + path.metadata().map_or(0, |it| it.blocks() * 512)
}
