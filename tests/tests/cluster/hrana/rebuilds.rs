//! Rebuilds of a table by clients that send each statement on a new stream, `PRAGMA foreign_keys=OFF` included.

use serde_json::{Value, json};
use tidemark_tests::{Node, wait};

use super::wire::{execute, pipeline, value, with_shop};

const OFF: &str = "PRAGMA foreign_keys=OFF";
const ON: &str = "PRAGMA foreign_keys=ON";
const FILL: [&str; 6] = [
    "DROP TABLE IF EXISTS post",
    "DROP TABLE IF EXISTS new_t",
    "CREATE TABLE post (author REFERENCES t ON DELETE CASCADE)",
    "INSERT OR IGNORE INTO t (a) VALUES (1)",
    "INSERT INTO post VALUES (1), (1)",
    "CREATE TABLE new_t (a INTEGER PRIMARY KEY, b DEFAULT 7)",
];
const COPY: &str = "INSERT INTO new_t (a) SELECT a FROM t";
const DROP: &str = "DROP TABLE t";
const RENAME: &str = "ALTER TABLE new_t RENAME TO t";

/// Sends statements on one stream, and closes it.
async fn send(node: &Node, statements: &[&str]) -> Value {
    let requests = statements.iter().map(|sql| execute(sql));
    let requests = Vec::from_iter(requests.chain([json!({ "type": "close" })]));
    pipeline(node, &Value::Null, &json!(requests)).await
}

async fn run(node: &Node, statements: &[&str]) {
    let answer = send(node, statements).await.to_string();
    assert!(!answer.contains(r#""error""#), "{statements:?}: {answer}");
}

async fn run_apart(node: &Node, statements: &[&str]) {
    for sql in statements {
        run(node, &[sql]).await;
    }
}

async fn text(node: &Node, sql: &str) {
    let requests = json!([{ "type": "sequence", "sql": sql }]);
    pipeline(node, &Value::Null, &requests).await;
}

async fn refuses(node: &Node, sql: &str, why: &str) {
    let refused = send(node, &[sql]).await["results"][0].to_string();
    assert!(refused.contains(why), "{sql}: {refused}");
}

async fn posts(node: &Node) -> Value {
    value(&send(node, &["SELECT count(*) FROM post"]).await, 0).clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuild_keeps_its_rows_at_any_node_until_the_pragma_ends() {
    let (cell, leader) = with_shop().await;
    let (nodes, leader) = (Vec::from_iter(cell.nodes()), &cell.voters[leader]);
    for (first, node) in nodes.iter().enumerate() {
        run(node, &FILL).await;
        for (at, sql) in [OFF, COPY, DROP, RENAME].into_iter().enumerate() {
            run(nodes[(first + at) % nodes.len()], &[sql]).await;
        }
        assert_eq!(posts(leader).await, "2", "{}", node.name());
        refuses(node, "DELETE FROM t", "on another connection").await;
        run(node, &[ON]).await;
        refuses(node, DROP, "drop protection").await;
        run(node, &["DELETE FROM t"]).await;
        assert_eq!(posts(leader).await, "0", "{}", node.name());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pragma_before_other_statements_counts() {
    let (cell, leader) = with_shop().await;
    let (node, leader) = (&cell.replicas[0], &cell.voters[leader]);
    for after in [
        "SELECT 1",
        "CREATE TABLE other (a)",
        "PRAGMA defer_foreign_keys=ON",
    ] {
        run(node, &FILL).await;
        text(node, &format!("{OFF}; {after}")).await;
        // A request ends only its own PRAGMA.
        run(node, &[OFF, "UPDATE t SET b = 1", ON]).await;
        run_apart(leader, &[COPY, DROP, RENAME, ON]).await;
        assert_eq!(posts(leader).await, "2", "{after}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pragma_for_a_transaction_or_a_lasting_stream_counts_nowhere_else() {
    const WRITE: &str = "INSERT INTO post VALUES (1)";
    let (cell, _) = with_shop().await;
    let node = &cell.replicas[0];
    run(node, &FILL).await;
    text(node, &format!("{OFF}; BEGIN; {WRITE}; COMMIT")).await;
    refuses(node, DROP, "drop protection").await;
    run(node, &[OFF, "BEGIN", WRITE, "COMMIT"]).await;
    refuses(node, DROP, "drop protection").await;
    for next in ["SELECT 1", WRITE] {
        let first = pipeline(node, &Value::Null, &json!([execute(OFF)])).await;
        refuses(node, "DELETE FROM t", "on another connection").await;
        pipeline(node, &first["baton"], &json!([execute(next)])).await;
        refuses(node, DROP, "drop protection").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pragma_at_the_end_of_other_statements_counts() {
    let (cell, _) = with_shop().await;
    let node = &cell.replicas[0];
    for before in [
        "INSERT INTO t (a) SELECT max(a) + 1 FROM t",
        "BEGIN; INSERT INTO t (a) SELECT max(a) + 1 FROM t; COMMIT",
        "BEGIN; SELECT * FROM t; COMMIT",
    ] {
        run(node, &FILL).await;
        text(node, &format!("{before}; {OFF}")).await;
        run_apart(node, &[COPY, DROP, RENAME, ON]).await;
        assert_eq!(posts(node).await, "2", "{before}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuild_goes_on_after_a_failover() {
    let (mut cell, leader) = with_shop().await;
    run(&cell.replicas[0], &FILL).await;
    run_apart(&cell.replicas[0], &[OFF, COPY]).await;
    cell.voters[leader].kill();
    let node = &cell.voters[cell.successor(leader).await];
    run_apart(node, &[DROP, RENAME, ON]).await;
    assert_eq!(posts(node).await, "2");
}

/// Many programs send `ON` on each connection.
#[tokio::test(flavor = "multi_thread")]
async fn turning_foreign_keys_on_needs_no_leader() {
    let (mut cell, _) = with_shop().await;
    let replica = cell.replicas[0].api();
    wait::soon("the replica knows the database", async || {
        let mut databases = replica.status().await.ok()?.databases.into_iter();
        databases.find(|it| it.name == "shop")
    })
    .await;
    cell.voters.iter_mut().for_each(Node::kill);
    run(&cell.replicas[0], &[ON]).await;
}
