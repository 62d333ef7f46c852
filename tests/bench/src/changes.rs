//! Change streams, live queries and GET reads, each compared with its target. Every part starts its own nodes.

mod live;
mod stream;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use clap::ValueEnum;
use tidemark_tests::{Cluster, Node, QueryTokens};

use self::live::Index;
pub(crate) use self::live::Subscribers;
use crate::cell::fill;
use crate::http::figures_of;
use crate::load::{self, Request};
use crate::median::median;
use crate::server::{Empty, cpu_seconds, node_program, resident_mib};
use crate::table::Table;

/// Writes are posted here.
const WRITE_PATH: &str = "/client/v4/accounts/bench/d1/database/bench/query";
/// Connections of a closed-loop load.
const CONNECTIONS: u64 = 64;
/// Connections that write at a fixed rate.
const WRITERS: u32 = 8;
/// The longest wait for a message that must come.
const MESSAGE_WAIT: Duration = Duration::from_secs(30);

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The parts to run [default: all].
    #[arg(long, value_delimiter = ',')]
    only: Vec<Part>,
    /// A build of `tidemark` that has no streams. Writes without a listener are compared with its writes.
    #[arg(long, value_name = "PROGRAM")]
    other: Option<String>,
    /// Seconds per round.
    #[arg(long, default_value = "1")]
    seconds: f64,
    /// Rounds per line; medians are printed.
    #[arg(long, default_value = "9")]
    rounds: u32,
    /// Rows of the table.
    #[arg(long, default_value = "200000")]
    rows: u64,
    /// Size of the database on which a stream resumes.
    #[arg(long, default_value = "1024")]
    mib: u64,
    /// Idle subscribers, subscribers of one query, and different point queries. `ulimit -n` must be half as much again.
    #[arg(long, default_value = "10000")]
    subscribers: u64,
    /// Different joins.
    #[arg(long, default_value = "2000")]
    joins: u64,
    /// How long subscribers idle. Each gets a heartbeat every 15 s.
    #[arg(long, default_value = "15")]
    idle_seconds: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    Writes,
    Snapshot,
    Latency,
    Resume,
    Stalled,
    IdleStreams,
    IdleSockets,
    FanOut,
    Points,
    Joins,
    NotModified,
}

impl Args {
    fn round(&self) -> Duration {
        Duration::from_secs_f64(self.seconds)
    }
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let mut table = Table::begin("what | aim | measured");
    let Args {
        subscribers,
        joins,
        rows,
        mib,
        ..
    } = args;
    for part in Part::value_variants() {
        if !args.only.is_empty() && !args.only.contains(part) {
            continue;
        }
        rustix::fs::sync();
        match part {
            Part::Writes => {
                let name = "writes without a listener; with one consumer | 0.99; 0.85 of the rate";
                table.line(name, stream::writes(&args)).await
            }
            Part::Snapshot => {
                let name =
                    format!("a snapshot of {rows} rows; a transaction of as many | 500,000 rows/s");
                table.line(&name, stream::snapshot(&args)).await
            }
            Part::Latency => {
                let name = "from a write's answer to its event | p50 1 ms, p99 10 ms";
                table.line(name, stream::latency(&args)).await
            }
            Part::Resume => {
                let name = format!("resuming at a node without a decoder, {mib} MiB | 2 s");
                table.line(&name, stream::resume(&args)).await
            }
            Part::Stalled => {
                let name = "100 consumers that read nothing, 1,000 writes/s | p99, memory and WAL stay bounded";
                table.line(name, stream::stalled(&args)).await
            }
            Part::IdleStreams => {
                let name =
                    format!("{subscribers} idle streams of changes | 16 KiB each, 1 % of a core");
                table.line(&name, idle(&args, stream::consumers)).await
            }
            Part::IdleSockets => {
                let name = format!(
                    "{subscribers} idle sockets with a live query | 16 KiB each, 1 % of a core"
                );
                table.line(&name, idle(&args, live::of_one_query)).await
            }
            Part::FanOut => {
                let name =
                    format!("one query, {subscribers} subscribers | one run; all told in 200 ms");
                table.line(&name, live::fan_out(&args)).await
            }
            Part::Points => {
                let name = format!("{subscribers} point queries, 1,000 writes/s | 10 % of a core");
                table.line(&name, live::points(&args)).await
            }
            Part::Joins => {
                let name = format!("{joins} joins, 100 writes/s | p99 100 ms");
                table.line(&name, live::joins(&args, Index::Grown)).await;
                let name = "the same just after CREATE INDEX | p99 100 ms";
                table.line(name, live::joins(&args, Index::New)).await
            }
            Part::NotModified => {
                let name = "304 for a scan | 1.3 times an empty handler";
                table.line(name, not_modified(&args)).await
            }
        };
    }
    table.end()
}

