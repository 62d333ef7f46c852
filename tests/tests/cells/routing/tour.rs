//! A client that uses every route of one database at one node.

use std::future::ready;

use futures_util::{SinkExt, StreamExt, TryStreamExt};
use md5::{Digest, Md5};
use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Api, Node, Reply, wait};
use tokio_tungstenite::connect_async;

/// Each client counts its writes in a row of its own.
pub(super) const SCHEMA: &str = "CREATE TABLE counts(who TEXT PRIMARY KEY, n INTEGER)";

/// A node refuses a second verification of a copy while one runs.
static VERIFYING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

pub(super) struct Tour<'t> {
    node: &'t Node,
    api: Api,
    database: &'t str,
    token: &'t str,
    read: String,
    write: String,
    /// The number of writes so far.
    count: u64,
}

fn execute(sql: &str) -> Value {
    json!({ "type": "execute", "stmt": { "sql": sql } })
}

/// Returns the number in the result of a Hrana statement.
fn number(result: &Value) -> Option<u64> {
    result["rows"][0][0]["value"].as_str()?.parse().ok()
}

impl<'t> Tour<'t> {
    pub(super) fn new(node: &'t Node, database: &'t str, token: &'t str, who: &str) -> Self {
        let who = format!("'{who} {database} {}'", node.name());
        Self {
            node,
            api: node.api(),
            database,
            token,
            read: format!("SELECT total(n) | 0 AS n FROM counts WHERE who = {who}"),
            write: format!(
                "INSERT INTO counts VALUES({who}, 1) ON CONFLICT DO UPDATE SET n = n + 1 RETURNING n"
            ),
            count: 0,
        }
    }

    /// Sends `METHOD path`. In the path, `@` stands for the database, and `~` for the path of D1's databases.
    pub(super) async fn ask(&self, line: &str, body: Value) -> Reply {
        let (method, path) = line.split_once(' ').expect("a method and a path");
        let path = path
            .replace('@', self.database)
            .replace('~', &Api::path(""));
        let bearer = format!("Bearer {}", self.token);
        let headers = [
            ("authorization", bearer.as_str()),
            ("x-d1-database-id", self.database),
            ("x-namespace", self.database),
        ];
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let sent = self
            .api
            .send(method.parse().expect("a method"), &path, &headers, body);
        sent.await.expect("the node answers")
    }

    pub(super) async fn ok(&self, line: &str, body: Value) -> Reply {
        let reply = self.ask(line, body).await;
        let (node, database) = (self.node.name(), self.database);
        assert_eq!(
            reply.status, 200,
            "{line} of {database} at {node}: {}",
            reply.text
        );
        reply
    }

    pub(super) async fn result(&self, line: &str, body: Value) -> Value {
        self.ok(line, body).await.json["result"].take()
    }

    fn next(&mut self) -> Option<u64> {
        self.count += 1;
        Some(self.count)
    }

    /// Writes and reads by D1's API and by the binding.
    pub(super) async fn queries(&mut self) {
        let (write, read) = (json!({ "sql": self.write }), json!({ "sql": self.read }));
        for line in [
            "POST ~/@/raw",
            "POST ~/@/script",
            "POST /query",
            "POST /execute",
            "POST /d1/@/query",
            "POST /d1/@/execute",
        ] {
            self.ok(line, write.clone()).await;
            self.count += 1;
        }
        let written = self.ok("POST ~/@/query", write).await;
        assert_eq!(written.rows()[0]["n"].as_u64(), self.next());
        assert_eq!(self.ok("POST ~/@/query", read).await.rows(), written.rows());
        let session = self
            .api
            .query(self.database, &self.read)
            .bookmark(&written.bookmark());
        let session = session.header("authorization", &format!("Bearer {}", self.token));
        assert_eq!(session.ok().await.rows(), written.rows());
    }

