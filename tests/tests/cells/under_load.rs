//! A database moves, a cell joins and the home goes away, while clients write and read at all nodes.

use std::time::Duration;

use serde_json::Value;
use tidemark_client::Reads;
use tidemark_tests::history::History;
use tidemark_tests::{Api, Cells, Cluster, Load, LongTimeouts, Node, Seed, Workload, rounds, wait};

use crate::node_program;

const DATABASE: &str = Workload::DATABASE;

/// Two cells of three, and a replica of each kind.
async fn two_cells(program: &str) -> Cells {
    let mut cells = Cells::start(program, &[("ENAM", 3), ("WEUR", 3)]).await;
    cells.add_replica("APAC", 0, &[]).await;
    cells.add_replica("OC", 1, &["--copies", "asked"]).await;
    cells.create(DATABASE, 0).await;
    cells
}

/// 64 writers, with a long pause between requests because the nodes are unoptimised builds.
fn heavy_load(transactors: u32) -> Load {
    Load {
        transactors,
        rest: Duration::from_millis(400),
        ..Load::default()
    }
}

fn light_load() -> Load {
    Load {
        writers: 8,
        rest: Duration::from_millis(100),
        ..Load::default()
    }
}

#[track_caller]
fn assert_none_failed(history: &History) {
    assert!(history.refusals.is_empty(), "{:?}", history.refusals);
}

/// Asks once that the database be moved. Returns the state of the move, or null if a cell has no leader for the moment.
async fn ask_to_move(api: &Api, target: usize) -> Option<Value> {
    let reply = Cells::begin_move(api, DATABASE, target).await.ok()?;
    assert!([200, 408, 424, 503].contains(&reply.status), "{reply:?}");
    Some(reply.json["result"].clone())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_fails_while_a_database_moves_there_and_back() {
    let long = LongTimeouts::new(node_program(), 30);
    let cells = two_cells(&long.program()).await;
    let nodes = Vec::from_iter(cells.nodes());
    let mut workload = Workload::patient_at(&nodes, Seed::of("moves"), heavy_load(0)).await;
    for round in 1..=rounds(6) {
        workload.progress(40, wait::SOON).await;
        let target = round % 2;
        let api = cells.api(target).await;
        wait::until("the move ends", 2 * wait::SOON, async || {
            let status = ask_to_move(&api, target).await;
            let status = status.expect("the node answers");
            assert_ne!(status["state"], "refused", "{status}");
            (status["cell"] == target).then_some(())
        })
        .await;
    }
    workload.progress(40, wait::SOON).await;
    assert_none_failed(&workload.check_cells(&cells).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn moves_with_killed_leaders_lose_and_double_no_write() {
    let seed = Seed::of("moves with kills");
    let mut random = seed.stream(0);
    let long = LongTimeouts::new(node_program(), 6);
    let mut cells = two_cells(&long.program()).await;
    let mut workload = Workload::at(&Vec::from_iter(cells.nodes()), seed, heavy_load(1)).await;
    for round in 1..=rounds(4) {
        workload.progress(40, wait::SOON).await;
        let (target, struck) = (round % 2, random.usize(..2));
        let leader = cells.leader(struck).await;
        let api = cells.replicas[random.usize(..2)].api();
        let arrives = wait::until("the move ends", 2 * wait::SOON, async || {
            (ask_to_move(&api, target).await?["cell"] == target).then_some(())
        });
        let kill = async {
            // This spreads the kills over the steps of a move.
            tokio::time::sleep(Duration::from_millis(random.u64(..200))).await;
            workload.fault(None);
            cells.voters[struck][leader].kill_and_restart().await;
        };
        tokio::join!(arrives, kill);
    }
    workload.progress(40, wait::SOON).await;
    workload.check_cells(&cells).await;
}

/// With `TIDEMARK_ROUNDS=60` the home is away for more than a minute.
#[tokio::test(flavor = "multi_thread")]
async fn no_request_to_other_cells_fails_while_the_home_is_away() {
    let mut cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1), ("APAC", 1)]).await;
    cells.add_replica("OC", 0, &[]).await;
    cells.create(DATABASE, 2).await;
    cells.move_to(DATABASE, 1).await;
    let others = Vec::from_iter(cells.nodes().skip(1));
    let mut workload = Workload::patient_at(&others, Seed::of("home away"), light_load()).await;
    cells.kill_cell(0);
    for round in 1..=rounds(3) {
        workload.progress(100, wait::SOON).await;
        cells.move_to(DATABASE, 1 + round % 2).await;
    }
    cells.start_cell(0).await;
    assert_none_failed(&workload.check_cells(&cells).await);
}

