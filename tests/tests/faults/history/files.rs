//! `tidemark restore`: past states as SQLite files, out of the folder of one node.

use std::path::Path;

use reqwest::Method;
use tidemark_tests::{Api, Node, sqlite3};

use super::{alone, restore_out_of};

/// The folder of the history is all that is left, and the database was deleted besides.
#[tokio::test(flavor = "multi_thread")]
async fn history_becomes_sqlite_files() {
    let mut cell = alone().await;
    let node = &cell.voters[0];
    let uuid = node.api().create("shop").await;
    let made = "CREATE TABLE t(v); INSERT INTO t VALUES ('one')";
    let good = node.api().query("shop", made).ok().await.bookmark();
    node.api()
        .query("shop", "UPDATE t SET v = 'two'")
        .ok()
        .await;
    let path = Api::path(&uuid);
    cell.voters[0].stop().await;

    let node = &cell.voters[0];
    let folder = node.data().join("newest");
    run(node, &folder, &["--database", "shop"]);
    assert_eq!(value(&folder.join("shop.db")), "two");
    run(node, &folder, &["--database", &uuid, "--at", &good]);
    assert_eq!(value(&folder.join(format!("{uuid}.db"))), "one");
    for (moment, expected) in [("1.1", "one"), ("0s ago", "two")] {
        let folder = folder.join(expected);
        run(node, &folder, &["--database", "shop", "--at", moment]);
        assert_eq!(value(&folder.join("shop.db")), expected);
    }

    cell.voters[0].start();
    cell.voters[0].ready().await;
    let deleted = cell.voters[0]
        .api()
        .send(Method::DELETE, &path, &[], "")
        .await;
    assert_eq!(deleted.expect("the node answers").status, 200);
    cell.voters[0].stop().await;
    let node = &cell.voters[0];
    let folder = node.data().join("deleted");
    run(node, &folder, &["--database", &uuid]);
    assert_eq!(value(&folder.join(format!("{uuid}.db"))), "two");
}

/// Runs `tidemark restore` on a node's archive.
fn run(node: &Node, folder: &Path, more: &[&str]) {
    let restored = restore_out_of(&node.data().join("archive"), folder, more);
    restored.unwrap_or_else(|said| panic!("{more:?}: {said}"));
}

/// Reads the only value in a database file, with `sqlite3` if it is installed.
fn value(file: &Path) -> String {
    if sqlite3::available() {
        let checked = "PRAGMA integrity_check; SELECT v FROM t;";
        let said = sqlite3::run(file, &[], checked);
        return said
            .trim()
            .strip_prefix("ok\n")
            .expect("it is sound")
            .to_owned();
    }
    let bytes = std::fs::read(file).expect("read the file");
    let found = ["one", "two"]
        .into_iter()
        .find(|value| bytes.windows(3).any(|part| part == value.as_bytes()));
    found.expect("one of the values").to_owned()
}
