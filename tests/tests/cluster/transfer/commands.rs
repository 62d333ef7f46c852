//! `tidemark import` and `tidemark export`: the program itself, with typical user files.

use std::path::Path;

use serde_json::{Value, json};
use tidemark_tests::{Api, Cluster, Node, Place, sqlite3};

use crate::node_program;

pub(super) async fn works(node: &Node, directory: &Path, words: &[&str]) -> String {
    let output = node.command(directory, words).await;
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{words:?}: {errors}");
    String::from_utf8(output.stdout).expect("text")
}

pub(super) async fn fails(node: &Node, directory: &Path, words: &[&str]) -> String {
    let output = node.command(directory, words).await;
    assert!(!output.status.success(), "{words:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

pub(super) async fn rows(api: &Api, database: &str, sql: &str) -> Value {
    let query = api.query(database, sql).header("tidemark-values", "exact");
    Value::Array(query.ok().await.rows().clone())
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_take_the_name_of_a_database_by_position() {
    let cluster = Cluster::start(node_program(), &[]).await;
    let (node, api) = (&cluster.primary, cluster.primary.api());
    let folder = tempfile::tempdir().expect("make a directory");
    let folder = folder.path();
    std::fs::write(folder.join("towns.csv"), "name,size\nBern,1\n").expect("write");
    api.create("other").await;

    let refused = fails(node, folder, &["import", "a.csv", "towns.csv", "--create"]).await;
    assert!(refused.contains("takes one file"), "{refused}");
    works(node, folder, &["import", "atlas", "--create", "towns.csv"]).await;
    for words in [
        &["export", "atlas"][..],
        &["shell", "atlas", "SELECT name FROM towns"],
        &["shell", "SELECT name FROM towns", "--database", "atlas"],
        &["changes", "atlas", "--since", "snapshot", "--until", "now"],
    ] {
        let printed = works(node, folder, words).await;
        assert!(printed.contains("Bern"), "{words:?}: {printed}");
    }
    let audited = works(node, folder, &["audit", "atlas"]).await;
    assert!(
        audited.contains("atlas") && !audited.contains("other"),
        "{audited}"
    );
    let exported = node
        .command(folder, &["export", "atlas", "-o", "atlas.sql"])
        .await;
    let said = String::from_utf8_lossy(&exported.stderr);
    assert!(said.contains("exported atlas to atlas.sql"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_each_kind_go_in_and_come_out() {
    let cluster = Cluster::start(node_program(), &[Place::near("WEUR")]).await;
    // Use a replica, which forwards what it cannot serve locally.
    let node = &cluster.replicas[0];
    let api = cluster.primary.api();
    let folder = tempfile::tempdir().expect("make a directory");
    let folder = folder.path();
    let write = |name: &str, text: &[u8]| std::fs::write(folder.join(name), text).expect("write");

    write(
        "towns.csv",
        "id;name;note\r\n1;Zürich;\"two\r\nlines\"\r\n2;Bern;\r\n".as_bytes(),
    );
    works(
        node,
        folder,
        &["import", "towns.csv", "--database", "atlas", "--create"],
    )
    .await;
    let towns = json!([{ "id": 1, "name": "Zürich", "note": "two\r\nlines" }, { "id": 2, "name": "Bern", "note": null }]);
    assert_eq!(
        rows(&api, "atlas", "SELECT * FROM towns ORDER BY id").await,
        towns
    );
    write(
        "more.jsonl",
        b"{\"name\": \"Chur\", \"id\": 3}\n{\"id\": 4, \"name\": \"Genf\", \"note\": \"x\"}\n",
    );
    let words = ["import", "more.jsonl", "--table", "towns"];
    works(&cluster.primary, folder, &words).await;
    assert_eq!(
        rows(&api, "atlas", "SELECT count(*) AS n FROM towns").await,
        json!([{ "n": 4 }])
    );

    // Export the same state in each format, and import it again.
    for name in [
        "out.sql",
        "out.sqlite",
        "out.csv",
        "out.tsv",
        "out.json",
        "out.jsonl",
    ] {
        works(
            node,
            folder,
            &["export", "--database", "atlas", "--output", name],
        )
        .await;
        let error = fails(
            node,
            folder,
            &["export", "--database", "atlas", "--output", name],
        )
        .await;
        assert!(error.contains("is there already"), "{error}");
        let copy = format!("from-{}", name.replace('.', "-"));
        let words = [
            "import",
            name,
            "--database",
            &copy,
            "--create",
            "--table",
            "towns",
        ];
        works(node, folder, &words).await;
        let all = "SELECT id, name, note, typeof(id) AS t FROM towns ORDER BY id";
        assert_eq!(
            rows(&api, &copy, all).await,
            rows(&api, "atlas", all).await,
            "{name}"
        );
    }
    let tabs = std::fs::read_to_string(folder.join("out.tsv")).expect("written");
    assert!(tabs.starts_with("id\tname\tnote\n1\tZürich\t"), "{tabs}");
    let printed = works(
        node,
        folder,
        &["export", "--database", "atlas", "--format", "csv"],
    )
    .await;
    assert!(
        printed.starts_with("id,name,note\n1,Zürich,\"two\r\nlines\"\n2,Bern,\n"),
        "{printed}"
    );
    if sqlite3::available() {
        let count = sqlite3::run(
            &folder.join("out.sqlite"),
            &[],
            "SELECT count(*) FROM towns; PRAGMA integrity_check;",
        );
        assert_eq!(count, "4\nok\n");
    }
}

/// A failed import changes nothing, and reports the location in the user's file.
#[tokio::test(flavor = "multi_thread")]
async fn import_that_fails_names_the_place_and_leaves_nothing() {
    let cluster = Cluster::start(node_program(), &[Place::near("WEUR")]).await;
    let node = &cluster.replicas[0];
    let api = cluster.primary.api();
    api.create("shop").await;
    api.query(
        "shop",
        "CREATE TABLE items (id INTEGER PRIMARY KEY, price REAL)",
    )
    .ok()
    .await;
    let folder = tempfile::tempdir().expect("make a directory");
    let folder = folder.path();
    let write = |name: &str, text: &str| std::fs::write(folder.join(name), text).expect("write");

    write("items.csv", "id,price\n1,2.5\n2,cheap\n");
    let error = fails(node, folder, &["import", "items.csv", "--database", "shop"]).await;
    assert!(
        error.contains("items.csv: line 3, column 2 (\"price\"): \"cheap\" is no number"),
        "{error}"
    );
    let strict = "CREATE TABLE stock (id INT, count INT) STRICT";
    api.query("shop", strict).ok().await;
    write("Stock.csv", "id,count\n1,\"\"\n");
    works(node, folder, &["import", "Stock.csv", "--database", "shop"]).await;
    // Constraint violations are also reported with their line in the file.
    write("items.csv", "id,price\n1,2.5\n\n2,3\n1,4\n");
    for node in cluster.nodes() {
        let error = fails(node, folder, &["import", "items.csv", "--database", "shop"]).await;
        assert!(error.contains("items.csv, line 5: UNIQUE"), "{error}");
    }
    // A SQLite file has no lines, so a foreign key violation is reported by its row.
    if sqlite3::available() {
        let make = "CREATE TABLE p (id INTEGER PRIMARY KEY); CREATE TABLE c (id INTEGER PRIMARY KEY, \
            p REFERENCES p); INSERT INTO c VALUES (4, 5);";
        sqlite3::run(&folder.join("loose.db"), &[], make);
        let error = fails(node, folder, &["import", "loose.db", "--database", "shop"]).await;
        let words = "row 4 of table \"c\" refers to no row of \"p\"\n";
        assert!(error.contains(words), "{error}");
    }
    write(
        "new.sql",
        "CREATE TABLE a (b);\nINSERT INTO a VALUES (1);\nINSERT INTO nowhere VALUES (2);\n",
    );
    let error = fails(node, folder, &["import", "new.sql", "--database", "shop"]).await;
    assert!(
        error.contains("new.sql") && error.contains("nowhere") && error.contains("line 3"),
        "{error}"
    );
    let error = fails(
        node,
        folder,
        &["import", "new.sql", "--database", "other", "--create"],
    )
    .await;
    assert!(error.contains("nowhere"), "{error}");
    let left = "SELECT (SELECT count(*) FROM items) + (SELECT count(*) FROM sqlite_schema WHERE name = 'a') AS n";
    assert_eq!(rows(&api, "shop", left).await, json!([{ "n": 0 }]));
    let error = fails(node, folder, &["import", "new.sql", "--database", "other"]).await;
    assert!(
        error.contains("there is no database other, but shop"),
        "{error}"
    );
}

/// Another program's SQLite file imports unchanged, whatever its page size and text encoding.
#[tokio::test(flavor = "multi_thread")]
async fn sqlite_file_of_another_program_goes_in_as_it_is() {
    if !sqlite3::available() {
        return;
    }
    let cluster = Cluster::start(node_program(), &[]).await;
    let node = cluster.nodes().next().expect("a primary");
    let folder = tempfile::tempdir().expect("make a directory");
    let folder = folder.path();
    let make = "CREATE TABLE pages (id INTEGER PRIMARY KEY AUTOINCREMENT, body TEXT, data); \
        INSERT INTO pages VALUES (7, 'tide''s üñ' || char(10), x'00ff'), (9, NULL, 0.1); \
        CREATE VIEW first AS SELECT body FROM pages WHERE id = 7;";
    for (name, before) in [
        ("plain.db", "PRAGMA page_size=1024;"),
        ("wal.db", "PRAGMA page_size=8192; PRAGMA journal_mode=WAL;"),
        ("wide.db", "PRAGMA encoding='UTF-16le';"),
    ] {
        sqlite3::run(&folder.join(name), &[], &format!("{before} {make}"));
        let database = name.replace('.', "-");
        works(
            node,
            folder,
            &["import", name, "--database", &database, "--create"],
        )
        .await;
        let api = node.api();
        let got = rows(
            &api,
            &database,
            "SELECT id, hex(body) AS b, hex(data) AS d, typeof(data) AS t FROM pages",
        )
        .await;
        let want = json!([
            { "id": 7, "b": "74696465277320C3BCC3B10A", "d": "00FF", "t": "blob" },
            { "id": 9, "b": "", "d": "302E31", "t": "real" },
        ]);
        assert_eq!(got, want, "{name}");
        api.query(&database, "INSERT INTO pages (body) VALUES ('new')")
            .ok()
            .await;
        assert_eq!(
            rows(&api, &database, "SELECT max(id) AS id FROM pages").await,
            json!([{ "id": 10 }])
        );
    }
}
