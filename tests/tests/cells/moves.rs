//! Moves that meet a crash, a follower's read, a pending branch or a cancel.

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_protocol::headers;
use tidemark_tests::{Api, Cells, Node, Point, wait};

use crate::node_program;

const COUNT: &str = "SELECT count(*) AS n FROM t";
const INSERT: &str = "INSERT INTO t VALUES (1)";

/// Two cells with these numbers of voters. The first has the database `shop`.
async fn start(source: usize, target: usize) -> (Cells, Api) {
    let cells = Cells::start(node_program(), &[("ENAM", source), ("WEUR", target)]).await;
    cells.create("shop", 0).await;
    let api = cells.api(0).await;
    api.query("shop", "CREATE TABLE t(v)").ok().await;
    (cells, api)
}

async fn send(api: &Api, method: Method, rest: &str, body: &str) -> Value {
    let (path, headers) = (Api::path(rest), [("content-type", "application/json")]);
    let reply = api.send(method, &path, &headers, body.to_owned()).await;
    let reply = reply.expect("the node answers");
    assert_eq!(reply.status, 200, "{rest}: {}", reply.text);
    reply.json["result"].clone()
}

/// Starts to move `shop`, and crashes the only voter of `cell` at the fail point `name`.
async fn crash_in_move(cells: &mut Cells, cell: usize, name: &'static str) {
    let api = cells.api(0).await;
    let voter = &mut cells.voters[cell][0];
    voter.set_point(&Point::Crash { name, nth: 1 }).await;
    // The crash may come before the answer.
    let _ = Cells::begin_move(&api, "shop", 1).await;
    voter.dies_at(name, wait::SOON).await;
}

/// Counts the databases that have files, the catalogue among them.
fn copies(node: &Node) -> usize {
    std::fs::read_dir(node.data().join("databases"))
        .expect("the folder exists")
        .count()
}

#[tokio::test(flavor = "multi_thread")]
async fn rule_5_a_new_leader_knows_given_before_it_serves() {
    let (mut cells, api) = start(1, 1).await;
    // The target is the owner, and the source still has its copy.
    crash_in_move(&mut cells, 0, "moves::before_delete").await;
    let bookmark = cells
        .api(1)
        .await
        .query("shop", INSERT)
        .ok()
        .await
        .bookmark();
    cells.kill_cell(1);
    cells.start_cell(0).await;
    let query = |sql| api.query("shop", sql).header(headers::DEADLINE, "200ms");
    for query in [
        query(COUNT),
        query(COUNT).bookmark(&bookmark),
        query(INSERT),
    ] {
        let reply = query.send().await.expect("the node answers");
        assert!([408, 503].contains(&reply.status), "{reply:?}");
    }
    cells.start_cell(1).await;
    assert_eq!(
        api.query("shop", COUNT).ok().await.rows(),
        &[json!({ "n": 1 })]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn large_database_brings_its_requests_to_every_voter_and_old_followers_pass_reads_on() {
    let (mut cells, api) = start(1, 3).await;
    let large = "INSERT INTO t SELECT zeroblob(1000000) FROM json_each('[1,2,3,4,5,6,7,8,9]') RETURNING rowid";
    let insert = || {
        api.query("shop", large)
            .header(headers::REQUEST_ID, "00000000-0000-4000-8000-000000000001")
    };
    let first = insert().ok().await;
    cells.move_to("shop", 1).await;
    let leader = cells.leader(1).await;
    cells.voters[1][leader].stop().await;
    let retried = insert().ok().await;
    assert_eq!(
        (retried.rows(), retried.bookmark()),
        (first.rows(), first.bookmark())
    );

    cells.voters[1][leader].start();
    cells.voters[1][leader].ready().await;
    cells.move_to("shop", 0).await;
    let bookmark = api.query("shop", INSERT).ok().await.bookmark();
    for node in cells.nodes() {
        let read = node.api().query("shop", COUNT).bookmark(&bookmark);
        assert_eq!(
            read.header(headers::ON_MISS, "error").ok().await.rows(),
            &[json!({ "n": 10 })]
        );
    }
    cells.verified().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelled_move_leaves_nothing_and_says_why() {
    let (mut cells, api) = start(1, 1).await;
    crash_in_move(&mut cells, 1, "moves::after_pages").await;
    assert_eq!(copies(&cells.voters[1][0]), 2);
    send(&api, Method::DELETE, "shop/move", "").await;
    cells.start_cell(1).await;
    let is_gone = async || (copies(&cells.voters[1][0]) == 1).then_some(());
    wait::soon("the target has deleted its copy", is_gone).await;
    let status = send(&cells.api(1).await, Method::GET, "shop/move", "").await;
    assert_eq!(
        [&status["state"], &status["reason"]],
        ["refused", "the move was cancelled"]
    );
    let deleted = api.get(&format!("{}?deleted=true", Api::path(""))).await;
    assert_eq!(deleted.expect("the node answers").json["result"], json!([]));
    api.query("shop", INSERT).ok().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_branch_gets_its_content_before_it_moves() {
    let (mut cells, api) = start(1, 1).await;
    let fill = |actions| Point::Set {
        name: "primary::before_fill",
        actions,
    };
    cells.voters[0][0].set_point(&fill("return")).await;
    send(&api, Method::POST, "shop/branch", r#"{"name": "twig"}"#).await;
    wait::soon("the move waits for the content", async || {
        let status = send(&api, Method::POST, "twig/move", r#"{"cell": 1}"#).await;
        assert_eq!(status["cell"], 0);
        status["reason"]
            .as_str()?
            .contains("still being copied")
            .then_some(())
    })
    .await;
    cells.voters[0][0].set_point(&fill("off")).await;
    cells.move_to("twig", 1).await;
    api.query("twig", INSERT).ok().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn error_names_the_uuid_of_a_moved_database() {
    let (mut cells, api) = start(1, 3).await;
    cells.move_to("shop", 1).await;
    let info = send(&api, Method::GET, "shop", "").await;
    let uuid = info["uuid"].as_str().expect("a UUID");
    let behind = (cells.leader(1).await + 1) % 3;
    cells.verified().await;
    cells.voters[1][behind].stop().await;
    let bookmark = api.query("shop", INSERT).ok().await.bookmark();
    cells.kill_cell(1);
    cells.voters[1][behind].start();
    let follower = cells.voters[1][behind].api();
    let error = wait::soon("the follower says that it is behind", async || {
        let read = follower
            .query("shop", COUNT)
            .bookmark(&bookmark)
            .header(headers::ON_MISS, "error");
        let text = read.send().await.ok()?.text;
        text.contains("on this node, wanted").then_some(text)
    })
    .await;
    assert!(error.contains(uuid), "{error}");
}

#[cfg(feature = "long")]
mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn database_of_many_chunks_moves_while_it_is_written() {
        let (cells, api) = start(1, 3).await;
        let mut rows = 80;
        for _ in 0..rows {
            api.query("shop", "INSERT INTO t VALUES (randomblob(1000000))")
                .ok()
                .await;
        }
        send(&api, Method::POST, "shop/move", r#"{"cell": 1}"#).await;
        wait::until("the database has moved", 10 * wait::SOON, async || {
            api.query("shop", INSERT).ok().await;
            rows += 1;
            (send(&api, Method::GET, "shop/move", "").await["cell"] == 1).then_some(())
        })
        .await;
        assert_eq!(
            api.query("shop", COUNT).ok().await.rows(),
            &[json!({ "n": rows })]
        );
        cells.verified().await;
    }
}
