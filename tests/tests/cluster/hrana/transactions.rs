//! Interactive transactions: at any node, when clients abandon them, and when their leader dies.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tidemark_deploy::Link;
use tidemark_tests::{Cell, Layout, Node, Point, wait};

use super::wire::{execute, pipeline, post, value, with_shop};
use crate::node_program;

/// A stream: each request is answered with the baton for the next.
struct Stream(Value);

impl Stream {
    /// Opens a stream with an open transaction that has inserted `number`.
    async fn begun(node: &Node, number: u32) -> Self {
        let insert = format!("INSERT INTO t VALUES ({number}, 0)");
        let mut stream = Self(Value::Null);
        let begun = stream.ask(node, &["BEGIN IMMEDIATE", &insert]).await;
        assert_eq!(begun["results"][1]["type"], "ok", "{begun}");
        stream
    }

    async fn ask(&mut self, node: &Node, statements: &[&str]) -> Value {
        let requests: Vec<Value> = statements.iter().map(|sql| execute(sql)).collect();
        let answer = pipeline(node, &self.0, &json!(requests)).await;
        self.0 = answer["baton"].clone();
        answer
    }

    /// The code with which a statement fails.
    async fn refused(&mut self, node: &Node, sql: &str) -> String {
        let answer = self.ask(node, &[sql]).await;
        let code = answer["results"][0]["error"]["code"].as_str();
        code.unwrap_or_else(|| panic!("{sql}: {answer}")).to_owned()
    }
}

async fn numbers(node: &Node) -> Value {
    let ask = json!([execute("SELECT coalesce(group_concat(a), '') FROM t")]);
    value(&pipeline(node, &Value::Null, &ask).await, 0).clone()
}

/// A transaction can continue at any node, and no other client sees it before its commit.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_goes_on_at_any_node() {
    let (cell, leader) = with_shop().await;
    let nodes: Vec<&Node> = cell.nodes().collect();
    let mut stream = Stream::begun(nodes[0], 1).await;
    for (at, node) in nodes.iter().enumerate() {
        let statements = [
            "SAVEPOINT s",
            "INSERT INTO t VALUES (99, 0)",
            "ROLLBACK TO s",
            "SELECT count(*) FROM t",
        ];
        let answer = stream.ask(node, &statements).await;
        assert_eq!(
            value(&answer, 3),
            &json!((at + 1).to_string()),
            "{}",
            node.name()
        );
        stream
            .ask(node, &[&format!("INSERT INTO t VALUES ({}, 0)", at + 2)])
            .await;
        assert_eq!(numbers(node).await, "", "{}", node.name());
    }
    let last = nodes[nodes.len() - 1];
    let used = stream.0.clone();
    let committed = stream.ask(last, &["COMMIT"]).await;
    assert_eq!(committed["results"][0]["type"], "ok", "{committed}");
    let all: Vec<String> = (1..nodes.len() + 2).map(|n| n.to_string()).collect();
    assert_eq!(numbers(last).await, all.join(","));
    // Retry the COMMIT at another node, as after a lost response. It succeeds, and applies only once.
    let mut again = Stream(used);
    let committed = again.ask(&cell.voters[leader], &["COMMIT"]).await;
    assert_eq!(committed["results"][0]["type"], "ok", "{committed}");
    assert_eq!(numbers(&cell.voters[leader]).await, all.join(","));
}

#[tokio::test(flavor = "multi_thread")]
async fn describing_a_write_begins_no_snapshot() {
    let (cell, leader) = with_shop().await;
    let insert = "INSERT INTO t (a) VALUES (1)";
    for node in cell.nodes() {
        let mut stream = Stream(Value::Null);
        stream.ask(node, &["BEGIN"]).await;
        // The node that is asked may not have this column yet.
        let added = format!("c{}", node.address().port());
        let alter = format!("ALTER TABLE t ADD COLUMN {added}");
        Stream(Value::Null)
            .ask(&cell.voters[leader], &[&alter])
            .await;
        let describe =
            json!([{ "type": "describe", "sql": format!("{insert} RETURNING {added}") }]);
        let described = pipeline(node, &stream.0, &describe).await;
        assert_eq!(described["results"][0]["type"], "ok", "{described}");
        stream.0 = described["baton"].clone();
        let others = ["DELETE FROM t", "INSERT INTO t (a) VALUES (2)"];
        Stream(Value::Null).ask(&cell.voters[leader], &others).await;
        let written = stream.ask(node, &[insert]).await;
        assert_eq!(written["results"][0]["type"], "ok", "{written}");
        assert_eq!(numbers(&cell.voters[leader]).await, "2");
        let committed = stream.ask(node, &["COMMIT"]).await;
        assert_eq!(committed["results"][0]["type"], "ok", "{committed}");
    }
}

