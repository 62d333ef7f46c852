//! Live queries over WebSockets.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use futures_util::{SinkExt, StreamExt, TryStreamExt, stream};
use serde_json::json;
use tidemark_protocol::live::{Answer, ServerMessage};
use tidemark_tests::{Cluster, Node};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_tungstenite::connect_async_with_config;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{Message, Utf8Bytes};

use super::{Args, MESSAGE_WAIT, WRITE_PATH, WRITERS, filled, percentiles};
use crate::large::patient_client;
use crate::load::{Request, post};
use crate::median::median;
use crate::rate;
use crate::server::{cpu_seconds, node_program};

/// Different queries share a socket in groups of this size.
const QUERIES_PER_SOCKET: usize = 10;

/// Sockets with live queries. Their messages queue here with the time of their arrival, and are parsed later.
pub(crate) struct Subscribers(mpsc::UnboundedReceiver<(Instant, Utf8Bytes)>);

impl Subscribers {
    /// Watches `sql` once for each key, which is its parameter and the id of the watch. Waits for the first answers.
    pub(crate) async fn open(
        node: &Node,
        sql: &str,
        keys: &[u64],
        per_socket: usize,
    ) -> anyhow::Result<Self> {
        let url = format!("ws://{}/tidemark/v1/databases/bench/live", node.address());
        let config = WebSocketConfig::default().read_buffer_size(4096);
        let (arrived, messages) = mpsc::unbounded_channel();
        let open = async |keys: &[u64]| {
            let (mut socket, _) = connect_async_with_config(&url, Some(config), true).await?;
            socket
                .feed(r#"{"type":"hello","values":"exact"}"#.into())
                .await?;
            for key in keys {
                let watch = json!({ "type": "watch", "id": key, "sql": sql, "params": [key] });
                socket.feed(watch.to_string().into()).await?;
            }
            socket.flush().await?;
            let arrived = arrived.clone();
            tokio::spawn(async move {
                while let Some(Ok(message)) = socket.next().await {
                    if let Message::Text(text) = message
                        && arrived.send((Instant::now(), text)).is_err()
                    {
                        break;
                    }
                }
            });
            anyhow::Ok(())
        };
        stream::iter(keys.chunks(per_socket))
            .map(&open)
            .buffer_unordered(64)
            .try_collect::<()>()
            .await?;
        let mut subscribers = Self(messages);
        subscribers.take(keys.len() as u64).await?;
        Ok(subscribers)
    }

    /// Returns the next answers, and when they came. It skips heartbeats.
    async fn next(&mut self) -> anyhow::Result<(Instant, Vec<Answer>)> {
        let next = async {
            loop {
                let (at, text) = self.0.recv().await.context("the sockets have closed")?;
                let ServerMessage::State { answers, .. } = serde_json::from_str(&text)? else {
                    bail!("{text}");
                };
                anyhow::ensure!(answers.iter().all(|it| it.rows.is_some()), "{text}");
                if !answers.is_empty() {
                    return Ok((at, answers));
                }
            }
        };
        timeout(MESSAGE_WAIT, next)
            .await
            .context("answers are missing")?
    }

    /// Waits for `count` answers. Returns the arrival time of the last.
    pub(crate) async fn take(&mut self, mut count: u64) -> anyhow::Result<Instant> {
        loop {
            let (at, answers) = self.next().await?;
            count = count.saturating_sub(answers.len() as u64);
            if count == 0 {
                return Ok(at);
            }
        }
    }
}

pub(super) async fn of_one_query(node: &Node, count: u64) -> anyhow::Result<Subscribers> {
    let keys = vec![1; usize::try_from(count)?];
    Subscribers::open(node, "SELECT value FROM item WHERE id = ?", &keys, 1).await
}

async fn runs(node: &Node) -> anyhow::Result<f64> {
    let runs = node.api().metric("tidemark_queries_runs_total").await?;
    runs.context("the node does not count runs")
}

pub(super) async fn fan_out(args: &Args) -> anyhow::Result<String> {
    let cluster = filled(&node_program()?, 100).await?;
    let node = &cluster.primary;
    let database = patient_client(node)?.database("bench");
    let mut subscribers = of_one_query(node, args.subscribers).await?;
    let (before, mut rounds) = (runs(node).await?, Vec::new());
    for _ in 0..args.rounds {
        let sent = Instant::now();
        database
            .exec("UPDATE item SET value = value + 1 WHERE id = 1")
            .await?;
        let told = subscribers.take(args.subscribers).await?;
        rounds.push([(told - sent).as_secs_f64() * 1e3]);
    }
    let runs = (runs(node).await? - before) / f64::from(args.rounds);
    Ok(format!(
        "{runs:.1} runs a write; {:.0} ms from the write's request",
        median(&rounds, 0)
    ))
}

/// The time when the index on channels was created.
#[derive(Clone, Copy)]
pub(super) enum Index {
    /// The index was created after the rows, so its pages are full and most inserts split one.
    New,
    /// The index existed before the rows, so most of its pages have room.
    Grown,
}

/// Starts a node with messages in as many channels as there are joins, by a tenth as many users.
async fn chat(args: &Args, index: Index) -> anyhow::Result<Cluster> {
    let cluster = Cluster::start(&node_program()?, &[]).await;
    let client = patient_client(&cluster.primary)?;
    client.create_database("bench").await?;
    let (rows, users, channels) = (args.rows, args.rows / 10, args.joins);
    let numbers = format!(
        "WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i + 1 < {rows})"
    );
    let create = "CREATE INDEX by_channel ON messages (channel);";
    let (before_rows, after_rows) = match index {
        Index::New => ("", create),
        Index::Grown => (create, ""),
    };
    let sql = format!(
        "CREATE TABLE users (id INTEGER PRIMARY KEY, name TEXT);
         CREATE TABLE messages (id INTEGER PRIMARY KEY, channel INTEGER, user INTEGER, sent_us INTEGER, text TEXT);
         {before_rows}
         {numbers} INSERT INTO users SELECT i, hex(randomblob(20)) FROM n LIMIT {users};
         {numbers} INSERT INTO messages
             SELECT i, abs(random() % {channels}), abs(random() % {users}), 0, hex(randomblob(40)) FROM n;
         {after_rows}"
    );
    client.database("bench").exec(sql).await?;
    Ok(cluster)
}

/// Makes writes of one row: 50 % inserts, 45 % updates and 5 % deletes. An insert stores when it was sent.
fn chatter(args: &Args, begun: Instant) -> Request {
    let (rows, users, channels) = (args.rows, args.rows / 10, args.joins);
    Arc::new(move |_| {
        let [message, user, channel] = [rows, users, channels].map(|count| fastrand::u64(..count));
        let sent_us = u64::try_from(begun.elapsed().as_micros()).unwrap();
        let (sql, params) = match fastrand::u8(..20) {
            0..10 => (
                "INSERT INTO messages VALUES (NULL, ?, ?, ?, hex(randomblob(40)))",
                vec![channel, user, sent_us],
            ),
            10..14 => (
                "UPDATE messages SET text = hex(randomblob(40)) WHERE id = ?",
                vec![message],
            ),
            14..19 => (
                "UPDATE users SET name = hex(randomblob(20)) WHERE id = ?",
                vec![user],
            ),
            _ => ("DELETE FROM messages WHERE id = ?", vec![message]),
        };
        post(
            WRITE_PATH,
            "",
            &json!({ "sql": sql, "params": params }).to_string(),
        )
    })
}

/// Measures live point queries: the extra CPU time over a node with the same writes and no subscribers.
pub(super) async fn points(args: &Args) -> anyhow::Result<String> {
    let clusters = [chat(args, Index::New).await?, chat(args, Index::New).await?];
    let node = &clusters[0].primary;
    let keys =
        Vec::from_iter((0..args.subscribers).map(|at| at * (args.rows / args.subscribers).max(1)));
    let sql = "SELECT * FROM messages WHERE id = ?";
    let mut subscribers = Subscribers::open(node, sql, &keys, QUERIES_PER_SOCKET).await?;
    let (before, writes) = (runs(node).await?, chatter(args, Instant::now()));
    let cpu = || {
        clusters
            .each_ref()
            .map(|it| cpu_seconds(it.primary.pid()).unwrap())
    };
    let (start, mut written) = (cpu(), 0.0);
    for _ in 0..args.rounds {
        for cluster in &clusters {
            let round = rate::run(
                cluster.primary.address(),
                WRITERS,
                1000,
                args.round(),
                writes.clone(),
            );
            written += round.await?.requests as f64 / 2.0;
        }
    }
    let end = cpu();
    subscribers.take(1).await?;
    let [watched, alone] = [0, 1].map(|at| (end[at] - start[at]) / (written / 1000.0) * 100.0);
    let runs = (runs(node).await? - before) / written;
    Ok(format!(
        "{:.1} % of a core, beyond {alone:.1} % for the writes; {runs:.1} runs a write",
        watched - alone
    ))
}

/// Times each new message from its request until it is in the answer of its channel.
pub(super) async fn joins(args: &Args, index: Index) -> anyhow::Result<String> {
    let cluster = chat(args, index).await?;
    let node = &cluster.primary;
    let sql = "SELECT sent_us, m.id, name, text FROM messages m JOIN users u ON u.id = user \
               WHERE channel = ? ORDER BY m.id DESC LIMIT 20";
    let mut subscribers = Subscribers::open(
        node,
        sql,
        &Vec::from_iter(0..args.joins),
        QUERIES_PER_SOCKET,
    )
    .await?;
    let (before, begun) = (runs(node).await?, Instant::now());
    let round = rate::run(
        node.address(),
        WRITERS,
        100,
        args.round() * args.rounds,
        chatter(args, begun),
    )
    .await?;
    let count = patient_client(node)?
        .database("bench")
        .prepare("SELECT count(*) FROM messages WHERE sent_us > 0");
    let inserted: usize = count.first().await?.context("a count")?;
    let mut times = HashMap::new();
    while times.len() < inserted {
        let (at, answers) = subscribers.next().await?;
        for row in answers.into_iter().flat_map(|it| it.rows).flatten() {
            if let Some(sent_us @ 1..) = row[0].as_u64() {
                times
                    .entry(row[1].as_u64())
                    .or_insert(at - (begun + Duration::from_micros(sent_us)));
            }
        }
    }
    let runs = (runs(node).await? - before) / round.requests as f64;
    Ok(format!(
        "{} from the write's request; {runs:.0} runs a write",
        percentiles(times.into_values().collect())?
    ))
}
