//! Wall clocks jump forward and back, by seconds or years, while nodes run. No guarantee may depend on them.

use std::time::{Duration, SystemTime};

use reqwest::Method;
use tidemark_host::SystemClock;
use tidemark_protocol::env::Clock as _;
use tidemark_tests::{Api, Cell, Clocks, Layout, Load, Node, Reply, Seed, Workload, wait};

use super::{PATIENCE, PROGRESS, rounds};
use crate::node_program;

const LOAD: Load = Load {
    writers: 16,
    sessions: 8,
    readers: 8,
    transactors: 0,
    rest: Duration::from_millis(20),
};
/// Longer than a request id is kept for deduplication.
const AGE_S: i64 = 16 * 60;
const HOURS_S: i64 = 5 * 3600;
/// No write comes this close to a time that a test reads at.
const MARGIN_MS: u64 = 200;
/// The tolerance when the test checks a node's clock.
const INEXACT_S: i64 = 60;

/// Sets the clock of a node, and waits until its SQL shows that.
#[allow(
    clippy::disallowed_methods,
    reason = "the clock of this machine is what is compared with"
)]
async fn set(node: &Node, ahead_s: i64) {
    Clocks::set(node, ahead_s);
    let what = format!("the clock of {} is {ahead_s} s ahead", node.name());
    wait::soon(&what, async || {
        let query = node.api().query("history", "SELECT unixepoch() AS now");
        let reply = query.bookmark("first-unconstrained").send().await.ok()?;
        let there = reply.rows().first()?["now"].as_i64()?;
        let here = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let here = i64::try_from(here.ok()?.as_secs()).ok()?;
        ((there - here - ahead_s).abs() < INEXACT_S).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clocks_that_jump_break_no_promise() {
    let seed = Seed::of("clocks_that_jump_break_no_promise");
    let mut random = seed.stream(0);
    let clocks = Clocks::new(node_program());
    let mut cell = Cell::of(&clocks.program(), Layout::default()).await;
    let mut workload = Workload::start(&cell, seed, LOAD).await;
    for round in 0..rounds(6) {
        workload
            .progress(random.usize(1..=PROGRESS), PATIENCE)
            .await;
        let leader = cell.leader().await;
        for _ in 0..random.usize(1..=3) {
            let nodes: Vec<_> = cell.nodes().collect();
            let node = if random.bool() {
                nodes[leader]
            } else {
                nodes[random.usize(..nodes.len())]
            };
            let jump = random.choice(Clocks::JUMPS_S).expect("there are jumps");
            let ahead_s = if random.bool() { jump } else { -jump };
            workload.fault(None);
            set(node, ahead_s).await;
        }
        workload
            .progress(random.usize(1..=PROGRESS), PATIENCE)
            .await;
        if round % 2 == 1 {
            // Change the leader, so that another voter's clock applies.
            workload.fault(Some(leader));
            cell.voters[leader].kill();
            cell.successor(leader).await;
            workload.progress(PROGRESS, PATIENCE).await;
            cell.voters[leader].start();
            cell.voters[leader].ready().await;
        }
    }
    workload.progress(PROGRESS, PATIENCE).await;
    workload.check(&cell, PATIENCE).await;
    cell.stop().await;
}

/// A retry under the same request id applies only once, despite clock jumps and leader changes.
#[tokio::test(flavor = "multi_thread")]
async fn retries_are_known_again_whatever_the_clocks_say() {
    let clocks = Clocks::new(node_program());
    let mut cell = cell_with_table(&clocks, 3).await;
    let leader = cell.leader().await;
    write(&cell, leader, 1, "first").await;

    // The leader's clock jumps, with other writes before and after.
    for (n, ahead_s) in [(2, AGE_S), (4, -AGE_S), (6, 3 * AGE_S)] {
        write(&cell, leader, n, "before").await;
        set(&cell.voters[leader], ahead_s).await;
        write(&cell, leader, n + 1, "after").await;
        assert_known(&cell, leader, 1, "first").await;
    }
    // Each new leader's clock is ahead of the previous leader's.
    let mut ahead_s = 3 * AGE_S;
    let mut last = leader;
    for n in [8, 9] {
        for (at, voter) in cell.voters.iter().enumerate().filter(|(at, _)| *at != last) {
            set(
                voter,
                ahead_s + AGE_S * i64::try_from(at + 1).expect("three voters"),
            )
            .await;
        }
        ahead_s += 4 * AGE_S;
        cell.voters[last].kill();
        let next = cell.successor(last).await;
        write(&cell, next, n, "later").await;
        assert_known(&cell, next, 1, "first").await;
        cell.voters[last].start();
        cell.voters[last].ready().await;
        last = next;
    }
    let count = "SELECT count(*) AS n FROM retried";
    let reply = cell.voters[last].api().query("history", count).ok().await;
    assert_eq!(reply.rows()[0]["n"], 9);
    cell.verified(PATIENCE).await;
    cell.stop().await;
}

/// The leader's clock is five hours wrong for a while, first ahead and then behind.
#[tokio::test(flavor = "multi_thread")]
async fn times_name_the_right_states_after_the_leaders_clock_has_jumped() {
    let clocks = Clocks::new(node_program());
    for voters in [1, 3] {
        let mut cell = cell_with_table(&clocks, voters).await;
        let leader = cell.leader().await;
        let (node, mut times) = (&cell.voters[leader], Vec::new());
        for (rows, ahead_s) in (1..).zip([0, HOURS_S, 0, -HOURS_S, 0]) {
            set(node, ahead_s).await;
            let offset = node.api().metric("tidemark_clock_offset_seconds").await;
            let offset = offset.expect("metrics").expect("the offset");
            assert!((offset - ahead_s as f64).abs() < 1.0, "{offset}");
            write(&cell, leader, rows, "timed").await;
            times.push(time_between_writes().await);
        }
        for (rows, time) in (1..).zip(&times) {
            assert_eq!(read_at(node, time).await.rows().len(), rows);
        }
        let restore = Api::path(&format!(
            "history/time_travel/restore?timestamp={}",
            times[3]
        ));
        let restored = node.api().send(Method::POST, &restore, &[], "").await;
        assert_eq!(restored.expect("an answer").status, 200);
        assert_eq!(read_at(node, "now").await.rows().len(), 4);
        cell.stop().await;
    }
}

/// A single voter cannot know that it starts with a clock that is ahead. Without its file `clock`, it leaves the history that earlier
/// releases left after any jump.
#[tokio::test(flavor = "multi_thread")]
async fn times_that_a_wrong_clock_has_confused_are_refused() {
    let clocks = Clocks::new(node_program());
    for remembers in [true, false] {
        let mut cell = cell_with_table(&clocks, 1).await;
        let early = time_between_writes().await;
        write(&cell, 0, 1, "before").await;
        for (rows, ahead_s) in [(2, HOURS_S), (3, 0)] {
            let node = &mut cell.voters[0];
            node.stop().await;
            if !remembers {
                std::fs::remove_file(node.data().join("clock")).expect("remove the file");
            }
            Clocks::set(node, ahead_s);
            node.start();
            node.ready().await;
            // A creation confuses the catalogue's times too.
            node.api().create(&format!("other-{rows}")).await;
            write(&cell, 0, rows, "later").await;
        }
        let (late, node) = (time_between_writes().await, &mut cell.voters[0]);
        assert_eq!(read_at(node, &early).await.rows().len(), 0);
        assert_eq!(read_at(node, "now").await.rows().len(), 3);
        let refused = read_at(node, &late).await;
        assert!(
            refused.error().1.contains("cannot be told"),
            "{}",
            refused.text
        );
        node.stop().await;

        let mut recover = tokio::process::Command::new(node_program());
        recover
            .arg("recover")
            .arg(node.data())
            .arg("--data")
            .arg(node.data().with_file_name("files"));
        let ran = recover
            .args(["--database", "history", "--at", &late])
            .output()
            .await;
        let ran = ran.expect("run the program");
        let said = String::from_utf8_lossy(&ran.stdout) + String::from_utf8_lossy(&ran.stderr);
        assert!(
            !ran.status.success() && said.matches("cannot be told").count() == 1,
            "{said}"
        );

        if remembers {
            // Hours later, only the record of the step shows that the clock was wrong.
            Clocks::set(node, 2 * HOURS_S);
            node.start();
            node.ready().await;
            assert_eq!(read_at(node, &late).await.error(), refused.error());
            node.stop().await;
        }
    }
}

/// Two voters cannot tell which of their clocks is wrong. The leader dies before the third voter decides that.
#[tokio::test(flavor = "multi_thread")]
async fn times_are_refused_if_a_leader_started_behind_and_never_came_back() {
    let clocks = Clocks::new(node_program());
    let mut cell = cell_with_table(&clocks, 3).await;
    let early = time_between_writes().await;
    // Voter 1 misses a write, so it cannot win an election against voter 0.
    cell.voters[1].kill();
    write(&cell, 0, 1, "before").await;
    cell.voters[2].kill();
    cell.voters[0].stop().await;
    // The outage must be longer than the restart takes.
    let outage_ms = SystemClock.unix_ms() + 8000;
    let has_passed = async || (SystemClock.unix_ms() > outage_ms).then_some(());
    wait::soon("the outage has passed", has_passed).await;
    Clocks::set(&cell.voters[0], -HOURS_S);
    cell.voters[1].start();
    cell.voters[0].start();
    write(&cell, 0, 2, "behind").await;
    cell.voters[0].kill();
    cell.voters[2].start();

    let leader = cell.successor(0).await;
    let node = &cell.voters[leader];
    let in_outage = read_at(node, &outage_ms.to_string()).await;
    let is_refused = in_outage.text.contains("cannot be told");
    assert!(
        is_refused || in_outage.rows().len() == 1,
        "{}",
        in_outage.text
    );
    let late = time_between_writes().await;
    for (time, rows) in [(early, 0), (late, 2)] {
        let read = read_at(node, &time).await;
        assert_eq!(
            (read.status, read.rows().len()),
            (200, rows),
            "{}",
            read.text
        );
    }
}

async fn cell_with_table(clocks: &Clocks, voters: usize) -> Cell {
    let layout = Layout {
        voters,
        replicas: 0,
        relays: false,
    };
    let cell = Cell::of(&clocks.program(), layout).await;
    let api = cell.voters[cell.leader().await].api();
    api.create("history").await;
    let table = "CREATE TABLE retried (n INTEGER PRIMARY KEY, word TEXT)";
    api.query("history", table).ok().await;
    cell
}

/// Returns a time that is clearly after the last write, and clearly before the next one.
async fn time_between_writes() -> String {
    let time_ms = SystemClock.unix_ms() + MARGIN_MS;
    let has_passed = async || (SystemClock.unix_ms() > time_ms + MARGIN_MS).then_some(());
    wait::soon("the time has passed", has_passed).await;
    time_ms.to_string()
}

async fn read_at(node: &Node, moment: &str) -> Reply {
    wait::soon("the time is not in doubt", async || {
        let read = node.api().query("history", "SELECT n FROM retried");
        let reply = read
            .header("tidemark-read", &format!("at={moment}"))
            .send()
            .await;
        reply.ok().filter(|it| it.status != 503)
    })
    .await
}

fn insert(cell: &Cell, at: usize, n: u32, word: &str) -> tidemark_tests::Query {
    let sql = format!("INSERT INTO retried (word) VALUES ('{word}')");
    let request = format!("00000000-0000-4000-8000-{n:012}");
    let query = cell.voters[at].api().query("history", &sql);
    query.header("tidemark-request-id", &request)
}

async fn write(cell: &Cell, at: usize, n: u32, word: &str) {
    wait::soon("a write is acknowledged", async || {
        let reply = insert(cell, at, n, word).send().await.ok()?;
        (reply.status == 200).then_some(())
    })
    .await;
}

async fn assert_known(cell: &Cell, at: usize, n: u32, word: &str) {
    let reply = insert(cell, at, n, word).ok().await;
    let repeated = reply.header("tidemark-repeated");
    assert_eq!(repeated, Some("true"), "request {n}: {}", reply.text);
}
