//! Token rights on a real cluster: no SQL can do more than the token allows.

use std::process::Command;

use md5::{Digest, Md5};
use reqwest::Method;
use serde_json::{Value, json};
use tidemark_client::Client;
use tidemark_protocol::cluster::CLUSTER_PATH;
use tidemark_tests::{Api, Cluster, Node, Place, Reply, wait};

use crate::node_program;

/// A static token with all rights.
const ADMINISTRATOR: &str = "token-of-the-file";

fn tidemark(words: &[&str]) -> String {
    let made = Command::new(node_program())
        .arg("token")
        .args(words)
        .output();
    let made = made.expect("the program runs");
    assert!(made.status.success(), "{words:?}: {made:?}");
    String::from_utf8(made.stdout).expect("text")
}

async fn send(api: &Api, token: &str, path: &str, body: &Value) -> Reply {
    let bearer = format!("Bearer {token}");
    let headers = [
        ("authorization", bearer.as_str()),
        ("content-type", "application/json"),
    ];
    let sent = api.send(Method::POST, path, &headers, body.to_string());
    sent.await.expect("the node answers")
}

async fn sql(api: &Api, token: &str, sql: &str) -> Reply {
    let path = Api::path("shop/query");
    send(api, token, &path, &json!({ "sql": sql })).await
}

