//! How Hrana requests of libSQL's clients map to node calls, and the node's answers to Hrana responses.

use bytes::Bytes;
use serde_json::{Value, json};
use tidemark_protocol::failure_texts::committed_by_earlier_try;
use tidemark_protocol::interactive::{Action, EndReason, StepResult};
use tidemark_protocol::{Failure, FailureKind, ReadContract, Rules};
use tidemark_test_gateway::double::{Reply, answer, bookmark};

use crate::tests::Server;

const RESULT: &str = concat!(
    r#"{"cols":[],"rows":[],"affected_row_count":1,"last_insert_rowid":null,"#,
    r#""replication_index":null,"rows_read":0,"rows_written":1,"query_duration_ms":0}"#,
);

/// Results of `count` statements.
pub(crate) fn results(count: usize) -> Bytes {
    format!("[{}]", vec![RESULT; count].join(",")).into()
}

fn execute(sql: &str) -> Value {
    json!({ "type": "execute", "stmt": { "sql": sql } })
}

async fn pipeline(server: &Server, token: &str, requests: &Value) -> Value {
    let body = json!({ "requests": requests }).to_string();
    let ask = server.post("/db/shop/v2/pipeline", body);
    let got = ask.header("authorization", token).await;
    assert_eq!(got.status.as_u16(), 200, "{}", got.text());
    let bookmark = bookmark().to_string();
    assert_eq!(got.header("x-d1-bookmark"), Some(bookmark.as_str()));
    got.json()
}

/// A token's first read goes to the leader. Its later reads use the bookmark of that answer.
#[tokio::test]
async fn reads_are_as_fresh_as_what_their_token_has_seen() {
    let server = Server::leading().await;
    server.node.script(vec![Reply::Answer(results(1)); 4]);
    let one = json!([execute("SELECT 1")]);
    for token in ["Bearer a", "Bearer a", "Bearer b"] {
        pipeline(&server, token, &one).await;
    }
    let seen = ReadContract::Bookmark(bookmark());
    let reads: Vec<_> = server.node.executed().iter().map(|ran| ran.read).collect();
    let first = ReadContract::FirstPrimary;
    assert_eq!(reads, [first, seen, first]);
}

/// A database that was rewound or recreated must not lock out clients that saw a later state.
#[tokio::test]
async fn a_state_that_is_lost_is_forgotten_unless_the_client_named_it() {
    let server = Server::leading().await;
    let lost = Failure::new(FailureKind::LostBookmark, "not in this history");
    server.node.script([
        Reply::Answer(results(1)),
        Reply::Fail(lost.clone()),
        Reply::Answer(results(1)),
        Reply::Fail(lost),
    ]);
    let one = json!([execute("SELECT 1")]);
    pipeline(&server, "Bearer a", &one).await;
    pipeline(&server, "Bearer a", &one).await;
    assert_eq!(server.node.executed()[2].read, ReadContract::FirstPrimary);
    let body = json!({ "requests": one }).to_string();
    let ask = server.post("/db/shop/v2/pipeline", body);
    let named = bookmark().to_string();
    let got = ask.header("x-d1-bookmark", &named).await;
    assert_eq!(
        (got.status.as_u16(), &got.json()["code"]),
        (400, &json!("LOST_BOOKMARK"))
    );
}

