//! A transaction that has neither read nor written survives a move and a change of leader.

#![allow(clippy::unwrap_used)]

use futures_util::{SinkExt, StreamExt};
use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Api, Cells, wait};
use tokio_tungstenite::connect_async;

use crate::node_program;

const INSERT: &str = "INSERT INTO t VALUES (1)";

async fn with_shop() -> (Cells, Api) {
    let cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    cells.create("shop", 0).await;
    let api = cells.api(0).await;
    api.query("shop", "CREATE TABLE t(v)").ok().await;
    (cells, api)
}

/// Returns the next baton, and the code of the first error.
async fn run(api: &Api, baton: &Value, texts: &[&str]) -> (Value, Option<String>) {
    let execute = |sql| json!({ "type": "execute", "stmt": { "sql": sql } });
    let body = json!({ "baton": baton, "requests": Vec::from_iter(texts.iter().map(execute)) });
    let reply = api.send(Method::POST, "/db/shop/v3/pipeline", &[], body.to_string());
    let reply = reply.await.unwrap();
    assert_eq!(reply.status, 200, "{}", reply.text);
    let mut results = reply.json["results"].as_array().unwrap().iter();
    let code = results.find_map(|it| it["error"]["code"].as_str());
    (reply.json["baton"].clone(), code.map(str::to_owned))
}

async fn begin(api: &Api, texts: &[&str]) -> Value {
    let (baton, error) = run(api, &Value::Null, texts).await;
    assert_eq!(error, None, "{texts:?}");
    baton
}

async fn count(api: &Api) -> Value {
    let counted = api.query("shop", "SELECT count(*) AS n FROM t").ok().await;
    counted.rows()[0]["n"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn unused_transaction_continues_after_a_move() {
    let (cells, api) = with_shop().await;
    let cases: [(&[&str], &[&str]); 4] = [
        (&["BEGIN"], &[INSERT, "COMMIT"]),
        (&["BEGIN"], &["COMMIT", INSERT]),
        (&["SAVEPOINT a"], &["SELECT * FROM t", INSERT, "RELEASE a"]),
        (
            &["BEGIN", "SAVEPOINT a", "SAVEPOINT b"],
            &[INSERT, "ROLLBACK TO a", INSERT, "COMMIT"],
        ),
    ];
    let mut batons = Vec::new();
    for (before, _) in cases {
        batons.push(begin(&api, before).await);
    }
    let reader = begin(&api, &["BEGIN", "SELECT * FROM t"]).await;
    let read_only = begin(&api, &["BEGIN TRANSACTION READONLY"]).await;

    let url = format!("ws://{}/db/shop/", cells.voters[0][0].address());
    let (mut socket, _) = connect_async(url).await.unwrap();
    let mut ask = async |message: Value| {
        socket.send(message.to_string().into()).await.unwrap();
        loop {
            let came = tokio::time::timeout(wait::SOON, socket.next()).await;
            let came = came.unwrap().unwrap().unwrap();
            if came.is_text() {
                return assert!(came.to_string().contains("_ok"), "{message}: {came}");
            }
        }
    };
    let request =
        |request: Value| json!({ "type": "request", "request_id": 1, "request": request });
    let execute =
        |sql| request(json!({ "type": "execute", "stream_id": 0, "stmt": { "sql": sql } }));
    ask(json!({ "type": "hello" })).await;
    ask(request(json!({ "type": "open_stream", "stream_id": 0 }))).await;
    ask(execute("BEGIN")).await;

    cells.move_to("shop", 1).await;
    ask(execute(INSERT)).await;
    assert_eq!(count(&api).await, 0, "it is still a transaction");
    ask(execute("COMMIT")).await;
    for (baton, (_, after)) in batons.iter().zip(cases) {
        assert_eq!(run(&api, baton, after).await.1, None, "{after:?}");
    }
    assert_eq!(
        run(&api, &reader, &[INSERT]).await.1.unwrap(),
        "STREAM_EXPIRED"
    );
    assert_eq!(
        run(&api, &read_only, &[INSERT]).await.1.unwrap(),
        "SQLITE_READONLY"
    );
    // A retry of the first request finds that its transaction is committed.
    assert_eq!(
        run(&api, &batons[0], cases[0].1).await.1.unwrap(),
        "TRANSACTION_COMMITTED"
    );
    assert_eq!(count(&api).await, 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn unused_transaction_continues_at_a_new_leader_unless_it_or_its_database_has_ended() {
    let (mut cells, api) = with_shop().await;
    let rolled_back = begin(&api, &["BEGIN"]).await;
    let of_deleted = begin(&api, &["BEGIN"]).await;
    let immediate = begin(&api, &["BEGIN IMMEDIATE"]).await;
    cells.voters[0][0].kill_and_restart().await;
    assert_eq!(run(&api, &immediate, &[INSERT, "COMMIT"]).await.1, None);
    assert_eq!(run(&api, &rolled_back, &["ROLLBACK"]).await.1, None);
    let late = run(&api, &rolled_back, &[INSERT, "COMMIT"]).await;
    assert_eq!(late.1.unwrap(), "STREAM_EXPIRED");
    assert_eq!(count(&api).await, 1);

    let deleted = api.send(Method::DELETE, &Api::path("shop"), &[], "").await;
    assert_eq!(deleted.unwrap().status, 200);
    cells.create("shop", 0).await;
    api.query("shop", "CREATE TABLE t(v)").ok().await;
    let elsewhere = run(&api, &of_deleted, &[INSERT, "COMMIT"]).await;
    assert_eq!(elsewhere.1.unwrap(), "STREAM_EXPIRED");
    assert_eq!(count(&api).await, 0);
}
