//! Asks a node the questions that a release was asked, and compares the answers with those that it gave.

use std::path::Path;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Api, Node, Reply, sqlite3, wait};

/// The token that the kept nodes were started with.
pub(super) const TOKEN: &str = "token-of-the-fixture";
/// Time for several copies of the history, which are made every 10 s.
const COPY_WAIT: Duration = Duration::from_secs(90);

/// A client of one node. Each method panics at an answer that differs.
pub(super) struct Examiner {
    node: String,
    pub(super) api: Api,
}

impl Examiner {
    pub(super) fn of(node: &Node) -> Self {
        Self {
            node: node.name().to_owned(),
            api: node.api(),
        }
    }

    /// Waits until a started node listens, though it may not be ready.
    pub(super) async fn when_up(node: &mut Node) -> Self {
        let api = node.api();
        wait::soon("the node is up", async || {
            assert_eq!(node.ended(), None, "{} has ended", node.name());
            (api.get("/health").await.ok()?.status == 200).then_some(())
        })
        .await;
        Self::of(node)
    }

    /// Checks the databases, their bookmarks and the kept queries of a primary.
    pub(super) async fn present(&self, expected: &Value) {
        self.databases(expected).await;
        for (database, bookmark) in expected["bookmarks"].as_object().expect("bookmarks") {
            let query = json!({ "database": database, "sql": "SELECT 1", "rows": [[1]] });
            let bookmark = word(bookmark);
            let read = self.query(&query, &[("x-d1-bookmark", bookmark)]).await;
            assert_eq!(read.bookmark(), bookmark, "a session of {database} goes on");
        }
        for query in list(&expected["queries"]) {
            self.query(query, &[]).await;
        }
    }

    /// Sends a write again under its kept request id.
    pub(super) async fn repeat(&self, repeat: &Value) {
        let request = [("tidemark-request-id", word(&repeat["request"]))];
        let repeated = self.query(repeat, &request).await;
        assert_eq!(
            repeated.header("tidemark-repeated"),
            Some("true"),
            "a write under a remembered request id counts once"
        );
    }

    /// Checks that the node has the kept databases with their properties, and no others.
    pub(super) async fn databases(&self, expected: &Value) {
        let databases = list(&expected["databases"]);
        for database in databases {
            let name = word(&database["name"]);
            let now = self.get(&Api::path(name)).await;
            for (property, was) in database.as_object().expect("an object") {
                assert_eq!(&now[property], was, "{}: {property} of {name}", self.node);
            }
        }
        let listed = self.get(&format!("{}?per_page=100", Api::path(""))).await;
        assert_eq!(list(&listed).len(), databases.len(), "{}", self.node);
    }

    /// Makes a new write. Returns the query that finds it, and its bookmark.
    pub(super) async fn write(&self) -> (Value, String) {
        let query = |sql| json!({ "database": "shop", "sql": sql, "rows": [["Lisbon"]] });
        let insert =
            query("INSERT INTO customers(name) VALUES ('after the upgrade') RETURNING city");
        let bookmark = self.query(&insert, &[]).await.bookmark();
        let select = query("SELECT city FROM customers WHERE name = 'after the upgrade'");
        (select, bookmark)
    }

    /// Sends a query to the past state that its property `moment` names.
    pub(super) async fn past(&self, query: &Value, moment: &str) {
        let at = format!("at={}", word(&query[moment]));
        self.query(query, &[("tidemark-read", &at)]).await;
    }

    /// Waits until the backup has all that was committed by this time, in seconds since 1970.
    pub(super) async fn backup_has(&self, time: f64) {
        wait::until("the history is copied", COPY_WAIT, async || {
            let copied = self.api.metric("tidemark_history_copied_timestamp_seconds");
            copied.await.ok()?.filter(|copied| *copied > time)
        })
        .await;
    }

    /// Waits until a replica answers by itself. It forwards a read while it has no copy.
    pub(super) async fn wait_for_own_copy(&self, database: &str, bookmark: &str) {
        let (path, headers) = (Api::path(&format!("{database}/raw")), own_copy(bookmark));
        wait::soon("the replica follows", async || {
            let body = json!({ "sql": "SELECT 1" }).to_string();
            let reply = self.send(Method::POST, &path, TOKEN, &headers, body).await;
            let delivered = reply.header("tidemark-delivered").unwrap_or_default();
            (reply.status == 200 && !delivered.contains("forwarded")).then_some(())
        })
        .await;
    }

