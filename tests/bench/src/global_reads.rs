//! The setting `reads` with the value `global`, in six regions. Each figure has a database with `session` beside it.

mod disturbed;
mod latency;
mod leases;

use std::time::Duration;

use tidemark_client::{Client, NewDatabase, Reads};
use tidemark_tests::{Api, Cells, Cluster, Node, Reply, wait};

use crate::placement::ms;
use crate::world;

/// The two databases are named after their setting.
const SESSION: &str = Reads::Session.name();
const GLOBAL: &str = Reads::Global.name();
const READ: &str = "SELECT value FROM item WHERE id = 1";
const WRITE: &str = "UPDATE item SET value = value + 1 WHERE id = 1";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Only this table.
    #[arg(long, value_parser = ["latency", "disturbed", "leases"])]
    only: Option<String>,
    /// Writes in each region, for the table of latency.
    #[arg(long, default_value = "50")]
    writes: usize,
    /// How many imports, killed holders and killed leaders.
    #[arg(long, default_value = "3")]
    times: usize,
    /// Databases in use, for the table of leases.
    #[arg(long, default_value = "10000")]
    databases: u32,
    /// Replicas that read all those databases. There are five at most.
    #[arg(long, default_value = "1")]
    holders: usize,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let wants = |table: &str| args.only.as_deref().is_none_or(|only| only == table);
    if wants("latency") {
        latency::run(&start().await?, args.writes).await?;
        println!();
    }
    if wants("disturbed") {
        disturbed::run(&mut start().await?, args.times).await?;
        println!();
    }
    if wants("leases") {
        leases::run(args.databases, args.holders).await?;
    }
    Ok(())
}

/// Starts the six regions with both databases, and waits until each replica has a lease.
async fn start() -> anyhow::Result<Cells> {
    let cells = world::with_three_voters(&world::places()?).await?;
    let client = Cluster::client(leader(&cells).await);
    for reads in [Reads::Session, Reads::Global] {
        create(&client, reads.name().to_owned(), reads).await?;
    }
    wait_for_leases(&cells).await;
    Ok(cells)
}

/// Creates a database with one row.
async fn create(client: &Client, name: String, reads: Reads) -> anyhow::Result<()> {
    let new = NewDatabase::named(name.as_str()).reads(reads);
    client.create_database(new).await?;
    let sql = "CREATE TABLE item (id INTEGER PRIMARY KEY, value); INSERT INTO item VALUES (1, 0)";
    client.database(name.as_str()).exec(sql).await?;
    Ok(())
}

async fn wait_for_leases(cells: &Cells) {
    for replica in cells.replicas.iter().map(api) {
        wait::soon("a replica has a lease", async || {
            replica
                .query(GLOBAL, READ)
                .send()
                .await
                .ok()
                .filter(is_local)
        })
        .await;
    }
}

async fn leader(cells: &Cells) -> &Node {
    &cells.voters[0][cells.leader(0).await]
}

/// Returns a client that spends no time on validating answers.
fn api(node: &Node) -> Api {
    Api::new(&node.url())
}

fn is_local(reply: &Reply) -> bool {
    reply.meta()["served_by_primary"] == false
}

/// Formats percentiles as cells of a table, in milliseconds.
fn percentiles(times: &mut [Duration], percents: &[usize]) -> String {
    let cells = percents.iter().map(|it| format!("{:.1}", ms(times, *it)));
    Vec::from_iter(cells).join(" | ")
}
