//! Deleting a database that is in use harms no other database, and it stays deleted.

use std::sync::Arc;
use std::time::Duration;

use tidemark_host::TempDir;
use tidemark_protocol::node::ListDatabases;
use tidemark_protocol::{FailureKind, Lists, Value};

use crate::calls::Operations;
use crate::harness::{create, named, request, rows, run, start};
use crate::install::{COUNT, ROWS, filled, make_leader, short_log, write_past};
use crate::voters::{Cell, eventually};

#[tokio::test(flavor = "multi_thread")]
async fn deletion_under_load_does_not_harm_other_databases() {
    let directory = TempDir::new().unwrap();
    let primary = start(directory.path()).await;
    let other = create(&primary, "other").await;
    run(&primary, request(other, "CREATE TABLE t(v)", &[]))
        .await
        .unwrap();
    for round in 0..6 {
        let name = format!("short-lived-{round}");
        let db = create(&primary, &name).await;
        run(&primary, request(db, "CREATE TABLE t(v)", &[]))
            .await
            .unwrap();
        let mut users = Vec::new();
        for _ in 0..8 {
            let primary = Arc::clone(&primary);
            users.push(tokio::spawn(async move {
                loop {
                    let insert = request(db, "INSERT INTO t VALUES (?)", &[Value::Integer(1)]);
                    if let Err(failure) = run(&primary, insert).await {
                        return failure.kind;
                    }
                    let list = ListDatabases {
                        limit: 100,
                        ..ListDatabases::default()
                    };
                    primary.databases(list).await.unwrap();
                    // `verify` may fail, but must not recreate the deleted database.
                    let _ = primary.verify(db).await;
                }
            }));
        }
        primary.delete(db, None).await.unwrap();
        for user in users {
            let end = user.await.unwrap();
            assert!(
                matches!(end, FailureKind::NoDatabase | FailureKind::Unknown),
                "a write ended with {end:?}"
            );
        }
        let files = directory.path().join("databases").join(db.to_string());
        let gone = async {
            while files.exists() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let gone = tokio::time::timeout(Duration::from_secs(20), gone).await;
        gone.expect("the files of the deleted database go");
        run(&primary, request(other, "INSERT INTO t VALUES (1)", &[]))
            .await
            .unwrap();
    }
    primary.stop().await;
    let left = std::fs::read_dir(directory.path().join("databases")).unwrap();
    assert_eq!(left.count(), 2, "the catalogue and the other one");
    let primary = start(directory.path()).await;
    assert!(primary.verify(other).await.unwrap().intact);
    primary.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_removes_a_deleted_database_that_its_log_made_again_and_can_undelete_it() {
    let cell = Cell::start().await;
    let db = filled(&cell, "old", 100).await;
    let kept = filled(&cell, "kept", 200).await;
    cell.settled().await;
    let (follower, _) = cell.followers().await.swap_remove(0);
    let files = cell.home(follower).join("databases").join(db.to_string());
    let are_gone = async || {
        let is_there = files.exists() || files.with_extension("deleted").exists();
        (!is_there).then_some(())
    };
    cell.leader().await.1.delete(db, None).await.unwrap();
    eventually("the files are gone", &are_gone).await;

    cell.kill(follower);
    cell.start_voter(follower).await;
    // The follower has replayed the deletion when it has this write.
    let write = request(kept, "DELETE FROM t WHERE n = 1", &[]);
    cell.run(named(300, write)).await;
    assert_eq!(
        cell.settled().await.len(),
        2,
        "the catalogue and the other one"
    );
    eventually("the files are gone again", &are_gone).await;

    make_leader(&cell, follower).await;
    let (_, leader) = cell.leader().await;
    let back = leader.undelete(db).await.unwrap();
    let count = cell.run(request(back.uuid, COUNT, &[])).await;
    assert_eq!(rows(&count), serde_json::json!([[ROWS]]));
}

/// The last writes may still be queued in memory for the history, and the log does not replay them after a deletion.
#[tokio::test(flavor = "multi_thread")]
async fn undeletion_has_the_last_write_though_a_kill_followed_the_deletion() {
    let cell = Cell::start_tuned(short_log).await;
    let db = filled(&cell, "old", 100).await;
    let other = filled(&cell, "other", 200).await;
    let logged = cell.counted(cell.leader().await.0, "tidemark_log_appended_index");
    // After these writes, every voter's manifest lists the database.
    write_past(&cell, other, logged, 1000).await;
    cell.settled().await;
    let last = request(db, "DELETE FROM t WHERE n = 1", &[]);
    cell.run(named(300, last)).await;
    cell.leader().await.1.delete(db, None).await.unwrap();
    let nodes = Vec::from_iter(cell.running().into_iter().map(|(node, _)| node));
    for node in &nodes {
        let files = cell.home(*node).join("databases").join(db.to_string());
        eventually("the files are gone", async || {
            (!files.exists()).then_some(())
        })
        .await;
    }
    cell.kill_all();
    for node in nodes {
        cell.start_voter(node).await;
    }

    let back = cell.leader().await.1.undelete(db).await.unwrap();
    let count = cell.run(request(back.uuid, COUNT, &[])).await;
    assert_eq!(rows(&count), serde_json::json!([[ROWS - 1]]));
}
