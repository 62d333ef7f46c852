//! Double-quoted strings, temporary tables and plans, as a user of the command line meets them at a replica.

use tidemark_tests::{Cluster, Node, Place};

use crate::node_program;

const QUERY: &str = r#"SELECT count(*) FROM p WHERE "deletedAt" IS NOT NULL;"#;
const UPDATE: &str = r#"UPDATE p SET id = id + 1 WHERE "deletedAt" IS NOT NULL;"#;
const WARNING: &str = r#""deletedAt" names no column"#;
const REFUSAL: &str = r#"no such column: "deletedAt""#;

/// Runs the program, which must succeed or fail as `succeeds` says. Returns all that it has written.
async fn tidemark(node: &Node, succeeds: bool, words: &[&str]) -> String {
    let mut command = tokio::process::Command::new(node_program());
    command.args(words).env("TIDEMARK_URL", node.url());
    let output = command.output().await.expect("run the program");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
    assert_eq!(output.status.success(), succeeds, "{words:?}: {text}");
    text
}

async fn shell(node: &Node, succeeds: bool, database: &str, texts: &[&str]) -> String {
    let mut words = vec!["shell", database, "--session", "primary"];
    words.extend(texts.iter().flat_map(|text| ["--command", text]));
    tidemark(node, succeeds, &words).await
}

async fn with_table() -> Cluster {
    let cluster = Cluster::start(node_program(), &[Place::near("APAC")]).await;
    let api = cluster.primary.api();
    api.create("shop").await;
    let table = "CREATE TABLE p (id, deleted_at); INSERT INTO p VALUES (1, NULL)";
    api.query("shop", table).ok().await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_misspelt_column_is_refused_until_the_database_allows_strings() {
    let cluster = with_table().await;
    let node = &cluster.replicas[0];
    tidemark(node, true, &["db", "branch", "shop", "copy"]).await;
    for (database, sql) in [("shop", QUERY), ("shop", UPDATE), ("copy", QUERY)] {
        let said = shell(node, false, database, &[sql]).await;
        assert!(said.contains(REFUSAL), "{said}");
    }

    let said = tidemark(node, true, &["db", "double-quotes", "shop", "--allow"]).await;
    assert!(said.contains("shop allows"), "{said}");
    for sql in [QUERY, UPDATE] {
        let said = shell(node, true, "shop", &[sql]).await;
        assert!(said.contains(WARNING), "{said}");
    }
    let said = shell(node, true, "shop", &[r#"SELECT "id" FROM "p";"#]).await;
    assert!(!said.contains("warning"), "{said}");
    let folder = tempfile::tempdir().expect("make a directory");
    std::fs::write(folder.path().join("0001_raise.sql"), UPDATE).expect("write");
    let path = folder.path().to_str().expect("text");
    for words in [
        &["migrations", "apply", "shop", "--dir", path][..],
        &["query", "sho*", QUERY],
    ] {
        let said = tidemark(node, false, words).await;
        assert!(said.contains(REFUSAL), "{said}");
    }

    let said = tidemark(node, true, &["db", "double-quotes", "shop", "--refuse"]).await;
    assert!(said.contains("shop refuses"), "{said}");
    shell(node, false, "shop", &[QUERY]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_misspelt_column_stays_a_name_when_the_schema_is_imported() {
    let cluster = with_table().await;
    let node = &cluster.replicas[0];
    let trigger = r#"CREATE TRIGGER purge AFTER INSERT ON p BEGIN DELETE FROM p WHERE "deletedAt" IS NOT NULL; END;"#;
    shell(node, true, "shop", &[trigger]).await;
    let folder = tempfile::tempdir().expect("make a directory");
    let file = folder.path().join("schema.sql");
    std::fs::write(&file, shell(node, true, "shop", &[".schema"]).await).expect("write");
    tidemark(node, true, &["db", "create", "copy"]).await;
    let path = file.to_str().expect("text");
    let said = tidemark(node, true, &["import", "copy", path]).await;
    assert!(said.contains(WARNING), "{said}");
    let said = shell(node, false, "copy", &["INSERT INTO p VALUES (1, NULL);"]).await;
    assert!(said.contains(REFUSAL), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_strings_of_an_old_database_work_after_an_import_of_its_dump_or_its_file() {
    let cluster = with_table().await;
    let node = &cluster.replicas[0];
    tidemark(node, true, &["db", "double-quotes", "shop", "--allow"]).await;
    let schema = [
        r#"CREATE UNIQUE INDEX u ON p(id) WHERE deleted_at = "never";"#,
        r#"CREATE VIEW v AS SELECT "row " || id AS label FROM p;"#,
    ];
    shell(node, true, "shop", &schema).await;
    let folder = tempfile::tempdir().expect("make a directory");
    let [dump, file] = ["old.sql", "old.db"].map(|it| folder.path().join(it).display().to_string());
    for path in [&dump, &file] {
        tidemark(node, true, &["export", "shop", "-o", path]).await;
    }
    tidemark(node, true, &["import", "--create", "dump", &dump]).await;
    tidemark(node, true, &["import", "--create", "file", &file]).await;
    tidemark(node, true, &["db", "create", "read"]).await;
    shell(node, true, "read", &[&format!(".read {dump}")]).await;
    for database in ["dump", "file", "read"] {
        let said = shell(node, true, database, &["SELECT label FROM v;"]).await;
        assert!(said.contains("row 1") && !said.contains(WARNING), "{said}");
        shell(node, false, database, &[QUERY]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_shell_says_how_long_a_temporary_table_lasts() {
    let cluster = with_table().await;
    let node = &cluster.replicas[0];
    let create = "CREATE TEMP TABLE w AS SELECT id + 41 AS n FROM p;";
    let said = shell(node, false, "shop", &[create]).await;
    assert!(said.contains("between one BEGIN and COMMIT"), "{said}");
    shell(node, true, "shop", &[&format!("begin;{create}commit;")]).await;
    let line =
        "begin;create temp table t(x);insert into t values(1);select 'x is '||x from t;commit;";
    let said = shell(node, true, "shop", &[line]).await;
    assert!(said.contains("x is 1"), "{said}");
    let read = "SELECT 'n is ' || n FROM w;";
    let said = shell(
        node,
        false,
        "shop",
        &["BEGIN;", create, read, "COMMIT;", read],
    )
    .await;
    for part in ["n is 42", "no such table: w; if it was temporary"] {
        assert!(said.contains(part), "{said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_needs_no_values_on_either_route() {
    let cluster = with_table().await;
    let plan = "EXPLAIN QUERY PLAN SELECT * FROM p WHERE id = ? OR id = :other;";
    // Within a transaction the shell speaks libSQL's protocol, and otherwise D1's.
    for texts in [&[plan][..], &["BEGIN;", plan, "COMMIT;"]] {
        let said = shell(&cluster.replicas[0], true, "shop", texts).await;
        assert!(said.contains("SCAN p"), "{said}");
    }
}
