//! An operation that is sent again under its request id takes effect once, whatever has become of its database.

#![allow(clippy::unwrap_used)]

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Api, Cells, Reply, wait};

use crate::names::{listed, result, send};
use crate::node_program;

const THREE: &[(&str, usize)] = &[("ENAM", 1), ("WEUR", 1), ("APAC", 1)];

/// A client that remembers its operations and their first answers.
#[derive(Default)]
struct Operations(Vec<(Method, String, Value, Value)>);

impl Operations {
    async fn perform(&mut self, api: &Api, method: Method, path: &str, body: Value) -> Value {
        let request = u32::try_from(self.0.len()).unwrap() + 1;
        let first = result(&send(api, method.clone(), path, body.clone(), request).await);
        self.0.push((method, path.to_owned(), body, first.clone()));
        first
    }

    /// Resends all recorded operations to every node, and checks that each gets its original response.
    async fn repeat(&self, cells: &Cells) {
        for node in cells.nodes() {
            for (request, (method, path, body, first)) in (1..).zip(&self.0) {
                let again = send(&node.api(), method.clone(), path, body.clone(), request).await;
                let what = format!("{method} {path} at {}: {}", node.name(), again.text);
                assert_eq!(
                    (again.status, &again.json["result"]),
                    (200, first),
                    "{what}"
                );
            }
        }
    }
}

fn replication(mode: &str) -> Value {
    json!({ "read_replication": { "mode": mode } })
}

async fn describe(api: &Api) -> Value {
    result(&api.get(&Api::path("shop")).await.unwrap())
}

async fn count(api: &Api) -> Value {
    let counted = api.query("shop", "SELECT count(*) AS n FROM t").ok().await;
    counted.rows()[0]["n"].clone()
}

