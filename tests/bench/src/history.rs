//! Measures history: durable updates with and without it, the archive's size, and the time to restore a large database.

use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use futures_util::{StreamExt, TryStreamExt, stream};
use shop::Shop;
use tidemark_client::Client;
use tidemark_tests::Cluster;
use tokio::net::TcpListener;
use tokio::process::Command;
use uuid::Uuid;

use crate::http::figures_of;
use crate::large::{Large, NAME, quiet};
use crate::load::{self, Request, post};
use crate::median::median;
use crate::server::{cpu_seconds, node_program, resident_mib};

const ROWS: u64 = 50_000;
const CONNECTIONS: u64 = 64;
const ORDERS: u64 = 10_000;
/// A committed transaction reaches the archive within this time.
pub(crate) const KEPT_WITHIN: Duration = Duration::from_secs(15);
/// Longest that a restore takes.
const RESTORE_WAIT: Duration = Duration::from_secs(120);

pub(crate) async fn run(
    duration: Duration,
    rounds: usize,
    updates: u64,
    mib: u64,
) -> anyhow::Result<()> {
    let program = node_program()?;
    let nodes = [
        ("without history", &["--history", "0s"][..]),
        ("with it", &[]),
    ];
    let mut clusters = Vec::new();
    for (name, words) in nodes {
        let cluster = Cluster::with_flags(&program, &[], words).await;
        let client = Cluster::client(&cluster.primary);
        client.create_database("bench").await?;
        let sql = format!(
            "CREATE TABLE item(id INTEGER PRIMARY KEY, value INTEGER NOT NULL);
             WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {ROWS})
             INSERT INTO item SELECT i, i * 7 FROM n;"
        );
        client.database("bench").exec(sql).await?;
        clusters.push((name, cluster));
    }
    let update: Request = Arc::new(|number| {
        let row = 1 + number.wrapping_mul(0x9E37_79B9_7F4A_7C15) % ROWS;
        let body = format!(
            r#"{{"sql":"UPDATE item SET value = value + 1 WHERE id = ?","params":[{row}]}}"#
        );
        post(
            "/client/v4/accounts/bench/d1/database/bench/query",
            "",
            &body,
        )
    });
    println!(
        "| durable update | connections | requests/s | p50 us | p99 us | server CPU us/request | requests/s of the first |"
    );
    println!("| --- | --- | --- | --- | --- | --- | --- |");
    for connections in [1, 16, CONNECTIONS] {
        let mut figures: [Vec<[f64; 4]>; 2] = Default::default();
        for _ in 0..rounds {
            // Interleave the rounds, so that background noise affects both nodes equally.
            for ((_, cluster), figures) in clusters.iter().zip(&mut figures) {
                let (address, pid) = (cluster.primary.address(), cluster.primary.pid());
                let before = cpu_seconds(pid)?;
                let round = load::run(address, connections, duration, update.clone()).await?;
                figures.push(figures_of(&round, cpu_seconds(pid)? - before));
            }
        }
        for ((name, _), rounds) in clusters.iter().zip(&figures) {
            let [rate, p50, p99, cpu] = [0, 1, 2, 3].map(|figure| median(rounds, figure));
            let beside = rate / median(&figures[0], 0);
            println!(
                "| {name} | {connections} | {rate:.0} | {p50:.0} | {p99:.0} | {cpu:.1} | {beside:.2} |"
            );
        }
    }

    let (_, cluster) = clusters.pop().expect("there are two");
    drop(clusters);
    let folder = cluster.primary.data().join("archive");
    let client = Cluster::client(&cluster.primary);
    println!("\n| load | count | bytes kept | of each | the node's memory then, MiB |");
    println!("| --- | --- | --- | --- | --- |");
    let report = async |what: &str, count: u64, before: u64| {
        let kept = kept_bytes(&folder).await?.saturating_sub(before);
        let (each, memory) = (kept / count, resident_mib(cluster.primary.pid())?);
        println!("| {what} | {count} | {kept} | {each} | {memory:.0} |");
        anyhow::Ok(())
    };
    let before = kept_bytes(&folder).await?;
    let mut written = 0;
    for goal in [updates.div_ceil(4), updates.div_ceil(2), updates] {
        while written < goal {
            let address = cluster.primary.address();
            let round = load::run(address, CONNECTIONS, Duration::from_secs(1), update.clone());
            written += round.await?.requests;
        }
        report("one-row updates", written, before).await?;
    }
    let before = bytes_of(&folder)?;
    place_orders(&client).await?;
    report("orders in the sample shop", ORDERS, before).await?;

    Large::fill(&cluster.primary, mib << 20).await?;
    quiet(std::slice::from_ref(&cluster.primary), KEPT_WITHIN).await?;
    println!("\n| a database of {mib} MiB | seconds | MiB/s |\n| --- | --- | --- |");
    let there = tempfile::tempdir_in(cluster.primary.data())?;
    let begun = Instant::now();
    restore(&program, &folder, there.path()).await?;
    let seconds = begun.elapsed().as_secs_f64();
    println!(
        "| `tidemark recover --database` | {seconds:.2} | {:.0} |",
        mib as f64 / seconds
    );
    Ok(())
}

/// Customers of the sample shop each put two products in the cart and order them: three transactions.
async fn place_orders(client: &Client) -> anyhow::Result<()> {
    let shop = Shop::open(client, "shop").await?;
    let stock = format!("UPDATE products SET stock = {ORDERS}");
    client.database("shop").exec(stock).await?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let browser = reqwest::Client::new();
    let order = async |number: u64| {
        let cookie = format!("customer={}", Uuid::new_v4());
        for (page, form) in [
            ("cart", format!("product={}&quantity=1", 1 + number % 4)),
            ("cart", "product=5&quantity=1".to_owned()),
            ("orders", format!("order={}", Uuid::new_v4())),
        ] {
            let request = browser
                .post(format!("http://{address}/{page}"))
                .header("content-type", "application/x-www-form-urlencoded")
                .header("cookie", &cookie);
            let answer = request.body(form).send().await?;
            answer.error_for_status()?.bytes().await?;
        }
        anyhow::Ok(())
    };
    let orders = stream::iter(0..ORDERS).map(&order);
    tokio::select! {
        placed = orders.buffer_unordered(16).try_collect() => placed,
        served = axum::serve(listener, shop.router()) => Ok(served?),
    }
}

/// Size of the history, once it has all that is committed now.
async fn kept_bytes(folder: &Path) -> anyhow::Result<u64> {
    tokio::time::sleep(KEPT_WITHIN).await;
    bytes_of(folder)
}

/// Restores the newest archived state into `to`.
async fn restore(program: &str, folder: &Path, to: &Path) -> anyhow::Result<()> {
    let restore = Command::new(program)
        .args(["recover", "--database", NAME])
        .arg(folder)
        .arg("--data")
        .arg(to)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .output();
    let restored = tokio::time::timeout(RESTORE_WAIT, restore).await;
    let restored = restored.context("a restore takes too long")??;
    let error = String::from_utf8_lossy(&restored.stderr);
    anyhow::ensure!(restored.status.success(), "{error}");
    Ok(())
}

/// The total size of all files under `folder`.
fn bytes_of(folder: &Path) -> anyhow::Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        bytes += if metadata.is_dir() {
            bytes_of(&entry.path())?
        } else {
            metadata.len()
        };
    }
    Ok(bytes)
}