/// Each purge of the log makes every database durable. That is no reason to end a transaction, but its own database's writes are.
#[tokio::test(flavor = "multi_thread")]
async fn idle_transactions_outlast_the_writes_of_another_database() {
    let layout = Layout {
        voters: 1,
        replicas: 0,
        relays: false,
    };
    let cell = Cell::with_flags(node_program(), layout, &["--checkpoint-every=4MiB"]).await;
    let (node, api) = (&cell.voters[0], cell.voters[0].api());
    let ask = async |database: &str, baton: &Value, statements: &[&str]| {
        let requests = Vec::from_iter(statements.iter().map(|sql| execute(sql)));
        let body = json!({ "baton": baton, "requests": requests });
        post(node, &format!("/db/{database}/v3/pipeline"), &[], &body)
            .await
            .json
    };
    let (insert, count) = ("INSERT INTO t VALUES (1)", "SELECT count(*) FROM t");
    for database in ["writing", "reading", "noisy"] {
        api.create(database).await;
        api.query(database, "CREATE TABLE t (a)").ok().await;
    }
    let reading = ask("reading", &Value::Null, &["BEGIN", count]).await;
    let in_the_way = ask("noisy", &Value::Null, &["BEGIN", count]).await;
    // After so many writes, a database keeps dirty pages.
    for database in ["reading", "writing"].repeat(20) {
        api.query(database, insert).ok().await;
    }
    let writing = ask("writing", &Value::Null, &["BEGIN IMMEDIATE", insert]).await;

    let large = "INSERT INTO t VALUES (zeroblob(20000000))";
    api.query("noisy", large).ok().await;
    wait::soon("the log is purged", async || {
        let purged = api.metric("tidemark_log_purged_index").await.ok()??;
        (purged > 40.0).then_some(())
    })
    .await;
    // A transaction that keeps something waiting may be idle for 5 s.
    tokio::time::sleep(Duration::from_millis(5500)).await;

    for (database, begun, rows) in [("reading", reading, "0"), ("writing", writing, "21")] {
        let ended = ask(database, &begun["baton"], &[count, "COMMIT"]).await;
        assert_eq!(value(&ended, 0), rows);
        assert_eq!(ended["results"][1]["type"], "ok", "{ended}");
    }
    let ended = ask("noisy", &in_the_way["baton"], &[count]).await;
    let error = &ended["results"][0]["error"];
    assert_eq!(error["code"], "TRANSACTION_TIMEOUT", "{ended}");
    assert!(
        error.to_string().contains("kept the WAL of its database"),
        "{error}"
    );
}

/// Abandoned transactions together delay other writers by only the documented time, and their clients get an error.
#[tokio::test(flavor = "multi_thread")]
async fn forgotten_transactions_cost_a_write_a_few_seconds_once() {
    let (cell, leader) = with_shop().await;
    let node = &cell.voters[(leader + 1) % 3];
    let mut first = Stream::begun(node, 1).await;
    let alone = Instant::now();
    tokio::time::sleep(Duration::from_millis(5500)).await;
    // The idle transaction survives, because no other write was waiting.
    first.ask(node, &["SELECT 1"]).await;
    assert!(alone.elapsed() > Duration::from_secs(5));
    let forgetful = (2..7).map(async |number| {
        // The write lock may be granted just before the deadline, and leave no time for a further statement.
        let insert =
            format!("INSERT INTO t SELECT {number}, count(*) FROM t WHERE a = 100 RETURNING b");
        let begin = json!([execute("BEGIN"), execute(&insert)]);
        pipeline(node, &Value::Null, &begin).await
    });
    let write = async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        let insert = json!([execute("INSERT INTO t VALUES (100, 0)")]);
        let answer = pipeline(node, &Value::Null, &insert).await;
        assert_eq!(answer["results"][0]["type"], "ok", "{answer}");
    };
    let (mut later, ()) = tokio::join!(futures_util::future::join_all(forgetful), write);
    // The write waited only for the first transaction: every other one that got the lock saw its row.
    later.retain(|answer| answer["results"][1]["type"] == "ok");
    assert!(!later.is_empty());
    for answer in &later {
        assert_eq!(value(answer, 1), "1", "{answer}");
    }
    assert!(cell.overdue_transactions() >= later.len());
    assert_eq!(
        first.refused(node, "INSERT INTO t VALUES (1, 1)").await,
        "TRANSACTION_TIMEOUT"
    );
    assert_eq!(
        first.refused(node, "INSERT INTO t VALUES (1, 1)").await,
        "TRANSACTION_CLOSED"
    );
    first.ask(node, &["ROLLBACK"]).await;
    assert_eq!(numbers(node).await, "100");
}