    /// Sends a kept query, with its own `token` if it has one. Its `rows` are the rows, or the status of a refusal.
    pub(super) async fn query(&self, query: &Value, headers: &[(&str, &str)]) -> Reply {
        let (database, sql) = (word(&query["database"]), word(&query["sql"]));
        let path = Api::path(&format!("{database}/raw"));
        let token = query["token"].as_str().unwrap_or(TOKEN);
        let body = json!({ "sql": sql }).to_string();
        let reply = self.send(Method::POST, &path, token, headers, body).await;
        let answer = match reply.status {
            200 => list(&reply.json["result"]).last().expect("a result")["results"]["rows"].clone(),
            status => json!(status),
        };
        let (node, error) = (&self.node, reply.error().1);
        assert_eq!(
            answer, query["rows"],
            "{node}, {database}, {headers:?}: {sql} {error}"
        );
        reply
    }

    /// Returns the result of a GET, which must succeed.
    pub(super) async fn get(&self, path: &str) -> Value {
        self.call(Method::GET, path, String::new()).await
    }

    /// Sends a POST to an operation of a database, which must succeed.
    pub(super) async fn post(&self, operation: &str, body: &Value) {
        self.call(Method::POST, &Api::path(operation), body.to_string())
            .await;
    }

    /// Undeletes a database, retries that, and checks the codes of the warnings in both answers.
    pub(super) async fn undelete(&self, database: &str, warnings: &[u64]) {
        let path = Api::path(&format!("{database}/undelete"));
        let id = uuid::Uuid::new_v4().to_string();
        let id = [("tidemark-request-id", id.as_str())];
        for _ in 0..2 {
            let reply = self
                .send(Method::POST, &path, TOKEN, &id, "{}".to_owned())
                .await;
            assert_eq!(reply.status, 200, "{}, {path}: {}", self.node, reply.text);
            let messages = list(&reply.json["messages"]).iter();
            let codes: Vec<_> = messages.map(|it| it["code"].clone()).collect();
            assert_eq!(codes, warnings, "{}", reply.text);
        }
    }

    async fn call(&self, method: Method, path: &str, body: String) -> Value {
        let reply = self.send(method, path, TOKEN, &[], body).await;
        assert_eq!(reply.status, 200, "{}, {path}: {}", self.node, reply.text);
        reply.json["result"].clone()
    }

    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        token: &str,
        more: &[(&str, &str)],
        body: String,
    ) -> Reply {
        let bearer = format!("Bearer {token}");
        let mut headers = vec![
            ("authorization", bearer.as_str()),
            ("content-type", "application/json"),
            ("tidemark-values", "exact"),
        ];
        headers.extend(more);
        let reply = self.api.send(method, path, &headers, body).await;
        reply.expect("the node answers")
    }
}

/// The headers of a read that a replica must answer from its own files.
pub(super) fn own_copy(bookmark: &str) -> [(&str, &str); 2] {
    [("x-d1-bookmark", bookmark), ("tidemark-on-miss", "error")]
}

/// Compares two lists of objects. A later release may add properties.
#[track_caller]
pub(super) fn assert_has(now: &Value, was: &Value) {
    assert_eq!(list(now).len(), list(was).len(), "{now}");
    for (now, was) in list(now).iter().zip(list(was)) {
        for (property, value) in was.as_object().expect("an object") {
            assert_eq!(&now[property], value, "{property} of {now}");
        }
    }
}

/// Runs a kept query on the SQLite file that its database has in this folder.
pub(super) fn assert_file_answers(folder: &Path, query: &Value) {
    if !sqlite3::available() {
        return;
    }
    let text = |value: &Value| value.as_str().map_or(value.to_string(), str::to_owned);
    let line = |row| list(row).iter().map(text).collect::<Vec<_>>().join("|");
    let wanted: Vec<_> = list(&query["rows"]).iter().map(line).collect();
    let file = folder.join(format!("{}.db", word(&query["database"])));
    let printed = sqlite3::run(&file, &["-list"], word(&query["sql"]));
    assert_eq!(printed.lines().collect::<Vec<_>>(), wanted, "{query}");
}

/// The elements of a kept list. An empty one would check nothing.
pub(super) fn list(value: &Value) -> &[Value] {
    let list = value.as_array().expect("a list");
    assert!(!list.is_empty());
    list
}

/// The text of a kept string.
pub(super) fn word(value: &Value) -> &str {
    value.as_str().expect("a string")
}
