//! One list has the slow queries of all nodes, however they arrived and ended, and says which nodes it lacks.

use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Api, Issuer, Node, wait};

use super::sockets::Socket;
use super::{Site, call};

const PATH: &str = "/tidemark/v1/databases/notes/slow-queries?limit=100";
const ENDLESS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n)";

async fn list(node: &Node) -> Value {
    let api = node.api();
    let mut reply = api
        .send(Method::GET, PATH, &[Issuer::OWNER], "")
        .await
        .unwrap();
    assert_eq!(reply.status, 200, "{}", reply.text);
    reply.json["result"].take()
}

/// Waits until the list has a query with `word` in its SQL or its names, whose `field` is `count`.
async fn counted(node: &Node, word: &str, field: &str, count: u64) -> Value {
    wait::soon(&format!("{word} has {count} {field}"), async || {
        let list = list(node).await;
        let has_word =
            |it: &&Value| it["sql"].as_str().unwrap().contains(word) || it["names"][0] == word;
        let mut found = list["queries"].as_array().unwrap().iter().filter(has_word);
        found.find(|it| it[field] == count).cloned()
    })
    .await
}

async fn post(node: &Node, path: &str, body: Value) {
    let headers = [
        Issuer::OWNER,
        ("tidemark-deadline", "500ms"),
        ("x-d1-bookmark", "first-unconstrained"),
    ];
    let api = node.api();
    api.send(Method::POST, path, &headers, body.to_string())
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_that_time_out_or_fail_are_listed_from_every_entrance() {
    let site = Site::start(&[("ENAM", 1)], &[]).await;
    let (voter, query) = (&site.cells.voters[0][0], Api::path("notes/query"));
    let endless = |word| format!("{ENDLESS} SELECT count(*) AS {word} FROM n");
    let execute = |sql: &str| json!({ "type": "execute", "stmt": { "sql": sql } });

    post(voter, &query, json!({ "sql": endless("by_post") })).await;
    let write = format!("INSERT INTO notes (id) {}", endless("by_write"));
    post(site.replica(), &query, json!({ "sql": write })).await;
    let requests = [execute(&endless("by_hrana"))];
    post(
        voter,
        "/db/notes/v2/pipeline",
        json!({ "requests": requests }),
    )
    .await;
    let requests = [execute("BEGIN"), execute(&endless("by_transaction"))];
    post(
        voter,
        "/db/notes/v2/pipeline",
        json!({ "requests": requests }),
    )
    .await;
    let sql = endless("by_get").replace(' ', "+");
    let (api, path) = (
        voter.api(),
        format!("/tidemark/v1/databases/notes/query?sql={sql}"),
    );
    let headers = [Issuer::OWNER, ("tidemark-deadline", "500ms")];
    api.send(Method::GET, &path, &headers, "").await.unwrap();
    let body = json!({ "sql": endless("by_hangup") }).to_string();
    let sent = api.send(Method::POST, &query, &[Issuer::OWNER], body);
    assert!(
        tokio::time::timeout(Duration::from_secs(1), sent)
            .await
            .is_err()
    );
    for word in [
        "by_post",
        "by_write",
        "by_hrana",
        "by_transaction",
        "by_get",
        "by_hangup",
    ] {
        counted(site.replica(), word, "timeouts", 1).await;
    }

    post(
        voter,
        &query,
        json!({ "sql": "SELECT 'O'Brien is secret'" }),
    )
    .await;
    post(
        voter,
        &query,
        json!({ "sql": "INSERT INTO members VALUES ('ada', 'ours')" }),
    )
    .await;
    counted(voter, "INSERT INTO members VALUES (?, ?)", "errors", 1).await;
    assert!(!list(voter).await.to_string().contains("Brien"));

    let question = "{ viewer { accounts { d1QueriesAdaptiveGroups { count } } } }";
    let body = json!({ "query": question }).to_string();
    let of_d1 = api.send(Method::POST, "/client/v4/graphql", &[Issuer::OWNER], body);
    assert!(of_d1.await.unwrap().text.contains("by_post"));
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_and_live_queries_are_listed_by_name_with_advice() {
    let site = Site::start(&[("ENAM", 1)], &[]).await;
    let (voter, ada) = (&site.cells.voters[0][0], site.token("ada"));
    let mut socket = Socket::open(voter, "notes", &ada).await;
    let watch = json!({ "type": "watch", "id": 1, "name": "notes", "args": { "list": "ours" } });
    socket.send(watch).await;
    counted(site.replica(), "JOIN members", "runs", 1).await;
    let note = json!({ "list": "ours", "id": 1, "body": "a" });
    call(voter, &ada, "POST notes/add", note, &[]).await;
    let live = counted(site.replica(), "JOIN members", "runs", 2).await;
    assert_eq!(live["names"], json!(["notes"]));
    counted(site.replica(), "add", "runs", 1).await;

    let soon = [("tidemark-deadline", "500ms")];
    call(voter, &ada, "GET notes/endless", json!({}), &soon).await;
    counted(site.replica(), "endless", "timeouts", 1).await;
    call(
        voter,
        &ada,
        "POST notes/edit",
        json!({ "id": 2, "body": "b" }),
        &[],
    )
    .await;
    let edit = counted(site.replica(), "edit", "errors", 1).await;
    let index = edit["advice"]["suggestions"][0]["statement"].as_str();
    assert!(index.is_some_and(|it| it.contains("author")), "{edit}");
}

#[tokio::test(flavor = "multi_thread")]
async fn list_sums_all_nodes_and_names_those_that_it_lacks() {
    let mut site = Site::start(&[("ENAM", 1), ("WEUR", 1)], &[]).await;
    let body = json!({ "sql": "SELECT count(*) AS everywhere FROM members WHERE list = 'ours'" });
    let query = Api::path("notes/query");
    for node in [
        &site.cells.voters[0][0],
        &site.cells.voters[1][0],
        site.replica(),
    ] {
        let api = node.api();
        let headers = [Issuer::OWNER, ("x-d1-bookmark", "first-unconstrained")];
        wait::soon("the node answers", async || {
            let reply = api
                .send(Method::POST, &query, &headers, body.to_string())
                .await;
            (reply.unwrap().status == 200).then_some(())
        })
        .await;
    }
    let far = &site.cells.voters[1][0];
    let whole = wait::soon("the list is whole", async || {
        Some(list(far).await).filter(|it| it["complete"] == true && it["nodes"][2].is_string())
    })
    .await;
    let queries = whole["queries"].as_array().unwrap();
    let sum = queries
        .iter()
        .find(|it| it.to_string().contains("everywhere"))
        .unwrap();
    let successes = sum["runs"].as_u64().unwrap() - sum["errors"].as_u64().unwrap();
    assert_eq!(successes, 3, "{whole}");

    site.cells.replicas[0].kill();
    let far = &site.cells.voters[1][0];
    let partial = list(far).await;
    assert_eq!(partial["complete"], false, "{partial}");
    assert!(partial["missing"].to_string().contains("APAC"), "{partial}");
    let token = Issuer::OWNER.1.trim_start_matches("Bearer ");
    let words = ["db", "slow-queries", "notes", "--token", token];
    let output = far.command(&std::env::temp_dir(), &words).await;
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        text.starts_with("incomplete: counted at 2 nodes"),
        "{output:?}"
    );
    assert!(text.contains("in APAC is missing"), "{text}");
}
