//! Cells join a running cluster, and keep its settings.

#![allow(clippy::unwrap_used)]

use std::sync::atomic::{AtomicBool, Ordering};

use reqwest::Method;
use serde_json::json;
use tidemark_tests::{Api, Cells, Node, wait};

use crate::names::{as_node, listed};
use crate::node_program;

/// Starts a node, which must fail and log `text`.
async fn is_refused(node: &mut Node, text: &str) {
    node.start();
    let status = wait::soon("the node ends", async || node.ended()).await;
    assert!(
        !status.success() && node.log().contains(text),
        "{}",
        node.log()
    );
}

fn keeps_older_programs_out(node: &Node) -> bool {
    std::fs::read(node.data().join("chain")).is_ok_and(|bytes| bytes[7] == 3)
}

#[tokio::test(flavor = "multi_thread")]
async fn taken_ids_other_clusters_and_older_voters_are_refused() {
    let mut cells = Cells::start(node_program(), &[("ENAM", 1)]).await;
    let url = cells.voters[0][0].url();
    cells.api(0).await.create("shop").await;
    let before = as_node(&url, "settings", None).await;

    let mut twin = cells.node("twin", &["primary", "--node-id=1", "--home", &url]);
    is_refused(&mut twin, "node id 0000000000000001 is taken in cell 0").await;
    let mut other = cells.node("other", &["primary"]);
    other.start();
    other.ready().await;
    other.kill();
    other.add_arguments([format!("--home={url}")]);
    is_refused(&mut other, "began a cluster of its own").await;
    // The settings include the catalogue's position, so equal settings prove that nothing was written.
    assert_eq!(as_node(&url, "settings", None).await, before);
    assert!(!keeps_older_programs_out(&cells.voters[0][0]));
    assert_eq!(as_node(&url, "names/shop", None).await.1["here"]["cell"], 0);
    assert_eq!(
        as_node(&url, "names?prefix=sh", None).await.1,
        json!(["shop"])
    );
    for path in ["settings", "names", "names/shop"] {
        let stranger = Api::new(&url).get(&format!("/tidemark/v1/{path}")).await;
        assert_eq!(stranger.unwrap().status, 401, "{path}");
    }

    cells.add_cell("WEUR", 1, &[]).await;
    assert!(cells.nodes().all(keeps_older_programs_out));
    let mut twin = cells.node("voter", &["primary", "--node-id=11", "--join", &url]);
    is_refused(&mut twin, "is taken in cell 1").await;
    let older =
        json!({ "node": 9, "incarnation": "9".repeat(32), "url": twin.url(), "region": "ENAM" });
    let (status, refusal) = as_node(&url, "cell/join", Some(older)).await;
    assert!(
        status == 400 && refusal.to_string().contains("upgrade it"),
        "{refusal}"
    );

    cells.kill_cell(1);
    cells.voters[1][0].lose_disk();
    is_refused(&mut cells.voters[1][0], "is a voter of cell 1").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_registry_has_what_the_home_creates_while_a_cell_joins() {
    let mut cells = Cells::start(node_program(), &[("ENAM", 1)]).await;
    let (home, joined) = (cells.api(0).await, AtomicBool::new(false));
    let create = async |client: u32| {
        let mut names = Vec::new();
        while !joined.load(Ordering::Relaxed) && names.len() < 300 {
            let name = format!("d{client}-{:03}", names.len());
            home.create(&name).await;
            names.push(format!("{name}@0"));
        }
        names
    };
    let join = async {
        cells.add_cell("WEUR", 1, &[]).await;
        joined.store(true, Ordering::Relaxed);
    };
    let (a, b, c, ()) = tokio::join!(create(1), create(2), create(3), join);
    assert_eq!(listed(&home, "").await, [a, b, c].concat());
}

#[tokio::test(flavor = "multi_thread")]
async fn new_voters_and_revoked_tokens_reach_every_cell() {
    let cells = Cells::start(node_program(), &[("ENAM", 1), ("WEUR", 1)]).await;
    let (home, far) = (cells.api(0).await, cells.voters[1][0].url());
    let revoke = async |id: &str| {
        let (headers, body) = ([("content-type", "application/json")], json!({ "id": id }));
        let reply = home.send(
            Method::POST,
            "/tidemark/v1/tokens/revoked",
            &headers,
            body.to_string(),
        );
        assert_eq!(reply.await.unwrap().status, 200);
    };
    revoke("early").await;
    // `--home` may point to a voter of another cell, which returns the home cell's address.
    let mut third = cells.node("third", &["primary", "--region=APAC", "--home", &far]);
    let mut voter = cells.node(
        "voter",
        &["primary", "--region=EEUR", "--node-id=12", "--join", &far],
    );
    voter.start();
    third.start();
    third.ready().await;
    revoke("late").await;
    let added = json!({ "node": 0x12, "url": voter.url(), "region": "EEUR" });
    wait::soon("the third cell knows all", async || {
        let (_, settings) = as_node(&third.url(), "settings", None).await;
        let knows_voter = settings["cells"]["all"]["1"]["voters"][1] == added;
        (knows_voter && settings["revoked"][1]["id"] == "late").then_some(())
    })
    .await;
}
