//! Point reads while the same node is busy with other work.
//!
//! An empty handler in a process of its own gets requests at the same time and rate. It shares nothing with the node but the machine,
//! so its latency is what the kernel's scheduler and the host alone account for.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidemark_client::Client;
use tidemark_tests::{Cluster, Place};
use tokio::task::JoinHandle;

use crate::agreed::agreed;
use crate::empty::ANSWER;
use crate::load::{Request, Round, post};
use crate::rate;
use crate::server::{Empty, cpu_seconds, node_program};

const ROWS: u64 = 50_000;
/// Connections that read.
const READERS: u32 = 16;
/// Bytes of one import's rows. A transaction has at most 256 MiB.
const IMPORT_BYTES: u64 = 100 << 20;
/// The timeout of one check whether the replica has caught up.
const CHECK_WAIT: Duration = Duration::from_millis(500);
/// Bytes of a row of an import.
const ROW_BYTES: u64 = 1000;

/// What runs beside the reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Background {
    Nothing,
    Checkpoints,
    Import,
    Bootstrap,
    All,
}

pub(crate) async fn run(per_second: u32, duration: Duration, import_mb: u64) -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&node_program()?, &[Place::near("WEUR")]).await;
    let client = Cluster::client(&cluster.primary);
    client.create_database("quick").await?;
    let database = client.database("quick");
    database
        .exec("CREATE TABLE item(id INTEGER PRIMARY KEY, value INTEGER NOT NULL, note TEXT)")
        .await?;
    let fill = format!(
        "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS}) \
         INSERT INTO item SELECT i, i * 7, 'a note of some length on item ' || i FROM n"
    );
    database.exec(fill).await?;
    let request: Request = Arc::new(|number: u64| {
        let row = 1 + number.wrapping_mul(0x9E37_79B9_7F4A_7C15) % ROWS;
        let sql = "SELECT id, value FROM item WHERE id = ?";
        let body = format!(r#"{{"sql":"{sql}","params":[{row}]}}"#);
        post(
            "/client/v4/accounts/bench/d1/database/quick/query",
            "",
            &body,
        )
    });
    let empty = Empty::start(ANSWER.as_bytes())?;
    let read = |address| rate::run(address, READERS, per_second, duration, request.clone());
    println!(
        "| beside point reads at {per_second}/s | s | reads | p50 us | p99 us | p99.9 us | max us | p99 in p50s | primary's CPU, cores | empty handler: p50 us | p99 us | p99 in p50s |"
    );
    println!("|{}", " --- |".repeat(12));
    for beside in [
        Background::Nothing,
        Background::Checkpoints,
        Background::Import,
        Background::Bootstrap,
        Background::All,
    ] {
        let cpu = cpu_seconds(cluster.primary.pid())?;
        let (mut round, mut control, mut note) = (None, None, String::new());
        let address = cluster.primary.address();
        let mut work: Vec<JoinHandle<anyhow::Result<()>>> = Vec::new();
        if matches!(beside, Background::Checkpoints | Background::All) {
            work.push(tokio::spawn(updates(client.clone())));
        }
        if matches!(beside, Background::Bootstrap | Background::All) {
            // Bootstrap the replica from scratch, including the imported data.
            cluster.replicas[0].stop().await;
            cluster.replicas[0].lose_disk();
            cluster.replicas[0].start();
        }
        let started = Instant::now();
        let import = matches!(beside, Background::Import | Background::All).then(|| {
            let name = format!("import_{beside:?}").to_lowercase();
            tokio::spawn(import(client.clone(), name, import_mb << 20))
        });
        // Keep reading until all background work has finished.
        loop {
            let parts = tokio::try_join!(read(address), read(empty.address))?;
            add(&mut round, parts.0);
            add(&mut control, parts.1);
            let busy = import.as_ref().is_some_and(|import| !import.is_finished());
            let behind = matches!(beside, Background::Bootstrap | Background::All)
                && agreed(&cluster, 10_000, CHECK_WAIT).await.is_err();
            if !busy && !behind {
                break;
            }
        }
        if let Some(import) = import {
            let took = import.await??;
            note = format!(", {import_mb} MiB imported in {:.0} s", took.as_secs_f64());
        }
        for work in work {
            work.abort();
        }
        let elapsed = started.elapsed().as_secs_f64();
        let cores = (cpu_seconds(cluster.primary.pid())? - cpu) / elapsed;
        let micros = round.expect("one at least").micros;
        let at = |quantile| micros.value_at_quantile(quantile);
        let control = control.expect("one at least").micros;
        let [p50, p99] = [0.5, 0.99].map(|quantile| control.value_at_quantile(quantile));
        println!(
            "| {}{note} | {elapsed:.0} | {} | {} | {} | {} | {} | {:.1} | {cores:.2} | {p50} | {p99} | {:.1} |",
            match beside {
                Background::Nothing => "nothing",
                Background::Checkpoints => "updates and checkpoints of the same database",
                Background::Import => "an import into another database",
                Background::Bootstrap => "a replica that begins with nothing",
                Background::All => "all of these",
            },
            micros.len(),
            at(0.5),
            at(0.99),
            at(0.999),
            at(1.0),
            at(0.99) as f64 / at(0.5) as f64,
            p99 as f64 / p50 as f64,
        );
    }
    Ok(())
}

fn add(round: &mut Option<Round>, part: Round) {
    match round {
        None => *round = Some(part),
        Some(round) => round.micros.add(part.micros).expect("of one kind"),
    }
}

/// Sends updates that grow the database's WAL, until cancelled.
async fn updates(client: Client) -> anyhow::Result<()> {
    let database = client.database("quick");
    for n in 0.. {
        let from = n * 1000 % ROWS;
        let sql = format!(
            "UPDATE item SET value = value + 1 WHERE id BETWEEN {from} AND {}",
            from + 999
        );
        database.prepare(sql).run().await?;
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    Ok(())
}

/// Writes `bytes` of rows into a new database, in transactions of [`IMPORT_BYTES`].
async fn import(client: Client, name: String, bytes: u64) -> anyhow::Result<Duration> {
    let start = Instant::now();
    client.create_database(&name).await?;
    let database = client.database(&name);
    database
        .exec("CREATE TABLE bulk(id INTEGER PRIMARY KEY, content BLOB NOT NULL)")
        .await?;
    for _ in 0..bytes.div_ceil(IMPORT_BYTES) {
        let rows = IMPORT_BYTES / ROW_BYTES;
        let sql = format!(
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows}) \
             INSERT INTO bulk(content) SELECT randomblob({ROW_BYTES}) FROM n"
        );
        database.exec(sql).deadline(Duration::from_secs(60)).await?;
    }
    Ok(start.elapsed())
}
