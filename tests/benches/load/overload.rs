//! Puts one load after another on three voters with their real lease, and checks the cell after each.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use clap::builder::PossibleValuesParser;
use fastrand::Rng;
use futures_util::future::{join, join_all};
use tidemark_tests::{Api, Bound, Cell, Confined, Layout, Node, Seed, SmallDisks, wait};
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::At::{All, Followers, Leader};
use crate::crowd::Kind::{Libsql, Linearizable, Live, Local, Read, Reconnect, Write};
use crate::crowd::{self, DATABASE, Kind, ROWS, Tally};
use crate::heavy::{NOISY, Noise, TABLES};

const MEMORY_KIB: u64 = 512 << 10;
const DISK_MIB: u32 = 1500;
/// These leave room on the disks, because a leader whose disk is full hands its office over.
const FLAGS: [&str; 2] = ["--database-size=96MiB", "--checkpoint-every=128MiB"];
const PATIENCE: Duration = Duration::from_secs(120);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// The voters that a crowd connects to.
#[derive(Clone, Copy)]
enum At {
    Leader,
    Followers,
    All,
}

/// A name, the crowds with their sizes, and the number of clients that run heavy loads. At most one crowd writes.
type Load = (&'static str, &'static [(Kind, usize, At)], usize);

#[rustfmt::skip]
const LOADS: [Load; 12] = [
    ("readers", &[(Read, 4000, Leader)], 0),
    ("writers", &[(Write, 4000, Leader)], 0),
    ("linearizable", &[(Linearizable, 4000, All), (Write, 64, Leader)], 0),
    ("reconnecting", &[(Reconnect, 4000, Leader), (Write, 64, Leader)], 0),
    ("live", &[(Live, 4000, Leader), (Write, 1000, Leader)], 0),
    ("libsql", &[(Libsql, 4000, Leader)], 0),
    ("mixed", &[(Read, 4000, Leader), (Write, 4000, Leader), (Live, 2000, Leader), (Libsql, 2000, Leader)], 0),
    ("followers-local", &[(Local, 4000, Followers), (Live, 4000, Followers), (Write, 64, Leader)], 0),
    ("followers-mixed", &[(Read, 4000, Followers), (Write, 4000, Followers), (Libsql, 2000, Followers)], 0),
    ("everywhere", &[(Read, 4000, Leader), (Write, 4000, Leader), (Linearizable, 4000, Followers)], 0),
    ("heavy", &[], 6),
    ("heavy-mixed", &[(Read, 4000, All), (Write, 4000, All), (Live, 2000, All), (Libsql, 2000, All)], 3),
];

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Repeats the loads for this long. Each runs at least once.
    #[arg(long, default_value = "0")]
    minutes: u64,
    /// The duration of each load.
    #[arg(long, default_value = "12")]
    seconds: u64,
    /// How long the voters keep past states. They remove older ones only every ten minutes, so a fast machine may need `0s`.
    #[arg(long, default_value = "30s")]
    history: String,
    /// Runs only these loads.
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(LOADS.map(|load| load.0)))]
    only: Vec<String>,
}

pub(crate) async fn run(program: &str, args: &Args) -> anyhow::Result<()> {
    let confined = Confined::new(program, Bound::Memory(MEMORY_KIB << 10))
        .context("bound the memory of a process")?;
    let disks = SmallDisks::on_disk(&confined.program(), DISK_MIB).context("make small disks")?;
    let layout = Layout {
        voters: 3,
        replicas: 0,
        relays: false,
    };
    let flags = [FLAGS, ["--history", args.history.as_str()]].concat();
    let cell = Cell::with_flags(&disks.program(), layout, &flags).await;
    // The disks must be unmounted before the cell removes its directories.
    let _disks = disks;
    let outcome = rotate(&cell, args).await;
    if outcome.is_err() {
        let logs = tempfile::Builder::new()
            .prefix("tidemark-logs-")
            .tempdir()?
            .keep();
        for (at, voter) in cell.voters.iter().enumerate() {
            std::fs::write(logs.join(format!("voter-{}", at + 1)), voter.log())?;
        }
        println!("The voters' logs are in {}.", logs.display());
    }
    outcome
}