async fn delete(api: &Api) {
    result(
        &api.send(Method::DELETE, &Api::path("shop"), &[], "")
            .await
            .unwrap(),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn operations_get_their_first_answers_in_one_cell_and_after_a_second_has_joined() {
    let mut cells = Cells::start(node_program(), &THREE[..1]).await;
    cells.add_replica("APAC", 0, &[]).await;
    let (api, mut all) = (cells.api(0).await, Operations::default());
    all.perform(&api, Method::POST, "", json!({ "name": "shop" }))
        .await;
    api.query("shop", "CREATE TABLE t(v)").ok().await;
    all.perform(&api, Method::PATCH, "shop", replication("disabled"))
        .await;
    all.perform(&api, Method::POST, "shop/branch", json!({ "name": "copy" }))
        .await;
    all.perform(&api, Method::DELETE, "copy", json!({})).await;
    all.perform(&api, Method::DELETE, "shop", json!({})).await;
    all.perform(&api, Method::POST, "shop/undelete", json!({}))
        .await;
    all.perform(&api, Method::DELETE, "shop", json!({})).await;
    cells.voters[0][0].kill_and_restart().await;
    all.repeat(&cells).await;
    assert!(listed(&api, "").await.is_empty());

    cells.add_cell("WEUR", 1, &[]).await;
    let uuid = cells.create("shop", 1).await;
    all.repeat(&cells).await;
    assert_eq!(listed(&api, "").await, ["shop@1"]);
    // The new cell learns of the first answer only when it claims the name.
    for _ in 0..10 {
        let again = send(
            &api,
            Method::POST,
            "shop/branch",
            json!({ "name": "copy" }),
            3,
        )
        .await;
        assert_eq!(result(&again), all.0[2].3);
        assert_eq!(listed(&api, "").await, ["shop@1"]);
    }
    let now = describe(&api).await;
    assert_eq!(
        (&now["uuid"], &now["read_replication"]["mode"]),
        (&json!(uuid), &json!("auto"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn operations_get_their_first_answers_across_moves_deletions_and_namesakes() {
    let cells = Cells::start(node_program(), THREE).await;
    let (api, mut all) = (cells.api(0).await, Operations::default());
    let created = all
        .perform(&api, Method::POST, "", json!({ "name": "shop", "cell": 1 }))
        .await;
    let uuid = created["uuid"].as_str().unwrap();
    let table = api.query("shop", "CREATE TABLE t(v)").ok().await;
    // These three operations are no-ops now, but would have an effect if a later retry ran them again.
    let restore = format!(
        "shop/time_travel/restore?bookmark={}",
        table.header("x-d1-bookmark").unwrap()
    );
    all.perform(&api, Method::POST, &restore, json!({})).await;
    all.perform(&api, Method::POST, "shop/move", json!({ "cell": 1 }))
        .await;
    all.perform(&api, Method::DELETE, "shop/move", json!({}))
        .await;
    all.perform(&api, Method::PATCH, "shop", replication("disabled"))
        .await;
    all.perform(&api, Method::PUT, uuid, replication("auto"))
        .await;
    all.perform(&api, Method::POST, "shop/branch", json!({ "name": "copy" }))
        .await;
    api.query("shop", "INSERT INTO t VALUES (1)").ok().await;
    cells.move_to("shop", 2).await;
    all.repeat(&cells).await;
    let now = describe(&api).await;
    assert_eq!(
        (&now["cell"], &now["read_replication"]["mode"]),
        (&json!(2), &json!("auto"))
    );

    all.perform(&api, Method::DELETE, "shop", json!({})).await;
    all.repeat(&cells).await;
    let back = all
        .perform(&api, Method::POST, "shop/undelete", json!({}))
        .await;
    cells.move_to("shop", 1).await;
    all.repeat(&cells).await;
    assert_eq!(count(&api).await, 1);

    all.perform(
        &api,
        Method::DELETE,
        back["uuid"].as_str().unwrap(),
        json!({}),
    )
    .await;
    cells.create("shop", 0).await;
    cells.move_to("shop", 2).await;
    all.repeat(&cells).await;
    assert_eq!(listed(&api, "").await, ["copy@1", "shop@2"]);

    // The id of a deletion does not report success for another database, or for another operation.
    let last = u32::try_from(all.0.len()).unwrap();
    for (method, path) in [(Method::DELETE, "copy"), (Method::PATCH, "shop")] {
        let other = send(&api, method, path, replication("disabled"), last).await;
        assert_eq!(other.status, 400, "{}", other.text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_of_a_restore_that_found_equal_pages_keeps_later_writes() {
    let cells = Cells::start(node_program(), &THREE[..1]).await;
    let (api, mut all) = (cells.api(0).await, Operations::default());
    all.perform(&api, Method::POST, "", json!({ "name": "shop" }))
        .await;
    let table = api.query("shop", "CREATE TABLE t(v)").ok().await;
    let bookmark = table.header("x-d1-bookmark").unwrap();
    let restore = format!("shop/time_travel/restore?bookmark={bookmark}");
    api.query("shop", "INSERT INTO t VALUES (1)").ok().await;
    all.perform(&api, Method::POST, &restore, json!({})).await;
    let second = all.perform(&api, Method::POST, &restore, json!({})).await;
    assert_eq!(second["bookmark"], second["previous_bookmark"]);
    api.query("shop", "INSERT INTO t VALUES (2)").ok().await;
    all.repeat(&cells).await;
    assert_eq!(count(&api).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn creation_in_a_cell_that_was_drained_since_gets_its_first_answer() {
    let cells = Cells::start(node_program(), THREE).await;
    let (api, mut all) = (cells.api(0).await, Operations::default());
    all.perform(&api, Method::POST, "", json!({ "name": "shop", "cell": 1 }))
        .await;
    let drain = ["cells", "drain", "1", "--cluster-secret", Cells::SECRET];
    let drained = cells.voters[0][0].command(cells.directory(), &drain).await;
    assert!(drained.status.success(), "{drained:?}");
    all.repeat(&cells).await;
    for node in cells.nodes() {
        let body = json!({ "name": "new", "cell": 1 });
        let refused = send(&node.api(), Method::POST, "", body, 9).await;
        assert_eq!(refused.status, 400, "{}", refused.text);
        assert!(refused.text.contains("cell 1 "), "{}", refused.text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_of_a_move_does_not_undo_a_later_one() {
    let cells = Cells::start(node_program(), &THREE[..2]).await;
    cells.create("shop", 0).await;
    let api = cells.api(0).await;
    let start =
        async || result(&send(&api, Method::POST, "shop/move", json!({ "cell": 1 }), 1).await);
    start().await;
    wait::soon("the move ends", async || {
        (describe(&api).await["cell"] == 1).then_some(())
    })
    .await;
    cells.move_to("shop", 0).await;
    assert_eq!(start().await["to_cell"], 1);
    let status = result(&api.get(&Api::path("shop/move")).await.unwrap());
    assert_eq!(
        (&status["state"], &status["cell"]),
        (&json!("done"), &json!(0))
    );
}

/// Sends a statement, a transaction in one piece and an interactive transaction, each under an id of its own.
async fn write_three_times(api: &Api) -> [Reply; 3] {
    let insert = "INSERT INTO t VALUES (1)";
    let pipeline = async |id: &str, texts: &[&str]| {
        let execute = |sql| json!({ "type": "execute", "stmt": { "sql": sql } });
        let body = json!({ "requests": Vec::from_iter(texts.iter().map(execute)) });
        let id = format!("0190a000-0000-7000-8000-00000000000{id}");
        let headers = [("tidemark-request-id", id.as_str())];
        let sent = api.send(
            Method::POST,
            "/db/shop/v3/pipeline",
            &headers,
            body.to_string(),
        );
        sent.await.unwrap()
    };
    [
        send(api, Method::POST, "shop/query", json!({ "sql": insert }), 1).await,
        pipeline("2", &["SELECT 1", insert]).await,
        pipeline("3", &["BEGIN", insert, "COMMIT"]).await,
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn used_ids_refuse_other_requests_under_a_new_leader_after_a_restart_and_after_a_move() {
    let mut cells = Cells::start(node_program(), &[("ENAM", 3), ("WEUR", 1)]).await;
    cells.create("shop", 0).await;
    cells.create("other", 0).await;
    let api = cells.api(1).await;
    let table = api.query("shop", "CREATE TABLE t(v)").ok().await;
    let restore = |to: &str| format!("shop/time_travel/restore?bookmark={to}");
    let long = "INSERT INTO t VALUES (?) RETURNING printf('%.30000c', 'x')";
    let insert = |value: u32| json!({ "sql": long, "params": [value] });
    let (post, name) = (|| Method::POST, json!({ "name": "copy" }));
    let mut all = Operations::default();
    all.perform(&api, post(), &restore(&table.bookmark()), json!({}))
        .await;
    all.perform(&api, Method::PATCH, "shop", replication("disabled"))
        .await;
    all.perform(&api, post(), "shop/branch", name.clone()).await;
    let written = send(&api, post(), "shop/query", insert(1), 4).await;
    let others = [
        (post(), restore(&written.bookmark()), json!({}), 1),
        (Method::PATCH, "shop".to_owned(), replication("auto"), 2),
        (post(), "other/branch".to_owned(), name.clone(), 3),
        (post(), String::new(), name, 3),
        (post(), "shop/query".to_owned(), insert(2), 4),
        (
            post(),
            "shop/query".to_owned(),
            json!({ "sql": "SELECT * FROM missing" }),
            4,
        ),
    ];
    let check = async |cells: &Cells| {
        for (method, path, body, request) in &others {
            let refused = send(&api, method.clone(), path, body.clone(), *request).await;
            let is_refused = refused.status == 400 && refused.text.contains("a new id");
            assert!(is_refused, "{method} {path}: {}", refused.text);
        }
        let again = send(&api, post(), "shop/query", insert(1), 4).await;
        assert_eq!(again.bookmark(), written.bookmark());
        all.repeat(cells).await;
        assert_eq!(count(&api).await, 1);
    };
    check(&cells).await;
    for _ in 0..2 {
        let leader = cells.leader(0).await;
        cells.voters[0][leader].stop().await;
        cells.voters[0][leader].start();
        cells.voters[0][leader].ready().await;
        cells.leader(0).await;
        check(&cells).await;
    }
    cells.move_to("shop", 1).await;
    check(&cells).await;
    cells.voters[1][0].stop().await;
    cells.voters[1][0].start();
    cells.voters[1][0].ready().await;
    check(&cells).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_different_requests_that_race_under_one_id_only_one_succeeds() {
    let cells = Cells::start(node_program(), &[("ENAM", 3)]).await;
    cells.create("shop", 0).await;
    let api = &cells.api(0).await;
    api.query("shop", "CREATE TABLE t(v)").ok().await;
    let race = async |request, method: Method, ask: fn(u32) -> (String, Value)| {
        let tries = (1..=8)
            .map(ask)
            .map(async |(path, body)| send(api, method.clone(), &path, body, request).await.status);
        let mut statuses = join_all(tries).await;
        statuses.sort_unstable();
        assert_eq!(
            statuses,
            [200, 400, 400, 400, 400, 400, 400, 400],
            "{method}"
        );
    };
    let insert = |n| {
        (
            "shop/query".to_owned(),
            json!({ "sql": format!("INSERT INTO t VALUES ({n})") }),
        )
    };
    race(1, Method::POST, insert).await;
    assert_eq!(count(api).await, 1);
    race(2, Method::PATCH, |n| {
        ("shop".to_owned(), json!({ "size_limit": n << 24 }))
    })
    .await;
    for n in 1..=8 {
        cells.create(&format!("d{n}"), 0).await;
    }
    race(3, Method::DELETE, |n| (format!("d{n}"), json!({}))).await;
    assert_eq!(listed(api, "").await.len(), 8);
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_do_not_run_again_in_an_undeleted_database_or_in_a_namesake() {
    let mut cells = Cells::start(node_program(), THREE).await;
    cells.create("shop", 0).await;
    let api = cells.api(0).await;
    let check_refused = async |rows: u32| {
        for reply in write_three_times(&api).await {
            assert!(reply.text.contains("did not run again"), "{}", reply.text);
        }
        assert_eq!(count(&api).await, rows);
    };
    api.query("shop", "CREATE TABLE t(v)").ok().await;
    write_three_times(&api).await;
    cells.move_to("shop", 1).await;
    delete(&api).await;
    result(&send(&api, Method::POST, "shop/undelete", json!({}), 9).await);
    check_refused(3).await;
    cells.move_to("shop", 2).await;
    cells.voters[2][0].kill_and_restart().await;
    check_refused(3).await;

    delete(&api).await;
    cells.create("shop", 0).await;
    api.query("shop", "CREATE TABLE t(v)").ok().await;
    check_refused(0).await;
    let sql = json!({ "sql": "INSERT INTO t VALUES (1)" });
    result(&send(&api, Method::POST, "shop/query", sql, 10).await);
}
