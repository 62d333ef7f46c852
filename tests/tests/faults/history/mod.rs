//! Time travel through the API, at any node and across node failures.

pub(crate) mod branch;
pub(crate) mod bucket;
mod cluster;
mod copy;
mod files;
mod kept;
mod loss;
mod stores;
mod survivors;
mod undeleted;

use std::path::Path;
use std::process::Command;

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Api, Cell, Cluster, Layout, Node, Reply, wait};

use crate::node_program;

/// Sends a restore request as wrangler and the SDKs do: with a content type and an empty body.
async fn restore(node: &Node, database: &str, to: &str) -> Reply {
    let api = Api::new(&node.url());
    let path = Api::path(&format!("{database}/time_travel/restore?{to}"));
    let headers = [("content-type", "application/json")];
    let reply = api.send(Method::POST, &path, &headers, "").await;
    reply.expect("the node answers")
}

async fn restored(node: &Node, database: &str, to: &str) -> Value {
    let reply = restore(node, database, to).await;
    assert_eq!(reply.status, 200, "{to}: {}", reply.text);
    reply.json["result"].clone()
}

/// Runs `tidemark restore`. On failure, returns its error output.
fn restore_out_of(archive: &Path, into: &Path, more: &[&str]) -> Result<(), String> {
    let ran = Command::new(node_program())
        .arg("restore")
        .arg("--from")
        .arg(archive)
        .arg("--data")
        .arg(into)
        .args(more)
        .output()
        .expect("run the program");
    let said = String::from_utf8_lossy(&ran.stderr);
    ran.status.success().then_some(()).ok_or(said.into_owned())
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a text")
}

