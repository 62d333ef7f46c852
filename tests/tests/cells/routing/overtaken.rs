//! Requests and routing hints that race with a move, or with a new database of the same name.

use md5::{Digest, Md5};
use reqwest::Method;
use serde_json::{Value, json};
use tidemark_deploy::{Link, Relay};
use tidemark_tests::{Api, Cells, Reply, TransferTool, wait};

use crate::node_program;

const TWO: &[(&str, usize)] = &[("ENAM", 1), ("WEUR", 1)];
/// While the table has one row, this delays the next statement of its request.
const LONG_READ: &str = "WITH RECURSIVE c(i) AS (SELECT count(*) FROM t HAVING count(*) = 1 \
                         UNION ALL SELECT i + 1 FROM c WHERE i < 3e6) SELECT count(*) FROM c";
/// The longest deadline. `LONG_READ` takes seconds of processor time, at a lower priority than the tests beside it.
const PATIENT: (&str, &str) = ("tidemark-deadline", "120s");

async fn create(cells: &Cells, cell: usize) {
    cells.create("shop", cell).await;
    cells
        .api(cell)
        .await
        .query("shop", "CREATE TABLE t(v)")
        .ok()
        .await;
}

async fn delete(api: &Api) {
    let reply = api.send(Method::DELETE, &Api::path("shop"), &[], "").await;
    assert_eq!(reply.expect("an answer").status, 200);
}

async fn values(api: &Api) -> Value {
    let read = api.query("shop", "SELECT group_concat(v) AS v FROM t");
    read.ok().await.rows()[0]["v"].clone()
}

/// Sends one text that commits twice, always under the same id. The savepoint makes its statements run one by one.
async fn write_twice(api: &Api) -> Reply {
    let sql = format!(
        "INSERT INTO t VALUES(1); {LONG_READ}; BEGIN IMMEDIATE; INSERT INTO t VALUES(2); COMMIT; SAVEPOINT a; RELEASE a"
    );
    let body = json!({ "requests": [{ "type": "sequence", "sql": sql }] });
    let id = (
        "tidemark-request-id",
        "0190a000-0000-7000-8000-000000000002",
    );
    let headers = [id, PATIENT];
    let sent = api.send(
        Method::POST,
        "/db/shop/v3/pipeline",
        &headers,
        body.to_string(),
    );
    sent.await.expect("an answer")
}

/// Runs `between` after the first write of [`write_twice`].
async fn overtake(api: &Api, between: impl Future<Output = ()>) -> Reply {
    let between = async {
        wait::soon("the first write has committed", async || {
            values(api).await.is_string().then_some(())
        })
        .await;
        between.await;
    };
    tokio::join!(write_twice(api), between).0
}

#[tokio::test(flavor = "multi_thread")]
async fn retry_of_a_text_that_a_move_split_counts_once() {
    let cells = Cells::start(node_program(), TWO).await;
    create(&cells, 0).await;
    let api = cells.api(0).await;
    let reply = overtake(&api, cells.move_to("shop", 1)).await;
    assert_eq!(values(&api).await, "1,2", "{}", reply.text);
    write_twice(&api).await;
    assert_eq!(values(&api).await, "1,2");
}

