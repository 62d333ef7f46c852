//! The transaction of `pgbench` that is like TPC-B, as one request, beside PostgreSQL with as many copies.
//!
//! PostgreSQL gets its statements prepared and in one pipeline, over TCP. With standbys, a majority must flush each transaction.
//! The rounds of the two take turns. Each of PostgreSQL's ends with a checkpoint, or its writes would go on during ours. That
//! checkpoint counts for the bytes and not for the rate. The device's counter includes the file system's journal and all copies.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use serde_json::json;
use tidemark_tests::{Cell, Layout};

use crate::http::figures_of;
use crate::load::{self, Request, post};
use crate::median::median;
use crate::postgres::{Postgres, Transport};
use crate::server::{cpu_seconds, device_bytes, node_program};
use crate::table::Table;

const NAME: &str = "bank";
const ACCOUNTS_PER_BRANCH: u64 = 100_000;
const TELLERS_PER_BRANCH: u64 = 10;
/// Without `wal_keep_size`, a checkpoint can remove the WAL that a standby still needs.
const SETTINGS: &[&str] = &["shared_buffers=256MB", "wal_keep_size=1GB"];
/// Each statement, and the variables that are its parameters. They are `:name` for PostgreSQL and `?` for us.
const STATEMENTS: [(&str, &[&str]); 5] = [
    (
        "UPDATE pgbench_accounts SET abalance = abalance + ? WHERE aid = ?",
        &["delta", "aid"],
    ),
    (
        "SELECT abalance FROM pgbench_accounts WHERE aid = ?",
        &["aid"],
    ),
    (
        "UPDATE pgbench_tellers SET tbalance = tbalance + ? WHERE tid = ?",
        &["delta", "tid"],
    ),
    (
        "UPDATE pgbench_branches SET bbalance = bbalance + ? WHERE bid = ?",
        &["delta", "bid"],
    ),
    (
        "INSERT INTO pgbench_history (tid, bid, aid, delta, mtime) VALUES (?, ?, ?, ?, CURRENT_TIMESTAMP)",
        &["tid", "bid", "aid", "delta"],
    ),
];

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Voters, and servers of PostgreSQL.
    #[arg(long, value_delimiter = ',', default_value = "1,3")]
    voters: Vec<usize>,
    /// Connections, one line each.
    #[arg(long, value_delimiter = ',', default_value = "16,64")]
    connections: Vec<u64>,
    /// Branches, each with 100,000 accounts.
    #[arg(long, default_value = "30")]
    scale: u64,
    /// Seconds per round.
    #[arg(long, default_value = "12")]
    seconds: u64,
    /// Rounds per line.
    #[arg(long, default_value = "3")]
    rounds: usize,
    /// Leave PostgreSQL out.
    #[arg(long)]
    alone: bool,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let mut table = Table::begin(
        "voters | connections | a second | PostgreSQL | ratio | p99 ms | PostgreSQL | disk, KB each | PostgreSQL | \
         the leader's CPU, us each | rounds with a checkpoint",
    );
    for &voters in &args.voters {
        let layout = Layout {
            voters,
            replicas: 0,
            relays: false,
        };
        let cell = Cell::of(&node_program()?, layout).await;
        fill(&cell, args.scale).await?;
        let postgres = match args.alone {
            true => Vec::new(),
            false => start_postgres(voters, args.scale)?,
        };
        for &connections in &args.connections {
            let measure = compare(&cell, &postgres, connections, &args);
            table
                .line(&format!("{voters} | {connections}"), measure)
                .await;
        }
    }
    table.end()
}

/// Makes the tables as `pgbench` does.
async fn fill(cell: &Cell, scale: u64) -> anyhow::Result<()> {
    let client = cell.client(cell.leader().await);
    client.create_database(NAME).await?;
    let database = client.database(NAME);
    database
        .exec(
            "CREATE TABLE pgbench_branches (bid INTEGER PRIMARY KEY, bbalance INTEGER, filler TEXT); \
             CREATE TABLE pgbench_tellers (tid INTEGER PRIMARY KEY, bid INTEGER, tbalance INTEGER, filler TEXT); \
             CREATE TABLE pgbench_accounts (aid INTEGER PRIMARY KEY, bid INTEGER, abalance INTEGER, filler TEXT); \
             CREATE TABLE pgbench_history (tid INTEGER, bid INTEGER, aid INTEGER, delta INTEGER, mtime TEXT, filler TEXT)",
        )
        .await?;
    for branch in 1..=scale {
        let numbers = |each: u64| {
            let (first, last) = ((branch - 1) * each + 1, branch * each);
            format!(
                "WITH RECURSIVE n(i) AS (SELECT {first} UNION ALL SELECT i + 1 FROM n WHERE i < {last})"
            )
        };
        let sql = format!(
            "INSERT INTO pgbench_branches VALUES ({branch}, 0, NULL); \
             {} INSERT INTO pgbench_tellers SELECT i, {branch}, 0, NULL FROM n; \
             {} INSERT INTO pgbench_accounts SELECT i, {branch}, 0, printf('%84s', '') FROM n",
            numbers(TELLERS_PER_BRANCH),
            numbers(ACCOUNTS_PER_BRANCH)
        );
        database.exec(sql).await?;
    }
    Ok(())
}

