//! Failover: requests at other nodes wait for the new leader and succeed without a retry, and replicas find it automatically. A
//! graceful restart of the leader fails no request, and a hung leader costs no more time than a killed one.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidemark_deploy::Link;
use tidemark_tests::{
    Api, Attempt, Cell, Cells, Layout, PlainClients, Point, rounds, silence, wait,
};
use tokio::task::JoinSet;

use crate::node_program;

const ROUNDS: usize = 2;
/// The deadline of each request.
const DEADLINE: &str = "10s";

/// Clients at each node.
const CLIENTS: u64 = 24;
/// The one-way delay between replica and voters. The old leader may exit before the replica is notified of the handover.
const AWAY: Duration = Duration::from_millis(40);
/// The timeout for each wait, under load on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);
/// The number of writes through a node that counts as progress.
const PROGRESS: u64 = 50;
/// Values that one round may write.
const ROUND: u64 = 1_000_000;

/// Sends a query without retries, and returns the response's bookmark.
async fn answered(name: String, api: Api, sql: String) -> String {
    let begun = Instant::now();
    let query = api.query("moments", &sql);
    let reply = query.header("tidemark-deadline", DEADLINE).send().await;
    let reply = reply.expect("the node lives");
    assert_eq!(reply.status, 200, "{name}: {sql}: {}", reply.text);
    eprintln!("{name} answered after {:?}: {sql}", begun.elapsed());
    reply.bookmark()
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_at_other_nodes_wait_for_the_successor_and_replicas_follow_it() {
    let mut cell = Cell::start(node_program()).await;
    let leader = cell.leader().await;
    cell.voters[leader].api().create("moments").await;
    let replica = cell.replicas[0].api();
    let table = "CREATE TABLE moment (n INTEGER PRIMARY KEY)";
    let made = replica.query("moments", table).ok().await;
    for voter in &cell.voters {
        let read = voter.api().query("moments", "SELECT n FROM moment");
        read.bookmark(&made.bookmark()).ok().await;
    }
    for round in 0..ROUNDS {
        let leader = cell.leader().await;
        cell.voters[leader].kill();
        let killed = Instant::now();
        let mut asked = JoinSet::new();
        for (at, node) in cell.nodes().enumerate().filter(|(at, _)| *at != leader) {
            let read = "SELECT count(*) FROM moment".to_owned();
            let write = format!("INSERT INTO moment VALUES ({})", round * 10 + at);
            for sql in [read, write] {
                asked.spawn(answered(node.name().to_owned(), node.api(), sql));
            }
        }
        let mut written = Vec::new();
        while let Some(bookmark) = asked.join_next().await {
            written.push(bookmark.expect("every request is answered at its first try"));
        }
        let newest = written.into_iter().max().expect("some were written");
        wait::soon("the replica follows the successor", async || {
            let read = replica.query("moments", "SELECT count(*) AS n FROM moment");
            let read = read.bookmark(&newest).header("tidemark-on-miss", "error");
            let reply = read.send().await.expect("the replica lives");
            (reply.status == 200).then_some(())
        })
        .await;
        eprintln!("the replica has it {:?} after the kill", killed.elapsed());
        cell.voters[leader].start();
        cell.voters[leader].ready().await;
    }
    cell.verified(Duration::from_secs(30)).await;
    cell.stop().await;
}

/// The fault that is applied to the leader.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Fault {
    Killed,
    Hangs,
    /// A graceful restart, by SIGTERM.
    Restarted,
}

/// Voters in one region, and a replica in another.
async fn far_apart() -> Cell {
    let layout = Layout {
        relays: true,
        ..Layout::default()
    };
    let cell = Cell::of(node_program(), layout).await;
    cell.links.set_link_of_replicas(Link::with_delay(AWAY));
    let leader = cell.leader().await;
    PlainClients::make_table(&cell.voters[leader]).await;
    cell
}

/// Applies a fault to the leader while clients write at the replica and a follower, then ends the fault. Returns the follower's index
/// and the requests' outcomes.
async fn under_fault(fate: Fault, cell: &mut Cell, round: usize) -> (usize, Vec<Attempt>) {
    let leader = cell.leader().await;
    let follower = (leader + 1) % cell.voters.len();
    let asked = [&cell.replicas[0], &cell.voters[follower]];
    let clients = PlainClients::at(asked, CLIENTS, round as u64 * ROUND);
    clients.progress(PROGRESS, PATIENCE).await;
    match fate {
        Fault::Killed => cell.voters[leader].kill(),
        Fault::Hangs => cell.voters[leader].freeze(),
        Fault::Restarted => cell.voters[leader].stop().await,
    }
    clients.progress(PROGRESS, PATIENCE).await;
    if fate == Fault::Hangs {
        cell.voters[leader].thaw();
    } else {
        cell.voters[leader].start();
        cell.voters[leader].ready().await;
    }
    clients.progress(PROGRESS, PATIENCE).await;
    let attempts = clients.stop().await;
    PlainClients::check(&cell.voters[follower], &attempts).await;
    (follower, attempts)
}

