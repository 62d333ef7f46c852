//! A quiet tenant's reads and writes beside one noisy tenant, on one voter.
//!
//! The quiet tenant sends at a fixed rate, from a thread of its own. The noisy one does all that it can.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use futures_util::future::try_join_all;
use serde_json::json;
use tempfile::TempDir;
use tidemark_tests::{Api, Cluster, Node};

use crate::bulk;
use crate::changes::Subscribers;
use crate::load::{self, Request, post};
use crate::median::median;
use crate::rate;
use crate::server::node_program;
use crate::table::Table;

const READS_PER_SECOND: u32 = 200;
const WRITES_PER_SECOND: u32 = 100;
const ROWS: u64 = 2000;
/// The time for the noisy tenant to reach its full load.
const WARM_UP: Duration = Duration::from_millis(500);
/// The noisy tenant's database. [`Subscribers`] requires this name.
const NOISY: &str = "bench";
const NUMBERS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ?)";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Seconds per round.
    #[arg(long, default_value = "4")]
    seconds: f64,
    /// Rounds per line; medians are printed.
    #[arg(long, default_value = "3")]
    rounds: usize,
    /// Only loads whose name contains this.
    #[arg(long, default_value = "")]
    only: String,
    /// Another build of `tidemark`, such as the last release, on which the noisy tenant also works alone.
    #[arg(long, value_name = "PROGRAM")]
    other: Option<String>,
}

#[derive(Clone, Copy)]
enum Noise {
    Reports,
    Writes,
    Import,
    Answers,
    VectorIndex,
    LiveQueries,
}

const NOISES: [(&str, Noise); 6] = [
    ("100 slow reports", Noise::Reports),
    ("updates on 256 connections", Noise::Writes),
    ("imports of 50 MB", Noise::Import),
    ("8 answers of 10 MB", Noise::Answers),
    ("a vector index build", Noise::VectorIndex),
    ("2,000 live queries, all hit", Noise::LiveQueries),
];

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let mut table = Table::begin(
        "beside | calm, us: read p50, p99; write p50, p99 | read: p50 in calm ones | p99 | write: p50 | p99 | noisy alone, in the other's rate",
    );
    for (name, noise) in NOISES.into_iter().filter(|it| it.0.contains(&args.only)) {
        table.line(name, measure(&args, noise)).await;
    }
    table.end()
}

async fn measure(args: &Args, noise: Noise) -> anyhow::Result<String> {
    let duration = Duration::from_secs_f64(args.seconds);
    let own = filled(&node_program()?).await?;
    let other = match &args.other {
        Some(program) => Some(filled(program).await?),
        None => None,
    };
    let (address, mut rounds) = (own.primary.address(), Vec::new());
    for _ in 0..args.rounds {
        let calm = be_quiet(address, duration).await?;
        let noisy = noise.prepare(&own.primary).await?;
        let beside = async {
            tokio::time::sleep(WARM_UP).await;
            be_quiet(address, duration).await
        };
        let (beside, _) = tokio::try_join!(beside, noisy.work(WARM_UP + duration))?;
        let mut share = f64::NAN;
        if let Some(other) = &other {
            let alone = async |node| noise.prepare(node).await?.work(duration).await;
            share = alone(&own.primary).await? / alone(&other.primary).await?;
        }
        let figure = |at: usize| match at {
            0..4 => calm[at],
            4..8 => beside[at - 4] / calm[at - 4],
            _ => share,
        };
        rounds.push(std::array::from_fn::<_, 9, _>(figure));
    }
    let [a, b, c, d, e, f, g, h, share] = std::array::from_fn(|at| median(&rounds, at));
    Ok(format!(
        "{a:.0}, {b:.0}; {c:.0}, {d:.0} | {e:.1} | {f:.1} | {g:.1} | {h:.1} | {share:.2}"
    ))
}

async fn filled(program: &str) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(program, &[]).await;
    for name in ["quiet", NOISY] {
        cluster.primary.api().undescribed().create(name).await;
        let ask = async |sql: &str, params| ask(&cluster.primary, name, sql, params).await;
        ask(
            "CREATE TABLE item (id INTEGER PRIMARY KEY, value INTEGER)",
            &[],
        )
        .await?;
        ask(
            &format!("{NUMBERS} INSERT INTO item SELECT i, 0 FROM n"),
            &[ROWS],
        )
        .await?;
    }
    Ok(cluster)
}