    /// Sends each kind of Hrana request that commits more than once, with this many writes. Reads between the writes show
    /// that nothing ran twice or out of order.
    pub(super) async fn pipelines(&mut self, root: &str, writes: usize) {
        let (read, write) = (self.read.clone(), self.write.clone());
        let texts = [read.as_str(), &write].repeat(writes);
        let step = |(at, sql): (usize, _)| {
            let condition = at
                .checked_sub(1)
                .map(|step| json!({ "type": "ok", "step": step }));
            json!({ "condition": condition, "stmt": { "sql": sql } })
        };
        let batch = json!({ "steps": Vec::from_iter(texts.iter().enumerate().map(step)) });
        // The savepoint makes the statements of a text run one by one.
        let text = format!("BEGIN IMMEDIATE; SAVEPOINT a; COMMIT; {}", texts.join(";"));
        let mut requests = vec![json!({ "type": "batch", "batch": batch })];
        requests.extend(texts.iter().map(|sql| execute(sql)));
        requests.push(json!({ "type": "sequence", "sql": text }));
        requests.push(json!({ "type": "get_autocommit" }));
        let reply = self
            .ok(
                &format!("POST {root}/v3/pipeline"),
                json!({ "requests": requests }),
            )
            .await;
        assert!(!reply.text.contains(r#""error""#), "{}", reply.text);
        let response = |at: usize| &reply.json["results"][at]["response"];
        self.check(&reply, writes, |at| {
            number(&response(0)["result"]["step_results"][at])
        });
        self.check(&reply, writes, |at| number(&response(1 + at)["result"]));
        assert_eq!(response(requests.len() - 1)["is_autocommit"], true);
        self.count += writes as u64;

        let reply = self
            .ok(&format!("POST {root}/v1/batch"), json!({ "batch": batch }))
            .await;
        self.check(&reply, writes, |at| {
            number(&reply.json["result"]["step_results"][at])
        });
        let reply = self
            .ok(&format!("POST {root}/v3/cursor"), json!({ "batch": batch }))
            .await;
        let lines = serde_json::Deserializer::from_str(&reply.text)
            .into_iter::<Value>()
            .map(|line| line.expect("JSON"));
        let rows: Vec<_> = lines
            .filter_map(|line| number(&json!({ "rows": [line["row"]] })))
            .collect();
        self.check(&reply, writes, |at| rows.get(at).copied());
        let last = self
            .result(&format!("POST {root}/v1/execute"), execute(&read))
            .await;
        assert_eq!(number(&last), Some(self.count));
    }

    fn check(&mut self, reply: &Reply, writes: usize, number: impl Fn(usize) -> Option<u64>) {
        for at in 0..writes {
            let pair = (number(2 * at), number(2 * at + 1));
            assert_eq!(
                pair,
                (Some(self.count), self.next()),
                "pair {at}: {}",
                reply.text
            );
        }
    }

    /// Runs an interactive transaction by batons, and another over a WebSocket.
    pub(super) async fn transactions(&mut self) {
        let steps = ["BEGIN IMMEDIATE", &self.write, "COMMIT", &self.read].map(execute);
        let mut answer = Value::Null;
        for step in &steps {
            let body = json!({ "baton": answer["baton"], "requests": [step] });
            answer = self.ok("POST /db/@/v2/pipeline", body).await.json;
            assert_eq!(answer["results"][0]["type"], "ok", "{step}: {answer}");
        }
        assert_eq!(
            number(&answer["results"][0]["response"]["result"]),
            self.next()
        );

        let url = format!("ws://{}/db/{}/", self.node.address(), self.database);
        let (socket, _) = connect_async(url).await.expect("connect");
        let mut socket = socket.try_filter(|message| ready(!message.is_ping()));
        let requests = [json!({ "type": "open_stream" })].into_iter().chain(steps);
        let messages = requests.map(|mut request| {
            request["stream_id"] = json!(0);
            json!({ "type": "request", "request_id": 1, "request": request })
        });
        for message in [json!({ "type": "hello", "jwt": self.token })]
            .into_iter()
            .chain(messages)
        {
            socket.send(message.to_string().into()).await.expect("send");
            let came = tokio::time::timeout(wait::SOON, socket.next()).await;
            let came = came.expect("in time").expect("a message").expect("a frame");
            answer = came.to_string().parse().expect("JSON");
            assert!(answer["error"].is_null(), "{message}: {answer}");
        }
        assert_eq!(number(&answer["response"]["result"]), self.next());
    }

    /// Uses the routes without SQL that need only one request.
    pub(super) async fn operations(&self) {
        let uuid = self.result("GET ~/@", Value::Null).await["uuid"].take();
        assert!(
            self.ok("GET ~", Value::Null)
                .await
                .text
                .contains(&uuid.to_string())
        );
        for line in ["PUT ~/@", "PATCH ~/@"] {
            let edited = self.result(line, json!({ "read_replication": { "mode": "auto" } }));
            assert_eq!(edited.await["uuid"], uuid);
        }
        let bookmark = self.bookmark().await;
        for line in [
            "GET ~/@/move",
            "GET ~/@/time_travel/history?limit=1",
            "GET ~/@/time_travel/search?limit=1",
            &format!("GET ~/@/time_travel/compare?from={bookmark}"),
            &format!("GET ~/@/time_travel/bookmark?bookmark={bookmark}"),
            &format!("GET ~/@/time_travel/preview?bookmark={bookmark}"),
            "GET /info",
            "GET /db/@/sync/1/1/129",
        ] {
            self.ok(line, Value::Null).await;
        }
        for line in ["GET /dump", "GET /db/@/dump"] {
            assert!(self.ok(line, Value::Null).await.text.contains(SCHEMA));
        }
        let turn = VERIFYING.lock().await;
        let verified = self.result("POST /tidemark/v1/databases/@/verify", Value::Null);
        assert_eq!(verified.await["intact"], true);
        drop(turn);
        let replicas = self.result("GET /tidemark/v1/databases/@/replicas", Value::Null);
        assert_eq!(replicas.await["uuid"], uuid);
        let sql = json!({ "sql": "SELECT * FROM counts WHERE n = ?" });
        let advice = self.result("POST /tidemark/v1/databases/@/suggest-index", sql);
        assert_eq!(advice.await["plan"], json!(["SCAN counts"]));
        let field = format!("d1StorageAdaptiveGroups(filter: {{databaseId: {uuid}}}) {{ max }}");
        let query = json!({ "query": format!("{{ viewer {{ accounts {{ {field} }} }} }}") });
        let sizes = self.ok("POST /client/v4/graphql", query).await.text;
        assert!(sizes.contains(&uuid.to_string()), "{sizes}");
    }

    async fn bookmark(&self) -> String {
        let named = self
            .result("GET ~/@/time_travel/bookmark", Value::Null)
            .await;
        named["bookmark"].as_str().expect("a bookmark").to_owned()
    }

    /// Imports a table, finds it in an export and in an embedded replica's file, and restores the state before.
    pub(super) async fn transfers(&self) {
        let (before, name) = (self.bookmark().await, self.node.name());
        let file = format!("CREATE TABLE imported(\"{name}\")");
        let etag = format!("{:032x}", u128::from_be_bytes(Md5::digest(&file).into()));
        let offer = self
            .result("POST ~/@/import", json!({ "action": "init", "etag": etag }))
            .await;
        self.follow(Method::PUT, &offer["upload_url"], &file).await;
        let ingest = json!({ "action": "ingest", "etag": etag, "filename": offer["filename"] });
        self.job("POST ~/@/import", ingest).await;
        let exported = self
            .job("POST ~/@/export", json!({ "output_format": "polling" }))
            .await;
        assert!(
            self.follow(Method::GET, &exported["result"]["signed_url"], "")
                .await
                .contains(&file)
        );
        let info = self.ok("GET /db/@/info", Value::Null).await.json;
        let line = format!("GET /export/{}", info["current_generation"]);
        assert!(self.ok(&line, Value::Null).await.text.contains(&file));
        let line = format!("POST ~/@/time_travel/restore?bookmark={before}");
        self.ok(&line, Value::Null).await;
    }

    /// Sends `body`, and polls the job to its end.
    pub(super) async fn job(&self, line: &str, mut body: Value) -> Value {
        wait::soon("the job ends", async || {
            let report = self.result(line, body.clone()).await;
            assert!(report["error"].is_null(), "{report}");
            body["action"] = json!("poll");
            body["current_bookmark"] = report["at_bookmark"].clone();
            (report["status"] == "complete").then_some(report)
        })
        .await
    }

    pub(super) async fn follow(&self, method: Method, link: &Value, body: &str) -> String {
        let path = link
            .as_str()
            .and_then(|link| link.strip_prefix(&self.node.url()));
        let sent = self.api.send(
            method,
            path.expect("a link to this node"),
            &[],
            body.to_owned(),
        );
        let reply = sent.await.expect("the node answers");
        assert_eq!(reply.status, 200, "{link}: {}", reply.text);
        reply.text
    }
}
