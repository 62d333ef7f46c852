//! Consumers of changes, live queries and cached reads, on a database whose rows are updated, deleted and restored.
//!
//! Every client reports the rows that it has at a bookmark. Writers and readers of the past have them from plain SQL. Two
//! reports of one bookmark must be equal, and a consumer must pass every state in which the rows changed.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;
use serde_json::Value;
use tidemark_model::api::{Api, ApiError, ApiRequest, is_disk_fault};
use tidemark_protocol::FailureKind;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use super::{ALL, POLL_INTERVAL, Workload};

pub(super) const WATCHED: &str = "watched";
const CONSUMERS: usize = 2;
/// The number of different keys.
const PLACES: u64 = 30;
/// A client switches nodes after this long without a message.
const SILENCE_MAX: Duration = Duration::from_secs(8);

type Rows = BTreeMap<u64, u64>;

pub(super) struct Watchers {
    table: Arc<Workload>,
    api: Api,
    seen: Mutex<Observations>,
}

/// The observations of all clients. Bookmarks are kept as text, which sorts oldest first.
#[derive(Default)]
struct Observations {
    states: BTreeMap<String, Rows>,
    /// `(from, to, rows)`: a consumer saw these rows unchanged from bookmark `from` until just before `to`.
    unchanged: Vec<(String, String, Rows)>,
    /// The changes that lead from one cursor to another.
    events: BTreeMap<(String, String), Value>,
    etags: BTreeMap<String, Rows>,
    /// The bookmark of the writer's last write.
    end: Option<String>,
    resumed_inside: usize,
}

/// A copy of the table, built only from change events.
#[derive(Default)]
struct Consumer {
    cursor: Option<String>,
    rows: Rows,
    /// The bookmark and rows after the last complete transaction.
    whole: Option<(String, Rows)>,
}

impl Watchers {
    pub(super) fn start(
        table: &Arc<Workload>,
        api: &Api,
        random: &mut Rng,
        clients: &mut JoinSet<()>,
    ) -> Arc<Self> {
        let watchers = Arc::new(Self {
            table: Arc::clone(table),
            api: api.clone(),
            seen: Mutex::default(),
        });
        clients.spawn(Arc::clone(&watchers).write(random.fork()));
        clients.spawn(Arc::clone(&watchers).watch(random.fork()));
        clients.spawn(Arc::clone(&watchers).read(random.fork()));
        for _ in 0..CONSUMERS {
            clients.spawn(Arc::clone(&watchers).consume(random.fork()));
        }
        watchers
    }

    /// Fails if a consumer skipped a state with different rows. Call it when all clients have ended.
    pub(super) fn check(&self) -> Result<(), String> {
        let seen = self.seen();
        for (from, to, rows) in &seen.unchanged {
            let mut between = seen.states.range::<String, _>(from..to);
            if let Some((missed, _)) = between.find(|(_, other)| *other != rows) {
                return Err(format!(
                    "a consumer went from {from} to {to}, and missed {missed}"
                ));
            }
        }
        self.table.monitor.note(&format!(
            "watchers: {} states, {} events, {} ETags, {} resumed inside",
            seen.states.len(),
            seen.events.len(),
            seen.etags.len(),
            seen.resumed_inside,
        ));
        Ok(())
    }

    async fn write(self: Arc<Self>, mut random: Rng) {
        while self.seen().end.is_none() {
            let (place, value) = (random.u64(..PLACES), random.u32(..));
            let is_last = self.table.stop.load(Ordering::Relaxed);
            let sql = match if is_last { u32::MAX } else { random.u32(..20) } {
                0 => {
                    if let Some(past) = self.recent_bookmark(&mut random) {
                        self.ask_past(&mut random, ApiRequest::restore(WATCHED, &past))
                            .await;
                    }
                    continue;
                }
                1 => format!("DELETE FROM entries WHERE place % 5 = {place} % 5"),
                2 => "CREATE INDEX IF NOT EXISTS by_value ON entries (value)".to_owned(),
                3 => "DROP INDEX IF EXISTS by_value".to_owned(),
                4..8 => format!("UPDATE entries SET value = value + 1 WHERE place < {place}"),
                _ => format!("REPLACE INTO entries VALUES ({place}, {value})"),
            };
            let request = ApiRequest::query(WATCHED, &format!("{sql}; {ALL}"));
            let host = self.any_host(&mut random);
            match self.api.ask(&host, request).await {
                Ok(answer) => {
                    let bookmark = answer.bookmark().expect("a bookmark").to_string();
                    self.report(
                        &host,
                        &bookmark,
                        &rows(&answer.json["result"][1]["results"]),
                    );
                    self.seen().end = is_last.then_some(bookmark);
                }
                Err(refusal) => self.check_error(&host, &refusal),
            }
            sleep(Duration::from_millis(random.u64(..200))).await;
        }
    }

