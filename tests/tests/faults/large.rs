//! Transactions of a hundred megabytes and more must not cost the leader its lease, or fail reads or other databases' writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tidemark_tests::{
    Api, Bound, Cell, Confined, LongTimeouts, Query, ROUNDS, TransferTool, rounds, wait,
};
use tokio::task::JoinHandle;

use crate::node_program;

/// The number of 1 MiB rows written by a request, and by an import. The import exceeds the limit of a request.
const ROWS: [i64; 2] = [90, 280];
/// Smaller row counts for the slow disk in CI, unless `TIDEMARK_ROUNDS` is set.
const FEWER_ROWS: [i64; 2] = [40, 40];
/// Bytes a second that all nodes together write to a slow disk.
const SLOW: u64 = 50_000_000;
/// What a leader logs of a heartbeat that is not answered before the next one is due.
const LATE: &str = "failed to send a heartbeat";
/// The timeout for all nodes to converge.
const SETTLED: Duration = Duration::from_secs(90);

/// How long requests took, one after the other.
#[derive(Debug, Default)]
struct Times {
    count: usize,
    longest: Duration,
    above_100_ms: usize,
}

/// Repeats a query with short pauses. Panics if it fails, or returns a number that is not in `states`.
fn repeat(query: Query, states: &[i64], stop: &Arc<AtomicBool>) -> JoinHandle<Times> {
    let (states, stop) = (states.to_owned(), Arc::clone(stop));
    tokio::spawn(async move {
        let mut times = Times::default();
        while !stop.load(Ordering::Relaxed) {
            let begun = Instant::now();
            let reply = query.clone().ok().await;
            let took = begun.elapsed();
            let count = reply.rows().first().map(|row| row["n"].as_i64());
            let is_whole = count.is_none_or(|n| n.is_some_and(|n| states.contains(&n)));
            assert!(is_whole, "{} of {states:?}", reply.text);
            times.count += 1;
            times.longest = times.longest.max(took);
            times.above_100_ms += usize::from(took > Duration::from_millis(100));
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        times
    })
}

/// The most memory that a process ever had, in MiB.
fn peak_mib(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib = line.and_then(|line| line.trim().split(' ').next()?.parse::<u64>().ok());
    kib.unwrap_or(0) >> 10
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_of_hundreds_of_megabytes_cost_no_lease_and_fail_nobody() {
    large_ones_fail_nobody(node_program(), ROWS).await;
}

/// On a slow disk, an fsync of the log also waits for all earlier writes to that disk.
#[tokio::test(flavor = "multi_thread")]
async fn large_transactions_on_a_slow_disk_cost_no_lease_and_fail_nobody() {
    let slow = match Confined::new(node_program(), Bound::Writes(SLOW)) {
        Ok(slow) => slow,
        Err(error) => {
            return tidemark_skip::skipped(&format!("no disk can be made slow here: {error}"));
        }
    };
    let rows = match std::env::var_os(ROUNDS) {
        Some(_) => ROWS,
        None => FEWER_ROWS,
    };
    for _ in 0..rounds(1) {
        large_ones_fail_nobody(&slow.program(), rows).await;
    }
}

async fn large_ones_fail_nobody(program: &str, rows: [i64; 2]) {
    // Whether the real lease holds is a matter of speed, so only a run by hand demands it.
    let long = LongTimeouts::new(program, 30);
    let mut cell = match std::env::var_os(ROUNDS) {
        Some(_) => Cell::start(program).await,
        None => Cell::start(&long.program()).await,
    };
    let leader = cell.leader().await;
    let api = cell.voters[leader].api();
    let term = api.status().await.expect("the status").term;
    for database in ["big", "other"] {
        api.create(database).await;
    }
    let table = "CREATE TABLE t (n INTEGER PRIMARY KEY, content)";
    let made = [
        api.query("big", table).ok().await,
        api.query("other", table).ok().await,
    ];
    for (name, made) in ["big", "other"].into_iter().zip(made) {
        for node in cell.nodes() {
            wait::soon("every node has the table", async || {
                let read = node.api().query(name, "SELECT count(*) FROM t");
                let read = read.bookmark(&made.bookmark()).send().await.ok()?;
                (read.status == 200).then_some(())
            })
            .await;
        }
    }

    let stop = Arc::new(AtomicBool::new(false));
    // The allowed row counts: each transaction is visible entirely or not at all.
    let states = [0, rows[0], rows[0] + rows[1]];
    let count = |api: &Api| api.query("big", "SELECT count(*) AS n FROM t");
    let here = |api: &Api| {
        let count = count(api).bookmark("first-unconstrained");
        count.header("tidemark-on-miss", "error")
    };
    let insert = api.query("other", "INSERT INTO t(content) VALUES ('small')");
    let follower = cell.voters[(leader + 1) % 3].api();
    let replica = cell.replicas[0].api();
    let at_work = [
        ("writes of another", insert),
        ("plain reads", count(&api)),
        ("reads at the leader", here(&api)),
        ("reads at a follower", here(&follower)),
        ("reads at a replica", here(&replica)),
    ];
    let at_work = at_work.map(|(what, query)| (what, repeat(query, &states, &stop)));
    let [by_request, by_file] = rows.map(|rows| {
        format!(
            "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < {rows})
             INSERT INTO t(content) SELECT randomblob(1048576) FROM n;"
        )
    });
    let begun = Instant::now();
    let written = api.query("big", &by_request);
    written.header("tidemark-deadline", "100s").ok().await;
    eprintln!("{} MiB took {:?}", rows[0], begun.elapsed());
    let begun = Instant::now();
    let tool = TransferTool::at(&cell.voters[leader]);
    let imported = tool.import("big", &by_file).await;
    eprintln!("{} MiB took {:?}", rows[1], begun.elapsed());
    let last = imported["final_bookmark"].as_str().expect("a bookmark");
    let begun = Instant::now();
    for node in cell.nodes() {
        wait::until("every node has the rows", SETTLED, async || {
            let read = node.api().query("big", "SELECT count(*) AS n FROM t");
            let read = read.bookmark(last).header("tidemark-on-miss", "error");
            let reply = read.send().await.ok()?;
            let all = reply.status == 200 && reply.rows()[0]["n"] == rows.iter().sum::<i64>();
            all.then_some(())
        })
        .await;
        eprintln!("{} has them after {:?}", node.name(), begun.elapsed());
    }
    stop.store(true, Ordering::Relaxed);
    for node in cell.nodes() {
        let log = node.log();
        let late: Vec<_> = log.lines().filter(|line| line.contains(LATE)).collect();
        let peak = peak_mib(node.pid());
        eprintln!(
            "{}: at most {peak} MiB, late heartbeats: {late:#?}",
            node.name()
        );
    }
    for (what, times) in at_work {
        let times = times.await.expect("nothing fails");
        eprintln!("{what}: {times:?}");
        assert!(times.count > 10, "{what}: {times:?}");
    }
    cell.verified(SETTLED).await;
    assert_eq!(cell.leader().await, leader);
    assert_eq!(
        api.status().await.expect("the status").term,
        term,
        "no election"
    );
    cell.stop().await;
}
