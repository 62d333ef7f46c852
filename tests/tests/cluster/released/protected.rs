//! A voter, a replica and a backup with protected databases and 130 tenants, as the fifth release left them. They answer what that
//! release did, and go on from there.
//!
//! `tests/released/README.md` says what is in them.

use std::path::Path;
use std::process::Output;

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Api, Node, STORED_ADDRESSES};

use super::examiner::{Examiner, TOKEN, list, word};
use super::pair::{kept_pair, query, tenants_answer, untouched_files_are_read};
use super::{FIFTH, unpacked};

/// With so many databases, a voter leaves short WALs without a checkpoint.
const TENANTS: usize = 130;
const LINES: &str = "SELECT count(*) FROM lines";
/// Queries of an index, a generated column, an FTS5 table and a vector index, which hold results of SQL functions.
const STORED_RESULTS: [&str; 6] = [
    "SELECT label FROM orders ORDER BY id",
    "SELECT id FROM orders WHERE concat_ws('-', first, last) = '-Byron'",
    "PRAGMA integrity_check",
    "SELECT rowid FROM search WHERE search MATCH 'byron'",
    "INSERT INTO search(search) VALUES ('integrity-check')",
    "SELECT id FROM vector_top_k('near', vector32('[3, 1]'), 3)",
];

/// The nodes' addresses are stored, so the two clusters cannot run side by side.
#[tokio::test(flavor = "multi_thread")]
async fn databases_of_the_fifth_release_answer_as_they_did_and_stay_protected() {
    for end in ["killed", "clean"] {
        eprintln!("checking the cluster that ended {end}");
        let (directory, kept) = unpacked(FIFTH, end);
        let (root, answers) = (directory.path(), &kept["answers"]);
        untouched_files_are_read(root, &[], answers);
        let nodes = &start(root).await;
        let examiners = &nodes.each_ref().map(Examiner::of);
        tenants_answer(examiners, TENANTS, answers).await;
        settings_are_kept(&examiners[0], answers).await;
        shop_answers(root, &nodes[0], &kept).await;
        named_statements_run(examiners, &kept).await;
        protections_hold(root, &nodes[0], answers).await;
        migrations_are_checked(root, &nodes[0], answers).await;
        reads_are_global(examiners, answers).await;
    }
}

async fn run(root: &Path, voter: &Node, line: &str) -> Output {
    let words = Vec::from_iter(line.split(' ').chain(["--token", TOKEN]));
    voter.command(root, &words).await
}

/// Runs a command, and compares its exit code with the kept one.
async fn assert_exit(root: &Path, voter: &Node, line: &str, code: &Value) {
    let ran = run(root, voter, line).await;
    assert_eq!(&json!(ran.status.code()), code, "{line}: {ran:?}");
}

/// Starts the voter and the replica.
async fn start(root: &Path) -> [Node; 2] {
    let mut nodes = kept_pair(root, STORED_ADDRESSES[4], STORED_ADDRESSES[5]);
    for node in &mut nodes {
        node.add_arguments([format!("--apps-file={}/apps.toml", root.display())]);
        node.start();
        node.ready().await;
    }
    nodes
}

async fn settings_are_kept(voter: &Examiner, answers: &Value) {
    for name in ["shop", "tenant-0", "tenant-1", "over"] {
        let now = voter.get(&Api::path(name)).await;
        let settings = answers[format!("{name}: settings")].as_object();
        for (setting, was) in settings.expect("an object") {
            // Drop protection is on wherever its owner has not turned it off.
            let expected = if setting == "drop_protection" {
                &Value::Bool(true)
            } else {
                was
            };
            assert_eq!(&now[setting], expected, "{setting} of {name}");
        }
    }
}

/// Checks the stored results of functions, the past states, and the search of the history.
async fn shop_answers(root: &Path, node: &Node, kept: &Value) {
    let (voter, answers) = (Examiner::of(node), &kept["answers"]);
    for (sql, rows) in STORED_RESULTS
        .into_iter()
        .zip(list(&answers["stored results"]))
    {
        voter.query(&query("shop", sql, rows), &[]).await;
    }
    for (moment, question) in [("past", "a past state"), ("time", "a past time")] {
        let mut past = query("shop", LINES, &answers[question]);
        past[moment] = kept[moment].clone();
        voter.past(&past, moment).await;
    }
    let found = run(root, node, "db history shop --table lines --kind delete").await;
    let listed = String::from_utf8_lossy(&found.stdout);
    assert!(listed.contains("lines: deleted 20 rows"), "{found:?}");
}

async fn named_statements_run(nodes: &[Examiner; 2], kept: &Value) {
    let path = |name| format!("/tidemark/v1/apps/shop/call/{name}");
    let (answers, mut replies) = (&kept["answers"], Vec::new());
    for node in nodes {
        for user in ["ada", "bob"] {
            let (path, token) = (path("mine"), word(&kept[user]));
            replies.push(
                node.send(Method::GET, &path, token, &[], String::new())
                    .await,
            );
        }
        let of_visitor = node.api.get(&path("count")).await;
        replies.push(of_visitor.expect("the node answers"));
    }
    let rows = replies.iter().map(|reply| match reply.status {
        200 => reply.json["rows"].clone(),
        status => json!(status),
    });
    assert_eq!(Value::from_iter(rows), answers["named statements"]);

    let (path, taken) = (path("order"), json!({ "id": 1 }).to_string());
    let reply = nodes[0]
        .send(Method::POST, &path, word(&kept["ada"]), &[], taken)
        .await;
    assert_eq!(
        json!([reply.status, reply.text.contains("taken")]),
        answers["a conflict"]
    );
}

/// Checks the protections from dropping and deleting, and the size limit.
async fn protections_hold(root: &Path, node: &Node, answers: &Value) {
    let (dropped, over) = (&answers["drop protection"], &answers["above its limit"]);
    for (database, sql, rows) in [
        ("shop", "DROP TABLE orders", &dropped[0]),
        ("shop", LINES, &dropped[1]),
        (
            "over",
            "INSERT INTO files VALUES (zeroblob(900000))",
            &over[0],
        ),
        ("over", "DELETE FROM files WHERE rowid = 1", &over[1]),
        ("over", "SELECT count(*) FROM files", &over[2]),
    ] {
        Examiner::of(node)
            .query(&query(database, sql, rows), &[])
            .await;
    }
    let code = &answers["delete protection"];
    assert_exit(root, node, "db delete tenant-1 --yes", code).await;
}

/// The stored checksums fit the files as they ran, and reveal a file that has changed since.
async fn migrations_are_checked(root: &Path, voter: &Node, answers: &Value) {
    let apply = "migrations apply shop";
    assert_exit(root, voter, apply, &answers["migrations as they ran"]).await;
    let (folder, more) = (root.join("migrations"), "CREATE TABLE later(v);\n");
    let first = std::fs::read_to_string(folder.join("0001_shop.sql")).expect("a migration");
    for (name, sql) in [("0001_shop.sql", &*(first + more)), ("0003_next.sql", more)] {
        std::fs::write(folder.join(name), sql).expect("write a migration");
    }
    assert_exit(root, voter, apply, &answers["a changed migration"]).await;
}

async fn reads_are_global([voter, replica]: &[Examiner; 2], answers: &Value) {
    let insert = query("shop", "INSERT INTO lines VALUES (1, 'new')", &json!([]));
    voter.query(&insert, &[]).await;
    let count = format!("{LINES} WHERE item = 'new'");
    replica
        .query(&query("shop", &count, &answers["a global read"]), &[])
        .await;
}
