//! Hrana on the wire: every node finds databases and streams, and each error has its code.

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Api, Cell, Node, Reply};

use crate::node_program;

pub(super) async fn post(node: &Node, path: &str, headers: &[(&str, &str)], body: &Value) -> Reply {
    // Skip response validation: the API description does not cover URLs with an extra or missing slash.
    let api = match path.contains("//") || path.starts_with("/db/v") {
        true => Api::new(&node.url()),
        false => node.api(),
    };
    let sent = api.send(Method::POST, path, headers, body.to_string());
    sent.await.expect("the node answers")
}

pub(super) async fn pipeline(node: &Node, baton: &Value, requests: &Value) -> Value {
    let body = json!({ "baton": baton, "requests": requests });
    let reply = post(node, "/db/shop/v3/pipeline", &[], &body).await;
    assert_eq!(reply.status, 200, "{}", reply.text);
    reply.json
}

pub(super) fn execute(sql: &str) -> Value {
    json!({ "type": "execute", "stmt": { "sql": sql } })
}

/// The one value of the only row of the result at `at`.
pub(super) fn value(answer: &Value, at: usize) -> &Value {
    let value = &answer["results"][at]["response"]["result"]["rows"][0][0]["value"];
    assert!(!value.is_null(), "{answer}");
    value
}

pub(super) async fn with_shop() -> (Cell, usize) {
    let cell = Cell::start(node_program()).await;
    let leader = cell.leader().await;
    let api = cell.voters[leader].api();
    api.create("shop").await;
    api.query("shop", "CREATE TABLE t (a INTEGER PRIMARY KEY, b)")
        .ok()
        .await;
    (cell, leader)
}

