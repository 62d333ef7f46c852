//! A leader crashes before or after each commit of a move, restarts, and ends the move.

use std::time::Duration;

use reqwest::Method;
use tidemark_tests::{Api, Cells, Load, Point, Seed, Workload, wait};

use super::PATIENCE;
use crate::node_program;

const DATABASE: &str = Workload::DATABASE;

pub(super) const SOURCE: &[&str] = &[
    "moves::before_leave",
    "moves::after_leave",
    "moves::before_give",
    "moves::after_give",
    "moves::before_delete",
    "moves::after_delete",
];
pub(super) const TARGET: &[&str] = &[
    "moves::before_accept",
    "moves::after_accept",
    "moves::before_pages",
    "moves::after_pages",
    "moves::before_open",
    "moves::after_open",
    "moves::before_done",
];
/// Fail points of a cancelled move: first on the source, then on the target.
pub(super) const CANCEL: &[&str] = &[
    "moves::before_refuse",
    "moves::after_refuse",
    "moves::before_drop",
    "moves::after_drop",
];

async fn at_work(test: &str) -> (Cells, Workload) {
    let cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    cells.create(DATABASE, 0).await;
    let load = Load {
        writers: 4,
        sessions: 2,
        readers: 2,
        transactors: 0,
        rest: Duration::from_millis(50),
    };
    let workload = Workload::at(&Vec::from_iter(cells.nodes()), Seed::of(test), load).await;
    (cells, workload)
}

/// Crashes a cell's voter at a fail point that `request` reaches. The crash may come before the response.
async fn crash(cells: &mut Cells, cell: usize, name: &'static str, request: impl Future) {
    let voter = &mut cells.voters[cell][0];
    voter.set_point(&Point::Crash { name, nth: 1 }).await;
    tokio::select! {
        () = voter.dies_at(name, PATIENCE) => return,
        _ = request => {}
    }
    voter.dies_at(name, PATIENCE).await;
}

/// Waits until the cell has files of no database but the catalogue, and at the home the registry.
async fn is_empty(cells: &Cells, cell: usize) {
    let folder = cells.voters[cell][0].data().join("databases");
    let is_empty = async || (folder.read_dir().ok()?.count() == 2 - cell).then_some(());
    wait::until("the copy is deleted", PATIENCE, is_empty).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn move_ends_after_a_crash_at_any_step() {
    let (mut cells, mut workload) = at_work("move points").await;
    for (round, name) in SOURCE.iter().chain(TARGET).enumerate() {
        let (source, target) = (round % 2, 1 - round % 2);
        let struck = if SOURCE.contains(name) {
            source
        } else {
            target
        };
        workload.progress(4, PATIENCE).await;
        workload.fault(None);
        let api = cells.api(source).await;
        crash(
            &mut cells,
            struck,
            name,
            Cells::begin_move(&api, DATABASE, target),
        )
        .await;
        cells.start_cell(struck).await;
        if *name == "moves::before_leave" {
            cells.move_to(DATABASE, target).await;
        }
        is_empty(&cells, source).await;
    }
    workload.progress(4, PATIENCE).await;
    workload.check_cells(&cells).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cancel_ends_after_a_crash_at_any_step() {
    let (mut cells, mut workload) = at_work("cancel points").await;
    let (api, path) = (cells.api(0).await, Api::path(&format!("{DATABASE}/move")));
    workload.progress(4, PATIENCE).await;
    workload.fault(None);
    crash(
        &mut cells,
        1,
        "moves::after_pages",
        Cells::begin_move(&api, DATABASE, 1),
    )
    .await;
    for name in &CANCEL[..2] {
        cells.leader(0).await;
        crash(
            &mut cells,
            0,
            name,
            api.send(Method::DELETE, &path, &[], String::new()),
        )
        .await;
        cells.start_cell(0).await;
    }
    for name in &CANCEL[2..] {
        // Kill the source, so that the target is not notified of the cancellation before its fail point is set.
        cells.kill_cell(0);
        cells.start_cell(1).await;
        cells.voters[1][0]
            .set_point(&Point::Crash { name, nth: 1 })
            .await;
        cells.start_cell(0).await;
        cells.voters[1][0].dies_at(name, PATIENCE).await;
    }
    cells.start_cell(1).await;
    is_empty(&cells, 1).await;
    workload.progress(4, PATIENCE).await;
    workload.check_cells(&cells).await;
}