#[tokio::test]
async fn a_program_is_one_request_to_the_node_and_other_steps_are_one_each() {
    let server = Server::leading().await;
    server
        .node
        .script([Reply::Answer(results(1)), Reply::Answer(results(2))]);
    let step = |sql: &str| json!({ "stmt": { "sql": sql } });
    let steps = [
        "PRAGMA foreign_keys=off",
        "INSERT INTO t VALUES (1)",
        "BEGIN",
        "DELETE FROM t",
        "DELETE FROM u",
        "COMMIT",
    ];
    let batch = json!({ "steps": steps.map(step) });
    let answer = pipeline(&server, "", &json!([{ "type": "batch", "batch": batch }])).await;
    let errors = &answer["results"][0]["response"]["result"]["step_errors"];
    assert_eq!(errors, &json!([null, null, null, null, null, null]));
    let executed = server.node.executed();
    let texts = executed.iter().map(|ran| {
        let texts = ran
            .statements
            .iter()
            .map(|statement| statement.sql.as_str());
        texts.collect::<Vec<_>>()
    });
    let want = [
        vec!["INSERT INTO t VALUES (1)"],
        vec!["DELETE FROM t", "DELETE FROM u"],
    ];
    assert_eq!(texts.collect::<Vec<_>>(), want);
    for ran in executed {
        let settings = ran.connection.expect("a stream has one").settings;
        assert_eq!(settings.get("foreign_keys"), Some(&0));
    }
}

/// A script waits for the write lock, and may so end another client's transaction.
#[tokio::test]
async fn a_sequence_that_only_reads_is_no_script() {
    let server = Server::leading().await;
    server
        .node
        .script([Reply::Answer(results(1)), Reply::Answer(results(1))]);
    let sequence = json!([{ "type": "sequence", "sql": "SELECT 1; SELECT 2" }]);
    let answer = pipeline(&server, "", &sequence).await;
    assert_eq!(answer["results"][0]["type"], "ok");
    let rules = Vec::from_iter(server.node.executed().iter().map(|ran| ran.rules));
    assert_eq!(rules, [Rules::Request; 2]);
}

/// A commit with an unknown outcome is not reported as a rollback, and nothing is run again.
#[tokio::test]
async fn a_commit_of_unknown_outcome_does_not_look_like_a_rollback() {
    let server = Server::leading().await;
    server.node.script([
        Reply::Repeat(results(1)),
        Reply::Fail(Failure::new(FailureKind::Unknown, "nobody knows")),
    ]);
    let step = |sql: &str| json!({ "stmt": { "sql": sql } });
    let steps = [
        "INSERT INTO t VALUES (1)",
        "BEGIN",
        "DELETE FROM t",
        "COMMIT",
        "ROLLBACK",
    ];
    let batch = json!({ "steps": steps.map(step) });
    let answer = pipeline(&server, "", &json!([{ "type": "batch", "batch": batch }])).await;
    let errors = &answer["results"][0]["response"]["result"]["step_errors"];
    assert_eq!(errors[3]["code"], "OUTCOME_UNKNOWN", "{answer}");
    let text = errors[4]["message"].as_str().unwrap();
    assert!(text.contains("no transaction is active"), "{text}");
    assert_eq!(server.node.executed().len(), 2);
}

/// A node repeats a forwarded request whose answer it has lost. The client must not take the repetition's lack of rows for the result.
#[tokio::test]
async fn results_that_were_not_kept_are_empty_only_for_a_client_that_sent_an_id() {
    let leader = Server::leading().await;
    let follower = Server::replica_of(&leader.base).await;
    let body = json!({ "requests": [execute("DELETE FROM t RETURNING *")] }).to_string();
    for (id, status) in [
        (None, 424),
        (Some("00000000-0000-4000-8000-000000000007"), 200),
    ] {
        follower.node.script([Reply::Forward]);
        // The follower retries a request whose outcome is unknown.
        let tries = if status == 424 { 2 } else { 1 };
        leader.node.script(vec![Reply::Repeat("[]".into()); tries]);
        let mut ask = follower.post("/db/shop/v2/pipeline", body.clone());
        if let Some(id) = id {
            ask = ask.header("tidemark-request-id", id);
        }
        let got = ask.await;
        assert_eq!(got.status.as_u16(), status, "{}", got.text());
        assert_eq!(got.headers.contains_key("tidemark-repeated"), id.is_some());
    }
}