async fn upgrade(node: &mut Node) {
    node.stop().await;
    node.set_program(node_program().as_ref());
    node.start();
    node.ready().await;
}

/// Transfers the leadership of the first cell to the voter with index `at`.
async fn make_leader(cells: &Cells, at: usize) {
    let id = Cells::voter_id(0, at);
    let transfer = ["voters", "transfer", &id, "--cluster-secret", Cells::SECRET];
    wait::soon("the chosen voter leads", async || {
        let leader = cells.leader(0).await;
        if leader != at {
            cells.voters[0][leader]
                .command(cells.directory(), &transfer)
                .await;
        }
        (leader == at).then_some(())
    })
    .await;
}

/// Adds readers without bookmarks at these nodes, once they know that the database with this UUID is `global`.
async fn read_globally(workload: &mut Workload, uuid: &str, nodes: &[&Node]) {
    let path = format!("/tidemark/v1/status?reads_of={uuid}");
    for node in nodes {
        wait::soon("the node knows the setting", async || {
            let status = node.api().get(&path).await.ok()?;
            (status.json["result"]["reads"] == "global").then_some(())
        })
        .await;
    }
    workload.add_plain_readers(nodes.iter().copied());
}

/// `TIDEMARK_OLD_PROGRAM` names the release that the cluster begins with. Without it, the nodes only restart.
#[tokio::test(flavor = "multi_thread")]
async fn a_busy_cluster_restarts_node_by_node_and_then_gets_a_second_cell() {
    let old = std::env::var("TIDEMARK_OLD_PROGRAM");
    let mut cells = Cells::start(old.as_deref().unwrap_or(node_program()), &[("ENAM", 3)]).await;
    cells.add_replica("APAC", 0, &[]).await;
    let uuid = cells.api(0).await.create(DATABASE).await;
    let nodes = Vec::from_iter(cells.nodes());
    let mut workload = Workload::at(&nodes, Seed::of("upgrade"), light_load()).await;
    workload.progress(rounds(30), wait::SOON).await;
    for at in 0..3 {
        upgrade(&mut cells.voters[0][at]).await;
        if at == 1 {
            upgrade(&mut cells.replicas[0]).await;
        }
        // The first voter is new, and the last is old until the end. So old and new nodes meet leaders of both kinds.
        for leader in [0, 2] {
            make_leader(&cells, leader).await;
            // Only new nodes know `global`. Their reads must miss nothing when the old voter leads next.
            if (at, leader) == (1, 0) {
                let (voters, replica) = (&cells.voters[0], &cells.replicas[0]);
                let client = Cluster::client(&voters[0]);
                let edited = client.set_reads(DATABASE, Reads::Global).await;
                edited.expect("a new leader takes the setting");
                read_globally(&mut workload, &uuid, &[&voters[1], replica]).await;
            }
            workload.progress(rounds(30), wait::SOON).await;
        }
    }
    workload
        .local_reads(&cells.replicas[0], 1, wait::SOON)
        .await;
    cells.program = node_program().into();
    cells.add_cell("WEUR", 1, &[]).await;
    for cell in [1, 0, 1] {
        cells.move_to(DATABASE, cell).await;
        workload.progress(rounds(30), wait::SOON).await;
    }
    workload.check_cells(&cells).await;
}
