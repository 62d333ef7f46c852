//! Two cells of three voters, a round trip apart: a near write, a far write, and what writers wait during moves.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tidemark_tests::{Api, Cells};
use tokio::time::sleep;

use crate::server::node_program;

const NAME: &str = "shop";
const INSERT: &str = "INSERT INTO t DEFAULT VALUES";
const WRITERS: usize = 64;
/// A writer's pause between two writes.
const REST: Duration = Duration::from_millis(50);
/// A move is listed if a writer waits this much longer than a round trip.
const LATE: Duration = Duration::from_millis(100);

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Round trips between the cells, in milliseconds.
    #[arg(long, value_delimiter = ',', default_value = "24,89,233")]
    trips: Vec<u64>,
    /// Moves for each distance.
    #[arg(long, default_value = "100")]
    moves: usize,
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    println!(
        "| round trip | near write p50 | far write p50 | move p50 | a writer's longest wait in a move: p50 | p99 | most | writes |"
    );
    println!("|{}", " --- |".repeat(8));
    for trip in args.trips {
        let (places, round_trip) = ([("ENAM", 3), ("WEUR", 3)], Duration::from_millis(trip));
        let cells = Cells::apart(&node_program()?, &places, round_trip).await;
        cells.create(NAME, 1).await;
        let nodes: Vec<_> = cells.nodes().map(|node| Api::new(&node.url())).collect();
        let create = nodes[0].query(NAME, "CREATE TABLE t (id INTEGER PRIMARY KEY)");
        create.ok().await;
        let writes = Cell::new(0_u64);
        let write = async |node: &Api| {
            let begun = Instant::now();
            node.query(NAME, INSERT).ok().await;
            writes.set(writes.get() + 1);
            begun.elapsed()
        };
        let (mut near, mut far) = (Vec::new(), Vec::new());
        for round in 0..60 {
            far.push(write(&nodes[round % 3]).await);
            near.push(write(&nodes[3 + round % 3]).await);
        }

        let (longest, is_over) = (RefCell::new([Duration::ZERO; WRITERS]), Cell::new(false));
        let writer = async |number: usize| {
            while !is_over.get() {
                let waited = write(&nodes[number % nodes.len()]).await;
                let before = longest.borrow()[number];
                longest.borrow_mut()[number] = before.max(waited);
                sleep(REST).await;
            }
        };
        let (mut moves, mut waits) = (Vec::new(), Vec::new());
        let mover = async {
            // The writers' first requests open their connections.
            sleep(4 * (round_trip + REST)).await;
            longest.replace([Duration::ZERO; WRITERS]);
            for round in 0..args.moves {
                let begun = Instant::now();
                cells.move_to(NAME, round % 2).await;
                moves.push(begun.elapsed());
                sleep(2 * (round_trip + REST)).await;
                let longest = longest.replace([Duration::ZERO; WRITERS]);
                let late = longest.iter().filter(|wait| **wait > round_trip + LATE);
                if let Some(most) = late.clone().max() {
                    let count = late.count();
                    eprintln!("move {round}: {count} writers were late, up to {most:.0?}");
                }
                waits.extend(longest);
            }
            is_over.set(true);
        };
        tokio::join!(mover, join_all((0..WRITERS).map(&writer)));

        let count = nodes[0].query(NAME, "SELECT count(*) AS n FROM t");
        let (rows, writes) = (count.ok().await.rows()[0]["n"].clone(), writes.get());
        anyhow::ensure!(rows == writes, "{writes} writes left {rows} rows");
        let [near, far, moved] = [near, far, moves].map(|mut times| ms(&mut times, 50));
        let [p50, p99, most] = [50, 99, 100].map(|percent| ms(&mut waits, percent));
        println!(
            "| {trip} | {near:.1} | {far:.1} | {moved:.0} | {p50:.0} | {p99:.0} | {most:.0} | {writes} |"
        );
    }
    Ok(())
}

/// Returns a percentile, in milliseconds.
pub(crate) fn ms(times: &mut [Duration], percent: usize) -> f64 {
    times.sort_unstable();
    let time = times.get(times.len().saturating_sub(1) * percent / 100);
    time.map_or(f64::NAN, |time| time.as_secs_f64() * 1e3)
}
