//! A voter, a replica and a backup with reverts, restricted tokens and 120 tenants, as the sixth
//! release left them. They answer what that release did, and go on from there.
//!
//! `tests/released/README.md` says what is in them.

use std::path::Path;

use serde_json::{Value, json};
use tidemark_tests::{Api, Node, STORED_ADDRESSES};

use super::examiner::{Examiner, TOKEN, word};
use super::pair::{kept_pair, query, tenants_answer, untouched_files_are_read};
use super::{SIXTH, tidemark, unpacked};

const TENANTS: usize = 120;
const ORDERS: &str = "SELECT count(*) FROM orders";
/// Queries of a generated column and an index, which hold results of SQLean's functions.
const STORED_RESULTS: [&str; 3] = [
    "SELECT id, slug FROM customers ORDER BY id",
    "SELECT id FROM customers INDEXED BY by_hash WHERE sha256(mail) = sha256('2@example.com')",
    "PRAGMA integrity_check",
];

/// The nodes' addresses are stored, so the two clusters cannot run side by side.
#[tokio::test(flavor = "multi_thread")]
async fn databases_of_the_sixth_release_answer_as_they_did_and_keep_their_settings() {
    for end in ["killed", "clean"] {
        eprintln!("checking the cluster that ended {end}");
        let (directory, kept) = unpacked(SIXTH, end);
        let (root, answers) = (directory.path(), &kept["answers"]);
        untouched_files_are_read(root, &["--backup-key=backup.key"], answers);
        let mut nodes = kept_pair(root, STORED_ADDRESSES[6], STORED_ADDRESSES[7]);
        nodes[0].add_arguments([format!("--backup-key={}/backup.key", root.display())]);
        replica_checks_tokens_alone(&mut nodes[1], &kept).await;
        for node in &mut nodes {
            node.start();
            node.ready().await;
        }
        let examiners = &nodes.each_ref().map(Examiner::of);
        tenants_answer(examiners, TENANTS, answers).await;
        shop_answers(&examiners[0], &kept).await;
        for (node, name) in examiners.iter().zip(["voter", "replica"]) {
            restrictions_hold(node, name, &kept).await;
            reads_are_kept(node, answers).await;
            double_quoted_strings_are_allowed(node).await;
        }
        // Unlike those two defaults, drop protection also holds in the databases that exist.
        let cascade = query("shop", "DROP TABLE customers", &json!(400));
        examiners[0].query(&cascade, &[]).await;
        old_deletion_is_reverted(root, &nodes[0], &kept).await;
    }
}

fn with_token(mut query: Value, token: &Value) -> Value {
    query["token"] = json!(word(token));
    query
}

/// The replica knows of the revocation before it has reached the voter.
async fn replica_checks_tokens_alone(node: &mut Node, kept: &Value) {
    node.start();
    let replica = Examiner::when_up(node).await;
    for who in ["analyst", "revoked"] {
        let count = query("shop", ORDERS, &kept["answers"]["a replica alone"][who]);
        let any_state = [("x-d1-bookmark", "first-unconstrained")];
        replica
            .query(&with_token(count, &kept[who]), &any_state)
            .await;
    }
    node.kill();
}

/// Checks the stored results of functions, the reverted rows, and the state that was reverted.
async fn shop_answers(voter: &Examiner, kept: &Value) {
    let answers = &kept["answers"];
    for (at, sql) in STORED_RESULTS.into_iter().enumerate() {
        let rows = &answers["stored results of functions"][at];
        voter.query(&query("shop", sql, rows), &[]).await;
    }
    for (at, table) in ["orders", "coupons"].into_iter().enumerate() {
        let sql = format!("SELECT * FROM {table} ORDER BY 1");
        let rows = &answers["reverted rows"][at];
        voter.query(&query("shop", &sql, rows), &[]).await;
    }
    let sum = &answers["the state after the mistake"];
    let mut past = query("shop", "SELECT sum(price) FROM orders", sum);
    past["bookmark"] = kept["mistake"].clone();
    voter.past(&past, "bookmark").await;
}

/// Checks the token for one table, the revoked token and the suspension.
async fn restrictions_hold(node: &Examiner, name: &str, kept: &Value) {
    let tokens = &kept["answers"][format!("tokens at the {name}")];
    let suspension = &kept["answers"][format!("a suspension at the {name}")];
    for (who, database, table, rows) in [
        ("analyst", "shop", "orders", &tokens[0]),
        ("analyst", "shop", "customers", &tokens[1]),
        ("revoked", "shop", "orders", &tokens[2]),
        ("revoked", "shop", "customers", &tokens[3]),
        ("reader", "suspended", "notes", suspension),
    ] {
        let count = query(database, &format!("SELECT count(*) FROM {table}"), rows);
        node.query(&with_token(count, &kept[who]), &[]).await;
    }
}

/// Checks the setting `reads`, as the node describes it and as it applies it. `tenant-2` was
/// created without one, when the default was `session`.
async fn reads_are_kept(node: &Examiner, answers: &Value) {
    let chosen = &answers["chosen reads"];
    for (name, was) in [
        ("shop", word(&chosen[0])),
        ("tenant-0", word(&chosen[1])),
        ("tenant-1", word(&chosen[2])),
        ("tenant-2", "session"),
    ] {
        let database = node.get(&Api::path(name)).await;
        assert_eq!(
            database["reads"].as_str().unwrap_or("session"),
            was,
            "{name}"
        );
        let status = format!("/tidemark/v1/status?reads_of={}", word(&database["uuid"]));
        assert_eq!(node.get(&status).await["reads"], was, "{name}");
    }
}

async fn double_quoted_strings_are_allowed(node: &Examiner) {
    for sql in [
        r#"SELECT "quoted" FROM notes LIMIT 1"#,
        r#"INSERT INTO notes VALUES ("quoted") RETURNING body"#,
    ] {
        let any_state = [("x-d1-bookmark", "first-unconstrained")];
        let quoted = query("tenant-2", sql, &json!([["quoted"]]));
        node.query(&quoted, &any_state).await;
    }
}

async fn old_deletion_is_reverted(root: &Path, voter: &Node, kept: &Value) {
    let revert = ["db", "revert", "shop", word(&kept["deletion"]), "--yes"];
    let access = ["--url", &voter.url(), "--token", TOKEN];
    tidemark(root, &[&revert[..], &access].concat());
    let rows = &kept["answers"]["a revert of an old transaction"];
    let sum = query("shop", "SELECT count(*), sum(price) FROM orders", rows);
    Examiner::of(voter).query(&sum, &[]).await;
}