#[tokio::test]
async fn retry_of_a_committed_transaction_is_not_reported_as_undone() {
    let server = Server::leading().await;
    server.node.script_steps([
        Ok(StepResult::Answer(answer(results(0)))),
        Err(committed_by_earlier_try()),
    ]);
    let requests = ["BEGIN", "DELETE FROM t", "COMMIT"].map(execute);
    let body = json!({ "requests": requests });
    let got = server.post("/db/shop/v2/pipeline", body.to_string()).await;
    assert_eq!(got.status.as_u16(), 424, "{}", got.text());
    assert_eq!(got.json()["code"], "OUTCOME_UNKNOWN");
}

/// A retry of a request counts each of its parts once, because each part has a stable id of its own.
#[tokio::test]
async fn the_parts_of_a_request_have_names_that_follow_from_its_own() {
    let server = Server::leading().await;
    server.node.script(vec![Reply::Answer(results(1)); 4]);
    let id = "00000000-0000-4000-8000-000000000007";
    let requests = json!([execute("DELETE FROM t"), execute("DELETE FROM u")]);
    let body = json!({ "requests": requests }).to_string();
    for _ in 0..2 {
        let ask = server.post("/db/shop/v2/pipeline", body.clone());
        let got = ask.header("tidemark-request-id", id).await;
        assert_eq!(got.status.as_u16(), 200, "{}", got.text());
    }
    let names = server
        .node
        .executed()
        .into_iter()
        .map(|ran| ran.call.request.unwrap());
    let names: Vec<String> = names.map(|name| name.to_string()).collect();
    assert_eq!(names[0], id);
    assert_ne!(names[1], id);
    assert_eq!(names[..2], names[2..]);
}

/// Continues the Hrana stream of `baton`. Returns the status and the response.
async fn go_on(server: &Server, baton: &Value, requests: &Value) -> (u16, Value) {
    let body = json!({ "baton": baton, "requests": requests }).to_string();
    let got = server.post("/db/shop/v2/pipeline", body).await;
    (got.status.as_u16(), got.json())
}

/// The baton identifies the transaction and numbers its requests. Only the current baton continues it.
#[tokio::test]
async fn a_transaction_continues_under_its_id_step_by_step() {
    let server = Server::leading().await;
    let done = || Ok(StepResult::Answer(answer(results(1))));
    let used = Ok(StepResult::OutOfOrder);
    server
        .node
        .script_steps([done(), done(), done(), used, done()]);
    let begin = json!([execute("BEGIN"), execute("DELETE FROM t"), { "type": "get_autocommit" }]);
    let (_, begun) = go_on(&server, &Value::Null, &begin).await;
    assert_eq!(begun["results"][2]["response"]["is_autocommit"], false);
    let more = json!([execute("SAVEPOINT a")]);
    let (_, went_on) = go_on(&server, &begun["baton"], &more).await;
    assert_eq!(went_on["results"][0]["type"], "ok", "{went_on}");
    let (status, refused) = go_on(&server, &begun["baton"], &more).await;
    assert_eq!((status, &refused["code"]), (400, &json!("BAD_REQUEST")));
    let text = refused["message"].as_str().unwrap();
    assert!(text.contains("already been used"), "{text}");
    let close = json!([{ "type": "close" }]);
    let (_, closed) = go_on(&server, &went_on["baton"], &close).await;
    assert_eq!(closed["baton"], Value::Null);
    let (taken, abandoned) = server.node.taken();
    let numbers: Vec<u32> = taken.iter().map(|reply| reply.number).collect();
    assert_eq!(numbers, [0, 0, 1, 1, 2]);
    assert!(
        taken
            .iter()
            .all(|reply| reply.transaction == taken[0].transaction)
    );
    assert_eq!(taken[4].action, Action::RollBack);
    assert_eq!(abandoned, [], "the other request goes on with it");
}

