//! The same small work on databases of several sizes. One size is on disk at a time, and the kernel's cache is warm.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};
use tidemark_client::{OnMiss, Past, SessionStart};
use tidemark_tests::{Cluster, Node, Place};

use crate::large::{Large, NAME, STEP_WAIT, caught_up, patient_client, quiet, until};
use crate::median::median;
use crate::server::{node_program, read_bytes, resident_mib};
use crate::table::Table;

/// One-row updates between a clean start and the kill.
const RECENT_WRITES: usize = 1000;
/// The longest that an idle database may stay open.
const SLEEP_WAIT: Duration = Duration::from_secs(15);
/// Background work after the initial fill counts as finished after this time without disk writes.
const QUIET: Duration = Duration::from_secs(5);

const LINES: [(&str, Work); 7] = [
    ("a read of the near past", Work::ReadPast),
    ("restoring three rows", Work::Restore),
    ("the undo of restoring them", Work::Undo),
    ("start to first answer, after a stop", Work::Start),
    ("start to first answer, after kill -9", Work::StartAfterKill),
    (
        "a replica that lacks one row, from its launch",
        Work::Replica,
    ),
    ("waking", Work::Wake),
];

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Sizes in megabytes. The others are compared with the first.
    #[arg(long, value_delimiter = ',', default_value = "500,5000")]
    mb: Vec<u64>,
    /// Rounds per line; medians are printed.
    #[arg(long, default_value = "3")]
    rounds: usize,
    /// Only lines whose name contains one of these.
    #[arg(long, value_delimiter = ',', default_value = "")]
    only: Vec<String>,
}

#[derive(Clone, Copy)]
enum Work {
    ReadPast,
    Restore,
    Undo,
    Start,
    StartAfterKill,
    Replica,
    Wake,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let mut table = Table::begin(
        "what | MB | ms | slowest round, ms | MB read by the node | its memory then, MiB | time of the first size",
    );
    let mut first = HashMap::new();
    for mb in args.mb {
        let mut cluster = Cluster::start(&node_program()?, &[Place::near("WEUR")]).await;
        cluster.replicas[0].stop().await;
        let meter = Meter::of(&cluster.primary)?;
        let large = Large::fill(&cluster.primary, mb * 1_000_000).await?;
        let [ms, read, memory] = meter.end(&cluster.primary)?;
        println!("| filling | {mb} | {ms:.0} | | {read:.1} | {memory:.1} | |");
        quiet(std::slice::from_ref(&cluster.primary), QUIET).await?;
        rustix::fs::sync();

        let mut bench = Bench {
            cluster,
            large,
            mark: 0,
        };
        for (name, work) in LINES {
            if !args.only.iter().any(|part| name.contains(part)) {
                continue;
            }
            let measure = async {
                let mut rounds = Vec::new();
                for _ in 0..args.rounds {
                    rounds.push(bench.round(work).await?);
                }
                let [ms, read, memory] = [0, 1, 2].map(|figure| median(&rounds, figure));
                let slowest = rounds.iter().map(|round| round[0]).fold(0.0, f64::max);
                let ratio = ms / *first.entry(name).or_insert(ms);
                Ok(format!(
                    "{ms:.1} | {slowest:.1} | {read:.1} | {memory:.1} | {ratio:.2}"
                ))
            };
            if !table.line(&format!("{name} | {mb}"), measure).await {
                bench.cluster.replicas[0].kill();
                bench.cluster.primary.kill();
                bench.cluster.primary.start();
            }
        }
    }
    table.end()
}

struct Bench {
    cluster: Cluster,
    large: Large,
    /// The value last written to the three marker rows.
    mark: u64,
}

impl Bench {
    async fn round(&mut self, work: Work) -> anyhow::Result<Figures> {
        // Each round has a state of its own, which no cache holds.
        self.next_mark().await?;
        match work {
            Work::ReadPast => {
                let past = self.next_mark().await?;
                let meter = Meter::of(&self.cluster.primary)?;
                let at_past = |sql| self.large.database.prepare(sql).at(past);
                self.large.check(self.mark - 1, at_past).await?;
                meter.end(&self.cluster.primary)
            }
            Work::Restore => {
                let past = self.next_mark().await?;
                Ok(self.restore(past, self.mark - 1).await?.0)
            }
            Work::Undo => {
                let past = self.next_mark().await?;
                let (_, undo) = self.restore(past, self.mark - 1).await?;
                Ok(self.restore(undo, self.mark).await?.0)
            }
            Work::Start => self.restart().await,
            Work::StartAfterKill => {
                // The stop leaves only these writes to replay, at every size.
                self.restart().await?;
                let writes = stream::iter(0..RECENT_WRITES).map(|_| self.large.update());
                writes.buffer_unordered(16).try_collect::<()>().await?;
                self.next_mark().await?;
                self.cluster.primary.kill();
                self.start().await
            }
            Work::Replica => self.replica_lacks_a_row().await,
            Work::Wake => self.wake().await,
        }
    }

