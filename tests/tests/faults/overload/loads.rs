//! The loads of the overload test, and the record of their answers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use futures_util::{SinkExt, StreamExt, stream};
use md5::{Digest, Md5};
use reqwest::Method;
use serde_json::{Value, json};
use tidemark_tests::{Api, Node, Reply};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::sleep;
use tokio_tungstenite::connect_async;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

pub(super) const NOISY: [&str; 3] = ["noisy-0", "noisy-1", "noisy-2"];
pub(super) const QUIET: &str = "quiet";
/// Each write that is checked adds its number to `marks`.
pub(super) const TABLES: &str = "CREATE TABLE marks (n INTEGER PRIMARY KEY); CREATE TABLE bulk (v)";
/// A long deadline, because the test does not check latency.
const DEADLINE: (&str, &str) = ("tidemark-deadline", "120s");
/// How long a client keeps a connection open without reading.
const IDLE: Duration = Duration::from_secs(3);

pub(super) struct Noise {
    nodes: Vec<(Api, SocketAddr)>,
    numbers: AtomicU64,
    record: Mutex<Record>,
}

#[derive(Default)]
struct Record {
    /// The number of answers by load and outcome.
    counts: BTreeMap<(&'static str, &'static str), usize>,
    /// One sample of a disallowed response, for each load and message prefix.
    wrong: BTreeMap<(&'static str, String), String>,
    acknowledged: BTreeMap<String, BTreeSet<u64>>,
    /// The dumps whose connection broke after the status 200.
    broken_dumps: usize,
}

/// One load on one database at one node.
struct Load<'n> {
    noise: &'n Noise,
    name: &'static str,
    api: &'n Api,
    address: SocketAddr,
    database: &'static str,
}

fn numbers(count: u32) -> String {
    format!("WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < {count})")
}