    /// Reads by GET in a session, and now and then a past state.
    async fn read(self: Arc<Self>, mut random: Rng) {
        while self.seen().end.is_none() {
            sleep(Duration::from_millis(random.u64(..300))).await;
            let Some(after) = self.recent_bookmark(&mut random) else {
                continue;
            };
            if random.u32(..10) == 0 {
                let request = ApiRequest::query(WATCHED, ALL).at(&after);
                if let Some(json) = self.ask_past(&mut random, request).await {
                    self.report("the history", &after, &rows(&json["result"][0]["results"]));
                }
                continue;
            }
            let host = self.any_host(&mut random);
            match self
                .api
                .ask(&host, ApiRequest::get(WATCHED, &query("query", &after)))
                .await
            {
                Ok(answer) => {
                    let bookmark = answer.bookmark().expect("a bookmark").to_string();
                    assert!(bookmark >= after, "GET at {host} went back to {bookmark}");
                    let rows = rows(&answer.json["rows"]);
                    self.report(&format!("GET at {host}"), &bookmark, &rows);
                    let etag = answer.header("etag").expect("an ETag").to_owned();
                    let before = self.seen().etags.insert(etag, rows.clone());
                    assert!(
                        before.is_none_or(|before| before == rows),
                        "one ETag for two bodies"
                    );
                }
                Err(refusal) => self.check_error(&host, &refusal),
            }
        }
    }

    /// Follows a live query until it shows the last write.
    async fn watch(self: Arc<Self>, mut random: Rng) {
        let mut after = loop {
            sleep(POLL_INTERVAL).await;
            if let Some(bookmark) = self.recent_bookmark(&mut random) {
                break bookmark;
            }
        };
        while !self.is_end(Some(&after)) {
            let (host, mut shown) = (self.any_host(&mut random), None);
            let path = query("live", &after);
            let take = |message: &Value| {
                let bookmark = text(&message["bookmark"]);
                assert!(
                    bookmark >= after,
                    "a live query at {host} went back to {bookmark}"
                );
                after = bookmark;
                if let Some(answer) = message["answers"].get(0) {
                    assert!(answer["rows"].is_array(), "{host} sent {message}");
                    shown = Some(rows(&answer["rows"]));
                }
                if let Some(rows) = &shown {
                    self.report(&format!("a live query at {host}"), &after, rows);
                }
                !self.is_end(Some(&after))
            };
            if let Err(refusal) = self.follow(&host, &path, &mut random, take).await {
                self.check_error(&host, &refusal);
            }
        }
    }

    /// Follows the changes until it has the last write.
    async fn consume(self: Arc<Self>, mut random: Rng) {
        let mut consumer = Consumer::default();
        while !self.is_end(consumer.bookmark()) {
            if random.u32(..15) == 0 {
                consumer = Consumer::default();
            }
            self.seen().resumed_inside +=
                usize::from(consumer.cursor.as_ref() != consumer.bookmark());
            let host = self.any_host(&mut random);
            let path = format!(
                "changes?since={}",
                consumer.cursor.as_deref().unwrap_or("snapshot")
            );
            let take = |event: &Value| {
                self.apply(&mut consumer, &host, event);
                !self.is_end(consumer.bookmark())
            };
            if let Err(refusal) = self.follow(&host, &path, &mut random, take).await {
                self.check_error(&format!("{host}, {path}"), &refusal);
            }
        }
    }

    fn apply(&self, consumer: &mut Consumer, host: &str, event: &Value) {
        let changes = event["changes"].as_array().expect("changes");
        for change in changes
            .iter()
            .filter(|change| change["op"] != "schema" && change["table"] == "entries")
        {
            let place = change["key"]["place"].as_u64().expect("a key");
            let before = match change["after"]["value"].as_u64() {
                Some(value) => consumer.rows.insert(place, value),
                None => consumer.rows.remove(&place),
            };
            assert_eq!(
                before,
                change["before"]["value"].as_u64(),
                "{host} sent {event}"
            );
        }
        let cursor = text(&event["cursor"]);
        if let Some(from) = consumer.cursor.replace(cursor.clone()) {
            let other = self
                .seen()
                .events
                .insert((from, cursor), event["changes"].clone());
            assert!(
                other.is_none_or(|other| other == event["changes"]),
                "only {host} sent {event}"
            );
        }
        if event["last"] == true {
            let bookmark = text(&event["bookmark"]);
            self.report(&format!("a consumer at {host}"), &bookmark, &consumer.rows);
            if let Some((from, rows)) = consumer
                .whole
                .replace((bookmark.clone(), consumer.rows.clone()))
            {
                assert!(from <= bookmark, "{host} went back from {from}: {event}");
                self.seen().unchanged.push((from, bookmark, rows));
            }
        }
    }

