//! Durable updates to one and to many databases, for long enough to include checkpoints and log truncations. The raw disk is measured
//! last, because the disk or the whole machine may stall too.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidemark_tests::Cluster;
use uuid::Uuid;

use crate::append;
use crate::http::figures_of;
use crate::load::{self, Request, Round, post};
use crate::server::{cpu_seconds, node_program};

/// The total number of rows in all databases.
const ROWS: u64 = 50_000;
/// What the log writes for one update.
const UPDATE_BYTES: usize = 4536;
/// A thread that does not run for this long has stalled: it is longer than a scheduler time slice.
const STALL_MIN: Duration = Duration::from_millis(5);
/// How long the machine is monitored for stalls.
const WATCHED: Duration = Duration::from_secs(5);

/// What to run: a row of the table for each combination, each on a new node.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Seconds per row.
    #[arg(long, default_value = "60")]
    seconds: u64,
    #[arg(long, value_delimiter = ',', default_value = "16,64")]
    connections: Vec<u64>,
    #[arg(long, value_delimiter = ',', default_value = "1")]
    databases: Vec<u64>,
    /// Whether requests have ids, as those of Tidemark's own clients and forwarded ones do.
    #[arg(long, value_delimiter = ',', default_value = "false,true")]
    ids: Vec<bool>,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    println!(
        "| databases | connections | request ids | updates/s | p50 us | p99 us | p99 in p50s | slowest, ms | server CPU us/update |"
    );
    println!("| --- | --- | --- | --- | --- | --- | --- | --- | --- |");
    let duration = Duration::from_secs(args.seconds);
    for &databases in &args.databases {
        for &connections in &args.connections {
            for &has_ids in &args.ids {
                let cluster = filled(databases).await?;
                let (address, pid) = (cluster.primary.address(), cluster.primary.pid());
                // Flush other programs' dirty pages, such as a build's, which would otherwise stall the disk during the run.
                rustix::fs::sync();
                let before = cpu_seconds(pid)?;
                let round =
                    load::run(address, connections, duration, update(databases, has_ids)).await?;
                let ids = if has_ids { "yes" } else { "no" };
                let names = format!("{databases} | {connections} | {ids}");
                print_row(&names, &round, cpu_seconds(pid)? - before);
            }
        }
    }
    for &connections in &args.connections {
        let (directory, pid) = (tempfile::tempdir()?, std::process::id());
        let before = cpu_seconds(pid)?;
        let path = directory.path().to_owned();
        let round = append::run(path, UPDATE_BYTES, connections, duration).await?;
        let names = format!("raw writes | {connections} |");
        print_row(&names, &round, cpu_seconds(pid)? - before);
    }
    print_standstills().await
}

/// Prints stalls of the whole machine. A host pauses a machine whose CPU quota is used up, and counts disk work too.
async fn print_standstills() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let writes = append::run(directory.path().to_owned(), UPDATE_BYTES, 1, WATCHED);
    let (written, stills) = tokio::join!(writes, tokio::task::spawn_blocking(standstills));
    let (_, stills) = (written?, stills?);
    let (count, longest) = (stills.len(), stills.into_iter().max().unwrap_or_default());
    println!(
        "\nBeside one raw writer, a thread that only reads the clock stood still for {STALL_MIN:?} or more \
         {count} times in {WATCHED:?}, at most for {longest:.0?}."
    );
    Ok(())
}

fn standstills() -> Vec<Duration> {
    let begun = Instant::now();
    let (mut last, mut stills) = (begun, Vec::new());
    while last - begun < WATCHED {
        let now = Instant::now();
        stills.extend(Some(now - last).filter(|still| *still >= STALL_MIN));
        last = now;
    }
    stills
}

fn print_row(names: &str, round: &Round, cpu_seconds: f64) {
    let [rate, p50, p99, cpu] = figures_of(round, cpu_seconds);
    let (ratio, slowest) = (p99 / p50, round.micros.max() / 1000);
    println!("| {names} | {rate:.0} | {p50:.0} | {p99:.0} | {ratio:.1} | {slowest} | {cpu:.1} |");
}

async fn filled(databases: u64) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(&node_program()?, &[]).await;
    let client = Cluster::client(&cluster.primary);
    let rows = ROWS / databases;
    for name in (0..databases).map(|number| format!("d{number}")) {
        client.create_database(&name).await?;
        let sql = format!(
            "CREATE TABLE item(id INTEGER PRIMARY KEY, value INTEGER NOT NULL, note TEXT);
             WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows})
             INSERT INTO item SELECT i, i * 7, 'a note of some length on item ' || i FROM n"
        );
        client.database(name).exec(sql).await?;
    }
    Ok(cluster)
}

fn update(databases: u64, has_ids: bool) -> Request {
    Arc::new(move |number| {
        let row = number.wrapping_mul(0x9E37_79B9_7F4A_7C15) % ROWS;
        let (database, id) = (row % databases, 1 + row / databases);
        let path = format!("/client/v4/accounts/bench/d1/database/d{database}/query");
        let header = has_ids.then(|| format!("tidemark-request-id: {}\r\n", Uuid::now_v7()));
        let body = format!(
            r#"{{"sql":"UPDATE item SET value = value + 1 WHERE id = ?","params":[{id}]}}"#
        );
        post(&path, &header.unwrap_or_default(), &body)
    })
}
