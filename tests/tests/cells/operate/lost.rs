//! Cells of one voter are lost, and recovered from older copies of their disks, under new ids and URLs.

use std::path::{Path, PathBuf};

use reqwest::Method;
use serde_json::json;
use tidemark_tests::Point;
use tidemark_tests::{Cells, Node, wait};

use super::{assert_says, at_rest, cells, check, create, delete, interrupt, send, tidemark, write};
use crate::node_program;

pub(super) const CELLS: [(&str, usize); 3] = [("ENAM", 1), ("WEUR", 1), ("APAC", 1)];

/// Copies the disk of a cell's voter, which then continues.
pub(super) async fn back_up(cluster: &mut Cells, cell: usize) -> PathBuf {
    let copy = cluster.directory().join(format!("backup-{cell}"));
    cluster.kill_cell(cell);
    let mut cp = tokio::process::Command::new("cp");
    let copied = cp
        .arg("-R")
        .args([&cluster.voters[cell][0].data(), &copy])
        .status();
    assert!(copied.await.expect("run cp").success());
    cluster.start_cell(cell).await;
    copy
}

/// Starts a recovered voter, and makes it the first in the cell's list. The old one is left as it is.
pub(super) async fn recover(cluster: &mut Cells, cell: usize, sources: &[&Path]) -> String {
    let mut voter = cluster.node(
        &format!("recovered-{cell}"),
        &["primary", "--region", CELLS[cell].0],
    );
    let data = voter.data();
    let paths = [&[&*data], sources].concat();
    let mut words = vec!["recover", "--data"];
    words.extend(
        paths
            .iter()
            .map(|path| path.to_str().expect("a plain path")),
    );
    let said = tidemark(&words).await.expect("recover the cell");
    assert_says(&said, &["tidemark cells rejoin"]);
    voter.start();
    cluster.voters[cell].insert(0, voter);
    waits_to_rejoin(cluster, cell).await;
    said
}

async fn waits_to_rejoin(cluster: &Cells, cell: usize) {
    wait::soon("the voter waits to rejoin", async || {
        let ready = cluster.voters[cell][0].api().get("/ready").await.ok()?;
        assert_eq!(ready.status, 503);
        ready.text.contains("cells rejoin").then_some(())
    })
    .await;
}

pub(super) async fn rejoin(cluster: &Cells, cell: usize) -> String {
    cells(&cluster.voters[cell][0], "rejoin")
        .await
        .expect("rejoin the cell")
}

/// Starts an old voter, which must stop serving for this reason.
async fn refuses_to_serve(voter: &mut Node, database: &str, reason: &str) {
    voter.start();
    wait::soon(reason, async || {
        let ready = voter.api().get("/ready").await.ok()?;
        ready.text.contains(reason).then_some(())
    })
    .await;
    let write = voter.api().query(database, "INSERT INTO t VALUES (1)");
    let write = write.send().await.expect("the node answers");
    assert_eq!(write.status, 503, "{}", write.text);
}

async fn undelete(cluster: &Cells, uuid: &str) {
    let url = cluster.voters[0][0].url();
    tidemark(&["db", "undelete", uuid, "--url", &url])
        .await
        .expect("undelete the database");
}

/// Begins a move, during which the voter of cell 1 dies.
async fn dies_moving(cluster: &mut Cells, (from, to): (usize, usize), name: &'static str) {
    let api = cluster.api(from).await;
    cluster.voters[1][0]
        .set_point(&Point::Crash { name, nth: 1 })
        .await;
    // The answer may be lost with the voter.
    let _ = Cells::begin_move(&api, "shop", to).await;
    cluster.voters[1][0].dies_at(name, wait::SOON).await;
}