/// A crafted file could attack SQLite on the node, so all rights to one database are not enough.
async fn sqlite_file_is_not_opened(api: &Api, token: &str) {
    let file = "SQLite format 3\0 and then anything";
    let etag = format!("{:032x}", u128::from_be_bytes(Md5::digest(file).into()));
    let path = Api::path("shop/import");
    let mut body = json!({ "action": "init", "etag": etag, "source": { "name": "rows.csv" } });
    let invited = send(api, token, &path, &body).await.json["result"].take();
    let link = reqwest::Url::parse(invited["upload_url"].as_str().expect("a link")).expect("a URL");
    api.send(Method::PUT, link.path(), &[], file)
        .await
        .expect("the node answers");
    body["action"] = "ingest".into();
    body["filename"] = invited["filename"].clone();
    let mut reply = send(api, token, &path, &body).await;
    while reply.json["result"]["status"] == "active" {
        let poll =
            json!({ "action": "poll", "current_bookmark": reply.json["result"]["at_bookmark"] });
        reply = send(api, token, &path, &poll).await;
    }
    assert!(
        reply
            .text
            .contains("for administrators of the cluster alone"),
        "{}",
        reply.text
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn token_that_may_only_read_changes_nothing_by_any_sql_or_protocol() {
    let files = tempfile::tempdir().expect("a directory");
    let path = |name: &str| files.path().join(name).display().to_string();
    let (private, public) = (path("private.pem"), path("public.pem"));
    std::fs::write(&public, tidemark(&["key", "--out", &private])).expect("write the key");
    let token = |words: &[&str]| {
        let words = [&["create", "--key", &private], words].concat();
        tidemark(&words).trim_end().to_owned()
    };
    let reader = token(&["--read", "sh*", "--expires", "1h", "--name", "reader"]);
    let writer = token(&["--write", "shop"]);
    let maker = token(&["--schema", "shop"]);

    let words = ["--token-key-file", &public, "--token", ADMINISTRATOR];
    let cluster = Cluster::with_flags(node_program(), &[Place::near("WEUR")], &words).await;
    let primary = cluster.primary.api();
    let databases = Api::path("");
    let made = send(
        &primary,
        ADMINISTRATOR,
        &databases,
        &json!({ "name": "shop" }),
    )
    .await;
    assert_eq!(made.status, 200, "{}", made.text);
    for text in [
        "CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT)",
        "CREATE INDEX by_name ON item (name)",
        "CREATE VIRTUAL TABLE words USING fts5(text)",
        "CREATE VIEW named AS SELECT name FROM item",
        "CREATE TRIGGER renamed INSTEAD OF UPDATE ON named BEGIN DELETE FROM item; END",
    ] {
        let made = sql(&primary, &maker, text).await;
        assert_eq!(made.status, 200, "{text}: {}", made.text);
    }
    let filled = sql(
        &primary,
        &writer,
        "INSERT INTO item (name) VALUES ('a'), ('b')",
    )
    .await;
    assert_eq!(filled.status, 200, "{}", filled.text);
    let before = filled.bookmark();
    sqlite_file_is_not_opened(
        &primary,
        &token(&["--administer", "shop", "--schema", "shop"]),
    )
    .await;

    for api in [&primary, &cluster.replicas[0].api()] {
        for text in [
            "INSERT INTO item (name) VALUES ('c')",
            "SELECT 1; DELETE FROM item",
            "WITH few AS (SELECT 1 AS id) DELETE FROM item WHERE id IN few",
            "UPDATE named SET name = 'x'",
            "REPLACE INTO item VALUES (1, 'x') RETURNING name",
            "INSERT INTO words (words) VALUES ('rebuild')",
            "CREATE TABLE more (id)",
            "DROP TABLE item",
            "ALTER TABLE item ADD COLUMN more",
            "ANALYZE",
            "REINDEX",
        ] {
            let refused = sql(api, &reader, text).await;
            assert_eq!(refused.status, 403, "{text}: {}", refused.text);
            assert!(refused.error().1.contains("'write'"), "{}", refused.text);
        }
        // These statements may succeed or fail, but must change nothing.
        for text in ["PRAGMA optimize", "PRAGMA user_version = 7", "VACUUM"] {
            sql(api, &reader, text).await;
        }
        let binding = json!({ "sql": "DELETE FROM item", "params": [] });
        let refused = send(api, &reader, "/d1/shop/query", &binding).await;
        assert_eq!(refused.status, 403, "{}", refused.text);
        let import = json!({ "action": "init", "etag": "0123456789abcdef0123456789abcdef" });
        let refused = send(api, &reader, &Api::path("shop/import"), &import).await;
        assert_eq!(refused.status, 403, "{}", refused.text);

        let read = sql(api, &reader, "SELECT count(*) AS n FROM item").await;
        assert_eq!(read.rows()[0]["n"], 2, "{}", read.text);
        assert_eq!(read.bookmark(), before, "nothing was written");

        // The right to write rows does not allow schema changes.
        let refused = sql(api, &writer, "DROP TABLE item").await;
        assert_eq!(refused.status, 403, "{}", refused.text);
        assert!(refused.error().1.contains("'schema'"), "{}", refused.text);
        let wrong = sql(api, &reader, "SELECT nothing FROM item").await;
        assert_eq!(wrong.status, 400, "{}", wrong.text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_trail_says_who_did_and_was_refused_what_and_has_no_secret() {
    let files = tempfile::tempdir().expect("a directory");
    let path = |name: &str| files.path().join(name).display().to_string();
    let (private, public) = (path("private.pem"), path("public.pem"));
    std::fs::write(&public, tidemark(&["key", "--out", &private])).expect("write the key");
    let token = |name: &str, rights: &[&str]| {
        let words = [&["create", "--key", &private, "--name", name], rights].concat();
        tidemark(&words).trim_end().to_owned()
    };
    let owner = token("owner", &["--administer", "*", "--schema", "*"]);
    let reader = token("a\nreader", &["--read", "shop"]);

    let words = ["--token-key-file", &public, "--token", ADMINISTRATOR];
    let mut cluster = Cluster::with_flags(node_program(), &[], &words).await;
    let api = cluster.primary.api();
    let made = send(&api, &owner, &Api::path(""), &json!({ "name": "shop" })).await;
    assert_eq!(made.status, 200, "{}", made.text);
    for (token, status) in [(reader.as_str(), 403), ("nobody's token", 401)] {
        let refused = sql(&api, token, "CREATE TABLE secret_plan (id)").await;
        assert_eq!(refused.status, status, "{}", refused.text);
    }
    let branch = json!({ "name": "copy" });
    let branch = send(&api, &owner, &Api::path("shop/branch"), &branch).await;
    assert_eq!(branch.status, 200, "{}", branch.text);
    let bearer = format!("Bearer {ADMINISTRATOR}");
    let headers = [("authorization", bearer.as_str())];
    let shop = Api::path("shop");
    let deleted = api.send(Method::DELETE, &shop, &headers, "");
    let deleted = deleted.await.expect("the node answers");
    assert_eq!(deleted.status, 200, "{}", deleted.text);
    cluster.primary.stop().await;
    cluster.primary.start();
    cluster.primary.ready().await;
    let url = cluster.primary.url();
    let table = Command::new(node_program())
        .args(["audit", "--json", "--url", &url, "--token", &owner])
        .output()
        .expect("the program runs");
    let table = String::from_utf8_lossy(&table.stdout).into_owned();
    cluster.stop().await;

    let log = cluster.primary.log();
    let trail: Vec<_> = log
        .lines()
        .filter(|line| line.contains(" audit: "))
        .collect();
    let expected = [
        r#"action="create" who="owner" token="#,
        r#"action="refuse" who="a\nreader" token="#,
        r#"action="refuse" who="stranger""#,
        r#"object="copy" source="shop" outcome="done""#,
        r#"action="delete" who="token-file" token="1" object="shop" database="#,
    ];
    assert_eq!(trail.len(), expected.len(), "{trail:#?}");
    for (line, expected) in trail.iter().zip(expected) {
        assert!(line.contains(expected), "{expected} in {line}");
    }
    let kept = [
        r#""action":"create","who":"owner""#,
        r#""action":"refuse","who":"a\nreader""#,
        r#""action":"refuse","who":"stranger""#,
        r#""object":"copy""#,
        r#""action":"delete","who":"token-file","token":"1","object":"shop""#,
    ];
    assert_eq!(table.lines().count(), kept.len(), "{table}");
    for (line, expected) in table.lines().zip(kept) {
        assert!(line.contains(expected), "{expected} in {line}");
    }
    for secret in [
        &owner,
        &reader,
        ADMINISTRATOR,
        "nobody's token",
        "secret_plan",
    ] {
        assert!(!log.contains(secret), "{secret} in the log");
        assert!(!table.contains(secret), "{secret} in the table");
    }
}

/// The cluster map counts commits from running totals, and the status from each database. They must agree.
#[tokio::test(flavor = "multi_thread")]
async fn map_counts_the_commits_of_the_databases_that_a_token_sees() {
    let files = tempfile::tempdir().expect("a directory");
    let path = |name: &str| files.path().join(name).display().to_string();
    let (private, public) = (path("private.pem"), path("public.pem"));
    std::fs::write(&public, tidemark(&["key", "--out", &private])).expect("write the key");
    let words = ["--token-key-file", &public, "--token", ADMINISTRATOR];
    let mut cluster = Cluster::with_flags(node_program(), &[Place::near("WEUR")], &words).await;
    let client = |node: &Node| {
        Client::builder(node.url())
            .token(ADMINISTRATOR)
            .build()
            .expect("a client")
    };
    let (primary, replica) = (client(&cluster.primary), client(&cluster.replicas[0]));
    let commits = async |client: &Client| -> u64 {
        let databases = client.node_status().await.expect("a status").databases;
        databases.iter().map(|one| one.position.seq.0).sum()
    };
    let settled = async || {
        let all = commits(&primary).await;
        (commits(&replica).await == all).then_some(all)
    };
    let mut uuids = Vec::new();
    for (name, writes) in [("shop", 1), ("shelf", 2), ("other", 4), ("short-lived", 3)] {
        let made = primary.create_database(name).await.expect("made");
        uuids.push(made.uuid.to_string());
        for table in 0..writes {
            let sql = format!("CREATE TABLE t{table}(a)");
            primary.database(name).exec(sql).await.expect("written");
        }
    }
    wait::soon("the replica has all", settled).await;
    primary
        .delete_database("short-lived")
        .await
        .expect("deleted");

    let token = |words: &[&str]| tidemark(&[&["create", "--key", &private], words].concat());
    let tokens = [
        (ADMINISTRATOR.to_owned(), None),
        (token(&["--read", "*"]), None),
        (token(&["--read", "sh*"]), Some(3)),
        (
            token(&["--read", "shop", "--write", &uuids[0], "--read", &uuids[2]]),
            Some(5),
        ),
        (token(&["--read", "short-lived"]), Some(0)),
    ];
    let check = async |node: &Node| {
        let (api, client) = (node.api(), client(node));
        for (token, expected) in &tokens {
            let bearer = format!("Bearer {}", token.trim_end());
            let headers = [("authorization", bearer.as_str())];
            wait::soon(
                &format!("{} counts {expected:?}", node.name()),
                async || {
                    let map = api.send(Method::GET, CLUSTER_PATH, &headers, "").await;
                    let map = map.expect("the node answers").json["result"].take();
                    let expected = expected.unwrap_or(commits(&client).await);
                    (map["commits"] == expected).then_some(())
                },
            )
            .await;
        }
    };
    check(&cluster.primary).await;
    wait::soon("the replica knows of the deletion", async || {
        let databases = replica.node_status().await.expect("a status").databases;
        (databases.len() == 4).then_some(())
    })
    .await;
    // Without a leader, the replica builds the cluster map itself.
    cluster.primary.kill();
    check(&cluster.replicas[0]).await;
    cluster.primary.kill_and_restart().await;
    check(&cluster.primary).await;
}
