//! A Hrana stream acts as a SQLite connection: it keeps its own connection state, at whichever node it continues.

use serde_json::{Value, json};
use tidemark_tests::{Cell, Node};

use super::wire::{execute, pipeline, post, value, with_shop};

/// A stream that sends each request to the next node, round-robin.
struct RoamingStream<'c> {
    nodes: Vec<&'c Node>,
    baton: Value,
    is_autocommit: bool,
}

impl<'c> RoamingStream<'c> {
    fn new(cell: &'c Cell) -> Self {
        Self {
            nodes: cell.nodes().collect(),
            baton: Value::Null,
            is_autocommit: true,
        }
    }

    async fn send(&mut self, request: Value) -> Value {
        self.nodes.rotate_left(1);
        let requests = json!([request, { "type": "get_autocommit" }]);
        let answer = pipeline(self.nodes[0], &self.baton, &requests).await;
        self.baton = answer["baton"].clone();
        self.is_autocommit = answer["results"][1]["response"]["is_autocommit"] == true;
        answer
    }

    async fn run(&mut self, sql: &str) -> Value {
        let answer = self.send(execute(sql)).await;
        assert_eq!(answer["results"][0]["type"], "ok", "{sql}: {answer}");
        answer
    }

    async fn ask(&mut self, sql: &str) -> Value {
        value(&self.run(sql).await, 0).clone()
    }

    async fn refused(&mut self, sql: &str) -> String {
        let answer = self.send(execute(sql)).await;
        let message = answer["results"][0]["error"]["message"].as_str();
        message
            .unwrap_or_else(|| panic!("{sql}: {answer}"))
            .to_owned()
    }
}

const COUNTERS: &str = "SELECT last_insert_rowid() || ' ' || changes() || ' ' || total_changes()";

