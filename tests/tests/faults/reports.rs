//! Replays bug reports from users of similar databases, at a voter and at a replica. Their files must import, and an export must
//! reproduce the database.

use serde_json::{Value, json};
use tidemark_tests::{Api, Cell, Load, Node, Seed, TransferTool, Workload, rounds, sqlite3};

use crate::node_program;
use crate::scenarios::PATIENCE;

/// Bytes of a file that takes a while to reach the disk.
const LARGE_BYTES: usize = 40_000_000;

/// A node, and the prefix of its databases' names.
struct Target<'c> {
    node: &'c Node,
    name: &'static str,
}

impl Target<'_> {
    fn tool(&self) -> TransferTool {
        TransferTool::at(self.node)
    }

    /// A new, empty database.
    async fn create(&self, what: &str) -> String {
        let name = format!("{}-{what}", self.name);
        self.node.api().create(&name).await;
        name
    }

    /// The rows of the last statement, each as the list of its values.
    async fn rows(&self, database: &str, sql: &str) -> Value {
        let reply = self.node.api().query(database, sql).ok().await;
        let results = reply.json["result"].as_array().expect("results");
        let rows = results.last().expect("a statement")["results"].as_array();
        let values = rows.expect("rows").iter().map(|row| {
            let row = row.as_object().expect("a row");
            row.values().cloned().collect::<Value>()
        });
        values.collect()
    }

    /// Exports `database` and imports it into a new one, whose name it returns.
    async fn again(&self, database: &str) -> String {
        let dump = self.tool().export(database).await;
        let again = self.create(&format!("{database}-again")).await;
        self.tool().import(&again, &dump).await;
        again
    }

    async fn texts_of_a_recent_sqlite3(&self) {
        let dump = r"PRAGMA foreign_keys=OFF;
BEGIN TRANSACTION;
CREATE TABLE address(id INTEGER PRIMARY KEY, label TEXT);
INSERT INTO address VALUES(1,unistr('4 Mill Lane\u000aYork'));
INSERT INTO address VALUES(2,'C:\temp');
INSERT INTO address VALUES(3,unistr('C:\\new\u0009O''Hara'));
COMMIT;
";
        let database = self.create("texts").await;
        self.tool().import(&database, dump).await;
        let labels = self.rows(&database, "SELECT label FROM address ORDER BY id");
        let expected = json!([["4 Mill Lane\nYork"], ["C:\\temp"], ["C:\\new\tO'Hara"]]);
        assert_eq!(labels.await, expected, "{}", self.name);
    }

    async fn a_dump_with_full_text_search(&self) {
        if !sqlite3::available() {
            return;
        }
        let directory = tempfile::tempdir().expect("a directory");
        let made = "CREATE VIRTUAL TABLE pages USING fts5(title, body);
            INSERT INTO pages VALUES ('Tide tables', 'High water at noon'), ('Harbour', 'Boats wait for the tide');
            CREATE TABLE shop (name TEXT); INSERT INTO shop VALUES ('Quay');";
        let file = directory.path().join("pages.db");
        sqlite3::run(&file, &[], made);
        let dump = sqlite3::run(&file, &[], ".dump");
        let database = self.create("search").await;
        self.tool().import(&database, &dump).await;
        let found = "SELECT title FROM pages WHERE pages MATCH 'tide' ORDER BY title";
        let found = self.rows(&database, found).await;
        assert_eq!(
            found,
            json!([["Harbour"], ["Tide tables"]]),
            "{}",
            self.name
        );
        let new = "INSERT INTO pages VALUES ('Ebb', 'boats aground');
                   SELECT title FROM pages WHERE pages MATCH 'aground'";
        assert_eq!(self.rows(&database, new).await, json!([["Ebb"]]));
        let behind = self.rows(&database, "SELECT name FROM shop").await;
        assert_eq!(behind, json!([["Quay"]]));
    }

    async fn an_index_without_content(&self) {
        let database = self.create("contentless").await;
        let made = "CREATE TABLE place (id INTEGER PRIMARY KEY, name TEXT); INSERT INTO place VALUES (5, 'Quay');
            CREATE VIRTUAL TABLE place_index USING fts5(name, content = '', tokenize = 'trigram');
            INSERT INTO place_index (rowid, name) VALUES (5, 'Quay')";
        self.rows(&database, made).await;
        let again = self.again(&database).await;
        let found = "SELECT name FROM place WHERE id IN (SELECT rowid FROM place_index WHERE place_index MATCH 'uay')";
        assert_eq!(
            self.rows(&again, found).await,
            json!([["Quay"]]),
            "{}",
            self.name
        );
    }

    async fn a_vector_index_with_a_row_deleted(&self) {
        let database = self.create("vectors").await;
        let made = "CREATE TABLE movie (id TEXT PRIMARY KEY, mood F32_BLOB(2));
            INSERT INTO movie VALUES ('alps', vector32('[1, 0]')), ('brine', vector32('[0, 1]')), ('coast', vector32('[1, 1]'));
            CREATE INDEX movie_mood ON movie (libsql_vector_idx(mood));
            DELETE FROM movie WHERE id = 'alps'";
        self.rows(&database, made).await;
        let again = self.again(&database).await;
        let nearest =
            "SELECT movie.id FROM vector_top_k('movie_mood', vector32('[0, 1]'), 1) AS near
                       JOIN movie ON movie.rowid = near.id";
        for database in [database, again] {
            let found = self.rows(&database, nearest).await;
            assert_eq!(found, json!([["brine"]]), "{database}");
        }
    }

    async fn a_failure_among_many_statements(&self) {
        let mut file = "CREATE TABLE member (email TEXT UNIQUE);\n".to_owned();
        for number in 1..2000 {
            let email = if number == 1500 { 7 } else { number };
            file.push_str(&format!("INSERT INTO member VALUES ({email});\n"));
        }
        let database = self.create("members").await;
        let told = self.tool().try_import(&database, &file).await;
        assert_eq!(told["status"], "error", "{told}");
        let message = told["error"].as_str().expect("a message");
        for place in ["line 1501", "VALUES (7)"] {
            assert!(message.contains(place), "{message}");
        }
        let left = "SELECT count(*) FROM sqlite_schema WHERE name = 'member'";
        assert_eq!(self.rows(&database, left).await, json!([[0]]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_was_reported_is_right_at_a_voter_and_at_a_replica() {
    let mut cell = Cell::start(node_program()).await;
    let leader = cell.leader().await;
    let targets = [
        (&cell.voters[leader], "leader"),
        (&cell.replicas[0], "replica"),
    ];
    for (node, name) in targets {
        let target = Target { node, name };
        target.texts_of_a_recent_sqlite3().await;
        target.a_dump_with_full_text_search().await;
        target.an_index_without_content().await;
        target.a_vector_index_with_a_row_deleted().await;
        target.a_failure_among_many_statements().await;
    }
    cell.stop().await;
}

/// A user who imported the wrong file deletes the database, while every node is still writing its files.
#[tokio::test(flavor = "multi_thread")]
async fn a_database_is_deleted_right_after_a_large_import_and_no_node_ends() {
    let mut cell = Cell::start(node_program()).await;
    let workload = Workload::start(&cell, Seed::of("deletion"), Load::default()).await;
    let row = format!("INSERT INTO post VALUES ('{}');\n", "x".repeat(1000));
    let rows = row.repeat(LARGE_BYTES / row.len());
    for round in 0..rounds(3) {
        let node = &cell.voters[round % cell.voters.len()];
        let (name, api) = (format!("wrong-{round}"), node.api());
        let uuid = api.create(&name).await;
        let file = format!("CREATE TABLE post (body TEXT); -- {round}\n{rows}");
        TransferTool::at(node).import(&name, &file).await;
        let path = Api::path(&uuid);
        let deleted = api.send(reqwest::Method::DELETE, &path, &[], "").await;
        assert_eq!(deleted.expect("the node answers").status, 200);
        for node in cell.nodes_mut() {
            assert_eq!(node.ended(), None, "{} after {name}", node.name());
        }
    }
    workload.check(&cell, PATIENCE).await;
    cell.stop().await;
}
