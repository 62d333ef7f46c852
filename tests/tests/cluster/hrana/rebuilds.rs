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
        for ended in [
            &[OFF, ON, COPY, DROP, RENAME],
            &[OFF, COPY, ON, DROP, RENAME],
        ] {
            run(node, &FILL).await;
            run_apart(node, ended).await;
            assert_eq!(posts(leader).await, "0", "{}: {ended:?}", node.name());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pragma_before_other_statements_counts() {
    let (cell, leader) = with_shop().await;
    let (node, leader) = (&cell.replicas[0], &cell.voters[leader]);
    let text = async |sql: String| {
        pipeline(
            node,
            &Value::Null,
            &json!([{ "type": "sequence", "sql": sql }]),
        )
        .await
    };
    for after in [
        "SELECT 1",
        "CREATE TABLE IF NOT EXISTS other (a)",
        "BEGIN; CREATE TABLE third (a); COMMIT",
        "CREATE TABLE post (a)",
        "DELETE FORM post",
        "INSERT INTO missing VALUES (1); PRAGMA foreign_keys=ON",
    ] {
        run(node, &FILL).await;
        text(format!("{OFF}; {after}")).await;
        run_apart(leader, &[COPY, DROP, RENAME, ON]).await;
        assert_eq!(posts(leader).await, "2", "{after}");
    }
    run(node, &FILL).await;
    text(format!("{OFF}; {COPY}; DELETE FROM missing")).await;
    let refused = send(node, &[DROP]).await["results"][0].to_string();
    assert!(refused.contains("on another connection"), "{refused}");
    run(node, &[ON]).await;

    run(node, &FILL).await;
    text(format!("{OFF}; BEGIN; {COPY}; COMMIT")).await;
    run_apart(node, &[DROP, RENAME, ON]).await;
    assert_eq!(posts(leader).await, "2");

    run(node, &FILL).await;
    let trigger = format!("CREATE TRIGGER copy AFTER INSERT ON other BEGIN {COPY}; END");
    run(node, &[&trigger]).await;
    text(format!(
        "{OFF}; BEGIN; INSERT INTO other VALUES (1); COMMIT"
    ))
    .await;
    let refused = send(node, &[DROP]).await["results"][0].to_string();
    assert!(refused.contains("on another connection"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dump_protects_no_table_and_a_stream_ends_only_its_own_pragma() {
    let (cell, _) = with_shop().await;
    let node = &cell.replicas[0];
    run(node, &FILL).await;
    let dump = format!("{OFF}; BEGIN; INSERT INTO post VALUES (1); COMMIT");
    pipeline(
        node,
        &Value::Null,
        &json!([{ "type": "sequence", "sql": dump }]),
    )
    .await;
    run_apart(node, &[DROP, RENAME]).await;
    assert_eq!(posts(node).await, "0");

    run(node, &FILL).await;
    let both =
        json!([{ "type": "sequence", "sql": format!("{OFF}; PRAGMA defer_foreign_keys=ON") }]);
    pipeline(node, &Value::Null, &both).await;
    run(node, &[OFF, "UPDATE t SET b = 1", ON]).await;
    run_apart(node, &[COPY, DROP, RENAME]).await;
    assert_eq!(posts(node).await, "2");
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
        let text = json!([{ "type": "sequence", "sql": format!("{before}; {OFF}") }]);
        pipeline(node, &Value::Null, &text).await;
        run_apart(node, &[COPY, DROP, RENAME, ON]).await;
        assert_eq!(posts(node).await, "2", "{before}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_failover_the_drop_is_refused_and_the_rebuild_can_begin_again() {
    let (mut cell, leader) = with_shop().await;
    run(&cell.replicas[0], &FILL).await;
    run_apart(&cell.replicas[0], &[OFF, COPY]).await;
    cell.voters[leader].kill();
    let node = &cell.voters[cell.successor(leader).await];
    let refused = send(node, &[DROP]).await["results"][0].to_string();
    assert!(refused.contains("on another connection"), "{refused}");
    assert_eq!(posts(node).await, "2");
    run_apart(node, &[OFF, "DELETE FROM new_t", COPY, DROP, RENAME, ON]).await;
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