/// The statements of an aborted transaction must not run outside it, however late its client notices the abort.
#[tokio::test]
async fn a_transaction_that_was_taken_away_fails_until_its_client_ends_it() {
    let server = Server::leading().await;
    let after = std::time::Duration::from_secs(5);
    server.node.script_steps([
        Ok(StepResult::Answer(answer(results(1)))),
        Ok(StepResult::Ended(EndReason::Idle {
            after,
            blocked: None,
        })),
    ]);
    let begin = json!([execute("BEGIN")]);
    let (_, begun) = go_on(&server, &Value::Null, &begin).await;
    let insert = json!([execute("INSERT INTO t VALUES (1)")]);
    let mut baton = begun["baton"].clone();
    for code in ["TRANSACTION_TIMEOUT", "TRANSACTION_CLOSED"] {
        let (_, refused) = go_on(&server, &baton, &insert).await;
        assert_eq!(refused["results"][0]["error"]["code"], code, "{refused}");
        baton = refused["baton"].clone();
    }
    let (_, ended) = go_on(&server, &baton, &json!([execute("ROLLBACK")])).await;
    assert_eq!(ended["results"][0]["type"], "ok", "{ended}");
    assert!(server.node.executed().is_empty());
    let (status, _) = go_on(&server, &ended["baton"], &insert).await;
    assert_eq!((status, server.node.executed().len()), (200, 1));
}

/// A COMMIT with an unknown outcome must not be reported as rolled back, and no statement is run again.
#[tokio::test]
async fn an_open_transaction_whose_commit_is_unknown_is_not_said_to_be_undone() {
    let server = Server::leading().await;
    server.node.script_steps([
        Ok(StepResult::Answer(answer(results(1)))),
        Err(Failure::new(FailureKind::Unknown, "nobody knows")),
    ]);
    let requests = json!([execute("BEGIN"), execute("COMMIT"), execute("ROLLBACK")]);
    let (_, answer) = go_on(&server, &Value::Null, &requests).await;
    let errors: Vec<&Value> = (1..3).map(|at| &answer["results"][at]["error"]).collect();
    assert_eq!(errors[0]["code"], "OUTCOME_UNKNOWN", "{answer}");
    let text = errors[1]["message"].as_str().unwrap();
    assert!(text.contains("no transaction is active"), "{answer}");
    assert_eq!(server.node.taken().0.len(), 2);
}

/// An embedded replica does not treat a 400 with a generation as an error. So only valid requests may get a generation.
#[tokio::test]
async fn questions_of_embedded_replicas_that_make_no_sense_are_refused() {
    let server = Server::leading().await;
    for (path, why) in [
        ("sync/0/1/129", "generation => '0'"),
        ("sync/one/1/129", "generation => 'one'"),
        ("sync/1/0/129", "from => '0'"),
        ("sync/1/1/4294967296", "to => '4294967296'"),
        ("sync/1/129/129", "to => 129 is not behind 129"),
        ("export/-1", "generation => '-1'"),
    ] {
        let got = server.get(&format!("/db/shop//{path}")).await;
        let answer = got.json();
        assert_eq!(got.status.as_u16(), 400, "{path}: {answer}");
        assert_eq!(answer["code"], "BAD_REQUEST", "{path}");
        assert_eq!(answer.get("generation"), None, "{path}");
        let message = answer["message"].as_str().unwrap();
        assert!(message.contains(why), "{path}: {message}");
    }
    let key = server.get("/db/shop/info");
    let key = key.header("x-turso-encryption-key", "k").await;
    assert_eq!(key.status.as_u16(), 400);
    let push = server.post("/db/shop/sync/1/1/2", Vec::new()).await;
    assert_eq!(push.status.as_u16(), 403);
    assert!(push.text().contains("offline"), "{}", push.text());
    let nameless = server.get("/info").await;
    assert_eq!(nameless.status.as_u16(), 404);
}

/// Otherwise each retry of a client would leak a thread that copies the whole database into the spool.
#[tokio::test]
async fn a_copy_for_an_embedded_replica_ends_with_its_request() {
    let server = Server::leading().await;
    let got = server.get("/db/shop/export/1").await;
    assert!(!got.status.is_success(), "{}", got.text());
    let output = server.node.pulling.0.lock().unwrap().take();
    let mut output = output.expect("the node was asked");
    assert!(!output(Bytes::from_static(b"a page")));
}