/// A restore requested at any node must reach every copy, and the next leader must have the same history.
#[tokio::test(flavor = "multi_thread")]
async fn restore_at_any_node_reaches_every_copy_and_outlives_the_leader() {
    let mut cell = Cell::start(node_program()).await;
    let leader = cell.leader().await;
    let follower = (leader + 1) % cell.voters.len();
    let at_leader = cell.voters[leader].api();
    let at_follower = cell.voters[follower].api();
    at_leader.create("shop").await;
    let rows = json!([{ "v": 1 }, { "v": 2 }]);
    let made = "CREATE TABLE t(v); INSERT INTO t VALUES (1), (2)";
    let good = at_leader.query("shop", made).ok().await.bookmark();
    let bad = at_follower
        .query("shop", "DROP TABLE t")
        .ok()
        .await
        .bookmark();

    // The past state can be queried before it is restored.
    let past = good.parse().expect("a bookmark");
    let shop = Cluster::client(&cell.replicas[0]).database("shop");
    let read = shop.prepare("SELECT v FROM t").at(past).all::<i64>().await;
    assert_eq!(read.expect("the past state").rows, [1, 2]);

    let client = Cluster::client(&cell.replicas[0]);
    let lost = client.preview_restore("shop", past).await;
    let lost = lost.expect("a preview");
    assert_eq!((&*lost[0].name, lost[0].rows_only_then), ("t", 2));
    assert_eq!(lost.len(), 1, "{lost:?}");

    let done = restored(&cell.replicas[0], "shop", &format!("bookmark={good}")).await;
    assert_eq!(done["previous_bookmark"], json!(bad));
    let now = text(&done["bookmark"]);
    for node in cell.nodes() {
        let read = node.api().query("shop", "SELECT v FROM t").bookmark(now);
        let read = read.header("tidemark-on-miss", "forward").ok().await;
        assert_eq!(json!(read.rows()), rows, "{}", node.name());
    }
    cell.verified(wait::SOON).await;

    // A branch of the same state is immediately readable at every node: none shows it empty.
    let branch = client.branch_database("shop", "copy", Some(past)).await;
    assert_eq!(branch.expect("a branch").num_tables, Some(1));
    for node in cell.nodes() {
        let read = node.api().query("copy", "SELECT v FROM t");
        let read = read.bookmark("first-unconstrained").ok().await;
        assert_eq!(json!(read.rows()), rows, "{}", node.name());
    }

    cell.voters[leader].kill();
    let successor = cell.successor(leader).await;
    let at_successor = cell.voters[successor].api();
    let undone = restored(&cell.voters[successor], "shop", &format!("bookmark={bad}")).await;
    assert_eq!(text(&undone["previous_bookmark"]), now);
    let gone = at_successor.query("shop", "SELECT v FROM t").send().await;
    assert_eq!(gone.expect("the node answers").status, 400);
    restored(&cell.voters[follower], "shop", &format!("bookmark={now}")).await;
    let read = at_successor.query("shop", "SELECT v FROM t").ok().await;
    assert_eq!(json!(read.rows()), rows);
    cell.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_cannot_be_restored_is_refused_by_name() {
    let cell = alone().await;
    let api = cell.voters[0].api();
    api.create("shop").await;
    api.create("other").await;
    let foreign = api
        .query("other", "CREATE TABLE t(v)")
        .ok()
        .await
        .bookmark();
    for (to, code, said) in [
        ("", 7400, "neither given"),
        ("bookmark=x&timestamp=1", 7400, "both given"),
        ("bookmark=x", 7900, "'x'"),
        (&format!("bookmark={foreign}"), 7900, "database"),
        ("timestamp=yesterday", 7400, "'yesterday'"),
        ("timestamp=2026-01-01T00:00:00Z", 7400, "was made at"),
    ] {
        let refused = restore(&cell.voters[0], "shop", to).await;
        let (got, message) = refused.error();
        assert_eq!((refused.status, got), (400, code), "{to}: {message}");
        assert!(message.contains(said), "{to}: {message}");
    }
    let missing = restore(&cell.voters[0], "nope", "timestamp=1").await;
    assert_eq!(missing.status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_database_comes_back_with_its_rows() {
    let cell = alone().await;
    let api = cell.voters[0].api();
    let uuid = api.create("shop").await;
    let made = "CREATE TABLE t(v); INSERT INTO t VALUES (1)";
    api.query("shop", made).ok().await;
    let ask = async |method, path: &str| {
        let reply = api.send(method, &Api::path(path), &[], "").await;
        reply.expect("the node answers")
    };
    let undelete = format!("{uuid}/undelete");
    let early = ask(Method::POST, &undelete).await;
    assert_eq!(early.json["result"]["uuid"], *uuid, "{}", early.text);
    ask(Method::DELETE, &uuid).await;
    let back = ask(Method::POST, &undelete).await;
    assert_eq!(back.json["result"]["name"], "shop", "{}", back.text);
    assert_ne!(back.json["result"]["uuid"], json!(uuid));
    let read = api.query("shop", "SELECT v FROM t").ok().await;
    assert_eq!(read.rows()[0]["v"], 1);
    let again = ask(Method::POST, &undelete).await;
    assert_eq!(
        again.json["result"]["uuid"], back.json["result"]["uuid"],
        "{}",
        again.text
    );
    let nobody = "00000000-0000-4000-8000-000000000001/undelete";
    assert_eq!(ask(Method::POST, nobody).await.status, 404);
}

/// A kill loses the history that was still buffered. Replaying the log recovers it.
#[tokio::test(flavor = "multi_thread")]
async fn every_state_outlives_kills() {
    let mut cell = alone().await;
    cell.voters[0].api().create("shop").await;
    let table = "CREATE TABLE t(v)";
    cell.voters[0].api().query("shop", table).ok().await;
    let mut marks = Vec::new();
    for value in 0..24 {
        let insert = format!("INSERT INTO t VALUES ({value})");
        let written = cell.voters[0].api().query("shop", &insert).ok().await;
        marks.push(written.bookmark());
        if value % 6 == 5 {
            cell.voters[0].kill_and_restart().await;
        }
    }
    let api = cell.voters[0].api();
    for (count, mark) in (1..).zip(&marks) {
        restored(&cell.voters[0], "shop", &format!("bookmark={mark}")).await;
        let read = api.query("shop", "SELECT count(*) AS n FROM t").ok().await;
        assert_eq!(read.rows()[0]["n"], count, "{mark}");
    }
}

async fn alone() -> Cell {
    let layout = Layout {
        voters: 1,
        replicas: 0,
        relays: false,
    };
    Cell::of(node_program(), layout).await
}
