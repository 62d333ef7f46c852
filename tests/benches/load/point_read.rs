//! Compares the leader's processor time for a point read in a cell of one voter and in a cell of three.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use tidemark_tests::{Cell, Layout};

use crate::crowd::{self, Kind, Tally};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The duration of a round in each cell.
    #[arg(long, default_value = "1")]
    seconds: u64,
    /// The number of rounds.
    #[arg(long, default_value = "15", value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The number of readers.
    #[arg(long, default_value = "64")]
    connections: usize,
}

pub(crate) async fn run(program: &str, args: &Args) -> anyhow::Result<()> {
    let mut cells = Vec::new();
    for voters in [1, 3] {
        let layout = Layout {
            voters,
            replicas: 0,
            relays: false,
        };
        let cell = Cell::of(program, layout).await;
        crowd::create_database(&cell.voters[cell.leader().await].api().undescribed()).await;
        // This round only warms the caches.
        measure(&cell, args).await?;
        cells.push(cell);
    }
    println!(
        "| round | one voter: reads/s | CPU, us/read | three voters: reads/s | CPU, us/read | ratio of CPU |"
    );
    println!("|---|--:|--:|--:|--:|--:|");
    let print = |name: &str, [rate_1, us_1, rate_3, us_3, ratio]: [f64; 5]| {
        println!("| {name} | {rate_1:.0} | {us_1:.1} | {rate_3:.0} | {us_3:.1} | {ratio:.3} |");
    };
    let mut rounds = Vec::new();
    for round in 1..=args.rounds {
        let (rate_1, us_1) = measure(&cells[0], args).await?;
        let (rate_3, us_3) = measure(&cells[1], args).await?;
        let figures = [rate_1, us_1, rate_3, us_3, us_3 / us_1];
        print(&round.to_string(), figures);
        rounds.push(figures);
    }
    let median = |column: usize| {
        let mut values: Vec<f64> = rounds.iter().map(|round| round[column]).collect();
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    };
    print("median", std::array::from_fn(median));
    Ok(())
}

/// Runs one round. Returns the reads in a second, and the leader's microseconds for each.
async fn measure(cell: &Cell, args: &Args) -> anyhow::Result<(f64, f64)> {
    let at = cell.leader().await;
    let leader = &cell.voters[at];
    let (before, start) = (processor_us(leader.pid())?, Instant::now());
    let end = start + Duration::from_secs(args.seconds);
    let tally =
        Tally::sum(&crowd::run(Kind::Read, args.connections, &[leader.address()], end).await);
    let (spent, elapsed) = (processor_us(leader.pid())? - before, start.elapsed());
    if let Some(reason) = &tally.failure {
        bail!("a read failed: {reason}");
    }
    ensure!(tally.refused == 0, "the leader refused reads");
    ensure!(cell.leader().await == at, "the leader changed");
    let reads = tally.served as f64;
    Ok((reads / elapsed.as_secs_f64(), spent / reads))
}

/// Returns the user and system time of all threads of a process.
fn processor_us(pid: u32) -> anyhow::Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // They are the 12th and 13th fields after the name in parentheses, in ticks of 10 ms.
    let fields = stat.rsplit(')').next().unwrap_or("").split_whitespace();
    let ticks = fields.skip(11).take(2).map(str::parse::<f64>);
    Ok(ticks.sum::<Result<f64, _>>()? * 1e4)
}
