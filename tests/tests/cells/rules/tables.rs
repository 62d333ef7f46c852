//! The row of tokens that are limited to tables, and what only several requests can show of them.

use serde_json::{Value, json};

use super::column::{Column, Kind};
use super::site::{Site, send};
use super::{READ, Rule, is_refused, row, succeeds};
use crate::node_program;

/// The ends of the routes that hand out or replace whole states, or show the statements of other tokens.
const WHOLE: [&str; 9] = [
    "/preview",
    "/restore",
    "/restore_if",
    "/revert",
    "/revert_preview",
    "/info",
    "/{generation}",
    "/{to}",
    "/slow-queries",
];

#[tokio::test(flavor = "multi_thread")]
async fn tables() {
    row(Rule::Tables, async |subject| {
        subject.prepare().await;
        let (url, column) = (subject.site.home().url(), &subject.column);
        let (open, closed) = (subject.token_of("t"), subject.token_of("parent"));
        let ask = async |token| subject.send_as(&url, token, &[]).await;
        if column.needs.contains("administer") {
            return is_refused(subject, &["'administer'"], ask(&open)).await;
        } else if WHOLE.iter().any(|it| column.route.ends_with(it)) {
            return is_refused(subject, &["limited to some tables"], ask(&open)).await;
        } else if [Kind::Sql, Kind::Query].contains(&column.kind)
            || column.route.ends_with("/suggest-index")
        {
            is_refused(subject, &[r#"for the table \"t\""#], ask(&closed)).await?;
            return succeeds(&ask(&open).await);
        }
        let outcome = ask(&closed).await;
        let shows = ["'first'", r#""first""#, r#""t""#].map(|it| outcome.text.contains(it));
        anyhow::ensure!(!shows.contains(&true), "it shows t: {}", outcome.text);
        succeeds(&outcome)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_cache_file_or_remembered_answer_shows_a_closed_table() {
    let site = Site::start(1, &[]).await;
    let subject = site
        .subject(0, Column::all().remove(0), json!({}), "")
        .await;
    let ask = async |token: &str, line: &str, body: Value| {
        let bearer = format!("Bearer {token}");
        let id = ("tidemark-request-id", &*subject.values["uuid"]);
        let body = (!body.is_null()).then(|| body.to_string());
        let headers = [("authorization", &*bearer), id];
        let headers = &headers[..=usize::from(line.ends_with("/query"))];
        let (url, line) = (site.home().url(), subject.fill(line));
        send(&url, &line, headers, body.unwrap_or_default()).await
    };
    let [open, closed] = ["t", "parent"].map(|it| subject.token_of(it));
    let get = format!("GET /tidemark/v1/databases/d0/query?sql={READ}");
    let write = json!({ "sql": format!("INSERT INTO parent VALUES (2); {READ}") });
    for (line, body) in [
        (&*get, Value::Null),
        ("POST ~/d0/query", write),
        ("GET /db/d0/dump", Value::Null),
        (
            "GET /tidemark/v1/databases/d0/changes?since=snapshot&until={newest}",
            Value::Null,
        ),
        (
            "GET ~/d0/time_travel/compare?from={earlier}&table=t&rows=5",
            Value::Null,
        ),
    ] {
        let full = ask(&site.root, line, body.clone()).await;
        assert!(full.text.contains("first"), "{line}: {}", full.text);
        let limited = ask(&closed, line, body.clone()).await;
        assert!(!limited.text.contains("first"), "{line}: {}", limited.text);
        if body.is_null() {
            let allowed = ask(&open, line, body).await;
            assert!(allowed.text.contains("first"), "{line}: {}", allowed.text);
        }
    }

    let advice = "POST /tidemark/v1/databases/d0/suggest-index";
    let both = json!({ "sql": "SELECT * FROM parent; SELECT * FROM t WHERE v = 1" });
    let refused = ask(&closed, advice, both).await;
    assert_eq!(refused.status, 403, "{}", refused.text);

    let rules = json!({ "fine_grained_permissions": [{ "t": ["parent"], "a": ["data_read"] }] });
    let line = "POST /v1/organizations/any/databases/d0/auth/tokens";
    let minted = site.ok(line, rules).await;
    for (sql, status) in [
        ("SELECT * FROM parent", 200),
        (READ, 403),
        ("DELETE FROM parent", 403),
    ] {
        let token = minted.json["jwt"].as_str().unwrap();
        let answer = ask(token, "POST ~/d0/raw", json!({ "sql": sql })).await;
        assert_eq!(answer.status, status, "{sql}: {}", answer.text);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exception_also_closes_the_search_indexes_that_are_not_named() {
    let site = Site::start(1, &[]).await;
    let subject = site
        .subject(0, Column::all().remove(0), json!({}), "")
        .await;
    let schema = "CREATE VIRTUAL TABLE of_old USING fts5(v, content = t); ALTER TABLE t RENAME TO old; CREATE TABLE t (v);
        CREATE VIRTUAL TABLE of_new USING fts5(v, content = t); CREATE VIRTUAL TABLE of_child USING fts5(id, content = child)";
    subject.run(schema).await;
    let create = async |rights: &str| {
        let mut command = tokio::process::Command::new(node_program());
        command.args([
            "token",
            "create",
            "--except",
            "d0:old,d0:child",
            "--read",
            rights,
            "--key",
        ]);
        command
            .arg(site.keys[1].path())
            .env("TIDEMARK_URL", site.home().url());
        command
            .env("TIDEMARK_TOKEN", &site.root)
            .output()
            .await
            .unwrap()
    };
    let wider = create(&subject.fill("d0,{uuid}")).await;
    assert!(
        String::from_utf8_lossy(&wider.stderr).contains("in spite of --except"),
        "{wider:?}"
    );

    let token = String::from_utf8(create("d0,d0:of_new,d0:of_child").await.stdout).unwrap();
    subject.run("CREATE TABLE later (v)").await;
    let bearer = format!("Bearer {}", token.trim());
    let body = json!({ "sql": "PRAGMA table_rights" }).to_string();
    let headers = [("authorization", &*bearer)];
    let listed = send(&site.home().url(), "POST ~/d0/query", &headers, body).await;
    let rows = listed.json["result"][0]["results"]
        .as_array()
        .unwrap()
        .iter();
    let open = rows.filter(|it| it["actions"] == "data_read" && it["type"] != "shadow");
    assert_eq!(
        Vec::from_iter(open.map(|it| &it["name"])),
        ["of_new", "parent", "t"]
    );
}
