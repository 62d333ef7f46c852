//! Voters that were replaced, or that start on stale disks, acknowledge no write while they can reach an up-to-date cell.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_deploy::{Link, Relay};
use tidemark_tests::{Api, Cells, Clocks, Node, Point, wait};

use super::lost::{CELLS, back_up, recover, rejoin};
use super::{assert_says, at_rest, cells, check, create, delete, write};
use crate::node_program;

const WRITE: &str = "UPDATE t SET n = n + 1";
const REPLACED: &str = "was recovered on other nodes";
const OUTDATED: &str = "runs on an old copy of its data";
/// A network delay long enough for a write to finish before a request to another cell does.
const FAR: Duration = Duration::from_millis(200);

/// Sends writes and strong reads from the first moment on, until the voter gives this reason. It may run none itself,
/// but it may pass them on to a cell that owns the database now.
async fn refuses_all(voter: &Node, database: &str, reason: &str) {
    let (api, mut servers) = (voter.api(), BTreeSet::new());
    wait::soon(reason, async || {
        let (write, read) = tokio::join!(
            api.query(database, WRITE).send(),
            api.query(database, "SELECT n FROM t").send()
        );
        for reply in write.iter().chain(&read).filter(|it| it.status == 200) {
            let server = reply.header("tidemark-served-by").expect("it is named");
            servers.insert(server.to_owned());
        }
        let ready = api.get("/ready").await.ok()?;
        ready.text.contains(reason).then_some(())
    })
    .await;
    let own = api.status().await.expect("its status").region.to_string();
    servers.retain(|server| server.starts_with(&own));
    assert!(servers.is_empty(), "{servers:?} answered in the old cell");
}

async fn stops(voter: &Node, reason: &str) {
    wait::soon(reason, async || {
        let ready = voter.api().get("/ready").await.ok()?;
        ready.text.contains(reason).then_some(())
    })
    .await;
}

/// Kills a voter, and swaps its data directory with `other`.
fn swap_disk(voter: &mut Node, other: &Path) {
    voter.kill();
    let (own, between) = (voter.data(), other.with_extension("between"));
    for (from, to) in [(&*own, &*between), (other, &own), (&between, other)] {
        std::fs::rename(from, to).expect("rename a folder");
    }
}

