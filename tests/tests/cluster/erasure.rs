//! What `recover` and the audit trail know of an erased database.

use std::process::Command;

use reqwest::Method;
use tidemark_host::{SystemClock, timestamp};
use tidemark_protocol::env::Clock as _;
use tidemark_tests::{Api, Node, program, wait};

use crate::node_program;

async fn post(api: &Api, path: &str, body: &'static str) {
    let reply = api.send(Method::POST, path, &[], body).await;
    let reply = reply.expect("an answer");
    assert_eq!(reply.status, 200, "{path}: {}", reply.text);
}

/// Runs `tidemark recover`. Returns whether it succeeded, and all that it printed.
async fn recover(words: &[&str]) -> (bool, String) {
    let mut command = Command::new(node_program());
    let ran = program::run(command.arg("recover").args(words), wait::SOON).await;
    let ran = ran.expect("run the program");
    (ran.success(), format!("{}{}", ran.out, ran.err))
}

/// A backup that no voter uses any more keeps the data, and must not undo an erasure that another source records.
#[tokio::test(flavor = "multi_thread")]
async fn recover_neither_offers_nor_writes_an_erased_database() {
    let home = tempfile::tempdir().expect("a directory");
    let store = format!("file://{}", home.path().join("store").display());
    let words = ["primary", "--backup", &store, "--stop-deadline", "2m"].map(str::to_owned);
    let directory = home.path().join("voter");
    let mut voter = Node::new("voter", node_program().as_ref(), &directory, words.into());
    voter.start();
    voter.ready().await;
    let api = voter.api();
    let uuid = api.create("tenant").await;
    api.query("tenant", "CREATE TABLE t(n)").ok().await;
    voter.stop().await;
    let before = timestamp(SystemClock.unix_ms());

    voter.set_arguments(vec!["primary".to_owned()]);
    voter.start();
    voter.ready().await;
    post(&voter.api(), &format!("/tidemark/v1/erasures/{uuid}"), "").await;
    voter.stop().await;

    let data = voter.data().display().to_string();
    let (succeeded, report) = recover(&[&store, &data]).await;
    assert!(succeeded && !report.contains("--database"), "{report}");

    let directory = home.path().join("recovered");
    let mut recovered = Node::new(
        "recovered",
        node_program().as_ref(),
        &directory,
        vec!["primary".to_owned()],
    );
    let target = recovered.data().display().to_string();
    let (succeeded, report) = recover(&[&store, &data, "--at", &before, "--data", &target]).await;
    assert!(succeeded && report.contains("tenant: left out"), "{report}");
    recovered.start();
    recovered.ready().await;
    let api = recovered.api();
    for (method, path) in [
        (Method::GET, "tenant".to_owned()),
        (Method::POST, format!("{uuid}/undelete")),
    ] {
        let reply = api.send(method, &Api::path(&path), &[], "").await;
        assert!(
            matches!(reply.expect("an answer").status, 400 | 404),
            "{path}"
        );
    }
    let erasure = api.get(&format!("/tidemark/v1/erasures/{uuid}")).await;
    assert_eq!(
        erasure.expect("an answer").json["result"]["is_erased"],
        true
    );
    let history = recovered.data().join("archive").join(&uuid);
    wait::soon("the inherited history is removed", async || {
        (!history.exists()).then_some(())
    })
    .await;
    api.create("tenant").await;
    recovered.stop().await;

    let found = home.path().join("found").display().to_string();
    for database in [&uuid, "tenant"] {
        let (succeeded, report) =
            recover(&[&store, &data, "--database", database, "--data", &found]).await;
        assert!(!succeeded && report.contains("was erased"), "{report}");
    }

    // The backup alone has the data, and no record of the erasure. This would also fail if the refusal had left a file.
    let (succeeded, report) = recover(&[&store, "--database", &uuid, "--data", &found]).await;
    assert!(succeeded, "{report}");
}

/// The audit trail is the operator's proof that a customer's data was erased, also in its copies.
#[tokio::test(flavor = "multi_thread")]
async fn audit_trail_has_an_entry_for_each_erased_branch() {
    let home = tempfile::tempdir().expect("a directory");
    let words = vec!["primary".to_owned()];
    let mut voter = Node::new("voter", node_program().as_ref(), home.path(), words);
    voter.start();
    voter.ready().await;
    let api = voter.api();
    let uuid = api.create("tenant").await;
    api.query("tenant", "CREATE TABLE t(n)").ok().await;
    post(&api, &Api::path("tenant/branch"), r#"{"name":"trial"}"#).await;
    let erasure = format!("/tidemark/v1/erasures/{uuid}");
    post(&api, &erasure, r#"{"branches":"erase"}"#).await;
    api.get(&erasure).await.expect("an answer");

    let trail = api.get("/tidemark/v1/audit").await.expect("an answer");
    let entries = trail.json["result"].as_array().expect("a list").iter();
    let erased = entries.filter(|it| it["action"] == "erase");
    let names = Vec::from_iter(erased.filter_map(|it| it["object"].as_str()));
    assert_eq!(names, ["trial", "tenant"], "{}", trail.text);
}
