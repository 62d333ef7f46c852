//! The cell is lost, and a replica holds the only copy of some writes. That copy must survive whatever replaces the cell.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use reqwest::Method;
use serde_json::json;
use tidemark_engine::{Depth, inspect};
use tidemark_host::DiskPath;
use tidemark_protocol::LocalId;
use tidemark_tests::{Cell, Layout, Node, Reply, wait};

use super::restore_out_of;
use crate::node_program;

const TABLE: &str = "CREATE TABLE t(v)";
const ROWS: &str = "SELECT coalesce(group_concat(v), '') AS v FROM t";
/// D1's code for a bookmark that is lost.
const LOST: u64 = 7901;

/// One voter and one replica, with the row `kept` in `shop`. Also returns the bookmark of that row.
async fn cell() -> (Cell, String) {
    let layout = Layout {
        voters: 1,
        replicas: 1,
        relays: false,
    };
    let cell = Cell::of(node_program(), layout).await;
    create(&cell, "shop").await;
    let mark = add(&cell, "shop", "kept").await;
    (cell, mark)
}

async fn create(cell: &Cell, name: &str) -> String {
    let api = cell.voters[0].api();
    let uuid = api.create(name).await;
    // Only then does a replica give out its own copy without a leader.
    api.allow_stale_reads(name).await;
    api.query(name, TABLE).ok().await;
    uuid
}

async fn write(node: &Node, database: &str, value: &str) -> String {
    let insert = format!("INSERT INTO t VALUES ('{value}')");
    node.api().query(database, &insert).ok().await.bookmark()
}

/// Adds a row, and waits until the replica has it.
async fn add(cell: &Cell, database: &str, value: &str) -> String {
    let mark = write(&cell.voters[0], database, value).await;
    own_rows(&cell.replicas[0], database, &mark).await;
    mark
}

async fn read(node: &Node, database: &str, mark: &str, on_miss: &str) -> Reply {
    let query = node.api().query(database, ROWS).bookmark(mark);
    let reply = query.header("tidemark-on-miss", on_miss).send().await;
    reply.expect("the node answers")
}

/// The rows in a replica's own copy, once it has reached the bookmark.
async fn own_rows(replica: &Node, database: &str, mark: &str) -> String {
    wait::soon("the replica answers by itself", async || {
        let reply = read(replica, database, mark, "error").await;
        let is_own = reply.status == 200 && reply.meta()["served_by_primary"] == false;
        is_own.then(|| super::text(&reply.rows()[0]["v"]).to_owned())
    })
    .await
}

async fn start(node: &mut Node) {
    node.start();
    node.ready().await;
}

/// Stops a voter, copies its directory, and starts it again.
async fn back_up(voter: &mut Node, name: &str) -> PathBuf {
    voter.stop().await;
    let copy = voter.data().with_file_name(name);
    let copied = Command::new("cp")
        .arg("-a")
        .arg(voter.data())
        .arg(&copy)
        .status();
    assert!(copied.expect("run cp").success());
    start(voter).await;
    copy
}

/// Waits until the replica's status names a refusal in these words. A write there must then fail with advice.
async fn assert_refuses(replica: &Node, words: &str) {
    let api = replica.api();
    wait::soon("the replica refuses its source", async || {
        let status = api.get("/tidemark/v1/status").await.ok()?;
        let reason = status.json["result"]["refused"][0]["reason"].as_str()?;
        reason.contains(words).then_some(())
    })
    .await;
    let written = api
        .query("shop", "INSERT INTO t VALUES ('astray')")
        .send()
        .await;
    let written = written.expect("the replica answers");
    assert_eq!(written.status, 503, "{}", written.text);
    assert!(
        written.text.contains("tidemark recover"),
        "{}",
        written.text
    );
    assert!(replica.log().contains("docs/run/recovery.md"));
}