/// Returns the median and the p99 of reads, and those of writes, in microseconds.
async fn be_quiet(address: SocketAddr, duration: Duration) -> anyhow::Result<[f64; 4]> {
    let send =
        move |sql, per_second| rate::run(address, 8, per_second, duration, by_row("quiet", sql));
    let both = async move {
        tokio::try_join!(
            send("SELECT value FROM item WHERE id = ?", READS_PER_SECOND),
            send(UPDATE, WRITES_PER_SECOND)
        )
    };
    let on_own_thread = move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(both)
    };
    let (reads, writes) = tokio::task::spawn_blocking(on_own_thread).await??;
    let figures = [
        (&reads, 0.5),
        (&reads, 0.99),
        (&writes, 0.5),
        (&writes, 0.99),
    ];
    Ok(figures.map(|(round, at)| round.micros.value_at_quantile(at) as f64))
}

const UPDATE: &str = "UPDATE item SET value = value + 1 WHERE id = ?";

fn by_row(database: &str, sql: &'static str) -> Request {
    let path = Api::path(&format!("{database}/query"));
    Arc::new(move |number| {
        let body = json!({ "sql": sql, "params": [1 + number % ROWS] });
        post(&path, "", &body.to_string())
    })
}

/// Runs a statement, and throws its answer away as it comes.
async fn ask(node: &Node, database: &str, sql: &str, params: &[u64]) -> anyhow::Result<()> {
    let url = node.url() + &Api::path(&format!("{database}/raw"));
    let request = reqwest::Client::new()
        .post(url)
        .header("tidemark-deadline", "120s");
    let body = json!({ "sql": sql, "params": params }).to_string();
    let mut answer = request.body(body).send().await?;
    ensure!(answer.status().is_success(), "{}", answer.text().await?);
    while answer.chunk().await?.is_some() {}
    Ok(())
}

/// A noisy tenant that is ready to begin.
struct Noisy<'a> {
    noise: Noise,
    node: &'a Node,
    folder: TempDir,
    subscribers: Option<Subscribers>,
}

impl Noise {
    async fn prepare(self, node: &Node) -> anyhow::Result<Noisy<'_>> {
        let (folder, mut subscribers) = (tempfile::tempdir()?, None);
        match self {
            Self::Import => bulk::write_file(folder.path())?,
            Self::VectorIndex => {
                let vector = vec!["abs(random() % 1000)"; 32].join(" || ',' || ");
                let create = "CREATE TABLE IF NOT EXISTS chunk (id INTEGER PRIMARY KEY, embedding F32_BLOB(32))";
                ask(node, NOISY, create, &[]).await?;
                let fill = format!(
                    "{NUMBERS} REPLACE INTO chunk SELECT i, vector32('[' || {vector} || ']') FROM n"
                );
                ask(node, NOISY, &fill, &[ROWS]).await?;
            }
            Self::LiveQueries => {
                let (sql, keys) = (
                    "SELECT value FROM item WHERE id = ?",
                    Vec::from_iter(1..=ROWS),
                );
                subscribers = Some(Subscribers::open(node, sql, &keys, 10).await?);
            }
            Self::Reports | Self::Writes | Self::Answers => {}
        }
        Ok(Noisy {
            noise: self,
            node,
            folder,
            subscribers,
        })
    }
}

impl Noisy<'_> {
    /// Runs the load for at least `duration`. Returns operations per second.
    async fn work(mut self, duration: Duration) -> anyhow::Result<f64> {
        let (node, began) = (self.node, Instant::now());
        let sql = async |sql: &str, params: &[u64]| ask(node, NOISY, sql, params).await;
        let repeat = async |clients: usize, text: &str, parameter: u64| {
            let client = async |_| {
                let mut count = 0;
                while began.elapsed() < duration {
                    sql(&format!("{NUMBERS} {text}"), &[parameter]).await?;
                    count += 1;
                }
                anyhow::Ok(count)
            };
            anyhow::Ok(
                try_join_all((0..clients).map(client))
                    .await?
                    .into_iter()
                    .sum::<u64>(),
            )
        };
        let mut count = 0;
        while began.elapsed() < duration {
            count += match self.noise {
                Noise::Reports => repeat(100, "SELECT count(*) FROM n", 500_000).await?,
                Noise::Answers => repeat(8, "SELECT i, hex(zeroblob(500)) FROM n", 10_000).await?,
                Noise::Writes => {
                    load::run(node.address(), 256, duration, by_row(NOISY, UPDATE))
                        .await?
                        .requests
                }
                Noise::Import => {
                    bulk::import(node, self.folder.path(), NOISY).await?;
                    1
                }
                Noise::VectorIndex => {
                    sql(
                        "CREATE INDEX near ON chunk (libsql_vector_idx(embedding))",
                        &[],
                    )
                    .await?;
                    sql("DROP INDEX near", &[]).await?;
                    1
                }
                Noise::LiveQueries => {
                    sql("UPDATE item SET value = value + 1", &[]).await?;
                    self.subscribers
                        .as_mut()
                        .context("no subscribers")?
                        .take(ROWS)
                        .await?;
                    1
                }
            };
        }
        Ok(count as f64 / began.elapsed().as_secs_f64())
    }
}