/// Begins to move `shop` from cell `source` to cell 1, and waits until the voter of `cell` has died at the fail point `name`.
async fn crash_during_move(
    cluster: &mut Cells,
    source: usize,
    (cell, name): (usize, &'static str),
) {
    let api = cluster.api(source).await;
    let voter = &mut cluster.voters[cell][0];
    voter.set_point(&Point::Crash { name, nth: 1 }).await;
    // The crash may cut off the answer.
    let (_, ()) = tokio::join!(
        Cells::begin_move(&api, "shop", 1),
        voter.dies_at(name, wait::SOON)
    );
}

/// Recovers a cell from its first voter, on a node to which no other has a relay.
async fn replace(cluster: &mut Cells, cell: usize, disk: &Path) {
    recover(cluster, cell, &[disk]).await;
    rejoin(cluster, cell).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn old_voter_asks_before_its_first_write_and_remembers_the_answer() {
    let runs = [0, 1].map(async |cell| {
        let mut cluster = Cells::apart(node_program(), &CELLS[..2], FAR).await;
        create(&cluster, "shop", cell).await;
        cluster.kill_cell(cell);
        let disk = cluster.voters[cell][0].data();
        replace(&mut cluster, cell, &disk).await;
        cluster.voters[cell][1].start();
        refuses_all(&cluster.voters[cell][1], "shop", REPLACED).await;
        assert_eq!(write(&cluster.api(1 - cell).await, "shop").await, 2);

        (0..2).for_each(|cell| cluster.kill_cell(cell));
        cluster.voters[cell][1].start();
        refuses_all(&cluster.voters[cell][1], "shop", REPLACED).await;
    });
    futures_util::future::join_all(runs).await;
}

#[tokio::test]
async fn old_voters_of_three_learn_from_a_third_cell_and_drop_their_replica() {
    let mut cluster = Cells::start(node_program(), &[CELLS[0], (CELLS[1].0, 3), CELLS[2]]).await;
    create(&cluster, "shop", 1).await;
    cluster.add_replica("OC", 1, &[]).await;
    cluster.kill_cell(1);
    let disks: Vec<_> = cluster.voters[1].iter().map(Node::data).collect();
    let disks: Vec<_> = disks.iter().map(AsRef::as_ref).collect();
    recover(&mut cluster, 1, &disks).await;
    rejoin(&cluster, 1).await;
    cluster.kill_cell(0);

    cluster.voters[1][1..].iter_mut().for_each(Node::start);
    let old = cluster.voters[1][1..].iter();
    futures_util::future::join_all(old.map(|voter| refuses_all(voter, "shop", REPLACED))).await;
    let read = cluster.replicas[0].api().query("shop", "SELECT n FROM t");
    let read = read.header("tidemark-read", "linearizable");
    let read = read.header("tidemark-deadline", "1s").send().await;
    let read = read.expect("the replica answers");
    assert_ne!(read.status, 200, "{}", read.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn old_leader_that_reaches_no_other_cell_learns_from_its_follower() {
    let mut cluster = Cells::start(node_program(), &[CELLS[0], (CELLS[1].0, 3)]).await;
    // The second voter lacks the database, so it cannot be elected beside the first.
    cluster.voters[1][1].kill();
    cluster.leader(1).await;
    create(&cluster, "shop", 1).await;
    cluster.kill_cell(1);
    let disks = [0, 2].map(|at| cluster.voters[1][at].data());
    recover(&mut cluster, 1, &[&disks[0], &disks[1]]).await;
    rejoin(&cluster, 1).await;

    let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let relay = Relay::start(any, cluster.voters[0][0].address(), Link::default(), 0);
    let relay = relay.await.expect("start a relay on loopback");
    relay.cut_both();
    let via = format!("--via={}=http://{}", Cells::voter_id(0, 0), relay.address());
    cluster.voters[1][1].add_arguments([via]);
    cluster.voters[1][1..3].iter_mut().for_each(Node::start);
    stops(&cluster.voters[1][1], REPLACED).await;
}

#[tokio::test]
async fn paused_voter_asks_before_it_answers_the_requests_that_waited() {
    let mut cluster = Cells::apart(node_program(), &CELLS[..2], FAR).await;
    create(&cluster, "shop", 1).await;
    let backup = back_up(&mut cluster, 1).await;
    cluster.voters[1][0].freeze();
    replace(&mut cluster, 1, &backup).await;
    cluster.voters[1][1].thaw();
    refuses_all(&cluster.voters[1][1], "shop", REPLACED).await;
}

#[tokio::test]
async fn voter_whose_machine_was_suspended_asks_before_it_answers() {
    let clocks = Clocks::new(node_program());
    let mut cluster = Cells::apart(&clocks.program(), &CELLS[..2], FAR).await;
    create(&cluster, "shop", 1).await;
    let backup = back_up(&mut cluster, 1).await;
    write(&cluster.api(1).await, "shop").await;
    let suspension = Clocks::suspend(&cluster.voters[1][0]);
    replace(&mut cluster, 1, &backup).await;
    suspension.end(&cluster.voters[1][1]);
    refuses_all(&cluster.voters[1][1], "shop", REPLACED).await;
}

/// The edit is committed before the pause, and its answer waits for the home. With an id, the cell has also stored that answer.
#[tokio::test(flavor = "multi_thread")]
async fn paused_voter_acknowledges_no_edit_that_the_recovered_cell_lacks() {
    const LIMIT: u64 = 8_192_000;
    let is_edited = async |api: &Api| {
        let reply = api.get(&Api::path("shop")).await.expect("the node answers");
        let body: Value = serde_json::from_str(&reply.text).expect("JSON");
        body["result"]["size_limit"] == LIMIT
    };
    // On a slow machine the answer may leave before the pause, which proves nothing.
    for _ in 0..5 {
        let mut cluster = Cells::apart(node_program(), &CELLS[..2], Duration::ZERO).await;
        create(&cluster, "shop", 1).await;
        let backup = back_up(&mut cluster, 1).await;
        let old = cluster.api(1).await;
        cluster.relays[0][0].cut_both();
        let api = old.clone();
        let edit = tokio::spawn(async move {
            let headers = [
                ("content-type", "application/json"),
                ("tidemark-deadline", "120s"),
                (
                    "tidemark-request-id",
                    "00000000-0000-4000-8000-000000000001",
                ),
            ];
            let (path, body) = (Api::path("shop"), json!({ "size_limit": LIMIT }));
            let sent = api.send(Method::PATCH, &path, &headers, body.to_string());
            sent.await.expect("the node answers")
        });
        let is_committed = async || is_edited(&old).await.then_some(());
        wait::soon("the edit is committed", is_committed).await;
        cluster.voters[1][0].freeze();
        cluster.relays[0][0].heal_both();
        replace(&mut cluster, 1, &backup).await;
        if edit.is_finished() {
            continue;
        }
        cluster.voters[1][1].thaw();
        let reply = edit.await.expect("the request ends");
        let is_kept = is_edited(&cluster.voters[1][0].api()).await;
        assert!(is_kept || reply.status != 200, "{}", reply.text);
        return;
    }
    panic!("each edit was answered before the pause");
}

#[tokio::test]
async fn old_voter_that_nobody_reaches_has_stopped_when_the_rejoin_ends() {
    let mut cluster = Cells::apart(node_program(), &CELLS[..2], FAR).await;
    create(&cluster, "shop", 1).await;
    let backup = back_up(&mut cluster, 1).await;
    cluster.relays[1][0].cut_both();
    replace(&mut cluster, 1, &backup).await;
    refuses_all(&cluster.voters[1][1], "shop", REPLACED).await;
}

#[tokio::test]
async fn cell_that_is_cut_off_starts_and_keeps_asking() {
    let mut cluster = Cells::apart(node_program(), &CELLS[..2], Duration::ZERO).await;
    create(&cluster, "shop", 0).await;
    cluster.relays.iter().flatten().for_each(|it| it.cut_both());
    let backup = back_up(&mut cluster, 0).await;
    assert_eq!(write(&cluster.api(0).await, "shop").await, 2);

    cluster.voters[0][0].freeze();
    replace(&mut cluster, 0, &backup).await;
    cluster.voters[0][1].thaw();
    assert_eq!(write(&cluster.voters[0][1].api(), "shop").await, 3);
    cluster.relays[1][0].heal_both();
    stops(&cluster.voters[0][1], REPLACED).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn disk_from_before_a_move_makes_no_second_owner() {
    let runs = [0, 1].map(async |cell| {
        let mut cluster = Cells::start(node_program(), &CELLS[..2]).await;
        create(&cluster, "shop", cell).await;
        create(&cluster, "kept", cell).await;
        let other = back_up(&mut cluster, cell).await;
        cluster.move_to("shop", 1 - cell).await;
        at_rest(&cluster).await;
        // Restart the move's target, so that it must detect the stale disk from its persisted state.
        swap_disk(&mut cluster.voters[cell][0], &other);
        cluster.kill_cell(1 - cell);
        cluster.start_cell(1 - cell).await;
        cluster.voters[cell][0].start();
        refuses_all(&cluster.voters[cell][0], "shop", "'shop' has moved").await;

        // Try both remedies that the error names: the current disk, and a recovery.
        swap_disk(&mut cluster.voters[cell][0], &other);
        cluster.start_cell(cell).await;
        check(&cluster, &[("shop", 1 - cell, 1), ("kept", cell, 1)]).await;
        cluster.kill_cell(cell);
        replace(&mut cluster, cell, &other).await;
        check(&cluster, &[("shop", 1 - cell, 3), ("kept", cell, 1)]).await;
    });
    futures_util::future::join_all(runs).await;
}

#[tokio::test]
async fn disk_from_before_an_arrival_is_found_after_the_source_has_restarted() {
    let mut cluster = Cells::start(node_program(), &CELLS[..2]).await;
    create(&cluster, "shop", 0).await;
    create(&cluster, "kept", 1).await;
    let old = back_up(&mut cluster, 1).await;
    cluster.move_to("shop", 1).await;
    at_rest(&cluster).await;
    swap_disk(&mut cluster.voters[1][0], &old);
    cluster.kill_cell(0);
    cluster.start_cell(0).await;
    cluster.voters[1][0].start();
    refuses_all(&cluster.voters[1][0], "kept", OUTDATED).await;
}

#[tokio::test]
async fn disk_from_before_a_deletion_is_found_by_the_position_of_its_catalogue() {
    let mut cluster = Cells::start(node_program(), &CELLS[..2]).await;
    create(&cluster, "shop", 1).await;
    let old = back_up(&mut cluster, 1).await;
    delete(&cluster.api(1).await, "shop").await;
    // Restart the home cell: before it is ready, it fetches the other cells' state.
    cluster.kill_cell(0);
    cluster.start_cell(0).await;
    create(&cluster, "shop", 0).await;
    swap_disk(&mut cluster.voters[1][0], &old);
    cluster.voters[1][0].start();
    refuses_all(&cluster.voters[1][0], "shop", OUTDATED).await;
}

#[tokio::test]
async fn disk_from_before_a_handover_is_found_though_the_move_has_not_ended() {
    let mut cluster = Cells::start(node_program(), &CELLS[..2]).await;
    create(&cluster, "shop", 0).await;
    create(&cluster, "kept", 1).await;
    let old = back_up(&mut cluster, 1).await;
    crash_during_move(&mut cluster, 0, (0, "moves::after_give")).await;
    swap_disk(&mut cluster.voters[1][0], &old);
    cluster.start_cell(0).await;
    cluster.voters[1][0].start();
    refuses_all(&cluster.voters[1][0], "kept", OUTDATED).await;
}

#[tokio::test]
async fn disk_from_before_a_deletion_is_found_by_a_home_that_was_only_told_of_it() {
    let mut cluster = Cells::apart(node_program(), &CELLS[..2], Duration::ZERO).await;
    create(&cluster, "shop", 1).await;
    let old = back_up(&mut cluster, 1).await;
    cluster.relays[1][0].cut_both();
    delete(&cluster.api(1).await, "shop").await;
    create(&cluster, "shop", 0).await;
    swap_disk(&mut cluster.voters[1][0], &old);
    cluster.voters[1][0].start();
    refuses_all(&cluster.voters[1][0], "shop", OUTDATED).await;
}

/// The old disk has the last step of a move left to commit. The move's source answers long before the home, which alone has seen more.
#[tokio::test]
async fn old_disk_does_not_catch_up_by_finishing_a_move() {
    let mut cluster = Cells::apart(node_program(), &CELLS, Duration::ZERO).await;
    create(&cluster, "shop", 2).await;
    crash_during_move(&mut cluster, 2, (1, "moves::before_done")).await;
    let old = back_up(&mut cluster, 1).await;
    at_rest(&cluster).await;
    // Restart the home cell: before it is ready, it fetches the other cells' state.
    cluster.kill_cell(0);
    cluster.start_cell(0).await;
    swap_disk(&mut cluster.voters[1][0], &old);
    cluster.relays[0][0].set_link(Link::with_delay(2 * FAR));
    cluster.voters[1][0].start();
    refuses_all(&cluster.voters[1][0], "shop", "cell 0 has seen it at").await;
}

#[tokio::test]
async fn home_on_a_disk_from_before_the_second_cell_stops() {
    let mut cluster = Cells::start(node_program(), &CELLS[..1]).await;
    create(&cluster, "shop", 0).await;
    let old = back_up(&mut cluster, 0).await;
    cluster.add_cell("WEUR", 1, &[]).await;
    cluster.move_to("shop", 1).await;
    swap_disk(&mut cluster.voters[0][0], &old);
    cluster.voters[0][0].start();
    stops(&cluster.voters[0][0], "cell 1 has joined since").await;
    refuses_all(&cluster.voters[0][0], "shop", OUTDATED).await;
}

#[tokio::test]
async fn removed_cell_asks_before_its_first_write() {
    let mut cluster = Cells::apart(node_program(), &CELLS[..2], FAR).await;
    create(&cluster, "shop", 1).await;
    cluster.kill_cell(1);
    let report = cells(&cluster.voters[0][0], "remove 1 --lost").await;
    assert_says(&report.expect("give up the cell"), &["shop: LOST"]);
    cluster.voters[1][0].start();
    refuses_all(&cluster.voters[1][0], "shop", "was removed").await;
}