/// Returns the primary and then its standbys, or nothing if PostgreSQL is not installed.
fn start_postgres(copies: usize, scale: u64) -> anyhow::Result<Vec<Postgres>> {
    let Some(primary) = Postgres::empty(SETTINGS)? else {
        return Ok(Vec::new());
    };
    primary.fill_bank(scale)?;
    let standbys = (1..copies).map(|_| primary.standby(SETTINGS));
    let mut servers = standbys.collect::<anyhow::Result<Vec<_>>>()?;
    if copies > 1 {
        primary.run(&format!(
            "ALTER SYSTEM SET synchronous_standby_names = 'ANY {} (*)'; SELECT pg_reload_conf()",
            copies / 2
        ))?;
    }
    servers.insert(0, primary);
    Ok(servers)
}

async fn compare(
    cell: &Cell,
    postgres: &[Postgres],
    connections: u64,
    args: &Args,
) -> anyhow::Result<String> {
    let duration = Duration::from_secs(args.seconds);
    let place = cell.leader().await;
    let (leader, bank) = (&cell.voters[place], cell.client(place).database(NAME));
    let count = "SELECT count(*) FROM pgbench_history";
    let counters = async || {
        let durable = leader.api().metric("tidemark_log_durable_index").await?;
        anyhow::Ok([
            bank.prepare(count).first().await?.unwrap_or_default(),
            device_bytes()?,
            cpu_seconds(leader.pid())?,
            durable.unwrap_or(0.0),
        ])
    };
    let (mut ours, mut theirs, mut checkpoints) = (Totals::default(), Totals::default(), 0);
    for _ in 0..args.rounds {
        let before = counters().await?;
        let round = load::run(leader.address(), connections, duration, request(args.scale)).await?;
        let after = counters().await?;
        let [rows, bytes, cpu, durable] = std::array::from_fn(|at| after[at] - before[at]);
        let requests = round.requests;
        ensure!(
            rows == requests as f64,
            "{requests} requests added {rows} rows"
        );
        ours.add(figures_of(&round, cpu), rows, bytes);
        checkpoints += usize::from(durable > 0.0);
        if let Some(primary) = postgres.first() {
            let (rows, bytes) = (primary.number(count)?, device_bytes()?);
            let round =
                primary.round(Transport::Tcp, &script(args.scale), connections, duration)?;
            let streaming = primary.number("SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming' AND sync_state = 'quorum'")?;
            ensure!(
                streaming == (postgres.len() - 1) as f64,
                "only {streaming} of PostgreSQL's standbys stream"
            );
            postgres.iter().try_for_each(|it| it.run("CHECKPOINT"))?;
            theirs.add(
                round,
                primary.number(count)? - rows,
                device_bytes()? - bytes,
            );
        }
    }
    let ([rate, p99, kb], [their_rate, their_p99, their_kb]) = (ours.figures(), theirs.figures());
    Ok(format!(
        "{rate:.0} | {their_rate:.0} | {:.2} | {p99:.1} | {their_p99:.1} | {kb:.0} | {their_kb:.0} | {:.0} | {checkpoints}",
        rate / their_rate,
        median(&ours.rounds, 3)
    ))
}

fn request(scale: u64) -> Request {
    Arc::new(move |_| {
        let any = |each: u64| json!(fastrand::u64(1..=each * scale));
        let variables = json!({
            "aid": any(ACCOUNTS_PER_BRANCH),
            "tid": any(TELLERS_PER_BRANCH),
            "bid": any(1),
            "delta": fastrand::i32(-5000..=5000),
        });
        let batch = STATEMENTS.map(|(sql, names)| {
            let params = Vec::from_iter(names.iter().map(|name| variables[name].to_string()));
            format!(r#"{{"sql":"{sql}","params":[{}]}}"#, params.join(","))
        });
        post(
            &format!("/client/v4/accounts/bench/d1/database/{NAME}/query"),
            "",
            &format!(r#"{{"batch":[{}]}}"#, batch.join(",")),
        )
    })
}

fn script(scale: u64) -> String {
    let statements = STATEMENTS.map(|(sql, names)| {
        let bind = |sql: String, name| sql.replacen('?', &format!(":{name}"), 1);
        names.iter().fold(sql.to_owned(), bind)
    });
    format!(
        "\\set aid random(1, {})\n\\set tid random(1, {})\n\\set bid random(1, {scale})\n\\set delta random(-5000, 5000)\n\
         \\startpipeline\nBEGIN;\n{};\nEND;\n\\endpipeline\n",
        ACCOUNTS_PER_BRANCH * scale,
        TELLERS_PER_BRANCH * scale,
        statements.join(";\n")
    )
}

/// One server's results per round, and its total transactions and bytes written.
#[derive(Default)]
struct Totals {
    rounds: Vec<[f64; 4]>,
    transactions: f64,
    bytes: f64,
}

impl Totals {
    fn add(&mut self, round: [f64; 4], transactions: f64, bytes: f64) {
        self.rounds.push(round);
        self.transactions += transactions;
        self.bytes += bytes;
    }

    /// Returns the rate, the p99 in milliseconds, and the kilobytes of a transaction. Without rounds they are NaN.
    fn figures(&self) -> [f64; 3] {
        if self.rounds.is_empty() {
            return [f64::NAN; 3];
        }
        let [rate, p99] = [0, 2].map(|figure| median(&self.rounds, figure));
        [rate, p99 / 1e3, self.bytes / self.transactions / 1e3]
    }
}
