//! A database moves, a cell joins and the home goes away, while clients write and read at all nodes.

use std::time::Duration;

use serde_json::Value;
use tidemark_tests::history::History;
use tidemark_tests::{Api, Cells, Load, LongTimeouts, Seed, Workload, rounds, wait};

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

pub(crate) fn light_load() -> Load {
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
