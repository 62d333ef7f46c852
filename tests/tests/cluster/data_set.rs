//! Loads a large SQL script through the HTTP API, reads it back from a replica, and compares with sqlite3. The script is generated
//! from a seed; `long::chinook` does the same with a real data set.

use std::fmt::Write;

use serde_json::Value;
use tidemark_tests::{Cluster, Place, Seed, sqlite3, wait};

use crate::node_program;

/// Tables of the generated script. Each but the first refers to the one before it.
const TABLES: usize = 11;
/// Rows of each table.
const ROWS: usize = 1500;
/// Rows of one INSERT.
const ROWS_A_STATEMENT: usize = 500;
/// Parts of names, as they stand in a literal. Some look like the end of a statement or the start of a comment.
const WORDS: [&str; 10] = [
    "tide", "O''Neill", "São", "Straße", "東京", "a;b", "--", "/*", "\"live\"", "[1]?",
];

#[tokio::test(flavor = "multi_thread")]
async fn drawn_data_set_read_back_from_a_replica_equals_sqlite3() {
    is_read_back(&script(&mut Seed::of("data set").stream(0))).await;
}

/// A script as tools write it: with comments, names in brackets, and many rows in each INSERT.
fn script(random: &mut fastrand::Rng) -> String {
    let mut sql = String::new();
    for table in 0..TABLES {
        let parent = table.saturating_sub(1);
        write!(
            sql,
            "/*****\n   Table {table}; it's made anew.\n*****/\n\
             DROP TABLE IF EXISTS [Table{table}];\n\
             CREATE TABLE [Table{table}]\n(\n\
             \t[Id] INTEGER PRIMARY KEY AUTOINCREMENT NOT NULL,\n\
             \t[Name] NVARCHAR(160) NOT NULL,\n\
             \t[Price] NUMERIC(10,2),\n\
             \t[Sold] DATETIME,\n\
             \t[Parent] INTEGER REFERENCES [Table{parent}] ([Id]) ON DELETE NO ACTION\n);\n\
             CREATE INDEX [Parents{table}] ON [Table{table}] ([Parent]);\n"
        )
        .expect("write to a string");
        for _ in 0..ROWS / ROWS_A_STATEMENT {
            let rows: Vec<_> = (0..ROWS_A_STATEMENT)
                .map(|_| row(random, table > 0))
                .collect();
            sql += &format!(
                "INSERT INTO [Table{table}] ([Name], [Price], [Sold], [Parent]) VALUES\n{};\n\n",
                rows.join(",\n")
            );
        }
    }
    sql
}

fn row(random: &mut fastrand::Rng, has_parent: bool) -> String {
    let name: Vec<_> = (0..random.usize(1..5))
        .map(|_| WORDS[random.usize(..WORDS.len())])
        .collect();
    let (euros, cents) = (random.u8(..30), random.u8(..100));
    let (month, day) = (random.u8(1..=12), random.u8(1..=28));
    let parent = match has_parent && random.u8(..10) > 0 {
        true => random.usize(1..=ROWS).to_string(),
        false => "NULL".to_owned(),
    };
    format!(
        "    ('{}', {euros}.{cents:02}, '2024-{month:02}-{day:02} 00:00:00', {parent})",
        name.join(" ")
    )
}

/// Loads a script of more than 10 tables and 15,000 rows through a replica, and compares all of it with sqlite3.
pub(crate) async fn is_read_back(text: &str) {
    if !sqlite3::available() {
        return;
    }
    let directory = tempfile::tempdir().expect("make a temporary directory");
    let expected = directory.path().join("expected.db");
    sqlite3::run(&expected, &[], text);
    let tables: Vec<String> = sqlite3::rows(
        &expected,
        "SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY name",
    )
    .iter()
    .map(|row| row["name"].as_str().expect("a name").to_owned())
    .collect();
    assert!(tables.len() > 10, "{tables:?}");

    let cluster = Cluster::start(node_program(), &[Place::near("WEUR")]).await;
    let weur = cluster.replicas[0].api();
    weur.create("loaded").await;
    let loaded = weur.query("loaded", text).ok().await;
    cluster.settled(wait::SOON).await;
    let read = async |sql: &str| -> Vec<Value> {
        let reply = weur
            .query("loaded", sql)
            .bookmark(&loaded.bookmark())
            .header("tidemark-values", "exact")
            .ok()
            .await;
        assert_eq!(reply.meta()["served_by_region"], "WEUR");
        reply.rows().clone()
    };
    let mut rows = 0;
    for table in &tables {
        let sql = format!("SELECT rowid, * FROM [{table}] ORDER BY rowid");
        let (got, want) = (read(&sql).await, sqlite3::rows(&expected, &sql));
        assert_eq!(got.len(), want.len(), "rows of {table}");
        for (got, want) in got.iter().zip(&want) {
            assert_eq!(got, want, "a row of {table}");
        }
        rows += got.len();
    }
    assert!(rows > 15_000, "{rows} rows were compared");
    let schema = "SELECT type, name, tbl_name, sql FROM sqlite_schema ORDER BY type, name";
    assert_eq!(read(schema).await, sqlite3::rows(&expected, schema));

    cluster.verified(wait::SOON).await;
    let mut verify = std::process::Command::new(node_program());
    verify.arg("verify");
    for node in cluster.nodes() {
        verify.args(["--url", &node.url()]);
    }
    let output = verify.output().expect("run tidemark verify");
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success(),
        "{printed}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    assert!(printed.contains("loaded"), "{printed}");
}