async fn rotate(cell: &Cell, args: &Args) -> anyhow::Result<()> {
    let api = cell.voters[cell.leader().await].api().undescribed();
    crowd::create_database(&api).await;
    for name in NOISY {
        api.create(name).await;
        api.query(name, TABLES).ok().await;
    }
    let mut overload = Overload {
        cell,
        api,
        noise: Arc::new(Noise::new(cell.nodes())),
        random: Seed::of("overload").stream(0),
        start: Instant::now(),
        term: highest_term(cell).await,
        values_min: vec![0; ROWS],
    };
    let mut loads = LOADS.to_vec();
    loads.retain(|load| args.only.is_empty() || args.only.iter().any(|name| name == load.0));
    let (mut count, mut failed) = (0, 0);
    while count < loads.len() || overload.start.elapsed().as_secs() < 60 * args.minutes {
        let end = Instant::now() + Duration::from_secs(args.seconds);
        let load = loads[count % loads.len()];
        let faults = overload.apply(load, end).await.context(load.0)?;
        if !faults.is_empty() {
            println!("  FAILED: {}", faults.join("; "));
            failed += 1;
        }
        count += 1;
    }
    ensure!(failed == 0, "{failed} of {count} loads failed");
    println!("All {count} loads passed.");
    Ok(())
}

struct Overload<'c> {
    cell: &'c Cell,
    api: Api,
    noise: Arc<Noise>,
    random: Rng,
    start: Instant,
    /// The term after the last load.
    term: u64,
    /// The value that was last read from each row, plus the writes to it that were acknowledged since.
    values_min: Vec<u64>,
}

