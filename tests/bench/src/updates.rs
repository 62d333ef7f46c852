//! Random one-row updates beside PostgreSQL's: their rate, and the bytes that each costs.
//!
//! Rates are medians of rounds that alternate. Bytes are totals, and the cell's load continues after the rounds until its
//! log has had a checkpoint. The device's counter includes the file system's journal, all voters, and any other process.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidemark_tests::{Cell, Layout};

use crate::cell::{account, fill};
use crate::http::figures_of;
use crate::load::{self, Request, post};
use crate::median::median;
use crate::postgres::{Postgres, Transport};
use crate::server::{cpu_seconds, device_bytes, node_program, written_bytes};
use crate::table::Table;

const ROWS: u64 = 100_000;
const UPDATE: &str = "UPDATE item SET value = value + 1 WHERE id =";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Seconds per round.
    #[arg(long, default_value = "4")]
    seconds: u64,
    /// Rounds per line.
    #[arg(long, default_value = "5")]
    rounds: usize,
    /// Connections, one line per server each.
    #[arg(long, value_delimiter = ',', default_value = "16,64")]
    connections: Vec<u64>,
    /// Voters. Several talk through relays that count bytes and lower the rate, and PostgreSQL is left out.
    #[arg(long, default_value = "1")]
    voters: usize,
    /// The most seconds of further load until a checkpoint.
    #[arg(long, default_value = "120")]
    checkpoint_wait: u64,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let layout = Layout {
        voters: args.voters,
        replicas: 0,
        relays: args.voters > 1,
    };
    let cell = Cell::of(&node_program()?, layout).await;
    fill(&cell.voters[cell.leader().await], ROWS).await?;
    let postgres = if layout.relays {
        None
    } else {
        Postgres::start(ROWS)?
    };
    let mut table = Table::begin(
        "server | connections | updates/s | p99 us | CPU us/update | bytes/update: log | to the device | \
         written by the leader | sent to a follower | updates | rounds with a checkpoint | updates/s of PostgreSQL's",
    );
    for &connections in &args.connections {
        let measure = compare(&cell, postgres.as_ref(), connections, &args);
        table
            .line(&format!("Tidemark | {connections}"), measure)
            .await;
    }
    table.end()
}

/// Prints PostgreSQL's result row, and returns the table cells of Tidemark's.
async fn compare(
    cell: &Cell,
    postgres: Option<&Postgres>,
    connections: u64,
    args: &Args,
) -> anyhow::Result<String> {
    let duration = Duration::from_secs(args.seconds);
    let (mut ours, mut theirs) = (Totals::default(), Totals::default());
    let before = sum_of_values(cell).await?;
    for _ in 0..args.rounds {
        ours.load_cell(cell, connections, duration).await?;
        if let Some(postgres) = postgres {
            theirs.load_postgres(postgres, connections, duration)?;
        }
    }
    let mut ratio = String::new();
    if postgres.is_some() {
        println!(
            "| PostgreSQL over TCP | {connections} | {} | | | {:.0} | | |",
            theirs.cells(),
            theirs.updates
        );
        ratio = format!("{:.2}", median(&ours.rounds, 0) / median(&theirs.rounds, 0));
    }
    let begun = Instant::now();
    while ours.checkpoints == 0 && begun.elapsed().as_secs() < args.checkpoint_wait {
        ours.load_cell(cell, connections, duration).await?;
    }
    ours.rounds.truncate(args.rounds);
    let (added, updates) = (sum_of_values(cell).await? - before, ours.updates);
    anyhow::ensure!(added == updates, "{updates} updates added {added}");
    Ok(format!(
        "{} | {:.0} | {:.0} | {updates} | {} | {ratio}",
        ours.cells(),
        ours.written / updates,
        ours.sent / updates,
        ours.checkpoints
    ))
}

async fn sum_of_values(cell: &Cell) -> anyhow::Result<f64> {
    let query = cell
        .client(0)
        .database("bench")
        .prepare("SELECT total(value) FROM item");
    Ok(query.first().await?.unwrap_or_default())
}

/// One server's results per round, and its total updates and bytes written.
#[derive(Default)]
struct Totals {
    rounds: Vec<[f64; 4]>,
    updates: f64,
    log: f64,
    device: f64,
    written: f64,
    sent: f64,
    checkpoints: usize,
}

impl Totals {
    async fn load_cell(
        &mut self,
        cell: &Cell,
        connections: u64,
        duration: Duration,
    ) -> anyhow::Result<()> {
        let update: Request = Arc::new(|_| {
            let row = fastrand::u64(1..=ROWS);
            let body = format!(r#"{{"sql":"{UPDATE} ?","params":[{row}]}}"#);
            post(
                "/client/v4/accounts/bench/d1/database/bench/query",
                "",
                &body,
            )
        });
        let place = cell.leader().await;
        let leader = &cell.voters[place];
        let counters = async || {
            anyhow::Ok([
                device_bytes()?,
                account(leader).await?.log_bytes,
                written_bytes(leader.pid())?,
                cell.links.sent_by(place) as f64,
                cpu_seconds(leader.pid())?,
                leader
                    .api()
                    .metric("tidemark_log_durable_index")
                    .await?
                    .unwrap_or(0.0),
            ])
        };
        let before = counters().await?;
        let round = load::run(leader.address(), connections, duration, update).await?;
        let after = counters().await?;
        anyhow::ensure!(
            cell.leader().await == place,
            "the leader changed during a round"
        );
        let [device, log, written, sent, cpu, durable] =
            std::array::from_fn(|at| after[at] - before[at]);
        self.rounds.push(figures_of(&round, cpu));
        self.updates += round.requests as f64;
        self.log += log;
        self.device += device;
        self.written += written;
        self.sent += sent / (cell.voters.len() - 1).max(1) as f64;
        self.checkpoints += usize::from(durable > 0.0);
        Ok(())
    }

    fn load_postgres(
        &mut self,
        server: &Postgres,
        connections: u64,
        duration: Duration,
    ) -> anyhow::Result<()> {
        let counters = || {
            anyhow::Ok([
                server.number("SELECT sum(value) FROM item")?,
                server.number("SELECT pg_current_wal_lsn() - '0/0'")?,
                device_bytes()?,
            ])
        };
        let transaction = format!("\\set id random(1, {ROWS})\n{UPDATE} :id;\n");
        let before = counters()?;
        self.rounds
            .push(server.round(Transport::Tcp, &transaction, connections, duration)?);
        let after = counters()?;
        let [updates, log, device] = std::array::from_fn(|at| after[at] - before[at]);
        self.updates += updates;
        self.log += log;
        self.device += device;
        Ok(())
    }

    /// Formats the table cells that Tidemark and PostgreSQL have in common.
    fn cells(&self) -> String {
        let [rate, p99, cpu] = [0, 2, 3].map(|figure| median(&self.rounds, figure));
        format!(
            "{rate:.0} | {p99:.0} | {cpu:.1} | {:.0} | {:.0}",
            self.log / self.updates,
            self.device / self.updates
        )
    }
}