    /// Updates the three marker rows. Returns the previous state.
    async fn next_mark(&mut self) -> anyhow::Result<Past> {
        let before = self.large.client.current_bookmark(NAME).await?;
        self.mark += 1;
        self.large
            .database
            .exec(self.large.set_mark(self.mark))
            .await?;
        Ok(Past::Bookmark(before))
    }

    async fn check(&self, mark: u64) -> anyhow::Result<()> {
        self.large
            .check(mark, |sql| self.large.database.prepare(sql))
            .await
    }

    /// Restores `to`, and checks that its marker rows have `mark`. Also returns the state before the restore.
    async fn restore(&self, to: Past, mark: u64) -> anyhow::Result<(Figures, Past)> {
        let meter = Meter::of(&self.cluster.primary)?;
        let restored = self.large.client.restore_database(NAME, to).await?;
        self.check(mark).await?;
        Ok((
            meter.end(&self.cluster.primary)?,
            Past::Bookmark(restored.previous_bookmark),
        ))
    }

    async fn restart(&mut self) -> anyhow::Result<Figures> {
        self.cluster.primary.stop().await;
        self.start().await
    }

    async fn start(&mut self) -> anyhow::Result<Figures> {
        let meter = Meter::start(&mut self.cluster.primary).await?;
        self.check(self.mark).await?;
        meter.end(&self.cluster.primary)
    }

    async fn replica_lacks_a_row(&mut self) -> anyhow::Result<Figures> {
        self.run_replica().await?;
        self.large.update().await?;
        // This empties the leader's feed.
        self.restart().await?;
        let figures = self.run_replica().await?;
        let images = self
            .cluster
            .primary
            .api()
            .metric("tidemark_primary_images_total")
            .await?;
        anyhow::ensure!(images > Some(0.0), "the row was still in the leader's feed");
        Ok(figures)
    }

    /// Runs the replica until it answers from the newest state.
    async fn run_replica(&mut self) -> anyhow::Result<Figures> {
        let replica = &mut self.cluster.replicas[0];
        let client = patient_client(replica)?;
        let newest = self.large.client.current_bookmark(NAME).await?;
        let session = client
            .database(NAME)
            .session(SessionStart::Bookmark(newest.to_string()));
        let meter = Meter::start(replica).await?;
        caught_up(&self.large.client, &client, NAME).await?;
        self.large
            .check(self.mark, |sql| session.prepare(sql).on_miss(OnMiss::Error))
            .await?;
        let figures = meter.end(replica);
        replica.stop().await;
        figures
    }

    /// Measures reopening an idle database. It must run last, because it leaves the node with a short idle timeout.
    async fn wake(&mut self) -> anyhow::Result<Figures> {
        let variables = &mut self.cluster.primary.variables;
        if variables.is_empty() {
            variables.push(("TIDEMARK_IDLE_WAIT".to_owned(), "2s".to_owned()));
            self.restart().await?;
        }
        let wal = self.large.file.with_extension("db-wal").canonicalize()?;
        let is_asleep = async || {
            let files = std::fs::read_dir(format!("/proc/{}/fd", self.cluster.primary.pid()))?;
            let mut files = files.filter_map(|file| file.ok()?.path().read_link().ok());
            Ok(files.all(|file| file != wal))
        };
        until("the database sleeps", SLEEP_WAIT, is_asleep).await?;
        let meter = Meter::of(&self.cluster.primary)?;
        self.check(self.mark).await?;
        meter.end(&self.cluster.primary)
    }
}

/// Milliseconds, megabytes read, and MiB of memory.
type Figures = [f64; 3];

/// Measures one node from a moment on.
struct Meter {
    begun: Instant,
    read: f64,
}

impl Meter {
    fn of(node: &Node) -> anyhow::Result<Self> {
        Ok(Self {
            read: read_bytes(node.pid())?,
            begun: Instant::now(),
        })
    }

    /// Starts the node's process, and waits until it listens.
    async fn start(node: &mut Node) -> anyhow::Result<Self> {
        let (http, url) = (reqwest::Client::new(), format!("{}/health", node.url()));
        let begun = Instant::now();
        node.start();
        until("a node listens", STEP_WAIT, async || {
            if let Some(status) = node.ended() {
                anyhow::bail!(
                    "{} ended with {status}: {}",
                    node.name(),
                    node.log().lines().last().unwrap_or("")
                );
            }
            let answer = http.get(&url).timeout(STEP_WAIT).send().await;
            Ok(answer.is_ok_and(|answer| answer.status().is_success()))
        })
        .await?;
        Ok(Self { begun, read: 0.0 })
    }

    fn end(self, node: &Node) -> anyhow::Result<Figures> {
        let ms = self.begun.elapsed().as_secs_f64() * 1e3;
        Ok([
            ms,
            (read_bytes(node.pid())? - self.read) / 1e6,
            resident_mib(node.pid())?,
        ])
    }
}
