//! Under `fresh` and `global`, reads without a bookmark see every acknowledged write, at every node and through every fault.
//!
//! Before and after each fault, the replicas must answer such reads themselves. So a fault meets a running lease.

use std::time::Duration;

use reqwest::Method;
use serde_json::json;
use tidemark_deploy::Link;
use tidemark_tests::history::{Check, Contradiction};
use tidemark_tests::{
    Api, Cell, Cells, Clocks, Fault, Layout, Load, Node, Point, Seed, Workload, wait,
};

use super::{PATIENCE, rounds};
use crate::node_program;

const DATABASE: &str = Workload::DATABASE;
const LOAD: Load = Load {
    writers: 4,
    sessions: 1,
    readers: 0,
    transactors: 0,
    rest: Duration::from_millis(100),
};
/// The writes that count as progress. They are more than can be under way when a fault begins.
const WRITES: usize = 8;
/// The reads of each protocol that a replica must answer itself.
const LOCAL_READS: usize = 5;
const JSON: [(&str, &str); 1] = [("content-type", "application/json")];

/// Starts voters, and one replica whose links can be cut.
async fn cell_of(program: &str, voters: usize) -> Cell {
    let layout = Layout {
        voters,
        replicas: 1,
        relays: true,
    };
    Cell::of(program, layout).await
}

/// Creates a database with `global` reads, and starts its clients.
async fn start(test: &str, nodes: &[&Node], load: Load) -> Workload {
    let body = json!({ "name": DATABASE, "reads": "global" }).to_string();
    let (api, path) = (nodes[0].api(), Api::path(""));
    let reply = api.send(Method::POST, &path, &JSON, body).await;
    let reply = reply.expect("the node answers");
    assert_eq!(reply.status, 200, "{}", reply.text);
    let mut workload = Workload::at(nodes, Seed::of(test), load).await;
    workload.add_plain_readers(nodes.iter().copied());
    workload
}

async fn set_reads(cell: &Cell, reads: &str) {
    wait::until("the setting is changed", PATIENCE, async || {
        let (api, path) = (cell.voters[cell.leader().await].api(), Api::path(DATABASE));
        let body = json!({ "reads": reads }).to_string();
        let reply = api.send(Method::PATCH, &path, &JSON, body).await.ok()?;
        (reply.status == 200).then_some(())
    })
    .await;
}

/// Waits until writes are acknowledged, and `replica` answers reads itself.
async fn holds_lease(workload: &mut Workload, replica: &Node) {
    workload.progress(WRITES, PATIENCE).await;
    // After many lapses, a holder must first be steady for a minute.
    workload
        .local_reads(replica, LOCAL_READS, 2 * PATIENCE)
        .await;
}

/// Thaws a node while reads wait in its sockets, so that it may see them before it learns what it has missed.
async fn thaw_under_reads(workload: &Workload, node: &Node) {
    let thaw = async {
        tokio::time::sleep(Duration::from_millis(200)).await;
        node.thaw();
    };
    tokio::join!(workload.plain_read(node), thaw);
}

#[tokio::test(flavor = "multi_thread")]
async fn holder_that_is_cut_off_or_frozen_misses_no_write() {
    let test = "holder_that_is_cut_off_or_frozen_misses_no_write";
    let clocks = Clocks::with_fast_voters(node_program());
    let cell = cell_of(&clocks.program(), 1).await;
    let load = Load {
        transactors: 1,
        ..LOAD
    };
    let mut workload = start(test, &Vec::from_iter(cell.nodes()), load).await;
    let replica = &cell.replicas[0];
    for round in 0..rounds(3) {
        holds_lease(&mut workload, replica).await;
        workload.fault(None);
        cell.links.cut_replicas();
        let (is_frozen, becomes_fresh) = (round % 3 == 1, round % 3 == 2);
        if is_frozen {
            replica.freeze();
        }
        if becomes_fresh {
            set_reads(&cell, "fresh").await;
        }
        workload.progress(WRITES, PATIENCE).await;
        if is_frozen {
            thaw_under_reads(&workload, replica).await;
        }
        cell.links.heal_replicas();
        if becomes_fresh {
            workload.progress(WRITES, PATIENCE).await;
            workload.plain_read(replica).await;
            set_reads(&cell, "global").await;
        }
    }
    holds_lease(&mut workload, replica).await;
    workload.check(&cell, PATIENCE).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn holder_misses_no_write_of_the_next_leader() {
    let test = "holder_misses_no_write_of_the_next_leader";
    let clocks = Clocks::with_fast_voters(node_program());
    let mut cell = cell_of(&clocks.program(), 3).await;
    let mut workload = start(test, &Vec::from_iter(cell.nodes()), LOAD).await;
    for round in 0..rounds(3) {
        let fault = [Fault::Freeze, Fault::Isolate, Fault::Kill][round % 3];
        holds_lease(&mut workload, &cell.replicas[0]).await;
        let leader = cell.leader().await;
        workload.fault(Some(leader));
        // The holder must not hear of the next leader. But it may ask an isolated one for leases, which that one must refuse.
        if fault != Fault::Isolate {
            cell.links.cut_replicas();
        }
        fault.inject(&mut cell, leader);
        cell.successor(leader).await;
        workload.progress(WRITES, PATIENCE).await;
        cell.links.heal_replicas();
        if fault == Fault::Freeze {
            thaw_under_reads(&workload, &cell.voters[leader]).await;
        } else {
            fault.undo(&mut cell, leader).await;
        }
    }
    holds_lease(&mut workload, &cell.replicas[0]).await;
    workload.check(&cell, PATIENCE).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn holder_misses_no_write_of_the_next_cell() {
    let test = "holder_misses_no_write_of_the_next_cell";
    let mut cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    cells.add_replica("APAC", 0, &[]).await;
    cells.add_replica("OC", 1, &["--copies", "asked"]).await;
    let mut workload = start(test, &Vec::from_iter(cells.nodes()), LOAD).await;
    cells.move_to(DATABASE, 0).await;
    holds_lease(&mut workload, &cells.replicas[0]).await;
    for round in 0..rounds(2) {
        let (holder, target) = (&cells.replicas[round % 2], 1 - round % 2);
        let is_frozen = round % 3 == 0;
        workload.fault(None);
        if is_frozen {
            holder.freeze();
        }
        cells.move_to(DATABASE, target).await;
        if is_frozen {
            workload.progress(WRITES, PATIENCE).await;
            thaw_under_reads(&workload, holder).await;
        }
        holds_lease(&mut workload, &cells.replicas[target]).await;
    }
    workload.check_cells(&cells).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_that_does_not_wait_for_holders_is_found() {
    let test = "leader_that_does_not_wait_for_holders_is_found";
    let mut cell = cell_of(node_program(), 1).await;
    let mut workload = start(test, &Vec::from_iter(cell.nodes()), LOAD).await;
    let broken = Point::Set {
        name: "sabotage::holders",
        actions: "return",
    };
    cell.voters[0].set_point(&broken).await;
    cell.links
        .set_link_of_replicas(Link::with_delay(Duration::from_millis(200)));
    for _ in 0..5 {
        holds_lease(&mut workload, &cell.replicas[0]).await;
    }
    let (found, values) = workload.findings(&cell.voters[0]).await;
    let is_stale = |one: &Contradiction| matches!(one, Contradiction::Stale { .. });
    assert_eq!(found, [Check::Stale]);
    assert!(values.iter().any(is_stale), "{values:?}");
}
