//! The stream of changes. A consumer only counts its rows, so that it costs little beside the node on the same cores.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures_util::{StreamExt, TryStreamExt, stream};
use tidemark_tests::{Cluster, Node};
use tokio::sync::watch;
use tokio::time::timeout;

use super::{Args, CONNECTIONS, MESSAGE_WAIT, WRITE_PATH, WRITERS, filled, percentiles};
use crate::large::{self, Large, patient_client};
use crate::load::{self, Request, post};
use crate::median::median;
use crate::rate;
use crate::server::{node_program, resident_mib};

/// Transactions that a consumer has missed when it resumes.
const MISSED: u64 = 100;
/// Consumers that read nothing.
const STALLED: u32 = 100;
/// The socket buffers of stalled consumers fill within this time.
const FILL_TIME: Duration = Duration::from_secs(2);
/// How long stalled consumers are measured. A node disconnects them after 30 s.
const STALL_TIME: Duration = Duration::from_secs(20);
/// The pause between two writes whose events are timed.
const PAUSE: Duration = Duration::from_millis(2);

/// Tracks the number of changes received from a stream, and the arrival time of the last.
pub(super) struct Consumer(watch::Receiver<(u64, Instant)>);

impl Consumer {
    async fn open(
        http: &reqwest::Client,
        node: &Node,
        database: &str,
        since: &str,
    ) -> anyhow::Result<Self> {
        let mut response = request(http, node, database, since).await?;
        let (counted, count) = watch::channel((0, Instant::now()));
        tokio::spawn(async move {
            let mut unread = String::new();
            while let Ok(Some(chunk)) = response.chunk().await {
                // All values are ASCII.
                let chunk = str::from_utf8(&chunk).unwrap();
                let (lines, rest) = chunk.rsplit_once('\n').unwrap_or(("", chunk));
                if rest.len() < chunk.len() {
                    unread.push_str(lines);
                    let changes = unread.matches(r#"{"op":"#).count() as u64;
                    unread.clear();
                    if changes > 0 {
                        counted.send_modify(|it| *it = (it.0 + changes, Instant::now()));
                    }
                }
                unread.push_str(rest);
                if counted.is_closed() {
                    break;
                }
            }
        });
        Ok(Self(count))
    }

    /// Waits for exactly `changes` changes. Returns the arrival time of the last.
    async fn reaches(&mut self, changes: u64) -> anyhow::Result<Instant> {
        let reached = timeout(MESSAGE_WAIT, self.0.wait_for(|it| it.0 >= changes)).await;
        let (count, at) = *reached
            .context("changes are missing")?
            .context("the stream ended")?;
        anyhow::ensure!(count == changes, "{count} changes came, expected {changes}");
        Ok(at)
    }
}

async fn request(
    http: &reqwest::Client,
    node: &Node,
    database: &str,
    since: &str,
) -> anyhow::Result<reqwest::Response> {
    let url = format!(
        "{}/tidemark/v1/databases/{database}/changes?since={since}",
        node.url()
    );
    let response = http
        .get(url)
        .header("accept", "application/x-ndjson")
        .send()
        .await?;
    anyhow::ensure!(response.status().is_success(), "{}", response.text().await?);
    Ok(response)
}

pub(super) async fn consumers(node: &Node, count: u64) -> anyhow::Result<Vec<Consumer>> {
    let http = reqwest::Client::new();
    let opened = stream::iter(0..count).map(|_| Consumer::open(&http, node, "bench", "now"));
    opened.buffer_unordered(64).try_collect().await
}

fn random_updates(rows: u64) -> Request {
    Arc::new(move |_| {
        let row = fastrand::u64(1..=rows);
        let body = format!(
            r#"{{"sql":"UPDATE item SET value = value + 1 WHERE id = ?","params":[{row}]}}"#
        );
        post(WRITE_PATH, "", &body)
    })
}

/// Measures write rates with and without a consumer. A round ends when the consumer has the last change.
pub(super) async fn writes(args: &Args) -> anyhow::Result<String> {
    let (program, rows) = (node_program()?, args.rows);
    let mut clusters = Vec::new();
    for program in [&program, &program].into_iter().chain(&args.other) {
        clusters.push(filled(program, rows).await?);
    }
    let mut consumer = consumers(&clusters[1].primary, 1).await?.remove(0);
    let update = random_updates(rows);
    let (mut rounds, mut written) = (Vec::new(), 0);
    let mut order = Vec::from_iter(0..clusters.len());
    for _ in 0..args.rounds {
        let mut rates = [f64::NAN; 3];
        // A node still writes to disk after its round, so shuffle the order to spread that effect.
        fastrand::shuffle(&mut order);
        for &at in &order {
            let begun = Instant::now();
            let round = load::run(
                clusters[at].primary.address(),
                CONNECTIONS,
                args.round(),
                update.clone(),
            )
            .await?;
            if at == 1 {
                written += round.requests;
                consumer.reaches(written).await?;
            }
            rates[at] = round.requests as f64 / begun.elapsed().as_secs_f64();
        }
        let [alone, consumed, other] = rates;
        rounds.push([alone, alone / other, consumed / alone]);
    }
    let ratio = |figure: usize| {
        let all = || rounds.iter().map(|round| round[figure]);
        let (least, most) = (all().fold(f64::MAX, f64::min), all().fold(0.0, f64::max));
        format!(
            "{:.2} (rounds {least:.2} to {most:.2})",
            median(&rounds, figure)
        )
    };
    let alone = args
        .other
        .as_ref()
        .map_or_else(|| "needs --other".to_owned(), |_| ratio(1));
    Ok(format!(
        "{alone}; {} of {:.0}/s",
        ratio(2),
        median(&rounds, 0)
    ))
}

/// Measures streaming a snapshot and a large transaction. The latter is timed from the write's response.
pub(super) async fn snapshot(args: &Args) -> anyhow::Result<String> {
    let cluster = filled(&node_program()?, args.rows).await?;
    let (http, database) = (
        reqwest::Client::new(),
        patient_client(&cluster.primary)?.database("bench"),
    );
    let mut rounds = Vec::new();
    for _ in 0..args.rounds.min(5) {
        let begun = Instant::now();
        let mut consumer = Consumer::open(&http, &cluster.primary, "bench", "snapshot").await?;
        // The first change is the table's schema.
        let snapshot = consumer.reaches(1 + args.rows).await? - begun;
        database.exec("UPDATE item SET value = value + 1").await?;
        let answered = Instant::now();
        let transaction = consumer.reaches(1 + 2 * args.rows).await? - answered;
        rounds.push([snapshot, transaction].map(|time| args.rows as f64 / time.as_secs_f64()));
    }
    Ok(format!(
        "{:.0}; {:.0} rows/s",
        median(&rounds, 0),
        median(&rounds, 1)
    ))
}

/// Measures event latency from the write's response (0 if the event is earlier), and from its request.
pub(super) async fn latency(args: &Args) -> anyhow::Result<String> {
    let cluster = filled(&node_program()?, args.rows).await?;
    let database = patient_client(&cluster.primary)?.database("bench");
    let mut consumer = consumers(&cluster.primary, 1).await?.remove(0);
    let (mut from_answer, mut from_request) = (Vec::new(), Vec::new());
    let end = Instant::now() + args.round() * args.rounds;
    for written in (1..).take_while(|_| Instant::now() < end) {
        tokio::time::sleep(PAUSE).await;
        let update = database.prepare("UPDATE item SET value = value + 1 WHERE id = ?");
        let sent = Instant::now();
        update
            .bind(i64::try_from(fastrand::u64(1..=args.rows))?)
            .run()
            .await?;
        let answered = Instant::now();
        let told = consumer.reaches(written).await?;
        from_answer.push(told.saturating_duration_since(answered));
        from_request.push(told - sent);
    }
    Ok(format!(
        "{}; from the request {}",
        percentiles(from_answer)?,
        percentiles(from_request)?
    ))
}

pub(super) async fn resume(args: &Args) -> anyhow::Result<String> {
    let cluster = Cluster::start(&node_program()?, &[]).await;
    let large = Large::fill(&cluster.primary, args.mib << 20).await?;
    let since = large
        .client
        .current_bookmark(large::NAME)
        .await?
        .to_string();
    for _ in 0..MISSED {
        large.update().await?;
    }
    large::quiet(std::slice::from_ref(&cluster.primary), 2 * args.round()).await?;
    let (http, begun) = (reqwest::Client::new(), Instant::now());
    let mut consumer = Consumer::open(&http, &cluster.primary, large::NAME, &since).await?;
    let replayed = (consumer.reaches(MISSED).await? - begun).as_secs_f64();
    large.update().await?;
    let live = (consumer.reaches(MISSED + 1).await? - begun).as_secs_f64();
    Ok(format!(
        "{replayed:.2} s for {MISSED} missed writes, {live:.2} s until a new one"
    ))
}

/// Compares a node whose consumers read nothing with one that has none. An update of all rows fills their connections first.
pub(super) async fn stalled(args: &Args) -> anyhow::Result<String> {
    let mut figures = Vec::new();
    for count in [STALLED, 0] {
        let cluster = filled(&node_program()?, args.rows).await?;
        let (node, http) = (&cluster.primary, reqwest::Client::new());
        let opened = stream::iter(0..count).then(|_| request(&http, node, "bench", "now"));
        let _unread: Vec<_> = opened.try_collect().await?;
        let client = patient_client(node)?;
        client
            .database("bench")
            .exec("UPDATE item SET value = value + 1")
            .await?;
        let p99_ms = async |time| {
            let round = rate::run(
                node.address(),
                WRITERS,
                1000,
                time,
                random_updates(args.rows),
            );
            anyhow::Ok(round.await?.micros.value_at_quantile(0.99) as f64 / 1e3)
        };
        let time = args.round() * args.rounds;
        let filling = p99_ms(time.min(FILL_TIME)).await?;
        let full = p99_ms(time.min(STALL_TIME)).await?;
        let uuid = client.describe_database("bench").await?.uuid;
        let wal = node
            .database_file(&uuid.to_string())
            .with_extension("db-wal");
        let (memory, wal) = (resident_mib(node.pid())?, wal.metadata()?.len() >> 20);
        figures.push(format!(
            "p99 {full:.1} ms (at first {filling:.1} ms), {memory:.0} MiB, WAL {wal} MiB"
        ));
    }
    Ok(figures.join("; without them "))
}