impl Noise {
    pub(super) fn new<'n>(nodes: impl Iterator<Item = &'n Node>) -> Self {
        Self {
            nodes: nodes
                .map(|node| (node.api().undescribed(), node.address()))
                .collect(),
            numbers: AtomicU64::new(1),
            record: Mutex::default(),
        }
    }

    fn load(&self, name: &'static str, node: usize, database: &'static str) -> Load<'_> {
        let (noise, (api, address)) = (self, &self.nodes[node]);
        Load {
            noise,
            name,
            api,
            address: *address,
            database,
        }
    }

    fn record(&self) -> std::sync::MutexGuard<'_, Record> {
        self.record.lock().expect("no client panics")
    }

    /// Reads and writes a little at every node.
    pub(super) async fn be_quiet(&self) {
        for node in 0..self.nodes.len() {
            let read = self.load("quiet read", node, QUIET);
            let sql = "SELECT max(n), hex(zeroblob(20000)) FROM marks";
            let query = read.api.query(QUIET, sql).bookmark("first-unconstrained");
            read.note(query.header(DEADLINE.0, DEADLINE.1).send().await);
            let long_text = json!({ "sql": "SELECT length(?)", "params": ["x".repeat(40_000)] });
            self.load("quiet write", node, QUIET).write(long_text).await;
        }
    }

    pub(super) async fn any_load(&self, random: &mut Rng) {
        let (node, database) = (
            random.usize(..self.nodes.len()),
            NOISY[random.usize(..NOISY.len())],
        );
        let load = |name| self.load(name, node, database);
        let sql = |sql: String| json!({ "sql": sql });
        match random.u8(..18) {
            0 => {
                let text = "x".repeat(random.usize(1 << 20..25 << 20));
                let insert = json!({ "sql": "INSERT INTO bulk VALUES (?)", "params": [text] });
                load("large bodies").writes(6, insert).await;
            }
            1 => {
                let rows = numbers(random.u32(1..40));
                let insert = format!("{rows} INSERT INTO bulk SELECT randomblob(1000000) FROM n");
                load("large writes").writes(3, sql(insert)).await;
            }
            2 => {
                let insert = "INSERT INTO bulk VALUES (randomblob(100))".to_owned();
                load("write flood").writes(150, sql(insert)).await;
            }
            3 => {
                load("deletion")
                    .write(sql("DELETE FROM bulk".to_owned()))
                    .await
            }
            4 => {
                let marks = vec!["?"; 20_000].join(",");
                let statement =
                    json!({ "sql": format!("SELECT 0 IN ({marks})"), "params": vec![1; 20_000] });
                load("many parameters")
                    .reads(4, json!({ "batch": vec![statement; 50] }))
                    .await;
            }
            5 => {
                let rows = numbers(random.u32(1..30));
                let select = format!("{rows} SELECT hex(zeroblob(500000)) FROM n");
                load("large answers").reads(6, sql(select)).await;
            }
            6 => {
                load("unread answers")
                    .leave_unread(random.u32(100_000..5_000_000))
                    .await
            }
            7 => {
                let rows = numbers(random.u32(100..3000));
                let sort = "SELECT randomblob(10000) AS b FROM n ORDER BY b LIMIT -1 OFFSET 1";
                load("sorts")
                    .reads(12, sql(format!("{rows} SELECT count(*) FROM ({sort})")))
                    .await;
            }
            8 => {
                let report = format!("{} SELECT count(*) FROM n", numbers(200_000));
                load("reports").reads(30, sql(report)).await;
            }
            9 => {
                let values =
                    "SELECT length(max(zeroblob(30000000) || '', zeroblob(30000000) || ''))";
                load("large values").reads(6, sql(values.to_owned())).await;
            }
            10 => {
                let (load, bytes) = (load("large messages"), random.usize(1 << 20..20 << 20));
                join_all((0..6).map(|_| load.send_message(bytes))).await;
            }
            11 => load("live queries").watch().await,
            12 => load("dump").dump().await,
            13 => load("import").import(random.usize(1..1500)).await,
            14 => load("snapshot").snapshot().await,
            15 => load("held lock").hold_lock().await,
            16 => load("branch").branch().await,
            _ => load("new tenants").add_tenants(random.bool()).await,
        }
    }

    /// Returns the number of answers by load and outcome since the last call.
    pub(super) fn take_counts(&self) -> BTreeMap<(&'static str, &'static str), usize> {
        std::mem::take(&mut self.record().counts)
    }

    pub(super) fn wrong_answers(&self) -> Vec<String> {
        let line = |((load, _), text): (&(&str, String), _)| format!("{load}: {text}");
        self.record().wrong.iter().map(line).collect()
    }

    pub(super) fn broken_dumps(&self) -> usize {
        self.record().broken_dumps
    }

    pub(super) fn acknowledged(&self, database: &str) -> BTreeSet<u64> {
        self.record()
            .acknowledged
            .get(database)
            .cloned()
            .unwrap_or_default()
    }
}

