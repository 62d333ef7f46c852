//! Embedded replicas of the real libSQL package. After every step, the file must be intact and have the primary's rows.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use tidemark_tests::{Cell, Layout, Node, program};

use super::clients::{SCRIPT_WAIT, TYPESCRIPT, script};
use crate::{node_program, npm};

/// A program that keeps a replica, and the folder that the replica's file is in.
pub(crate) struct Replica {
    /// The program and its first arguments.
    words: Vec<PathBuf>,
    home: tempfile::TempDir,
    /// The program's timeout.
    pub(crate) wait: Duration,
}

impl Replica {
    pub(crate) fn of(words: Vec<PathBuf>) -> Self {
        let home = tempfile::tempdir().expect("make a temporary directory");
        Self {
            words,
            home,
            wait: SCRIPT_WAIT,
        }
    }

    pub(crate) async fn of_typescript() -> Option<Self> {
        let package = npm::package("@libsql/client", TYPESCRIPT).await;
        Some(Self::of(vec![
            npm::node().await?,
            script("embedded.mjs"),
            package?,
        ]))
    }

    /// Opens the replica at this node, makes these steps, and closes it.
    pub(crate) async fn does(&self, at: &Node, steps: &[&str]) {
        let mut command = Command::new(&self.words[0]);
        command
            .args(&self.words[1..])
            .arg(format!("{}/db/shop/", at.url()))
            .arg(self.home.path())
            .args(steps);
        let ran = program::run(&mut command, self.wait).await;
        let ran = ran.expect("run the script");
        assert!(ran.success(), "{steps:?}: {}\n{}", ran.out, ran.err);
        let done = format!("made {} steps\n", steps.len());
        assert!(ran.out.ends_with(&done), "{}", ran.out);
    }
}

pub(crate) async fn fill(node: &Node) {
    let api = node.api();
    api.create("shop").await;
    let schema = "CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT, photo BLOB); CREATE INDEX names ON t (name)";
    api.query("shop", schema).ok().await;
    // More pages than a client asks for at a time.
    let rows = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000) \
                INSERT INTO t SELECT i, 'name ' || i, randomblob(900) FROM n";
    api.query("shop", rows).ok().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn embedded_replica_follows_writes_restores_and_restarts() {
    if let Some(replica) = Replica::of_typescript().await {
        follows_writes_restores_and_restarts(&replica).await;
    }
}

pub(crate) async fn follows_writes_restores_and_restarts(replica: &Replica) {
    let alone = Layout {
        voters: 1,
        replicas: 0,
        relays: false,
    };
    let mut cell = Cell::of(node_program(), alone).await;
    fill(&cell.voters[0]).await;
    let steps = [
        "late", "write", "change", "late", "restore", "shrink", "change", "late",
    ];
    replica.does(&cell.voters[0], &steps).await;
    cell.voters[0].kill_and_restart().await;
    replica
        .does(&cell.voters[0], &["nothing", "change", "write"])
        .await;
    // Another database of the same name has nothing in common with the last one.
    let api = cell.voters[0].api();
    let gone = tidemark_tests::Api::path("shop");
    let gone = api.send(reqwest::Method::DELETE, &gone, &[], "").await;
    assert_eq!(gone.expect("the node answers").status, 200);
    fill(&cell.voters[0]).await;
    replica.does(&cell.voters[0], &["nothing", "write"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn embedded_replica_keeps_its_state_while_it_could_not_load_the_schema() {
    if let Some(replica) = Replica::of_typescript().await {
        let cell = Cell::start(node_program()).await;
        fill(&cell.voters[cell.leader().await]).await;
        replica.does(&cell.replicas[0], &["unloadable"]).await;
    }
}

/// Syncs across a failover, through a replica in another region that forwards what it cannot serve.
#[tokio::test(flavor = "multi_thread")]
async fn embedded_replica_follows_the_next_leader_from_any_node() {
    if let Some(replica) = Replica::of_typescript().await {
        follows_the_next_leader_from_any_node(&replica).await;
    }
}

pub(crate) async fn follows_the_next_leader_from_any_node(replica: &Replica) {
    let mut cell = Cell::start(node_program()).await;
    let leader = cell.leader().await;
    fill(&cell.voters[leader]).await;
    replica
        .does(&cell.replicas[0], &["nothing", "write", "change"])
        .await;
    cell.voters[leader].kill();
    let next = cell.successor(leader).await;
    replica.does(&cell.replicas[0], &["change", "write"]).await;
    replica
        .does(&cell.voters[next], &["nothing", "write", "restore"])
        .await;
}
