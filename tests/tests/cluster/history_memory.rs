//! Searches, listings and comparisons of the history keep to the node's budget, however long the names and definitions are.

use serde_json::Value;
use tidemark_tests::{Api, Cell, Layout, Reply};

use crate::node_program;

/// Starts a voter with a database `shop`. It has at most 64 MiB for answers, and 128 MiB for statements.
async fn small_node() -> (Cell, Api) {
    let layout = Layout {
        voters: 1,
        replicas: 0,
        relays: false,
    };
    let flags = ["--memory=256MiB", "--answer-size=1MiB"];
    let cell = Cell::with_flags(node_program(), layout, &flags).await;
    let api = cell.voters[0].api();
    api.create("shop").await;
    (cell, api)
}

async fn ask(api: &Api, route: &str) -> Reply {
    let path = Api::path(&format!("shop/time_travel/{route}"));
    api.get(&path).await.expect("the node answers")
}

async fn result(api: &Api, route: &str) -> Value {
    let mut reply = ask(api, route).await;
    assert_eq!(reply.status, 200, "{route}: {}", reply.text);
    reply.json["result"].take()
}

async fn assert_refused(api: &Api, route: &str, advice: &str) {
    let reply = ask(api, route).await;
    assert!(
        matches!(reply.status, 413 | 429),
        "{route}: {}",
        reply.status
    );
    assert!(reply.error().1.contains(advice), "{}", reply.text);
}

/// All copies of the name together would exceed the memory for answers.
#[tokio::test(flavor = "multi_thread")]
async fn search_keeps_a_long_name_once_and_returns_its_copies_in_parts() {
    let (_cell, api) = small_node().await;
    let name = "n".repeat(200_000);
    let trigger =
        format!("CREATE TRIGGER g INSTEAD OF INSERT ON v BEGIN INSERT INTO {name} VALUES (1); END");
    for sql in [
        &format!("CREATE TABLE {name}(x)"),
        "CREATE VIEW v AS SELECT 1 x",
        &trigger,
    ] {
        api.query("shop", sql).ok().await;
    }
    for _ in 0..400 {
        api.query("shop", "INSERT INTO v VALUES (1)").ok().await;
    }
    let none = result(&api, "search?kind=delete&search=16000").await;
    assert_eq!(
        (&none["searched"], &none["next"]),
        (&403.into(), &Value::Null)
    );

    let part = result(&api, "search?kind=insert&limit=1000").await;
    let found = part["transactions"].as_array().expect("a list");
    assert!((1..400).contains(&found.len()), "{} at once", found.len());
    assert!(found.iter().all(|it| it["tables"][0]["name"] == name));
    assert_eq!(part["next"], found[found.len() - 1]["previous_bookmark"]);
}

/// The JSON of a control character has six bytes.
#[tokio::test(flavor = "multi_thread")]
async fn listing_whose_answer_cannot_fit_is_refused_and_a_search_examines_fewer() {
    let (_cell, api) = small_node().await;
    let prefix = "\u{1}".repeat(1000);
    let views = |verb, rest| {
        String::from_iter((0..100).map(|it| format!("{verb} VIEW \"{prefix}{it}\" {rest};")))
    };
    let (create, drop, name) = (
        views("CREATE", "AS SELECT 1"),
        views("DROP", ""),
        format!("{prefix}0"),
    );
    for sql in [&create, &drop].repeat(60) {
        api.query("shop", sql).ok().await;
    }
    assert_refused(&api, "history?limit=1000", "ask for fewer").await;
    let listed = result(&api, "history?limit=3").await;
    assert_eq!(listed[2]["schema"][0]["name"], name);
    for sql in [&create, &drop].repeat(30) {
        api.query("shop", sql).ok().await;
    }
    // Now the names alone are too much for one listing.
    let part = result(&api, "search?kind=schema&limit=1000").await;
    assert!(part["next"].is_string() && part["transactions"][0]["schema"][0]["name"] == name);
}

/// SQLite keeps no comments in memory, so a schema may have far more text than a node has memory.
#[tokio::test(flavor = "multi_thread")]
async fn schema_that_cannot_fit_is_not_compared_or_listed() {
    let (_cell, api) = small_node().await;
    let comment = "c".repeat(900_000);
    let empty = api.query("shop", "CREATE TABLE t(x)").ok().await.bookmark();
    let compare = format!("compare?from={empty}");
    for number in 0..80 {
        let sql = format!("CREATE VIEW v{number} AS SELECT /* {comment} */ 1");
        api.query("shop", &sql).ok().await;
        if number == 2 {
            assert_eq!(result(&api, &compare).await["differences"][2]["name"], "v2");
        }
    }
    assert_refused(&api, &compare, "more memory").await;
    assert_refused(&api, &format!("preview?bookmark={empty}"), "more memory").await;
    assert_refused(&api, "history?limit=1", "more memory").await;
}
