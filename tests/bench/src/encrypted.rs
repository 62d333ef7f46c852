//! The cost of encryption at rest: the same workload on voters with and without a data key.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidemark_tests::Cluster;

use crate::http::figures_of;
use crate::load::{self, Request, post};
use crate::median::median;
use crate::server::{cpu_seconds, node_program};

/// These rows fit into a connection's cache.
const CACHED_ROWS: u64 = 20_000;
/// This many rows take 200 MB, so nearly every read misses the connection's cache.
const ROWS: u64 = 1_000_000;

fn request(database: &'static str, sql: &'static str, rows: u64) -> Request {
    let path = format!("/client/v4/accounts/bench/d1/database/{database}/query");
    Arc::new(move |number| {
        let row = 1 + number.wrapping_mul(0x9E37_79B9_7F4A_7C15) % rows;
        post(&path, "", &format!(r#"{{"sql":"{sql}","params":[{row}]}}"#))
    })
}

/// Creates a database and fills it in one transaction. Returns that transaction's duration in seconds.
async fn fill(cluster: &Cluster, name: &str, rows: u64, bytes: u32) -> anyhow::Result<f64> {
    let client = Cluster::client(&cluster.primary);
    client.create_database(name).await?;
    let sql = format!(
        "CREATE TABLE item(id INTEGER PRIMARY KEY, value INTEGER NOT NULL, rest BLOB);
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows})
         INSERT INTO item SELECT i, i * 7, randomblob({bytes}) FROM n;"
    );
    let begun = Instant::now();
    client.database(name).exec(sql).await?;
    Ok(begun.elapsed().as_secs_f64())
}

pub(crate) async fn run(duration: Duration, rounds: usize, connections: u64) -> anyhow::Result<()> {
    let (program, mut nodes) = (node_program()?, Vec::new());
    for has_key in [false, true] {
        let mut cluster = Cluster::start(&program, &[]).await;
        if has_key {
            cluster.primary.restart_with_key().await;
        }
        fill(&cluster, "small", CACHED_ROWS, 1).await?;
        let seconds = fill(&cluster, "large", ROWS, 180).await?;
        let with = if has_key { "with" } else { "without" };
        println!("one transaction of 200 MB {with} a key: {seconds:.2} s");
        // A restart ends the work that the large transaction has left.
        cluster.primary.stop().await;
        cluster.primary.start();
        cluster.primary.ready().await;
        nodes.push(cluster);
    }
    let read = "SELECT id, value FROM item WHERE id = ?";
    let update = "UPDATE item SET value = value + 1 WHERE id = ?";
    println!(
        "\n| work | requests/s without a key | with a key | ratio | CPU without, us/request | with |"
    );
    println!("| --- | --- | --- | --- | --- | --- |");
    for (name, request) in [
        ("cached point read", request("small", read, CACHED_ROWS)),
        ("point read from the file", request("large", read, ROWS)),
        ("durable update", request("small", update, CACHED_ROWS)),
    ] {
        let mut figures = Vec::new();
        for round in 0..rounds {
            // Each node goes first in every other round.
            let mut both = [[0.0; 4]; 2];
            for at in [round % 2, 1 - round % 2] {
                let node = &nodes[at].primary;
                let before = cpu_seconds(node.pid())?;
                let ran = load::run(node.address(), connections, duration, request.clone()).await?;
                both[at] = figures_of(&ran, cpu_seconds(node.pid())? - before);
            }
            let [[plain, .., plain_cpu], [keyed, .., keyed_cpu]] = both;
            figures.push([plain, keyed, keyed / plain, plain_cpu, keyed_cpu]);
        }
        let [plain, keyed, ratio, plain_cpu, keyed_cpu] =
            [0, 1, 2, 3, 4].map(|it| median(&figures, it));
        println!(
            "| {name} | {plain:.0} | {keyed:.0} | {ratio:.3} | {plain_cpu:.1} | {keyed_cpu:.1} |"
        );
    }
    Ok(())
}
