//! A replica with `--copies asked`: how soon it serves reads locally, its memory, and many databases on a small disk.

use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use tidemark_deploy::Link;
use tidemark_tests::{Api, Cluster, Node, Place};
use tokio::time::sleep;

use crate::median::median;
use crate::server::{node_program, resident_mib};
use crate::table::Table;

const AT_ONCE: usize = 32;
/// A small database has two pages.
const SMALL_BYTES: usize = 8192;
const ROUNDS: usize = 3;
const READ_EVERY: Duration = Duration::from_millis(10);
const LOCAL_WAIT: Duration = Duration::from_secs(60);

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Databases at the end.
    #[arg(long, default_value = "50000")]
    databases: usize,
    /// Databases at the first measurement of memory.
    #[arg(long, default_value = "1000")]
    few: usize,
    /// Copies with which memory is measured.
    #[arg(long, default_value = "100")]
    copies: usize,
    /// Megabytes of the database that is fetched from afar. They do not compress.
    #[arg(long, default_value = "10")]
    megabytes: usize,
    /// Milliseconds of the round trip for that.
    #[arg(long, default_value = "89")]
    round_trip_ms: u64,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let Args {
        databases,
        few,
        copies,
        megabytes,
        round_trip_ms,
    } = args;
    anyhow::ensure!(
        copies <= few && few <= databases,
        "expected --copies <= --few <= --databases"
    );
    let place = Place::at("WEUR", Duration::from_millis(round_trip_ms) / 2);
    let mut cluster = Cluster::start(&node_program()?, &[place]).await;
    let Cluster {
        primary,
        replicas,
        links,
        ..
    } = &mut cluster;
    let replica = &mut replicas[0];
    replica.add_arguments(["--copies=asked".to_owned()]);

    let mut table = Table::begin("what | figure");
    let what = format!(
        "from the first read of {megabytes} MB to the first local one, at {round_trip_ms} ms"
    );
    table
        .line(&what, first_local_read(primary, replica, megabytes))
        .await;
    links[0].set_link(Link::default());
    for more in [0..few, few..databases] {
        let what = format!("memory with {copies} copies, beside {} databases", more.end);
        fill(primary, more).await?;
        table.line(&what, memory(replica, copies)).await;
    }
    let what = format!("each of {databases} databases read once, with room for a tenth");
    table
        .line(&what, read_all(replica, databases, copies))
        .await;
    table.end()
}

async fn first_local_read(
    primary: &Node,
    replica: &mut Node,
    megabytes: usize,
) -> anyhow::Result<String> {
    let (api, number) = (primary.api(), usize::MAX);
    api.create(&name(number)).await;
    let rows = format!(
        "WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT {})",
        megabytes * 250
    );
    let sql = format!(
        "{}; CREATE TABLE padding AS {rows} SELECT randomblob(4000) FROM n",
        content(number)
    );
    api.query(&name(number), &sql).ok().await;
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let reader = renew(replica).await;
        let begun = Instant::now();
        reader.until_local(number).await?;
        rounds.push([begun.elapsed().as_secs_f64() * 1e3]);
    }
    Ok(format!(
        "{:.0} ms, of {:.0?}",
        median(&rounds, 0),
        rounds.as_flattened()
    ))
}

async fn memory(replica: &mut Node, copies: usize) -> anyhow::Result<String> {
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let reader = renew(replica).await;
        for number in 0..copies {
            reader.until_local(number).await?;
        }
        rounds.push([resident_mib(replica.pid())?]);
    }
    Ok(format!(
        "{:.1} MiB, of {:.1?}",
        median(&rounds, 0),
        rounds.as_flattened()
    ))
}

/// Reads every database, and then the last `copies` until they have displaced others.
async fn read_all(replica: &mut Node, databases: usize, copies: usize) -> anyhow::Result<String> {
    let budget = databases * SMALL_BYTES / 10;
    replica.add_arguments([
        format!("--copies-disk={budget}"),
        "--idle-wait=2s".to_owned(),
    ]);
    let reader = renew(replica).await;
    let begun = Instant::now();
    each(0..databases, async |number| {
        reader.read(number).await.map(drop)
    })
    .await?;
    let rate = databases as f64 / begun.elapsed().as_secs_f64();
    each(databases - copies..databases, async |number| {
        reader.until_local(number).await
    })
    .await?;
    // The replica measures its files once a second.
    sleep(Duration::from_secs(2)).await;
    let count = async |name| anyhow::Ok(replica.api().metric(name).await?.unwrap_or_default());
    Ok(format!(
        "all answers right, {rate:.0}/s; {} copies fetched, {} removed; {} of {} KiB used",
        count("tidemark_replica_copies_fetched_total").await?,
        count("tidemark_replica_copies_evicted_total").await?,
        bytes_below(&replica.data().join("databases")) >> 10,
        budget >> 10,
    ))
}

/// Starts the replica on an empty directory.
async fn renew(replica: &mut Node) -> Reader {
    replica.kill();
    replica.lose_disk();
    replica.start();
    replica.ready().await;
    Reader {
        http: reqwest::Client::new(),
        url: replica.url(),
    }
}

struct Reader {
    http: reqwest::Client,
    url: String,
}

impl Reader {
    /// Reads and checks a database. Returns whether the replica served the read locally.
    async fn read(&self, number: usize) -> anyhow::Result<bool> {
        let path = Api::path(&format!("{}/query", name(number)));
        let request = self
            .http
            .post(format!("{}{path}", self.url))
            .header("content-type", "application/json")
            .header(tidemark_protocol::headers::BOOKMARK, "first-unconstrained")
            .body(json!({ "sql": "SELECT v FROM t" }).to_string());
        let answer: Value = serde_json::from_slice(&request.send().await?.bytes().await?)?;
        let result = &answer["result"][0];
        anyhow::ensure!(
            result["results"][0]["v"] == name(number),
            "{path}: {answer}"
        );
        Ok(result["meta"]["served_by_primary"] == false)
    }

    async fn until_local(&self, number: usize) -> anyhow::Result<()> {
        let begun = Instant::now();
        while !self.read(number).await? {
            anyhow::ensure!(
                begun.elapsed() < LOCAL_WAIT,
                "{} is not fetched",
                name(number)
            );
            sleep(READ_EVERY).await;
        }
        Ok(())
    }
}

async fn fill(primary: &Node, numbers: Range<usize>) -> anyhow::Result<()> {
    let client = Cluster::client(primary);
    each(numbers.clone(), async |number| {
        Ok(client.create_database(&name(number)).await.map(drop)?)
    })
    .await?;
    each(numbers, async |number| {
        Ok(client
            .database(name(number))
            .exec(content(number))
            .await
            .map(drop)?)
    })
    .await
}

async fn each(
    numbers: Range<usize>,
    work: impl AsyncFn(usize) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    stream::iter(numbers)
        .map(|number| work(number))
        .buffer_unordered(AT_ONCE)
        .try_collect()
        .await
}

fn name(number: usize) -> String {
    format!("db{number}")
}

fn content(number: usize) -> String {
    format!("CREATE TABLE t AS SELECT '{}' AS v", name(number))
}

fn bytes_below(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .map(|entry| bytes_below(&entry.path()))
            .sum(),
        Err(_) => std::fs::metadata(path).map_or(0, |file| file.len()),
    }
}