#[tokio::test(flavor = "multi_thread")]
async fn rest_of_a_request_does_not_reach_a_new_database_of_the_name() {
    let cells = Cells::start(node_program(), TWO).await;
    create(&cells, 0).await;
    let api = cells.api(0).await;
    let replace = async {
        delete(&api).await;
        create(&cells, 1).await;
    };
    let reply = overtake(&api, replace).await;
    assert_eq!(values(&api).await, Value::Null, "{}", reply.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn request_from_before_the_second_cell_follows_its_database() {
    let mut cells = Cells::start(node_program(), &TWO[..1]).await;
    create(&cells, 0).await;
    let api = cells.api(0).await;
    api.query("shop", "INSERT INTO t VALUES(1)").ok().await;
    let steps = [LONG_READ, "INSERT INTO t VALUES(2)"].map(|sql| json!({ "stmt": { "sql": sql } }));
    let body = json!({ "batch": { "steps": steps } }).to_string();
    let (reply, ()) = tokio::join!(
        api.send(Method::POST, "/db/shop/v1/batch", &[PATIENT], body),
        async {
            cells.add_cell("WEUR", 1, &[]).await;
            cells.move_to("shop", 1).await;
        }
    );
    assert_eq!(values(&api).await, "1,2", "{reply:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn home_on_an_empty_disk_does_not_deny_a_database() {
    let mut cells = Cells::start(node_program(), TWO).await;
    create(&cells, 0).await;
    cells.kill_cell(0);
    std::fs::remove_dir_all(cells.voters[0][0].data()).expect("lose the disk");
    cells.start_cell(0).await;
    let reply = cells
        .api(1)
        .await
        .query("shop", "SELECT 1")
        .send()
        .await
        .expect("an answer");
    assert_eq!(reply.status, 503, "{}", reply.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn old_pointer_does_not_deny_a_database_while_the_home_is_away() {
    let mut cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1), ("APAC", 1)]).await;
    create(&cells, 2).await;
    cells.move_to("shop", 1).await;
    let api = cells.api(1).await;
    delete(&api).await;
    create(&cells, 0).await;
    cells.kill_cell(0);
    let reply = api
        .query("shop", "SELECT 1")
        .send()
        .await
        .expect("an answer");
    assert_eq!(reply.status, 503, "{}", reply.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_with_the_deleted_database_does_not_hide_a_write_to_the_new_one() {
    let mut cells = Cells::start(node_program(), TWO).await;
    create(&cells, 0).await;
    let home = cells.api(0).await;
    home.allow_stale_reads("shop").await;
    // The child replica forwards to the leaders, while its stream from the parent is stalled.
    cells.add_replica("ENAM", 0, &[]).await;
    let (any, parent) = (([127, 0, 0, 1], 0).into(), cells.replicas[0].address());
    let relay = Relay::start(any, parent, Link::default(), 0)
        .await
        .expect("a relay");
    let parent = format!("--parent=http://{}", relay.address());
    cells.add_replica("ENAM", 0, &[&parent]).await;
    let child = cells.replicas[1].api();
    let run = async |sql: &str| {
        let body = json!({ "stmt": { "sql": sql } }).to_string();
        let sent = child.send(Method::POST, "/db/shop/v1/execute", &[], body);
        sent.await.expect("an answer")
    };
    run("INSERT INTO t VALUES('old')").await;
    wait::soon("the child reads its copy", async || {
        let reply = run("SELECT v FROM t").await;
        reply
            .header("tidemark-served-by")?
            .contains("replica")
            .then_some(())
    })
    .await;
    relay.cut_both();
    delete(&cells.api(0).await).await;
    create(&cells, 1).await;
    run("INSERT INTO t VALUES('new')").await;
    let reply = run("SELECT v FROM t").await;
    assert_eq!(
        reply.json["result"]["rows"][0][0]["value"], "new",
        "{}",
        reply.text
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn import_says_that_a_move_has_lost_its_upload() {
    let cells = Cells::start(node_program(), TWO).await;
    create(&cells, 0).await;
    let (node, file) = (&cells.voters[0][0], "INSERT INTO t VALUES(1)");
    let (api, tool) = (node.api(), TransferTool::at(node));
    let etag = format!("{:032x}", u128::from_be_bytes(Md5::digest(file).into()));
    let offer = tool
        .ask("shop", "import", json!({ "action": "init", "etag": etag }))
        .await;
    let link = offer["upload_url"].as_str().expect("a link");
    let sent = api.send(Method::PUT, &link[node.url().len()..], &[], file);
    assert_eq!(sent.await.expect("an answer").status, 200);
    cells.move_to("shop", 1).await;
    let ingest = json!({ "action": "ingest", "etag": etag, "filename": offer["filename"] });
    let refused = tool.ask("shop", "import", ingest).await;
    assert!(refused["error"].to_string().contains("A move"), "{refused}");
    tool.import("shop", file).await;
    assert_eq!(values(&api).await, "1");
}