fn export(node: &Node) -> Output {
    let words = ["export", "--database", "shop", "--url", &node.url()];
    Command::new(node_program())
        .args(words)
        .output()
        .expect("run the program")
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_outlives_an_empty_primary_and_exports_what_it_has() {
    let (mut cell, mark) = cell().await;
    cell.voters[0].kill();
    cell.voters[0].lose_disk();
    start(&mut cell.voters[0]).await;
    create(&cell, "shop").await;
    let replica = &mut cell.replicas[0];
    assert_refuses(replica, "another cluster").await;
    replica.kill_and_restart().await;
    replica.ready().await;
    // This write may arrive before the replica has reconnected to the unrelated primary.
    let early = replica
        .api()
        .query("shop", "INSERT INTO t VALUES ('astray')");
    assert_eq!(early.send().await.expect("an answer").status, 503);
    assert_refuses(replica, "another cluster").await;
    assert_eq!(own_rows(replica, "shop", &mark).await, "kept");

    let exported = export(replica);
    assert!(exported.status.success(), "{exported:?}");
    assert!(String::from_utf8_lossy(&exported.stdout).contains("'kept'"));
    let warning = String::from_utf8_lossy(&exported.stderr);
    assert!(
        warning.contains("may be stale") && warning.contains(&mark),
        "{warning}"
    );
    let api = replica.api();
    let dump = api.get("/db/shop/dump").await.expect("an answer");
    assert!(
        dump.text.contains("\n-- No leader can be reached"),
        "{}",
        dump.text
    );
    assert!(dump.text.contains("'kept'"), "{}", dump.text);
    assert_eq!(dump.bookmark(), mark);
    for newest in [
        ("tidemark-read", "linearizable"),
        ("x-d1-bookmark", "first-primary"),
    ] {
        let dump = api.send(Method::GET, "/db/shop/dump", &[newest], "").await;
        assert_eq!(dump.expect("an answer").status, 503, "{newest:?}");
    }

    // The operator moves the replica's data aside, so that it joins the new cluster.
    replica.stop().await;
    std::fs::rename(replica.data(), replica.data().with_file_name("former")).expect("move it away");
    start(replica).await;
    let mark = add(&cell, "shop", "new").await;
    assert_eq!(own_rows(&cell.replicas[0], "shop", &mark).await, "new");
    let exported = export(&cell.replicas[0]);
    assert!(
        exported.status.success() && exported.stderr.is_empty(),
        "{exported:?}"
    );
}

/// The primary on the old disk writes more than it lost before the replica reconnects, so it has the higher position.
#[tokio::test(flavor = "multi_thread")]
async fn primary_on_an_old_copy_of_its_disk_is_refused_until_the_right_disk_is_back() {
    let (mut cell, _) = cell().await;
    let old = back_up(&mut cell.voters[0], "old").await;
    let mark = add(&cell, "shop", "last").await;
    cell.replicas[0].stop().await;
    let voter = &mut cell.voters[0];
    voter.stop().await;
    let right = voter.data().with_file_name("right");
    std::fs::rename(voter.data(), &right).expect("take the disk out");
    std::fs::rename(old, voter.data()).expect("put the old copy in");
    start(voter).await;
    for _ in 0..3 {
        write(voter, "shop", "other").await;
    }
    // After a restart, only the voter's history can reveal the divergence.
    voter.stop().await;
    start(voter).await;
    start(&mut cell.replicas[0]).await;
    assert_refuses(&cell.replicas[0], "lacks the state of database").await;
    assert_eq!(
        own_rows(&cell.replicas[0], "shop", &mark).await,
        "kept,last"
    );

    let voter = &mut cell.voters[0];
    voter.stop().await;
    voter.lose_disk();
    std::fs::rename(right, voter.data()).expect("put the right disk in");
    // Start twice to raise the term: the replica may have seen a later term from the old disk.
    start(voter).await;
    voter.stop().await;
    start(voter).await;
    let mark = add(&cell, "shop", "more").await;
    assert_eq!(
        own_rows(&cell.replicas[0], "shop", &mark).await,
        "kept,last,more"
    );
}

async fn lose_and_restore(voter: &mut Node, backup: &Path) {
    voter.kill();
    voter.lose_disk();
    restore_out_of(&backup.join("archive"), &voter.data(), &[]).expect("a cluster");
    start(voter).await;
}

async fn assert_lost(node: &Node, database: &str, mark: &str) {
    for on_miss in ["forward", "error", "stale"] {
        let reply = read(node, database, mark, on_miss).await;
        assert_eq!(
            reply.status,
            400,
            "{}, {on_miss}: {}",
            node.name(),
            reply.text
        );
        assert_eq!(reply.error().0, LOST, "{}", reply.text);
    }
    let execute = json!({ "requests": [{ "type": "execute", "stmt": { "sql": ROWS } }] });
    let path = format!("/db/{database}/v2/pipeline");
    let (api, headers) = (node.api(), [("x-d1-bookmark", mark)]);
    let reply = api
        .send(Method::POST, &path, &headers, execute.to_string())
        .await;
    let reply = reply.expect("the node answers");
    assert!(reply.text.contains("which was lost"), "{}", reply.text);
}

fn folders(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).expect("a folder");
    let mut folders: Vec<_> = entries
        .map(|entry| entry.expect("an entry").path())
        .collect();
    folders.sort();
    folders
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_sets_newer_copies_aside_and_calls_their_bookmarks_lost() {
    let (mut cell, kept) = cell().await;
    let quiet = create(&cell, "quiet").await;
    add(&cell, "quiet", "kept").await;
    let api = cell.voters[0].api();
    api.create("blank").await;
    let backup = back_up(&mut cell.voters[0], "first").await;
    let lost = add(&cell, "shop", "lost").await;
    api.query("blank", TABLE).ok().await;
    let lost_in_blank = add(&cell, "blank", "lost").await;
    create(&cell, "late").await;
    add(&cell, "late", "lost").await;
    let before = cell.replicas[0]
        .api()
        .status()
        .await
        .expect("a status")
        .databases;

    lose_and_restore(&mut cell.voters[0], &backup).await;
    // Write more than was lost, so that sequence numbers do not reveal the loss.
    api.query("blank", TABLE).ok().await;
    for _ in 0..3 {
        add(&cell, "shop", "new").await;
        add(&cell, "blank", "new").await;
    }
    let set_aside = cell.replicas[0].data().join("set-aside");
    let first = folders(&set_aside);
    assert_eq!(first.len(), 1);
    for database in &before {
        let uuid = database.uuid;
        let files = first[0].join("databases").join(uuid.to_string());
        if uuid.to_string() == quiet {
            assert!(!files.exists(), "the new cell has all of it");
        } else {
            let found = inspect(&DiskPath::system(&files), LocalId::first(uuid), Depth::Full);
            assert_eq!(
                found.position,
                Some(database.position),
                "'{}'",
                database.name
            );
        }
    }

    // A second restore loses nothing, and a voter joins the cell that it begins.
    let backup = back_up(&mut cell.voters[0], "second").await;
    lose_and_restore(&mut cell.voters[0], &backup).await;
    cell.join(0, None);
    cell.voters[1].ready().await;
    cell.all_vote(wait::SOON).await;
    add(&cell, "shop", "newer").await;
    assert_eq!(folders(&set_aside), first);
    let count = cell.replicas[0]
        .api()
        .metric("tidemark_replica_set_aside_folders")
        .await;
    assert_eq!(count.expect("metrics"), Some(1.0));
    for node in cell.nodes() {
        assert_lost(node, "shop", &lost).await;
        assert_lost(node, "blank", &lost_in_blank).await;
        node.api().query("shop", ROWS).bookmark(&kept).ok().await;
    }
}

/// The restored fork has more writes than the replica's, so sequence numbers alone do not reveal the divergence.
#[tokio::test(flavor = "multi_thread")]
async fn restore_of_another_line_sets_the_copy_aside_and_calls_its_bookmarks_lost() {
    let (mut cell, shared) = cell().await;
    let lagging = create(&cell, "lagging").await;
    let behind = add(&cell, "lagging", "kept").await;
    let old = back_up(&mut cell.voters[0], "old").await;
    let lost = add(&cell, "shop", "lost").await;
    let status = cell.replicas[0].api().status().await.expect("a status");
    let mut databases = status.databases.iter();
    let shop = databases.find(|it| it.name == "shop");
    let shop = shop.expect("the replica has it");
    cell.replicas[0].stop().await;

    let voter = &mut cell.voters[0];
    voter.stop().await;
    voter.lose_disk();
    std::fs::rename(old, voter.data()).expect("put the old copy in");
    start(voter).await;
    let other = write(voter, "shop", "other").await;
    for database in ["shop", "shop", "lagging", "lagging"] {
        write(voter, database, "other").await;
    }
    // The replica's catalogue lags too.
    create(&cell, "late").await;
    let backup = back_up(&mut cell.voters[0], "fork").await;
    lose_and_restore(&mut cell.voters[0], &backup).await;
    start(&mut cell.replicas[0]).await;
    add(&cell, "shop", "new").await;
    add(&cell, "lagging", "new").await;

    let set_aside = folders(&cell.replicas[0].data().join("set-aside"));
    assert_eq!(set_aside.len(), 1);
    let databases = set_aside[0].join("databases");
    let files = databases.join(shop.uuid.to_string());
    let found = inspect(
        &DiskPath::system(&files),
        LocalId::first(shop.uuid),
        Depth::Full,
    );
    assert_eq!(found.position, Some(shop.position));
    assert!(!databases.join(lagging).exists(), "the history proves it");

    cell.join(0, None);
    cell.voters[1].ready().await;
    cell.all_vote(wait::SOON).await;
    for node in cell.nodes() {
        assert_lost(node, "shop", &lost).await;
        for (database, mark) in [("shop", &shared), ("shop", &other), ("lagging", &behind)] {
            for on_miss in ["forward", "error", "stale"] {
                let reply = read(node, database, mark, on_miss).await;
                assert_eq!(reply.status, 200, "{}: {}", node.name(), reply.text);
            }
        }
    }
}