impl Load<'_> {
    /// Records an answer, and returns whether it is a success.
    fn note(&self, reply: reqwest::Result<Reply>) -> bool {
        match reply {
            Ok(reply) => self.note_text(reply.status, &reply.text),
            Err(error) => self.note_text(0, &format!("{error:?}")),
        }
    }

    fn note_text(&self, status: u16, text: &str) -> bool {
        let mut record = self.noise.record();
        let is_of_disk = ["disk is full", "disks are nearly full"]
            .iter()
            .any(|it| text.contains(it));
        let outcome = match status {
            200 => "served",
            400 | 429 | 503 if is_of_disk && self.name != "quiet read" => "disk full",
            429 if self.database != QUIET => "refused",
            _ => {
                let text = format!("{status} {}", String::from_iter(text.chars().take(400)));
                let beginning = text.chars().filter(|it| it.is_alphabetic()).take(70);
                if record
                    .wrong
                    .insert((self.name, beginning.collect()), text.clone())
                    .is_none()
                {
                    // Print immediately, so that a long run shows the failure before it ends.
                    eprintln!("{}: {text}", self.name);
                }
                "wrong"
            }
        };
        *record.counts.entry((self.name, outcome)).or_default() += 1;
        status == 200
    }

    async fn send(&self, method: Method, path: &str, body: String) -> bool {
        self.note(self.api.send(method, path, &[DEADLINE], body).await)
    }

    async fn query(&self, database: &str, body: String) -> bool {
        self.send(Method::POST, &Api::path(&format!("{database}/raw")), body)
            .await
    }

    async fn write(&self, statement: Value) {
        let number = self.noise.numbers.fetch_add(1, Relaxed);
        let mark = json!({ "sql": format!("INSERT INTO marks VALUES ({number})") });
        if self
            .query(
                self.database,
                json!({ "batch": [mark, statement] }).to_string(),
            )
            .await
        {
            let mut record = self.noise.record();
            record
                .acknowledged
                .entry(self.database.to_owned())
                .or_default()
                .insert(number);
        }
    }

    async fn writes(&self, count: usize, statement: Value) {
        join_all((0..count).map(|_| self.write(statement.clone()))).await;
    }

    /// Sends reads that the receiving node serves locally.
    async fn reads(&self, count: usize, body: Value) {
        let (path, body) = (
            Api::path(&format!("{}/raw", self.database)),
            body.to_string(),
        );
        let headers = [DEADLINE, ("x-d1-bookmark", "first-unconstrained")];
        let read = async |_| {
            self.note(
                self.api
                    .send(Method::POST, &path, &headers, body.clone())
                    .await,
            )
        };
        join_all((0..count).map(read)).await;
    }

    async fn leave_unread(&self, bytes: u32) {
        let body = json!({ "sql": format!("SELECT hex(zeroblob({}))", bytes / 2) }).to_string();
        let request = format!(
            "POST {} HTTP/1.1\r\nhost: {}\r\ncontent-length: {}\r\n\r\n{body}",
            Api::path(&format!("{}/raw", self.database)),
            self.address,
            body.len()
        );
        let mut connections = Vec::new();
        for _ in 0..60 {
            let mut connection = TcpStream::connect(self.address)
                .await
                .expect("the node lives");
            connection
                .write_all(request.as_bytes())
                .await
                .expect("the node lives");
            connections.push(connection);
        }
        sleep(IDLE).await;
    }

    async fn send_message(&self, bytes: usize) {
        let request =
            |id: u32, request| json!({ "type": "request", "request_id": id, "request": request });
        let stmt = json!({ "sql": "SELECT length(?)", "args": [{ "type": "text", "value": "x".repeat(bytes) }] });
        let messages = [
            json!({ "type": "hello" }),
            request(1, json!({ "type": "open_stream", "stream_id": 1 })),
            request(
                2,
                json!({ "type": "execute", "stream_id": 1, "stmt": stmt }),
            ),
        ];
        let exchange = async {
            let url = format!("ws://{}/db/{}/", self.address, self.database);
            let mut upgrade = url.into_client_request()?;
            upgrade
                .headers_mut()
                .insert(DEADLINE.0, DEADLINE.1.parse()?);
            let (mut socket, _) = connect_async(upgrade).await?;
            for message in messages {
                socket.send(Message::text(message.to_string())).await?;
            }
            loop {
                let answer = socket
                    .next()
                    .await
                    .ok_or_else(|| anyhow::anyhow!("the socket is closed"))??;
                if answer.to_text()?.contains(r#""request_id":2"#) {
                    return anyhow::Ok(answer.to_string());
                }
            }
        };
        let answer = exchange.await.unwrap_or_else(|error| error.to_string());
        let status = match &answer {
            served if served.contains("response_ok") => 200,
            refused
                if refused.contains("OVERLOADED")
                    || refused.contains("SQLITE_BUSY")
                    || refused.contains("429") =>
            {
                429
            }
            _ => 0,
        };
        self.note_text(status, &answer);
    }

    /// Subscribes to more than the node has room for.
    async fn watch(&self) {
        let http = reqwest::Client::new();
        let mut streams = Vec::new();
        for _ in 0..80 {
            let number = self.noise.numbers.fetch_add(1, Relaxed);
            let url = format!(
                "http://{}/tidemark/v1/databases/{}/live?sql=SELECT+{number},hex(zeroblob(450000))",
                self.address, self.database
            );
            match http.get(url).header(DEADLINE.0, DEADLINE.1).send().await {
                Ok(stream) if stream.status().is_success() => {
                    self.note_text(200, "");
                    streams.push(stream);
                }
                Ok(refusal) => drop(self.note_text(
                    refusal.status().as_u16(),
                    &refusal.text().await.unwrap_or_default(),
                )),
                Err(error) => drop(self.note(Err(error))),
            }
        }
        sleep(IDLE).await;
    }

    async fn dump(&self) {
        let url = format!("http://{}/db/{}/dump", self.address, self.database);
        let request = reqwest::Client::new()
            .get(url)
            .header(DEADLINE.0, DEADLINE.1);
        let mut answer = match request.send().await {
            Ok(answer) => answer,
            Err(error) => {
                self.note(Err(error));
                return;
            }
        };
        let mut end = Vec::new();
        let is_broken = loop {
            match answer.chunk().await {
                Ok(Some(piece)) => end.extend_from_slice(&piece),
                last => break last.is_err(),
            }
            end.drain(..end.len().saturating_sub(1000));
        };
        self.noise.record().broken_dumps += usize::from(is_broken);
        let end = String::from_utf8_lossy(&end);
        // A dump that fails after its first bytes gives the reason in its last line, and in the node's log. A client that reads
        // slowly may lose that line with the connection. The test checks in the logs that each such dump was refused for overload.
        match (answer.status().as_u16(), end.split_once("\nROLLBACK; -- ")) {
            (200, Some((_, reason))) => self.note_text(429, reason),
            (200, None) if is_broken => false,
            (200, None) if !end.ends_with("COMMIT;\n") => self.note_text(0, &end),
            (status, _) => self.note_text(status, &end),
        };
    }

    /// Begins an import, and does not wait for its end.
    async fn import(&self, rows: usize) {
        let row = format!("INSERT INTO bulk VALUES ('{}');\n", "x".repeat(20_000));
        let file = format!(
            "-- {}\n{}",
            self.noise.numbers.fetch_add(1, Relaxed),
            row.repeat(rows)
        );
        let etag = format!("{:032x}", u128::from_be_bytes(Md5::digest(&file).into()));
        let path = Api::path(&format!("{}/import", self.database));
        let init = json!({ "action": "init", "etag": etag }).to_string();
        let invited = self.api.send(Method::POST, &path, &[DEADLINE], init).await;
        let invitation = invited
            .as_ref()
            .map_or(Value::Null, |it| it.json["result"].clone());
        if !self.note(invited) {
            return;
        }
        let link = invitation["upload_url"].as_str().expect("a link");
        let upload = &link[link.find("/tidemark/").expect("a path")..];
        if self.send(Method::PUT, upload, file).await {
            let ingest =
                json!({ "action": "ingest", "etag": etag, "filename": invitation["filename"] });
            self.send(Method::POST, &path, ingest.to_string()).await;
        }
    }

    /// Reads the beginning of a stream of changes.
    async fn snapshot(&self) {
        let path = format!(
            "/tidemark/v1/databases/{}/changes?since=snapshot",
            self.database
        );
        self.send(Method::GET, &path, String::new()).await;
    }

    /// Lets writes queue behind a transaction whose client has gone.
    async fn hold_lock(&self) {
        let begin =
            json!({ "requests": [{ "type": "execute", "stmt": { "sql": "BEGIN IMMEDIATE" } }] });
        let path = format!("/db/{}/v3/pipeline", self.database);
        self.send(Method::POST, &path, begin.to_string()).await;
        self.writes(100, json!({ "sql": "SELECT 1" })).await;
    }

    async fn branch(&self) {
        let name = format!("branch-{}", self.noise.numbers.fetch_add(1, Relaxed));
        let path = Api::path(&format!("{}/branch", self.database));
        if self
            .send(Method::POST, &path, json!({ "name": name }).to_string())
            .await
        {
            self.send(Method::DELETE, &Api::path(&name), String::new())
                .await;
        }
    }

    async fn add_tenants(&self, are_kept: bool) {
        let tenant = async |_| {
            let name = format!("tenant-{}", self.noise.numbers.fetch_add(1, Relaxed));
            if self
                .send(
                    Method::POST,
                    &Api::path(""),
                    json!({ "name": name }).to_string(),
                )
                .await
            {
                let table = json!({ "sql": "CREATE TABLE t AS SELECT randomblob(20000)" });
                self.query(&name, table.to_string()).await;
                if !are_kept {
                    self.send(Method::DELETE, &Api::path(&name), String::new())
                        .await;
                }
            }
        };
        stream::iter(0..40).for_each_concurrent(8, tenant).await;
    }
}