/// Each read sees the earlier writes without a bookmark, and a stream can continue at any node.
#[tokio::test(flavor = "multi_thread")]
async fn clients_read_their_own_writes_and_their_batons_hold_everywhere() {
    let (cell, _) = with_shop().await;
    let mut count = 0;
    for node in cell.nodes() {
        for _ in 0..20 {
            count += 1;
            pipeline(
                node,
                &Value::Null,
                &json!([execute("INSERT INTO t (b) VALUES (1)")]),
            )
            .await;
            let ask = json!([execute("SELECT count(*) FROM t"), { "type": "close" }]);
            let read = pipeline(node, &Value::Null, &ask).await;
            assert_eq!(
                value(&read, 0),
                &json!(count.to_string()),
                "{}",
                node.name()
            );
            assert_eq!(read["baton"], Value::Null);
        }
    }
    let store = json!([
        { "type": "store_sql", "sql_id": 7, "sql": "SELECT max(a) FROM t" },
        execute("INSERT INTO t VALUES (1000, 1)"),
    ]);
    let first = cell.nodes().next().expect("a node");
    let mut baton = pipeline(first, &Value::Null, &store).await["baton"].clone();
    for node in cell.nodes() {
        let ask = json!([{ "type": "execute", "stmt": { "sql_id": 7 } }]);
        let read = pipeline(node, &baton, &ask).await;
        assert_eq!(value(&read, 0), "1000", "{}", node.name());
        baton = read["baton"].clone();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn databases_are_named_by_path_header_and_host() {
    let (cell, leader) = with_shop().await;
    let body = json!({ "requests": [execute("SELECT 'found'")] });
    for node in [&cell.voters[(leader + 1) % 3], &cell.replicas[0]] {
        for (path, header) in [
            ("/db/shop/v2/pipeline", None),
            ("/db/shop//v3/pipeline", None),
            ("/v2/pipeline", Some(("x-namespace", "shop"))),
            ("/v3/pipeline", Some(("host", "shop.localhost"))),
        ] {
            let headers = header.as_slice();
            let reply = post(node, path, headers, &body).await;
            assert_eq!(reply.status, 200, "{path}: {}", reply.text);
            assert_eq!(value(&reply.json, 0), "found");
        }
    }
    let node = &cell.voters[leader];
    for (path, status, why) in [
        ("/v2/pipeline", 404, "no database is named"),
        ("/db/v2/pipeline", 404, "must end with a slash"),
        ("/db/none/v2/pipeline", 404, "none could not be found"),
    ] {
        let reply = post(node, path, &[], &body).await;
        assert_eq!(reply.status, status, "{path}: {}", reply.text);
        assert_eq!(reply.json["error"], reply.json["message"]);
        assert!(reply.text.contains(why), "{path}: {}", reply.text);
        assert_eq!(reply.json["code"], "NO_DATABASE");
    }
}

/// After a failed step, SQLite would commit the client's remaining steps. Here the whole transaction is atomic.
#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_in_a_batch_happens_as_a_whole_or_not_at_all() {
    let (cell, leader) = with_shop().await;
    let node = &cell.voters[(leader + 1) % 3];
    let step = |sql: &str| json!({ "stmt": { "sql": sql } });
    let batch = |steps: &[Value]| json!([{ "type": "batch", "batch": { "steps": steps } }]);
    let broken = batch(&[
        step("BEGIN"),
        step("INSERT INTO t VALUES (1, 1)"),
        step("INSERT INTO t VALUES (1, 2)"),
        step("INSERT INTO t VALUES (2, 2)"),
        step("COMMIT"),
        step("INSERT INTO t VALUES (3, 3)"),
    ]);
    let answer = pipeline(node, &Value::Null, &broken).await;
    let errors = &answer["results"][0]["response"]["result"]["step_errors"];
    let codes: Vec<&Value> = (0..6).map(|at| &errors[at]["code"]).collect();
    let closed = &json!("TRANSACTION_CLOSED");
    let failed = &json!("SQLITE_CONSTRAINT");
    let none = &Value::Null;
    assert_eq!(
        codes,
        [none, none, failed, closed, closed, none],
        "{answer}"
    );
    let whole = batch(&[
        step("BEGIN IMMEDIATE"),
        step("INSERT INTO t VALUES (4, 4)"),
        step("SELECT group_concat(a) FROM t"),
        step("COMMIT"),
    ]);
    let answer = pipeline(node, &Value::Null, &whole).await;
    let results = &answer["results"][0]["response"]["result"]["step_results"];
    assert_eq!(results[2]["rows"][0][0]["value"], "3,4", "{answer}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_has_the_rows_line_by_line() {
    let (cell, _) = with_shop().await;
    let steps = json!([
        { "stmt": { "sql": "VALUES (1), (2)" } },
        { "stmt": { "sql": "SELEKT 3" } },
        { "stmt": { "sql": "SELECT 3" }, "condition": { "type": "ok", "step": 1 } },
    ]);
    let body = json!({ "baton": null, "batch": { "steps": steps } });
    for node in cell.nodes() {
        let reply = post(node, "/db/shop/v3/cursor", &[], &body).await;
        let lines = reply.text.lines().map(serde_json::from_str::<Value>);
        let lines: Vec<Value> = lines.collect::<Result<_, _>>().expect("lines of JSON");
        let types: Vec<&str> = lines
            .iter()
            .skip(1)
            .filter_map(|line| line["type"].as_str())
            .collect();
        let want = [
            "step_begin",
            "row",
            "row",
            "step_end",
            "step_error",
            "replication_index",
        ];
        assert_eq!(types, want, "{}", reply.text);
        assert!(lines[0]["baton"].is_string(), "{}", reply.text);
        assert_eq!(lines[3]["row"][0]["value"], "2");
        assert_eq!(lines[5]["error"]["code"], "SQL_INPUT_ERROR");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_requests_are_refused_with_status_and_code() {
    let (cell, leader) = with_shop().await;
    let node = &cell.voters[leader];
    let one = json!([execute("SELECT 1")]);
    let key = ("x-turso-encryption-key", "secret");
    for (body, headers, why) in [
        (json!({}), None, "missing field `requests`"),
        (json!({ "requests": [{ "type": "dance" }] }), None, "dance"),
        (
            json!({ "baton": "AAAA", "requests": one }),
            None,
            "Received an invalid baton",
        ),
        (json!({ "requests": one }), Some(key), "not encrypted"),
    ] {
        let reply = post(node, "/db/shop/v2/pipeline", headers.as_slice(), &body).await;
        assert_eq!(reply.status, 400, "{body}: {}", reply.text);
        assert_eq!(reply.header("content-type"), Some("application/json"));
        assert_eq!(reply.json["code"], "BAD_REQUEST");
        assert!(reply.text.contains(why), "{body}: {}", reply.text);
    }
}