#[tokio::test(flavor = "multi_thread")]
async fn counters_and_settings_go_with_their_stream() {
    let (cell, leader) = with_shop().await;
    let (mut ada, mut bob) = (RoamingStream::new(&cell), RoamingStream::new(&cell));
    ada.run("PRAGMA busy_timeout = 5000").await;
    ada.run("PRAGMA foreign_keys = off").await;
    ada.run("INSERT INTO t VALUES (1, 'ada'), (2, 'ada')").await;
    bob.run("INSERT INTO t VALUES (7, 'bob')").await;
    for _ in cell.nodes() {
        assert_eq!(ada.ask(COUNTERS).await, "2 2 2");
    }
    for begin in ["BEGIN", "BEGIN IMMEDIATE"] {
        for (stream, timeout, keys) in [(&mut ada, "5000", "0"), (&mut bob, "0", "1")] {
            stream.run(begin).await;
            assert_eq!(stream.ask("PRAGMA busy_timeout").await, timeout);
            assert_eq!(stream.ask("PRAGMA foreign_keys").await, keys);
            stream.run("COMMIT").await;
        }
    }
    ada.run("BEGIN").await;
    ada.run("INSERT INTO t (b) VALUES (last_insert_rowid())")
        .await;
    ada.run("COMMIT").await;
    assert_eq!(
        ada.ask("SELECT b FROM t WHERE a = last_insert_rowid()")
            .await,
        "2"
    );
    assert_eq!(bob.ask(COUNTERS).await, "7 1 1");

    // The answer to a write is lost, and the write is sent again.
    let once = [(
        "tidemark-request-id",
        "11111111-2222-4333-8444-555555555555",
    )];
    let body =
        json!({ "baton": bob.baton, "requests": [execute("INSERT INTO t VALUES (20, 'bob')")] });
    for _ in 0..2 {
        let reply = post(&cell.voters[leader], "/db/shop/v3/pipeline", &once, &body).await;
        bob.baton = reply.json["baton"].clone();
        assert_eq!(bob.ask(COUNTERS).await, "20 1 2");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_would_end_with_its_first_statement_does_not_begin() {
    let (cell, leader) = with_shop().await;
    let node = &cell.voters[leader];
    let (ask, close) = (
        json!({ "type": "get_autocommit" }),
        json!({ "type": "close" }),
    );
    let said = "no transaction has begun";
    for (begin, end) in [
        ("BEGIN", "COMMIT"),
        ("begin immediate;", "ROLLBACK"),
        ("SAVEPOINT a", "RELEASE a"),
    ] {
        let stmt = json!({ "stmt": { "sql": begin } });
        for lone in [
            execute(begin),
            json!({ "type": "sequence", "sql": begin }),
            json!({ "type": "batch", "batch": { "steps": [stmt] } }),
        ] {
            let answer = pipeline(node, &Value::Null, &json!([lone, ask, close])).await;
            assert!(answer["results"][0].to_string().contains(said), "{answer}");
        }
        let answer = post(node, "/db/shop/v1/execute", &[], &stmt).await.json;
        assert!(answer.to_string().contains(said), "{answer}");
        for empty in [
            json!([execute(begin), execute(end), close]),
            json!([{ "type": "sequence", "sql": format!("{begin}; {end}") }, close]),
        ] {
            let answer = pipeline(node, &Value::Null, &empty).await;
            assert!(!answer.to_string().contains("error"), "{answer}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_begin_and_end_where_sqlite_has_them_begin_and_end() {
    let (cell, _) = with_shop().await;
    let (mut ada, mut bob) = (RoamingStream::new(&cell), RoamingStream::new(&cell));
    assert!(
        ada.refused("RELEASE a")
            .await
            .contains("no such savepoint: a")
    );
    for sql in [
        "SAVEPOINT a",
        "INSERT INTO t VALUES (1, 1)",
        "SAVEPOINT b",
        "INSERT INTO t VALUES (2, 2)",
        "ROLLBACK TO b",
        "RELEASE b",
    ] {
        ada.run(sql).await;
        assert!(!ada.is_autocommit, "{sql}");
    }
    assert_eq!(bob.ask("SELECT count(*) FROM t").await, "0");
    ada.run("RELEASE a").await;
    assert!(ada.is_autocommit);
    assert_eq!(ada.ask("SELECT group_concat(a) FROM t").await, "1");

    for next in ["ROLLBACK", "SELECT 1"] {
        ada.run("BEGIN").await;
        ada.run("INSERT INTO t VALUES (3, 3)").await;
        ada.refused("INSERT OR ROLLBACK INTO t VALUES (1, 1)").await;
        assert!(ada.is_autocommit);
        ada.run(next).await;
        assert!(
            ada.refused("ROLLBACK")
                .await
                .contains("no transaction is active")
        );
    }
    assert_eq!(ada.ask("SELECT group_concat(a) FROM t").await, "1");
}

/// A forwarding node assigns one request id. Each write in the request must apply once, and not pass for another's retry.
#[tokio::test(flavor = "multi_thread")]
async fn a_text_of_several_transactions_runs_whole_at_every_node() {
    let (cell, _) = with_shop().await;
    let mut ada = RoamingStream::new(&cell);
    let text = "DELETE FROM t; INSERT INTO t VALUES (1, 1); VACUUM; INSERT INTO t VALUES (2, 2);
                BEGIN; INSERT INTO t VALUES (3, 3); COMMIT; BEGIN; INSERT INTO t VALUES (4, 4); ROLLBACK;
                SAVEPOINT a; INSERT INTO t VALUES (5, 5); RELEASE a; INSERT INTO t VALUES (6, 6)";
    for _ in cell.nodes() {
        let answer = ada.send(json!({ "type": "sequence", "sql": text })).await;
        assert_eq!(answer["results"][0]["type"], "ok", "{answer}");
        assert_eq!(ada.ask("SELECT group_concat(a) FROM t").await, "1,2,3,5,6");
        // Send the next text to the node after the one that got this text.
        ada.nodes.rotate_right(1);
    }
}