/// `docs/run/upgrade.md` promises that an upgrade fails no request. That includes requests in flight through other nodes, from
/// clients that do not retry.
#[tokio::test(flavor = "multi_thread")]
async fn restart_of_the_leader_fails_no_request_at_other_nodes() {
    let mut cell = far_apart().await;
    for round in 1..=rounds(4) {
        let (_, attempts) = under_fault(Fault::Restarted, &mut cell, round).await;
        let failed: Vec<_> = attempts
            .iter()
            .filter(|one| one.failure.is_some())
            .collect();
        eprintln!("{} requests, {} failed", attempts.len(), failed.len());
        assert!(failed.is_empty(), "{failed:#?}");
    }
    cell.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_that_has_the_log_but_still_applies_it_is_shown_as_behind_and_does_not_lead() {
    let apply = |actions| Point::Set {
        name: "primary::before_apply",
        actions,
    };
    let mut cell = Cell::start(node_program()).await;
    let leader = cell.leader().await;
    // Between equal logs, consensus alone chooses the higher id.
    let slow = if leader == 2 { 1 } else { 2 };
    let api = cell.voters[leader].api();
    cell.voters[slow].set_point(&apply("return")).await;
    api.create("moments").await;
    api.query("moments", "CREATE TABLE moment (n)").ok().await;
    wait::soon("it has the log, and is shown as behind", async || {
        let status = api.status().await.ok()?.cell?;
        let member = &status.members[slow];
        (member.matched >= status.committed && member.behind > Some(0)).then_some(())
    })
    .await;

    let (id, voter) = (Cell::voter_id(slow), &cell.voters[leader]);
    let flags = ["--deadline", "2s", "--cluster-secret", Cells::SECRET];
    let words = [["voters", "transfer", id.as_str()].as_slice(), &flags].concat();
    let refused = voter.command(&voter.data(), &words).await;
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success(), "{said}");
    api.query("moments", "INSERT INTO moment VALUES (1)")
        .ok()
        .await;

    cell.voters[leader].stop().await;
    assert_eq!(cell.successor(leader).await, 3 - leader - slow);
    cell.voters[slow].set_point(&apply("off")).await;
    let handed_over = cell.transfer(slow).await;
    assert!(handed_over.status.success(), "{handed_over:?}");
    cell.stop().await;
}

/// A hung leader accepts connections on all its addresses but never responds. That must not fail the writes of a replica's clients.
/// The simulation bounds how long they wait.
///
/// `TIDEMARK_ROUNDS=51` gives enough rounds for statistics.
#[tokio::test(flavor = "multi_thread")]
async fn clients_of_other_nodes_write_again_whatever_becomes_of_the_leader() {
    let mut cell = far_apart().await;
    let fates = [Fault::Killed, Fault::Hangs, Fault::Restarted];
    let mut silences = BTreeMap::<_, Vec<_>>::new();
    for (round, fate) in (1..=rounds(3)).zip(fates.into_iter().cycle()) {
        let (follower, attempts) = under_fault(fate, &mut cell, round).await;
        let nodes = [
            ("replica", &cell.replicas[0]),
            ("follower", &cell.voters[follower]),
        ];
        for (role, node) in nodes {
            let silence = silence(&attempts, node);
            let there = attempts
                .iter()
                .filter(|attempt| attempt.node == node.name());
            let failed: Vec<_> = there.filter(|attempt| attempt.failure.is_some()).collect();
            let count = failed.len();
            eprintln!("round {round}, {fate:?}, {role}: {silence:?}, {count} failed");
            // Writes at a follower may fail: once elected, it cannot forward to itself a write with an unknown outcome.
            assert!(failed.is_empty() || role == "follower", "{failed:#?}");
            silences.entry((fate, role)).or_default().push(silence);
        }
    }
    for ((fate, role), mut silences) in silences {
        silences.sort_unstable();
        let (count, middle) = (silences.len(), silences[silences.len() / 2]);
        let longest = silences[count - 1];
        eprintln!("{fate:?}, at a {role}: {count} rounds, p50 {middle:?}, max {longest:?}");
    }
    cell.stop().await;
}