    /// Gives the messages of a stream to `take`, a random number of them or until it returns false.
    async fn follow(
        &self,
        host: &str,
        path: &str,
        random: &mut Rng,
        mut take: impl FnMut(&Value) -> bool,
    ) -> Result<(), ApiError> {
        sleep(Duration::from_millis(random.u64(..500))).await;
        self.table.monitor.note(&format!("{host}, {path}"));
        let opened = timeout_at(
            Instant::now() + SILENCE_MAX,
            self.api.open(host, ApiRequest::get(WATCHED, path)),
        );
        let mut messages = opened.await.map_err(|_| ApiError::Silence)??;
        for _ in 0..1 << random.u32(..10) {
            let message = timeout_at(Instant::now() + SILENCE_MAX, messages.next());
            let message = message.await.map_err(|_| ApiError::Silence)??;
            if message["type"] != "stale" && !take(&message) {
                break;
            }
        }
        Ok(())
    }

    /// Sends a request for a past state. Errors are tolerated, because the history may be unreachable or have a gap.
    async fn ask_past(&self, random: &mut Rng, request: ApiRequest) -> Option<Value> {
        let what = request.to_string();
        let answer = self.api.ask(&self.any_host(random), request).await;
        self.table
            .monitor
            .note(&format!("{what}: {:?}", answer.as_ref().err()));
        answer.ok().map(|answer| answer.json)
    }

    fn report(&self, who: &str, bookmark: &str, rows: &Rows) {
        let other = self.seen().states.insert(bookmark.to_owned(), rows.clone());
        if let Some(other) = other.filter(|other| other != rows) {
            let violation =
                format!("at {bookmark}, {who} has the rows {rows:?} instead of {other:?}");
            self.table.monitor.violate(&violation);
        }
    }

    /// Logs an error that a fault explains, and reports any other as a violation.
    fn check_error(&self, host: &str, refusal: &ApiError) {
        let what = format!("a watcher at {host}: {refusal:?}");
        match refusal {
            ApiError::Nobody | ApiError::Silence => self.table.monitor.note(&what),
            ApiError::Failed(kind, _) if kind.retryable() || *kind == FailureKind::Unknown => {
                self.table.monitor.note(&what)
            }
            ApiError::Failed(FailureKind::Internal, text) if is_disk_fault(text) => {
                self.table.monitor.note(&what)
            }
            ApiError::Failed(..) | ApiError::Strange(_) => self.table.monitor.violate(&what),
        }
    }

    fn is_end(&self, reached: Option<&String>) -> bool {
        self.seen()
            .end
            .as_ref()
            .is_some_and(|end| reached >= Some(end))
    }

    /// Returns a recent state that has the table.
    fn recent_bookmark(&self, random: &mut Rng) -> Option<String> {
        let seen = self.seen();
        let mut states = seen
            .states
            .iter()
            .rev()
            .filter(|(_, rows)| !rows.is_empty());
        states
            .nth(random.usize(..10))
            .map(|(bookmark, _)| bookmark.clone())
    }

    fn any_host(&self, random: &mut Rng) -> String {
        random
            .choice(self.table.layout.hosts())
            .expect("there are nodes")
    }

    fn seen(&self) -> std::sync::MutexGuard<'_, Observations> {
        self.seen.lock().expect("a panic ends the run")
    }
}

impl Consumer {
    fn bookmark(&self) -> Option<&String> {
        self.whole.as_ref().map(|(bookmark, _)| bookmark)
    }
}

fn query(route: &str, after: &str) -> String {
    format!("{route}?sql={}&after={after}", ALL.replace(' ', "+"))
}

fn text(json: &Value) -> String {
    json.as_str().expect("text").to_owned()
}

/// Reads rows that are arrays or objects.
fn rows(json: &Value) -> Rows {
    let number = |row: &Value, index: usize, name| {
        row[index]
            .as_u64()
            .or(row[name].as_u64())
            .expect("a number")
    };
    let rows = json.as_array().expect("rows").iter();
    rows.map(|row| (number(row, 0, "place"), number(row, 1, "value")))
        .collect()
}