/// Starts a node whose database `bench` has the table `item`.
async fn filled(program: &str, rows: u64) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(program, &[]).await;
    fill(&cluster.primary, rows).await?;
    Ok(cluster)
}

/// Formats the median, the 99th percentile and the count of `times`.
fn percentiles(mut times: Vec<Duration>) -> anyhow::Result<String> {
    anyhow::ensure!(!times.is_empty(), "no change arrived");
    times.sort_unstable();
    let [p50, p99] = [50, 99].map(|percent| times[times.len() * percent / 100].as_secs_f64() * 1e3);
    Ok(format!(
        "p50 {p50:.2} ms, p99 {p99:.2} ms, of {}",
        times.len()
    ))
}

/// Measures what a node spends on the subscribers that `open` makes. The table is small, so that no freed memory hides theirs.
async fn idle<T>(
    args: &Args,
    open: impl AsyncFnOnce(&Node, u64) -> anyhow::Result<T>,
) -> anyhow::Result<String> {
    let cluster = filled(&node_program()?, 100).await?;
    let (node, pid) = (&cluster.primary, cluster.primary.pid());
    let mib = resident_mib(pid)?;
    let _subscribers = open(node, args.subscribers).await?;
    let (begun, cpu) = (Instant::now(), cpu_seconds(pid)?);
    tokio::time::sleep(Duration::from_secs(args.idle_seconds)).await;
    let percent = (cpu_seconds(pid)? - cpu) / begun.elapsed().as_secs_f64() * 100.0;
    let kib = (resident_mib(pid)? - mib) * 1024.0 / args.subscribers as f64;
    let open = node.api().metric("tidemark_http_sockets").await?;
    anyhow::ensure!(
        open == Some(args.subscribers as f64),
        "{open:?} subscribers are left"
    );
    Ok(format!("{kib:.1} KiB each, {percent:.2} % of a core"))
}

async fn not_modified(args: &Args) -> anyhow::Result<String> {
    let (cluster, empty) = (
        filled(&node_program()?, args.rows).await?,
        Empty::start(b"")?,
    );
    let (node, api) = (&cluster.primary, cluster.primary.api());
    let path = QueryTokens::path(
        "bench",
        &[
            ("sql", "SELECT sum(value) FROM item WHERE id > ?"),
            ("params", "[7]"),
        ],
    );
    let first = api.get(&path).await?;
    let etag = first.header("etag").with_context(|| first.text.clone())?;
    let again = api
        .send(reqwest::Method::GET, &path, &[("if-none-match", etag)], "")
        .await?;
    anyhow::ensure!(
        again.status == 304,
        "status {}: {}",
        again.status,
        again.text
    );
    let bytes = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nif-none-match: {etag}\r\n\r\n")
        .into_bytes();
    let request: Request = Arc::new(move |_| bytes.clone());
    let round = async |address: SocketAddr, pid| {
        let cpu = cpu_seconds(pid)?;
        let round = load::run(address, CONNECTIONS, args.round(), request.clone()).await?;
        anyhow::Ok(figures_of(&round, cpu_seconds(pid)? - cpu))
    };
    let mut rounds = Vec::new();
    for _ in 0..args.rounds {
        let [empty_rate, .., empty_cpu] = round(empty.address, empty.pid()).await?;
        let [rate, .., cpu] = round(node.address(), node.pid()).await?;
        rounds.push([cpu / empty_cpu, cpu, rate / empty_rate, rate]);
    }
    let [times, cpu, share, rate] = [0, 1, 2, 3].map(|figure| median(&rounds, figure));
    Ok(format!(
        "{times:.2} times its CPU ({cpu:.1} us), {share:.2} of its rate ({rate:.0}/s)"
    ))
}
