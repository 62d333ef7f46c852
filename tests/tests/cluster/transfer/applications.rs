//! Exports and imports typical application databases: with the CLI in every format, and with `GET dump`.

use serde_json::{Value, json};
use tidemark_tests::{Api, Cluster, Place, sqlite3};

use super::commands::{fails, rows, works};
use crate::node_program;

/// Reads the header fields, content and object names that a copy must share with its original.
async fn identity(api: &Api, database: &str) -> Value {
    let sql = "SELECT user_version, application_id, (SELECT title FROM book) AS title, \
               (SELECT group_concat(name, ' ' ORDER BY name) FROM sqlite_schema) AS names \
               FROM pragma_user_version, pragma_application_id";
    rows(api, database, sql).await
}

#[tokio::test(flavor = "multi_thread")]
async fn views_that_cannot_run_and_the_numbers_of_a_file_survive_every_format() {
    if !sqlite3::available() {
        return;
    }
    let cluster = Cluster::start(node_program(), &[]).await;
    let (node, api) = (&cluster.primary, cluster.primary.api());
    let folder = tempfile::tempdir().expect("make a directory");
    let folder = folder.path();
    let make = |name: &str, sql: &str| sqlite3::run(&folder.join(name), &[], sql);
    make(
        "app.db",
        "CREATE TABLE book(title); INSERT INTO book VALUES('Tides');
         CREATE VIEW sorted AS SELECT title_sort(title) FROM book;
         CREATE VIEW dead AS SELECT * FROM gone;
         CREATE TRIGGER sorts AFTER INSERT ON Book BEGIN SELECT title_sort(new.title); END;
         PRAGMA user_version=3; PRAGMA application_id=7;",
    );
    let expected = json!([{ "user_version": 3, "application_id": 7, "title": "Tides", "names": "book dead sorted sorts" }]);
    works(node, folder, &["import", "app.db", "-d", "app", "--create"]).await;
    assert_eq!(identity(&api, "app").await, expected);
    for (file, copy) in [("out.sql", "of-sql"), ("out.db", "of-file")] {
        works(node, folder, &["export", "-d", "app", "-o", file]).await;
        works(node, folder, &["import", file, "-d", copy, "--create"]).await;
        assert_eq!(identity(&api, copy).await, expected, "{file}");
    }
    let csv = works(node, folder, &["export", "-d", "app", "--format", "csv"]).await;
    assert_eq!(csv, "title\nTides\n");
    let words = ["export", "-d", "app", "--format", "json", "--table", "book"];
    assert_eq!(
        works(node, folder, &words).await,
        "[\n{\"title\":\"Tides\"}\n]\n"
    );

    // A table cannot do without its module or collation. The refusal names both.
    make("old.db", "CREATE VIRTUAL TABLE search USING fts4(body);");
    let dump = make("old.db", ".dump");
    std::fs::write(folder.join("old.sql"), dump).expect("write");
    for file in ["old.db", "old.sql"] {
        let error = fails(node, folder, &["import", file, "-d", "app"]).await;
        assert!(error.contains("table search: its module fts4"), "{error}");
    }
    // The collation `uint` belongs to the sqlite3 program.
    make("sorted.db", "CREATE TABLE names(a COLLATE uint);");
    let error = fails(node, folder, &["import", "sorted.db", "-d", "app"]).await;
    assert!(
        error.contains("uint") && error.contains("TABLE names"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_dump_of_a_replica_loads_again_unless_it_was_cut_off() {
    let cluster = Cluster::start(node_program(), &[Place::near("WEUR")]).await;
    let (node, api) = (&cluster.replicas[0], cluster.replicas[0].api());
    let folder = tempfile::tempdir().expect("make a directory");
    let folder = folder.path();
    api.create("shop").await;
    // A client of libSQL sends no bookmarks, and its dump has its last write all the same.
    let write = async |sql: &str| {
        let body = json!({ "requests": [{ "type": "sequence", "sql": sql }] }).to_string();
        let sent = api.send(reqwest::Method::POST, "/db/shop/v2/pipeline", &[], body);
        let reply = sent.await.expect("the node answers");
        assert_eq!(reply.json["results"][0]["type"], "ok", "{}", reply.text);
    };
    let dump = async || {
        let reply = api.get("/db/shop/dump").await.expect("the node answers");
        assert_eq!(reply.status, 200, "{}", reply.text);
        reply.text
    };
    write(
        "CREATE TABLE large(a); CREATE VIRTUAL TABLE search USING fts5(body);
         INSERT INTO search VALUES('low tide'), ('high noon');
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000)
         INSERT INTO large SELECT randomblob(500) FROM n",
    )
    .await;
    let found = "SELECT body, (SELECT count(*) FROM large) AS n FROM search('tide')";
    let expected = json!([{ "body": "low tide", "n": 2000 }]);
    if sqlite3::available() {
        let file = folder.join("loaded.db");
        sqlite3::run(&file, &[], &dump().await);
        assert_eq!(Value::from(sqlite3::rows(&file, found)), expected);
    }

    write("CREATE TABLE points(v F32_BLOB(2)); CREATE INDEX near ON points(libsql_vector_idx(v))")
        .await;
    write("INSERT INTO points(rowid, v) VALUES(5, vector('[1,0]')), (9, vector('[0,1]'))").await;
    let text = dump().await;
    // Whether that dump was forwarded depends on the replica's lag. This one always is.
    let newest = [("x-d1-bookmark", "first-primary")];
    let forwarded = api.send(reqwest::Method::GET, "/db/shop/dump", &newest, "");
    let forwarded = forwarded.await.expect("the node answers");
    let delivered = forwarded.header("tidemark-delivered").unwrap_or_default();
    assert!(delivered.ends_with("forwarded=contract"), "{delivered}");
    assert!(forwarded.text == text, "the leader's dump differs");
    let save = |text: &str| std::fs::write(folder.join("dump.sql"), text).expect("write");
    let import = ["import", "dump.sql", "-d", "copy", "--create"];
    save(text.strip_suffix("COMMIT;\n").expect("a whole dump"));
    let error = fails(node, folder, &import).await;
    assert!(error.contains("a BEGIN without a COMMIT"), "{error}");
    save(&text);
    works(node, folder, &import).await;
    assert_eq!(rows(&api, "copy", found).await, expected);
    let nearest = "SELECT id FROM vector_top_k('near', vector('[0,2]'), 1)";
    assert_eq!(rows(&api, "copy", nearest).await, json!([{ "id": 9 }]));
}
