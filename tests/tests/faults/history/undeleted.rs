//! An undeleted database keeps its history.

use std::time::{Duration, SystemTime};

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Api, Cell, Layout, wait};

use super::text;
use crate::node_program;

/// The result of a request that must succeed.
pub(super) async fn ask(api: &Api, method: Method, path: &str, body: String) -> Value {
    let headers = [("content-type", "application/json")];
    let reply = api.send(method, &Api::path(path), &headers, body).await;
    let reply = reply.expect("the node answers");
    assert_eq!(reply.status, 200, "{path}: {}", reply.text);
    reply.json["result"].clone()
}

/// A time in whose millisecond nothing is written.
#[allow(
    clippy::disallowed_methods,
    reason = "the nodes run on the clock of this machine"
)]
pub(super) async fn now() -> String {
    tokio::time::sleep(Duration::from_millis(2)).await;
    let now = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
    tokio::time::sleep(Duration::from_millis(2)).await;
    now
}

#[tokio::test(flavor = "multi_thread")]
async fn states_from_before_two_deletions_are_read_branched_and_restored() {
    let layout = Layout {
        voters: 1,
        ..Layout::default()
    };
    let cell = Cell::of(node_program(), layout).await;
    let api = cell.voters[0].api();
    let mut uuid = api.create("shop").await;
    api.query("shop", "CREATE TABLE t AS SELECT -1 AS v")
        .ok()
        .await;
    let mut states = Vec::new();
    for value in 0..2 {
        let written = api
            .query("shop", &format!("UPDATE t SET v = {value}"))
            .ok()
            .await;
        states.push((value, written.bookmark(), now().await));
        api.query("shop", "DELETE FROM t; INSERT INTO t VALUES (-1)")
            .ok()
            .await;
        ask(&api, Method::DELETE, &uuid, String::new()).await;
        let back = ask(
            &api,
            Method::POST,
            &format!("{uuid}/undelete"),
            String::new(),
        )
        .await;
        uuid = text(&back["uuid"]).to_owned();
    }
    cell.verified(wait::SOON).await;

    let api = cell.replicas[0].api();
    let read = |database: &str| api.query(database, "SELECT v FROM t");
    for (value, bookmark, time) in states {
        for at in [&bookmark, &time] {
            let past = read("shop")
                .header("tidemark-read", &format!("at={at}"))
                .ok()
                .await;
            assert_eq!(past.rows()[0]["v"], value, "{at}");
            read("shop").bookmark(&past.bookmark()).ok().await;
        }
        let path = format!("shop/time_travel/bookmark?timestamp={time}");
        let found = ask(&api, Method::GET, &path, String::new()).await;
        assert_eq!(found["bookmark"], bookmark);

        let name = format!("branch-{value}");
        let body = json!({ "name": name, "bookmark": bookmark }).to_string();
        ask(&api, Method::POST, "shop/branch", body).await;
        let path = format!("shop/time_travel/restore?bookmark={bookmark}");
        ask(&api, Method::POST, &path, String::new()).await;
        for database in [&name, "shop"] {
            let read = read(database).bookmark("first-primary").ok().await;
            assert_eq!(read.rows()[0]["v"], value, "{database}");
        }
    }
}
