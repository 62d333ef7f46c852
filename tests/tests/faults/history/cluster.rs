//! Restores a cluster that lost every node from a copy of its history.

use std::path::{Path, PathBuf};

use tidemark_tests::{Cell, Cells, Layout, Node, wait};

use super::restore_out_of;
use crate::node_program;

/// Rows that are in the history for certain when the nodes die.
const KEPT: usize = 5;

/// After all disks are lost, a restore recovers all but the last seconds. An old disk that reappears changes nothing.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_begins_again_without_any_of_its_nodes() {
    let layout = Layout {
        voters: 1,
        replicas: 1,
        relays: false,
    };
    let mut cell = Cell::of(node_program(), layout).await;
    let api = cell.voters[0].api();
    api.create("shop").await;
    api.create("unwritten").await;
    let table = "CREATE TABLE t(n INTEGER PRIMARY KEY)";
    api.query("shop", table).ok().await;
    for _ in 1..KEPT {
        add(&cell.voters[0]).await;
    }
    let mark = add_to_history(&cell.voters[0]).await;
    for _ in 0..KEPT {
        add(&cell.voters[0]).await;
    }
    for node in cell.nodes_mut() {
        node.kill();
    }
    let voter = &cell.voters[0];
    let [copy, old] = ["copy", "old"].map(|name| beside(voter, name));
    std::fs::rename(voter.data(), &old).expect("the disk is lost, for now");
    std::fs::rename(old.join("archive"), &copy).expect("the history was copied elsewhere");
    cell.replicas[0].lose_disk();

    restore_out_of(&copy, &voter.data(), &[]).expect("a cluster");
    let again = restore_out_of(&copy, &voter.data(), &[]).expect_err("it is full");
    assert!(again.contains("is not empty"), "{again}");
    for node in cell.nodes_mut() {
        node.start();
        node.ready().await;
    }
    let rows = count(&cell.voters[0], &mark).await;
    assert!((KEPT..=2 * KEPT).contains(&rows), "{rows} rows");
    let new = add(&cell.voters[0]).await;
    assert!(new > mark, "time goes on: {mark}, {new}");
    assert_eq!(count(&cell.replicas[0], &new).await, rows + 1);
    let made = "CREATE TABLE t(n INTEGER PRIMARY KEY)";
    cell.voters[0].api().query("unwritten", made).ok().await;

    // A voter can join the restored cell, although the log lacks the initial state.
    cell.join(0, None);
    cell.voters[1].ready().await;
    cell.all_vote(wait::SOON).await;
    assert_eq!(count(&cell.voters[1], &new).await, rows + 1);
    cell.verified(wait::SOON).await;

    // The old disk comes back, at the old address.
    for voter in &mut cell.voters {
        voter.stop().await;
    }
    let voter = &mut cell.voters[0];
    let away = beside(voter, "new");
    std::fs::rename(voter.data(), away).expect("put the new one away");
    std::fs::rename(old, voter.data()).expect("the old disk is back");
    voter.start();
    voter.ready().await;
    for _ in 0..2 * KEPT {
        add(&cell.voters[0]).await;
    }
    assert_eq!(count(&cell.replicas[0], &new).await, rows + 1);
}

/// A second cell is restored from before a database moved away. It gives up ownership again, and keeps that history.
#[tokio::test(flavor = "multi_thread")]
async fn second_cell_begins_again_from_a_history_that_lacks_a_move() {
    let mut cluster = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    cluster.create("shop", 0).await;
    cluster
        .api(0)
        .await
        .query("shop", "CREATE TABLE t(n INTEGER PRIMARY KEY)")
        .ok()
        .await;
    let first = add(&cluster.voters[0][0]).await;
    cluster.move_to("shop", 1).await;
    let second = add(&cluster.voters[1][0]).await;
    cluster.voters[1][0].stop().await;
    let copy = cluster.directory().join("copy");
    std::fs::rename(cluster.voters[1][0].data().join("archive"), &copy)
        .expect("the history was copied elsewhere");
    cluster.start_cell(1).await;
    add(&cluster.voters[1][0]).await;
    cluster.move_to("shop", 0).await;
    let last = add(&cluster.voters[0][0]).await;
    cluster.kill_cell(1);

    let mut voter = cluster.node("restored", &["primary", "--region", "WEUR"]);
    restore_out_of(&copy, &voter.data(), &[]).expect("a cell");
    voter.start();
    let url = voter.url();
    let mut joiner = cluster.node("joiner", &["primary", "--region", "WEUR", "--join", &url]);
    joiner.start();
    let mut rejoin = tokio::process::Command::new(node_program());
    rejoin.args([
        "cells",
        "rejoin",
        "--url",
        &url,
        "--cluster-secret",
        Cells::SECRET,
    ]);
    let ran = rejoin.output().await.expect("run the program");
    assert!(ran.status.success(), "{ran:?}");
    joiner.ready().await;
    assert_eq!(count(&joiner, &last).await, 4);
    for (mark, rows) in [(second, 2), (first, 1)] {
        let done = super::restored(&voter, "shop", &format!("bookmark={mark}")).await;
        assert_eq!(count(&voter, super::text(&done["bookmark"])).await, rows);
    }
}

fn beside(node: &Node, name: &str) -> PathBuf {
    let home = node.data();
    home.parent().unwrap_or(Path::new(".")).join(name)
}

/// Adds a row, each one more than the last.
async fn add(node: &Node) -> String {
    let insert = "INSERT INTO t SELECT count(*) FROM t";
    node.api().query("shop", insert).ok().await.bookmark()
}

/// Counts the rows at `bookmark` or later, and checks that their numbers have no gap.
async fn count(node: &Node, bookmark: &str) -> usize {
    let sql = "SELECT count(*) AS rows, coalesce(max(n) + 1, 0) AS next FROM t";
    let read = node.api().query("shop", sql).bookmark(bookmark).ok().await;
    let row = &read.rows()[0];
    assert_eq!(row["rows"], row["next"], "a row is missing");
    let rows = row["rows"].as_u64().expect("a number");
    usize::try_from(rows).expect("few rows")
}

/// Like [`add`], but also waits until the write is in the archive files, which takes seconds.
async fn add_to_history(node: &Node) -> String {
    let written = async || {
        let api = node.api();
        let written = api.metric("tidemark_history_written_bytes_total");
        written.await.ok()?
    };
    let before = written().await;
    let bookmark = add(node).await;
    wait::soon("the history is written", async || {
        (written().await > before).then_some(())
    })
    .await;
    let archive = node.data().join("archive");
    let wanted = ["--database", "shop", "--at", &bookmark];
    wait::soon("the history has the bookmark", async || {
        let into = tempfile::tempdir().expect("a directory");
        restore_out_of(&archive, into.path(), &wanted).ok()
    })
    .await;
    bookmark
}
