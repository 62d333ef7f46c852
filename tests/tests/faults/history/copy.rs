//! Restores from a remote backup after the machine is lost.

use std::path::Path;

use reqwest::Method;
use serde_json::json;
use tidemark_tests::{Api, Node, Reply, wait};

use super::restore_out_of;
use crate::node_program;

/// Waits until the state at `bookmark` can be restored from the backup.
async fn has(place: &Path, told: &[&str], bookmark: &str) {
    let wanted = [told, &["--database", "shop", "--at", bookmark]].concat();
    wait::soon("the copy has the bookmark", async || {
        let into = tempfile::tempdir().expect("a directory");
        restore_out_of(place, into.path(), &wanted).ok()
    })
    .await;
}

async fn add(node: &Node, insert: &str, request: &str) -> Reply {
    let insert = node.api().query("shop", insert);
    insert.header("tidemark-request-id", request).ok().await
}

/// Makes a database that must not leave the jurisdiction in which nodes are by default.
async fn create_bound(node: &Node, name: &str) {
    let body = json!({ "name": name, "jurisdiction": "us" }).to_string();
    let headers = [("content-type", "application/json")];
    let api = node.api();
    let path = Api::path("");
    let created = api.send(Method::POST, &path, &headers, body).await;
    let created = created.expect("the node answers");
    assert_eq!(created.status, 200, "{}", created.text);
}

/// The restored cluster backs up to the same stores, and the newer of two backups wins. A restore needs the key, and fails without
/// the databases that have a separate store.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_begins_again_out_of_a_copy_elsewhere() {
    let home = tempfile::tempdir().expect("a directory");
    let place = format!("file://{}", home.path().join("copies").display());
    let key = home.path().join("key");
    std::fs::write(&key, "5a".repeat(32)).expect("write the key");
    let key = key.to_str().expect("a plain path");
    let bound = format!("us=file://{}", home.path().join("bound").display());
    let told = ["--backup-key", key, "--backup-jurisdiction", &bound];
    let words = [&["primary", "--region=ENAM", "--backup", &place][..], &told].concat();
    let words = words.into_iter().map(str::to_owned).collect();
    let directory = home.path().join("voter");
    let mut node = Node::new("voter", node_program().as_ref(), &directory, words);
    let place = Path::new(&place);
    node.start();
    node.ready().await;
    create_bound(&node, "shop").await;
    let made = "CREATE TABLE t(v); INSERT INTO t VALUES (0)";
    node.api().query("shop", made).ok().await;
    for round in 1..=2 {
        let insert = format!("INSERT INTO t VALUES ({round})");
        let request = uuid::Uuid::new_v4().to_string();
        let written = add(&node, &insert, &request).await;
        has(place, &told, &written.bookmark()).await;
        node.kill();
        node.lose_disk();
        for (told, said) in [
            (&told[..0], "--backup-key is not given"),
            (&told[..2], "databases of jurisdiction us"),
        ] {
            let refused = restore_out_of(place, &node.data(), told).expect_err("it lacks a flag");
            assert!(refused.contains(said), "{refused}");
        }
        restore_out_of(place, &node.data(), &told).expect("a cluster");
        node.start();
        node.ready().await;
        // The client did not get the answer, and tries again.
        add(&node, &insert, &request).await;
        let read = "SELECT max(v) AS newest, count(*) AS rows FROM t";
        let read = node.api().query("shop", read).ok().await;
        let expected = json!({ "newest": round, "rows": round + 1 });
        assert_eq!(read.rows()[0], expected);
    }
}