impl Overload<'_> {
    /// Runs a load until `end`, and prints its line. Returns the faults that it has found.
    async fn apply(&mut self, load: Load, end: Instant) -> anyhow::Result<Vec<String>> {
        let (name, cell) = (load.0, self.cell);
        let leader = cell.leader().await;
        let mut anonymous = [0_u64; 3];
        let mut clients = Box::pin(self.run_clients(load, leader, end));
        let parts = loop {
            for (peak, voter) in anonymous.iter_mut().zip(&cell.voters) {
                *peak = memory_kib(voter, "RssAnon:")?.max(*peak);
            }
            if let Ok(parts) = timeout(SAMPLE_INTERVAL, &mut clients).await {
                break parts;
            }
        };
        drop(clients);

        let mut faults = self.lost_writes().await;
        let term = highest_term(cell).await;
        if std::mem::replace(&mut self.term, term) != term {
            faults.push("there was an election".to_owned());
        }
        let mut peaks = [0_u64; 3];
        for (peak, voter) in peaks.iter_mut().zip(&cell.voters) {
            *peak = memory_kib(voter, "VmHWM:")?;
            // This resets the peak, so that each load has its own.
            std::fs::write(format!("/proc/{}/clear_refs", voter.pid()), "5")?;
            if *peak > MEMORY_KIB * 9 / 10 {
                faults.push(format!(
                    "{} took over nine tenths of its memory",
                    voter.name()
                ));
            }
        }
        let mut answers = Vec::new();
        for (part, tally) in &parts {
            answers.push(format!("{part} {}", tally.served));
            if tally.served == 0 {
                faults.push(format!("{part} had no success"));
            }
        }
        let sum = Tally::sum(parts.iter().map(|(_, tally)| tally));
        println!(
            "{:>4} s {name}: {} answers ({}), {} refusals, {} errors; term {term}, leader {}; peak MiB {:?}, anonymous {:?}",
            self.start.elapsed().as_secs(),
            sum.served,
            answers.join(", "),
            sum.refused,
            sum.failed,
            leader + 1,
            peaks.map(|kib| kib >> 10),
            anonymous.map(|kib| kib >> 10),
        );
        if let Some(reason) = sum.failure {
            println!("  one of the errors: {reason:.300}");
        }
        Ok(faults)
    }

    /// Returns the name and the tally of each crowd, and of the heavy loads.
    async fn run_clients(
        &mut self,
        load: Load,
        leader: usize,
        end: Instant,
    ) -> Vec<(String, Tally)> {
        let (_, crowds, heavy_count) = load;
        let mut heavy = JoinSet::new();
        for _ in 0..heavy_count {
            let (noise, mut random) = (Arc::clone(&self.noise), self.random.fork());
            heavy.spawn(async move {
                while Instant::now() < end {
                    noise.any_load(&mut random).await;
                }
            });
        }
        let mut nodes: Vec<SocketAddr> = self.cell.nodes().map(Node::address).collect();
        nodes.swap(0, leader);
        let mut running = Vec::new();
        for &(kind, count, at) in crowds {
            let asked = match at {
                Leader => &nodes[..1],
                Followers => &nodes[1..],
                All => &nodes[..],
            };
            running.push(crowd::run(kind, count, asked, end));
        }
        let (tallies, _) = join(join_all(running), heavy.join_all()).await;

        let mut parts = Vec::new();
        for (&(kind, ..), tallies) in crowds.iter().zip(tallies) {
            if kind == Write {
                for (min, tally) in self.values_min.iter_mut().zip(&tallies) {
                    *min += tally.served as u64;
                }
            }
            parts.push((format!("{kind:?}"), Tally::sum(&tallies)));
        }
        if heavy_count > 0 {
            let mut tally = Tally::default();
            for ((_, outcome), count) in self.noise.take_counts() {
                match outcome {
                    "served" => tally.served += count,
                    "wrong" => tally.failed += count,
                    _ => tally.refused += count,
                }
            }
            parts.push(("Heavy".to_owned(), tally));
        }
        parts
    }

    /// Returns a fault for each database that lacks an acknowledged write.
    async fn lost_writes(&mut self) -> Vec<String> {
        let mut faults = Vec::new();
        let sql =
            "SELECT json_group_array(value) AS list FROM (SELECT value FROM item ORDER BY id)";
        let values = self.read_list(DATABASE, sql).await;
        if values.len() != ROWS
            || values
                .iter()
                .zip(&self.values_min)
                .any(|(value, min)| value < min)
        {
            faults.push(format!("{DATABASE} has lost a write"));
        }
        self.values_min = values;
        for name in NOISY {
            let marks = self
                .read_list(name, "SELECT json_group_array(n) AS list FROM marks")
                .await;
            if !BTreeSet::from_iter(marks).is_superset(&self.noise.acknowledged(name)) {
                faults.push(format!("{name} has lost a write"));
            }
        }
        faults
    }

    /// Reads a JSON array of numbers from the leader, which may still refuse requests just after a load.
    async fn read_list(&self, database: &str, sql: &str) -> Vec<u64> {
        let reply = wait::until("a read succeeds after the load", PATIENCE, async || {
            let reply = self.api.query(database, sql).send().await.ok()?;
            (reply.status == 200).then_some(reply)
        })
        .await;
        let list = reply.rows()[0]["list"].as_str().expect("a text");
        serde_json::from_str(list).expect("an array of numbers")
    }
}

async fn highest_term(cell: &Cell) -> u64 {
    let mut term = 0;
    for voter in &cell.voters {
        let api = voter.api().undescribed();
        let status = wait::soon("a voter reports its term", async || api.status().await.ok()).await;
        term = status.term.0.max(term);
    }
    term
}

/// Returns a size from the kernel's status of a voter's process.
fn memory_kib(voter: &Node, field: &str) -> anyhow::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", voter.pid()))?;
    let size = status
        .lines()
        .find_map(|line| line.strip_prefix(field)?.split_whitespace().next());
    Ok(size
        .with_context(|| format!("{} has ended", voter.name()))?
        .parse()?)
}