#[tokio::test]
async fn rejoin_settles_all_that_a_cell_did_after_its_backup() {
    let mut cluster = Cells::start(node_program(), &CELLS).await;
    let api = cluster.api(0).await;
    for name in ["kept", "given", "onward", "ended", "deleted"] {
        create(&cluster, name, 1).await;
    }
    let returned = create(&cluster, "returned", 1).await;
    let reused = create(&cluster, "reused", 0).await;
    cluster.move_to("reused", 1).await;
    let received = create(&cluster, "received", 0).await;
    let insert = || {
        let body = json!({ "sql": "INSERT INTO t VALUES (7)" });
        crate::names::send(&api, Method::POST, "received/query", body, 1)
    };
    assert_eq!(insert().await.status, 200);
    at_rest(&cluster).await;
    let backup = back_up(&mut cluster, 1).await;
    let lost = api
        .query("kept", "INSERT INTO t VALUES (1)")
        .ok()
        .await
        .bookmark();
    create(&cluster, "created", 1).await;
    for (name, cell) in [
        ("given", 0),
        ("onward", 0),
        ("onward", 2),
        ("ended", 2),
        ("received", 1),
        ("returned", 2),
        ("returned", 1),
    ] {
        cluster.move_to(name, cell).await;
        write(&api, name).await;
    }
    for name in ["ended", "deleted", "reused"] {
        delete(&api, name).await;
    }
    cluster.create("reused", 2).await;
    at_rest(&cluster).await;

    recover(&mut cluster, 1, &[&backup]).await;
    let early = cells(&cluster.voters[1][0], "rejoin").await;
    assert_says(&early.expect_err("the old voter runs"), &["still runs"]);
    cluster.kill_cell(1);
    cluster.voters[1][0].start();
    waits_to_rejoin(&cluster, 1).await;
    let read = cluster.voters[1][0].api().query("kept", "SELECT n FROM t");
    let read = read
        .bookmark("first-unconstrained")
        .send()
        .await
        .expect("the node answers");
    assert_eq!(read.status, 503, "{}", read.text);

    interrupt(&mut cluster, "rejoin", "cells::after_notices").await;
    waits_to_rejoin(&cluster, 1).await;
    let report = rejoin(&cluster, 1).await;
    let renamed = format!("reused-recovered-{}", &reused[28..]);
    assert_says(
        &report,
        &[
            "given: it had moved to cell 0.",
            "onward: it had moved to cell 2.",
            "ended: it had moved to cell 2, and was deleted",
            "created: LOST",
            "received: LOST",
            "returned: LOST",
            "deleted: its deletion was lost",
            &renamed,
        ],
    );
    assert_eq!(rejoin(&cluster, 1).await, report);
    for cell in 0..3 {
        for name in ["created", "ended", "received", "returned"] {
            let read = cluster
                .api(cell)
                .await
                .query(name, "SELECT 1")
                .send()
                .await
                .expect("the node answers");
            assert_eq!(read.status, 404, "{name} at cell {cell}: {}", read.text);
        }
    }
    let read = api.query("kept", "SELECT 1").bookmark(&lost).send().await;
    assert_eq!(read.expect("the node answers").error().0, 7901);
    undelete(&cluster, &received).await;
    assert_says(&insert().await.text, &["did not run again"]);
    undelete(&cluster, &returned).await;
    cluster.create("created", 0).await;
    cluster.move_to("given", 1).await;
    let expected = [
        ("kept", 1, 1),
        ("given", 1, 2),
        ("onward", 2, 3),
        ("deleted", 1, 1),
        ("received", 0, 2),
        ("returned", 2, 2),
        ("created", 0, 0),
        ("reused", 2, 0),
        (&renamed, 1, 1),
    ];
    refuses_to_serve(&mut cluster.voters[1][1], "kept", "on other nodes").await;
    cluster.voters[1][1].kill();
    check(&cluster, &expected).await;
    // The old voter has persisted that it was replaced, so it refuses even while the home cell is down.
    cluster.kill_cell(0);
    refuses_to_serve(&mut cluster.voters[1][1], "kept", "on other nodes").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn write_from_before_a_move_counts_once_after_the_target_is_recovered() {
    let runs = [true, false].map(async |has_log| {
        let mut cluster = Cells::start(node_program(), &CELLS[..2]).await;
        create(&cluster, "shop", 0).await;
        let api = cluster.api(0).await;
        let insert = || {
            let body = json!({ "sql": "INSERT INTO t VALUES (7) RETURNING n" });
            crate::names::send(&api, Method::POST, "shop/query", body, 1)
        };
        let first = insert().await;
        cluster.move_to("shop", 1).await;
        at_rest(&cluster).await;
        let mut source = cluster.voters[1][0].data();
        if has_log {
            cluster.kill_cell(1);
        } else {
            // A clean shutdown writes out all of the voter's history.
            cluster.voters[1][0].stop().await;
            let archive = source.join("archive");
            source = cluster.directory().join("only-history");
            std::fs::rename(archive, &source).expect("rename a folder");
        }
        recover(&mut cluster, 1, &[&source]).await;
        rejoin(&cluster, 1).await;
        let again = insert().await;
        assert_eq!(again.status, 200, "{}", again.text);
        assert!(!has_log || again.rows() == first.rows(), "{}", again.text);
        let rows = api.query("shop", "SELECT n FROM t WHERE n = 7").ok().await;
        assert_eq!(rows.rows().len(), 1, "from {}", source.display());
    });
    futures_util::future::join_all(runs).await;
}

#[tokio::test]
async fn second_recovery_names_a_database_that_the_first_has_lost_and_frees_its_name() {
    let mut cluster = Cells::start(node_program(), &CELLS).await;
    let uuid = create(&cluster, "shop", 0).await;
    let backups = [
        back_up(&mut cluster, 0).await,
        back_up(&mut cluster, 1).await,
    ];
    for cell in [1, 2, 1, 0, 1] {
        cluster.move_to("shop", cell).await;
    }
    at_rest(&cluster).await;
    for (cell, left) in [(1, "left cell 0"), (0, "left cell 2")] {
        cluster.kill_cell(cell);
        recover(&mut cluster, cell, &[&backups[cell]]).await;
        assert_says(&rejoin(&cluster, cell).await, &["shop: LOST", left]);
    }
    undelete(&cluster, &uuid).await;
    write(&cluster.voters[0][0].api(), "shop").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cell_that_is_lost_during_a_move_leaves_one_owner() {
    let cases = [
        ((1, 0), "moves::before_give", 1),
        ((1, 0), "moves::after_give", 1),
        ((1, 0), "moves::before_delete", 0),
        ((0, 1), "moves::after_pages", 0),
        ((0, 1), "moves::before_open", 0),
        ((0, 1), "moves::after_open", 1),
    ];
    let runs = cases.map(async |(way, point, owner)| {
        let mut cluster = Cells::start(node_program(), &CELLS[..2]).await;
        create(&cluster, "shop", way.0).await;
        dies_moving(&mut cluster, way, point).await;
        let disk = cluster.voters[1][0].data();
        recover(&mut cluster, 1, &[&disk]).await;
        let report = rejoin(&cluster, 1).await;
        assert!(!report.contains("LOST"), "{point}: {report}");
        check(&cluster, &[("shop", owner, 1)]).await;
        cluster.move_to("shop", 1 - owner).await;
        check(&cluster, &[("shop", 1 - owner, 3)]).await;
    });
    futures_util::future::join_all(runs).await;
}

#[tokio::test]
async fn recovered_home_learns_names_cells_and_revocations_again() {
    const REVOKED: &str = "/tidemark/v1/tokens/revoked";
    let mut cluster = Cells::start(node_program(), &CELLS[..2]).await;
    for (name, cell) in [("kept", 0), ("given", 0), ("deleted", 1)] {
        create(&cluster, name, cell).await;
    }
    let reused = create(&cluster, "reused", 0).await;
    let backup = back_up(&mut cluster, 0).await;
    let api = cluster.api(0).await;
    assert_eq!(
        send(&api, Method::POST, REVOKED, json!({ "id": "stolen" })).await,
        200
    );
    cluster.add_cell("APAC", 1, &[]).await;
    cluster.move_to("given", 2).await;
    write(&api, "given").await;
    delete(&api, "deleted").await;
    delete(&api, "reused").await;
    cluster.create("reused", 2).await;
    cells(&cluster.voters[0][0], "drain 1")
        .await
        .expect("drain an empty cell");
    cluster.kill_cell(0);

    recover(&mut cluster, 0, &[&backup]).await;
    let renamed = format!("reused-recovered-{}", &reused[28..]);
    assert_says(
        &rejoin(&cluster, 0).await,
        &["given: it had moved to cell 2", &renamed],
    );
    let revoked = cluster
        .api(0)
        .await
        .get(REVOKED)
        .await
        .expect("the node answers");
    assert_says(&revoked.text, &["stolen"]);
    assert_eq!(at_rest(&cluster).await[1]["state"], "draining");
    cluster.add_cell("OC", 1, &[]).await;
    cluster.create("deleted", 2).await;
    check(
        &cluster,
        &[
            ("kept", 0, 1),
            ("given", 2, 2),
            ("deleted", 2, 0),
            ("reused", 2, 0),
            (&renamed, 0, 1),
        ],
    )
    .await;
}

#[tokio::test]
async fn all_cells_are_recovered_from_backups_of_different_ages_and_a_replica() {
    let mut cluster = Cells::start(node_program(), &CELLS[..2]).await;
    for (name, cell) in [("near", 0), ("given", 0), ("far", 1)] {
        create(&cluster, name, cell).await;
    }
    let home = back_up(&mut cluster, 0).await;
    cluster.move_to("given", 1).await;
    let other = back_up(&mut cluster, 1).await;
    for name in ["near", "given", "far"] {
        write(&cluster.api(0).await, name).await;
    }
    cluster.add_replica("OC", 1, &["--pin", "near"]).await;
    for name in ["near", "given", "far"] {
        wait::soon("the replica has a copy", async || {
            let read = cluster.replicas[0].api().query(name, "SELECT n FROM t");
            let read = read.bookmark("first-unconstrained").ok().await;
            (read.meta()["served_by_primary"] == false && read.rows().len() == 2).then_some(())
        })
        .await;
    }
    cluster.replicas[0].stop().await;
    (0..2).for_each(|cell| cluster.kill_cell(cell));

    let both = [&home, &other].map(|path| path.to_str().expect("a plain path"));
    let mixed = tidemark(&["recover", both[0], both[1]]).await;
    assert_says(&mixed.expect_err("two cells"), &["--cell"]);
    let chosen = tidemark(&["recover", both[0], both[1], "--cell", "1"]).await;
    assert_says(&chosen.expect("one cell"), &["this is cell 1", "far: "]);
    let replica = cluster.replicas[0].data();
    assert!(
        !recover(&mut cluster, 0, &[&home, &replica])
            .await
            .contains("far: ")
    );
    assert!(
        !recover(&mut cluster, 1, &[&other, &replica])
            .await
            .contains("near: ")
    );
    let words = format!("rejoin --peer 0={}", cluster.voters[0][0].url());
    cells(&cluster.voters[1][0], &words)
        .await
        .expect("rejoin both cells");
    check(&cluster, &[("near", 0, 2), ("given", 1, 2), ("far", 1, 2)]).await;
}

#[tokio::test]
async fn cell_without_a_backup_is_given_up() {
    let mut cluster = Cells::start(node_program(), &CELLS[..2]).await;
    create(&cluster, "own", 1).await;
    create(&cluster, "shop", 0).await;
    let received = create(&cluster, "received", 0).await;
    cluster.move_to("received", 1).await;
    at_rest(&cluster).await;
    dies_moving(&mut cluster, (0, 1), "moves::before_open").await;
    let report = cells(&cluster.voters[0][0], "remove 1 --lost")
        .await
        .expect("remove the cell");
    assert_says(
        &report,
        &[
            "own: LOST",
            "received: LOST",
            "shop: its move to cell 1 is undone",
        ],
    );
    undelete(&cluster, &received).await;
    refuses_to_serve(&mut cluster.voters[1][0], "own", "was removed").await;
    cluster.create("own", 0).await;
    check(
        &cluster,
        &[("own", 0, 0), ("received", 0, 1), ("shop", 0, 1)],
    )
    .await;
}

#[tokio::test]
async fn recovered_home_gives_up_a_lost_cell_that_is_newer_than_its_backup() {
    let mut cluster = Cells::start(node_program(), &CELLS[..2]).await;
    create(&cluster, "shop", 0).await;
    let backup = back_up(&mut cluster, 0).await;
    cluster.add_cell("APAC", 1, &[]).await;
    wait::soon("cell 1 knows cell 2", async || {
        let list = cells(&cluster.voters[1][0], "list").await.ok()?;
        list.contains("APAC").then_some(())
    })
    .await;
    cluster.kill_cell(0);
    cluster.kill_cell(2);
    recover(&mut cluster, 0, &[&backup]).await;
    let home = &cluster.voters[0][0];
    let refusal = cells(home, "rejoin").await.expect_err("cell 2 is silent");
    assert_says(&refusal, &["cell 2", "remove --lost"]);
    let report = cells(home, "remove 2 --lost").await.expect("give it up");
    assert_says(&report, &["Erase the disks of all replicas"]);
    rejoin(&cluster, 0).await;
    check(&cluster, &[("shop", 0, 1)]).await;
}
