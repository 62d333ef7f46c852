//! The crate `libsql` as a client, and what takes long with any of libSQL's clients.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tidemark_tests::{Cell, Layout, program};

use crate::libsql::embedded::{self, Replica, fill};
use crate::node_program;

const LONG_WAIT: Duration = Duration::from_secs(20 * 60);
const ALONE: Layout = Layout {
    voters: 1,
    replicas: 0,
    relays: false,
};

/// The program in `tests/libsql`.
async fn of_rust() -> Replica {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).join("libsql");
    let mut build = Command::new(env!("CARGO"));
    build.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/libsql"));
    build
        .args(["build", "--locked", "--target-dir"])
        .arg(&target);
    let built = program::run(&mut build, LONG_WAIT)
        .await
        .expect("run cargo");
    assert!(built.success(), "{}", built.err);
    Replica::of(vec![target.join("debug/libsql-user")])
}

async fn of_both() -> [Replica; 2] {
    let mut both = [
        of_rust().await,
        Replica::of_typescript().await.expect("npm"),
    ];
    for replica in &mut both {
        replica.wait = LONG_WAIT;
    }
    both
}

async fn filled(layout: Layout) -> Cell {
    let cell = Cell::of(node_program(), layout).await;
    fill(&cell.voters[cell.leader().await]).await;
    cell
}

#[tokio::test(flavor = "multi_thread")]
async fn every_call_of_the_crate_works_at_each_node() {
    let replica = of_rust().await;
    let cell = filled(Layout::default()).await;
    for node in cell.nodes() {
        replica.does(node, &["calls"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn embedded_replica_of_the_crate_follows() {
    embedded::follows_writes_restores_and_restarts(&of_rust().await).await;
    embedded::follows_the_next_leader_from_any_node(&of_rust().await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_go_on_after_ten_idle_minutes() {
    let idle = async |replica: Replica| {
        let cell = filled(Layout {
            replicas: 1,
            ..ALONE
        })
        .await;
        replica
            .does(&cell.replicas[0], &["write", "idle", "write"])
            .await;
    };
    futures_util::future::join_all(of_both().await.map(idle)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn embedded_replicas_hold_a_gigabyte() {
    let both = of_both().await;
    let cell = filled(ALONE).await;
    let api = cell.voters[0].api();
    api.query(
        "shop",
        "CREATE TABLE large (id INTEGER PRIMARY KEY, b BLOB)",
    )
    .ok()
    .await;
    for _ in 0..50 {
        api.query(
            "shop",
            "INSERT INTO large (b) SELECT randomblob(20000) FROM t",
        )
        .ok()
        .await;
    }
    for replica in both {
        replica.does(&cell.voters[0], &["nothing", "write"]).await;
    }
}

/// The client returns after the node has dropped its sync state, and after its position has expired from the history.
#[tokio::test(flavor = "multi_thread")]
async fn embedded_replicas_come_back_when_nothing_is_known_of_their_time() {
    let both = of_both().await;
    let mut cell = filled(ALONE).await;
    let node = &mut cell.voters[0];
    for replica in &both {
        replica.does(node, &["write"]).await;
    }
    for id in 0..2000 {
        let update = format!("UPDATE t SET name = name || '+' WHERE id = {}", id % 1000);
        node.api().query("shop", &update).ok().await;
    }
    node.add_arguments(["--history", "0s"].map(str::to_owned));
    node.kill_and_restart().await;
    for replica in &both {
        replica.does(node, &["nothing", "write"]).await;
    }
}