/// The transaction gets the write lock, but its deadline passes while the leader confirms its leadership.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_begins_too_late_is_busy() {
    let layout = Layout {
        voters: 3,
        replicas: 0,
        relays: true,
    };
    let cell = Cell::of(crate::node_program(), layout).await;
    let leader = cell.leader().await;
    let node = &cell.voters[leader];
    node.api().create("shop").await;
    node.api().query("shop", "CREATE TABLE t (a)").ok().await;
    cell.links
        .set_link(leader, Link::with_delay(Duration::from_millis(60)));
    for (begin, fails) in [("BEGIN IMMEDIATE", 0), ("BEGIN", 1)] {
        let body = json!({ "requests": [execute(begin), execute("INSERT INTO t VALUES (1)")] });
        let reply = post(
            node,
            "/db/shop/v3/pipeline",
            &[("tidemark-deadline", "100ms")],
            &body,
        )
        .await;
        assert_eq!(
            reply.json["results"][fails]["error"]["code"], "SQLITE_BUSY",
            "{}",
            reply.text
        );
    }
    cell.links
        .set_link(leader, Link::with_delay(Duration::ZERO));
    assert_eq!(numbers(node).await, "");
}

/// The new leader reports that the transaction is lost, and the client can begin another on the same stream.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_dies_with_its_leader_and_leaves_nothing() {
    let (mut cell, leader) = with_shop().await;
    let follower = (leader + 1) % 3;
    let mut stream = Stream::begun(&cell.voters[follower], 1).await;
    cell.voters[leader].kill();
    cell.successor(leader).await;
    let node = &cell.voters[follower];
    let code = stream.refused(node, "INSERT INTO t VALUES (2, 0)").await;
    assert_eq!(code, "STREAM_EXPIRED");
    assert_eq!(stream.refused(node, "COMMIT").await, "TRANSACTION_CLOSED");
    assert_eq!(numbers(node).await, "");
    let again = ["BEGIN", "INSERT INTO t VALUES (3, 0)", "COMMIT"];
    let answer = stream.ask(node, &again).await;
    assert_eq!(answer["results"][2]["type"], "ok", "{answer}");
    assert_eq!(numbers(node).await, "3");
    cell.voters[leader].start();
    cell.voters[leader].ready().await;
    cell.verified(wait::SOON).await;
}

/// The leader dies after the commit and before its response. The new leader recognizes the transaction by its id, even if it is the
/// node that forwarded the COMMIT.
#[tokio::test(flavor = "multi_thread")]
async fn a_commit_whose_leader_dies_is_answered_by_the_successor() {
    const NAME: &str = "primary::before_answer";
    let (mut cell, _) = with_shop().await;
    for number in 1..4 {
        let leader = cell.leader().await;
        // Use a follower, which may be elected next, and in the last round the replica.
        let asked = if number < 3 { (leader + 1) % 3 } else { 3 };
        let node = cell.nodes().nth(asked).expect("three voters and a replica");
        let mut stream = Stream::begun(node, number).await;
        let dies = Point::Crash { name: NAME, nth: 1 };
        cell.voters[leader].set_point(&dies).await;
        let node = cell.nodes().nth(asked).expect("three voters and a replica");
        let committed = stream.ask(node, &["COMMIT"]).await;
        assert_eq!(committed["results"][0]["type"], "ok", "{committed}");
        let all: Vec<String> = (1..=number).map(|n| n.to_string()).collect();
        assert_eq!(numbers(node).await, all.join(","));
        cell.voters[leader].dies_at(NAME, wait::SOON).await;
        cell.voters[leader].start();
        cell.voters[leader].ready().await;
    }
    cell.verified(wait::SOON).await;
}
