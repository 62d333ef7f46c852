//! Compares D1's API with libSQL's on one node: point reads over HTTP and WebSocket, and interactive transactions.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tidemark_tests::Cluster;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::http::figures_of;
use crate::load::{self, Client, Request, Round, post};
use crate::median::median;
use crate::server::{cpu_seconds, node_program};

const ROWS: u64 = 50_000;
const READ: &str = "SELECT id, value FROM item WHERE id = ?";

/// The workloads. Each gets one result row per connection count.
const LINES: [&str; 5] = [
    "point read, D1's /query",
    "point read, libSQL's /v2/pipeline",
    "point read, libSQL's WebSocket",
    "transaction: BEGIN and read; update; COMMIT",
    "transaction: BEGIN; read; update; COMMIT",
];

pub(crate) async fn run(
    duration: Duration,
    rounds: usize,
    connections: &[u64],
) -> anyhow::Result<()> {
    let cluster = Cluster::start(&node_program()?, &[]).await;
    let client = Cluster::client(&cluster.primary);
    let most = connections.iter().copied().max().unwrap_or(0);
    for name in (0..most).map(own).chain(["bench".to_owned()]) {
        client.create_database(&name).await?;
        let rows = if name == "bench" { ROWS } else { 100 };
        let sql = format!(
            "CREATE TABLE item(id INTEGER PRIMARY KEY, value INTEGER NOT NULL);
             WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < {rows})
             INSERT INTO item SELECT i, i * 7 FROM n;"
        );
        client.database(name).exec(sql).await?;
    }
    let (address, pid) = (cluster.primary.address(), cluster.primary.pid());
    let by_query: Request = Arc::new(|number| {
        let body = format!(r#"{{"sql":"{READ}","params":[{}]}}"#, row(number));
        let path = "/client/v4/accounts/bench/d1/database/bench/query";
        post(path, "", &body)
    });
    let by_pipeline: Request = Arc::new(|number| {
        let read = statement(READ, row(number));
        let body =
            format!(r#"{{"requests":[{{"type":"execute","stmt":{read}}},{{"type":"close"}}]}}"#);
        post("/db/bench/v2/pipeline", "", &body)
    });
    println!(
        "| what | connections | requests/s | p50 us | p99 us | server CPU us/request | CPU beside the first |"
    );
    println!("| --- | --- | --- | --- | --- | --- | --- |");
    for &connections in connections {
        let mut figures: [Vec<[f64; 4]>; LINES.len()] = Default::default();
        for _ in 0..rounds {
            // Interleave the rounds, so that background noise affects all workloads equally.
            for (line, figures) in figures.iter_mut().enumerate() {
                let before = cpu_seconds(pid)?;
                let round: Round = match line {
                    0 => load::run(address, connections, duration, by_query.clone()).await?,
                    1 => load::run(address, connections, duration, by_pipeline.clone()).await?,
                    2 => {
                        let mut readers = Vec::new();
                        for _ in 0..connections {
                            readers.push(Reader(Socket::open(address, "bench").await?));
                        }
                        load::repeat(readers.into_iter(), duration).await?
                    }
                    _ => {
                        let mut writers = Vec::new();
                        for number in 0..connections {
                            let socket = Socket::open(address, &own(number)).await?;
                            writers.push(Writer {
                                socket,
                                begins_alone: line == 4,
                            });
                        }
                        load::repeat(writers.into_iter(), duration).await?
                    }
                };
                figures.push(figures_of(&round, cpu_seconds(pid)? - before));
            }
        }
        for (name, rounds) in LINES.iter().zip(&figures) {
            let [rate, p50, p99, cpu] = [0, 1, 2, 3].map(|figure| median(rounds, figure));
            let beside = cpu / median(&figures[0], 3);
            println!(
                "| {name} | {connections} | {rate:.0} | {p50:.0} | {p99:.0} | {cpu:.1} | {beside:.2} |"
            );
        }
    }
    Ok(())
}

/// The name of a writer's own database.
fn own(number: u64) -> String {
    format!("own{number}")
}

fn row(number: u64) -> u64 {
    1 + number.wrapping_mul(0x9E37_79B9_7F4A_7C15) % ROWS
}

/// Formats a Hrana statement by hand to save CPU: the load generator shares its cores with the node.
fn statement(sql: &str, argument: u64) -> String {
    format!(
        r#"{{"sql":"{sql}","args":[{{"type":"integer","value":"{argument}"}}],"want_rows":true}}"#
    )
}

/// A WebSocket with one stream of Hrana 3.
struct Socket {
    stream: BufReader<TcpStream>,
    buffer: Vec<u8>,
}

impl Socket {
    async fn open(address: SocketAddr, database: &str) -> anyhow::Result<Self> {
        let mut stream = BufReader::new(TcpStream::connect(address).await?);
        stream.get_ref().set_nodelay(true)?;
        let hello = format!(
            "GET /db/{database}/ HTTP/1.1\r\nhost: localhost\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
             sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
             sec-websocket-protocol: hrana3\r\n\r\n"
        );
        stream.write_all(hello.as_bytes()).await?;
        let mut answer = Vec::new();
        while !answer.ends_with(b"\r\n\r\n") {
            answer.push(stream.read_u8().await?);
        }
        let answer = String::from_utf8_lossy(&answer);
        anyhow::ensure!(answer.starts_with("HTTP/1.1 101"), "{answer}");
        let mut socket = Self {
            stream,
            buffer: Vec::new(),
        };
        socket.send(r#"{"type":"hello","jwt":null}"#).await?;
        socket.receive().await?;
        socket
            .ask(r#"{"type":"open_stream","stream_id":0}"#)
            .await?;
        Ok(socket)
    }

    async fn execute(&mut self, statement: &str) -> anyhow::Result<()> {
        let request = format!(r#"{{"type":"execute","stream_id":0,"stmt":{statement}}}"#);
        self.ask(&request).await
    }

    async fn ask(&mut self, request: &str) -> anyhow::Result<()> {
        let request = format!(r#"{{"type":"request","request_id":0,"request":{request}}}"#);
        self.send(&request).await?;
        self.receive().await
    }

    /// One frame of text, masked with zeros.
    async fn send(&mut self, text: &str) -> anyhow::Result<()> {
        let length = u16::try_from(text.len())?;
        self.buffer.clear();
        self.buffer.extend([0x81, 0x80 | 126]);
        self.buffer.extend(length.to_be_bytes());
        self.buffer.extend([0; 4]);
        self.buffer.extend(text.as_bytes());
        Ok(self.stream.write_all(&self.buffer).await?)
    }

    /// Reads the next frame, and fails if it reports an error.
    async fn receive(&mut self) -> anyhow::Result<()> {
        let mut head = [0; 2];
        self.stream.read_exact(&mut head).await?;
        let length = match head[1] {
            126 => self.stream.read_u16().await?.into(),
            127 => usize::try_from(self.stream.read_u64().await?)?,
            short => short.into(),
        };
        self.buffer.resize(length, 0);
        self.stream.read_exact(&mut self.buffer).await?;
        let text = std::str::from_utf8(&self.buffer).context("no text")?;
        // Every error has a message, also that of one step of a batch.
        anyhow::ensure!(!text.contains("message"), "{text}");
        Ok(())
    }
}

/// Reads a row each time.
struct Reader(Socket);

impl Client for Reader {
    async fn once(&mut self, number: u64) -> anyhow::Result<()> {
        self.0.execute(&statement(READ, row(number))).await
    }
}

/// Reads a row, changes it, and commits: each step waits for the answer of the one before.
struct Writer {
    socket: Socket,
    /// BEGIN is a step of its own. `@libsql/client` sends it in one batch with the first statement.
    begins_alone: bool,
}

impl Client for Writer {
    async fn once(&mut self, number: u64) -> anyhow::Result<()> {
        let socket = &mut self.socket;
        let id = 1 + number % 100;
        let (begin, read) = (r#"{"sql":"BEGIN IMMEDIATE"}"#, statement(READ, id));
        if self.begins_alone {
            socket.execute(begin).await?;
            socket.execute(&read).await?;
        } else {
            let begun = r#"{"type":"ok","step":0}"#;
            let steps = format!(r#"[{{"stmt":{begin}}},{{"condition":{begun},"stmt":{read}}}]"#);
            let batch = format!(r#"{{"type":"batch","stream_id":0,"batch":{{"steps":{steps}}}}}"#);
            socket.ask(&batch).await?;
        }
        let update = "UPDATE item SET value = value + 1 WHERE id = ?";
        socket.execute(&statement(update, id)).await?;
        socket.execute(r#"{"sql":"COMMIT"}"#).await
    }
}
