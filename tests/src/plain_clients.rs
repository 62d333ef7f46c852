//! Clients without a library. They send each request once and record the outcome.
//!
//! So they see what any program sees that speaks HTTP and never retries. Each writes its own values, and reads the newest
//! state after each write.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::api::Api;
use crate::node::Node;
use crate::wait;

/// The database that the clients write to.
const DATABASE: &str = "clients";
/// A client's longest pause. Long enough that some connections between the nodes are idle, too, when one of them stops.
const REST_MAX_MS: u64 = 300;

/// Running clients, each bound to one node. Dropping this stops them.
#[derive(Debug)]
pub struct PlainClients {
    stop: Arc<AtomicBool>,
    /// Acknowledged writes at each node.
    written: Vec<Arc<AtomicU64>>,
    clients: JoinSet<Vec<Attempt>>,
}

/// One request and its outcome.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// The node that was asked.
    pub node: String,
    /// The value to write. `None` for a read.
    pub value: Option<u64>,
    /// The time when the request was sent.
    pub sent: Instant,
    /// The time when the response arrived.
    pub answered: Instant,
    /// The error text, if the request failed.
    pub failure: Option<String>,
}

impl PlainClients {
    /// Creates the clients' table through any node.
    pub async fn make_table(node: &Node) {
        let api = node.api();
        api.create(DATABASE).await;
        let table = "CREATE TABLE attempt (value INTEGER PRIMARY KEY)";
        api.query(DATABASE, table).ok().await;
    }

    /// Starts `count` clients at each node. They write values from `values` upwards, which nothing else may use.
    pub fn at<'n>(nodes: impl IntoIterator<Item = &'n Node>, count: u64, values: u64) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let mut written = Vec::new();
        let next = Arc::new(AtomicU64::new(values));
        let mut clients = JoinSet::new();
        for node in nodes {
            let acknowledged = Arc::new(AtomicU64::new(0));
            written.push(Arc::clone(&acknowledged));
            for _ in 0..count {
                let client = PlainClient {
                    node: node.name().to_owned(),
                    api: Api::new(&node.url()),
                    next: Arc::clone(&next),
                    written: Arc::clone(&acknowledged),
                    stop: Arc::clone(&stop),
                };
                clients.spawn(client.run());
            }
        }
        Self {
            stop,
            written,
            clients,
        }
    }

    /// Waits until each node has acknowledged `more` writes.
    pub async fn progress(&self, more: u64, deadline: Duration) {
        let counts = || {
            self.written
                .iter()
                .map(|count| count.load(Ordering::Relaxed))
        };
        let before: Vec<_> = counts().collect();
        let what = format!("each node acknowledges {more} writes");
        wait::until(&what, deadline, async || {
            let mut both = counts().zip(&before);
            both.all(|(now, before)| now >= before + more).then_some(())
        })
        .await;
    }

    /// Stops the clients after their current requests, and returns all outcomes.
    pub async fn stop(mut self) -> Vec<Attempt> {
        self.stop.store(true, Ordering::Relaxed);
        let mut attempts = Vec::new();
        while let Some(ended) = self.clients.join_next().await {
            attempts.extend(ended.expect("a client only takes notes"));
        }
        attempts
    }

    /// Panics unless `node` has every value that was acknowledged, and no value that was refused.
    pub async fn check(node: &Node, attempts: &[Attempt]) {
        let all = node.api().query(DATABASE, "SELECT value FROM attempt");
        let rows = all.header("tidemark-read", "linearizable").ok().await;
        let rows = rows.rows().iter().map(|row| row["value"].as_u64());
        let rows: BTreeSet<_> = rows.map(|value| value.expect("a value")).collect();
        for attempt in attempts {
            let Some(value) = attempt.value else { continue };
            let there = rows.contains(&value);
            match &attempt.failure {
                None => assert!(there, "acknowledged and lost: {attempt:?}"),
                Some(failure) if failure.contains("unknown") => {}
                Some(_) => assert!(!there, "refused and there: {attempt:?}"),
            }
        }
    }
}

/// The longest time in which `node` acknowledged no write.
pub fn silence(attempts: &[Attempt], node: &Node) -> Duration {
    let there = attempts
        .iter()
        .filter(|attempt| attempt.node == node.name());
    let written = there.filter(|attempt| attempt.value.is_some());
    let answered = written.filter(|attempt| attempt.failure.is_none());
    let mut moments: Vec<_> = answered.map(|attempt| attempt.answered).collect();
    moments.sort_unstable();
    let gaps = moments.windows(2).map(|pair| pair[1] - pair[0]);
    gaps.max().unwrap_or_default()
}

struct PlainClient {
    node: String,
    api: Api,
    next: Arc<AtomicU64>,
    written: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
}

impl PlainClient {
    async fn run(self) -> Vec<Attempt> {
        let mut attempts = Vec::new();
        while !self.stop.load(Ordering::Relaxed) {
            let value = self.next.fetch_add(1, Ordering::Relaxed);
            let insert = format!("INSERT INTO attempt VALUES ({value})");
            let attempt = self.ask(&insert, Some(value)).await;
            if attempt.failure.is_none() {
                self.written.fetch_add(1, Ordering::Relaxed);
            }
            attempts.push(attempt);
            let newest = "SELECT max(value) FROM attempt";
            attempts.push(self.ask(newest, None).await);
            sleep(Duration::from_millis(fastrand::u64(..REST_MAX_MS))).await;
        }
        attempts
    }

    async fn ask(&self, sql: &str, value: Option<u64>) -> Attempt {
        let sent = Instant::now();
        let reply = self.api.query(DATABASE, sql).send().await;
        let failure = match reply {
            Ok(reply) if reply.json["result"][0]["success"] == true => None,
            Ok(reply) => Some(format!("{}: {}", reply.status, reply.text)),
            Err(error) => Some(format!("unknown: {error:?}")),
        };
        Attempt {
            node: self.node.clone(),
            value,
            sent,
            answered: Instant::now(),
            failure,
        }
    }
}
