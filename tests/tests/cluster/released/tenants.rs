//! An encrypted voter, replica and backup with a template and its tenants, as the fourth release left them. They answer
//! what that release did, and go on from there.
//!
//! `tests/released/README.md` says what is in them.

use std::path::Path;

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Api, Node, STORED_ADDRESSES};

use super::examiner::{Examiner, TOKEN, assert_file_answers, assert_has, word};
use super::pair::{backup, kept_pair, query};
use super::{FOURTH, tidemark, unpacked};

/// The databases that a migration of the tenants reaches.
const MIGRATED: [&str; 5] = [
    "template",
    "tenant-full",
    "tenant-limited",
    "tenant-suspended",
    "tenant-rotated",
];
/// The id of a write that the release has committed.
const REQUEST: &str = "0192f0c1-5d2f-7c1e-8a0b-4c539f640c6f";
const NOTES: &str = "SELECT author, body FROM notes ORDER BY rowid";
const COUNT: &str = "SELECT count(*) FROM notes";

/// The nodes' addresses are stored, so the two clusters cannot run side by side.
#[tokio::test(flavor = "multi_thread")]
async fn encrypted_tenants_of_the_fourth_release_answer_as_they_did_and_go_on() {
    for end in ["killed", "clean"] {
        eprintln!("checking the cluster that ended {end}");
        let (directory, kept) = unpacked(FOURTH, end);
        let root = directory.path();
        untouched_files_are_read(root, &kept["answers"]);
        let [voter, replica] = &start(root).await;
        let examiners = [voter, replica].map(Examiner::of);
        databases_answer(&examiners, &kept).await;
        end_users_get_their_notes(&examiners, &kept).await;
        restrictions_hold(&examiners[0], &kept).await;
        administration_goes_on(root, voter, &kept).await;
    }
}

fn untouched_files_are_read(root: &Path, answers: &Value) {
    tidemark(
        root,
        &["verify", "--data=voter", "--data-key-file=voter.key"],
    );
    let source = ["recover", &backup(root), "--backup-key=backup.key"];
    let target = ["--database=tenant-limited", "--data=files", "--accept-loss"];
    tidemark(root, &[source, target].concat());
    let notes = query("tenant-limited", NOTES, &answers["from the backup"]);
    assert_file_answers(&root.join("files"), &notes);
}

/// Starts the voter and the replica.
async fn start(root: &Path) -> [Node; 2] {
    let file = |flag: &str, name: &str| format!("--{flag}={}/{name}", root.display());
    let mut nodes = kept_pair(root, STORED_ADDRESSES[2], STORED_ADDRESSES[3]);
    nodes[0].add_arguments([
        file("backup-key", "backup.key"),
        file("token-signing-key", "token.key"),
    ]);
    for node in &mut nodes {
        let key = file("data-key-file", &format!("{}.key", node.name()));
        node.add_arguments([key, file("apps-file", "apps.toml")]);
        node.start();
        node.ready().await;
    }
    nodes
}

async fn databases_answer([voter, replica]: &[Examiner; 2], kept: &Value) {
    let answers = &kept["answers"];
    voter.databases(answers).await;
    let deleted = format!("{}?deleted=true", Api::path(""));
    assert_has(&voter.get(&deleted).await, &answers["deleted"]);
    for name in MIGRATED.into_iter().chain(["kept-branch"]) {
        let answer = |question: &str| &answers[format!("{name}: {question}")];
        let notes = query(name, NOTES, answer("rows"));
        let bookmark = voter.query(&notes, &[]).await.bookmark();
        assert_eq!(bookmark, word(answer("bookmark")), "{name}");
        let notes = query(name, NOTES, answer("at the replica"));
        replica.query(&notes, &[("x-d1-bookmark", &bookmark)]).await;
        let applied = query(name, "SELECT name FROM d1_migrations", answer("migrations"));
        voter.query(&applied, &[]).await;
    }

    let mut past = query("tenant-full", COUNT, &answers["a past state"]);
    past["bookmark"] = kept["past"].clone();
    voter.past(&past, "bookmark").await;
    let insert = "INSERT INTO notes VALUES ('ada', 'once')";
    let mut retry = query("tenant-full", insert, &answers["a retry"][0]);
    retry["request"] = json!(REQUEST);
    voter.repeat(&retry).await;
    let count = format!("{COUNT} WHERE body = 'once'");
    let count = query("tenant-full", &count, &answers["a retry"][1]);
    voter.query(&count, &[]).await;
}

async fn end_users_get_their_notes(nodes: &[Examiner; 2], kept: &Value) {
    let path = "/tidemark/v1/apps/notes/call/notes";
    for user in ["ada", "bob"] {
        let token = word(&kept["tokens"][user]);
        let notes = &kept["answers"][format!("{user}'s notes")];
        for (at, node) in nodes.iter().enumerate() {
            let reply = node
                .send(Method::GET, path, token, &[], String::new())
                .await;
            assert_eq!(reply.json["rows"], notes[at], "{user}: {}", reply.text);
        }
    }
}

/// Checks the size limit, the suspension, the rotation of tokens, and which tenants a first use creates.
async fn restrictions_hold(voter: &Examiner, kept: &Value) {
    let answers = &kept["answers"];
    let large = "INSERT INTO notes VALUES ('ada', zeroblob(2000000))";
    let large = query("tenant-limited", large, &answers["beyond the size limit"]);
    voter.query(&large, &[]).await;
    let [suspended, rotated, first_use] =
        ["suspended", "rotated", "first use"].map(|it| &answers[it]);
    for (tenant, sql, token, rows) in [
        ("suspended", COUNT, "tenants", &suspended[0]),
        ("suspended", "DELETE FROM notes", "tenants", &suspended[1]),
        ("rotated", "SELECT 1", "before rotation", &rotated[0]),
        ("rotated", "SELECT 1", "after rotation", &rotated[1]),
        ("new", COUNT, "tenants", &first_use[0]),
        ("deleted", COUNT, "tenants", &first_use[1]),
    ] {
        let mut query = query(&format!("tenant-{tenant}"), sql, rows);
        query["token"] = json!(word(&kept["tokens"][token]));
        voter.query(&query, &[]).await;
    }
}

/// Checks the erasure and the usage, undeletes a tenant, and migrates all.
async fn administration_goes_on(root: &Path, voter: &Node, kept: &Value) {
    let access = ["--url", &voter.url(), "--token", TOKEN];
    let run = |words: &[&str]| tidemark(root, &[words, &access].concat());
    let (voter, answers) = (Examiner::of(voter), &kept["answers"]);
    run(&["db", "erase", word(&kept["erased"]), "--status"]);
    run(&["db", "undelete", "tenant-deleted"]);
    let notes = query("tenant-deleted", NOTES, &answers["undeleted"]);
    voter.query(&notes, &[]).await;
    let sum = "SELECT name, sum(writes) FROM usage WHERE name LIKE 'tenant-%' GROUP BY name ORDER BY name";
    voter
        .query(&query("usage", sum, &answers["usage"]), &[])
        .await;

    run(&["migrations", "apply", "tenant-*", "--template", "template"]);
    for (at, name) in MIGRATED.into_iter().enumerate() {
        let (sql, rows) = ("SELECT count(pinned) FROM notes", &answers["migrated"][at]);
        voter.query(&query(name, sql, rows), &[]).await;
    }
}
