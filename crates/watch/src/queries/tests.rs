//! A real database with its watched queries, and a client that knows only the messages.

#![allow(clippy::unwrap_used)]

mod random;
mod reads;
mod recovery;
mod rounds;
mod sockets;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use serde_json::{Value as Json, json};
use tidemark_engine::ReadError;
use tidemark_host::Threads;
use tidemark_host::budget::Sizes;
use tidemark_protocol::live::{
    Answer, Body, QuerySource, Read, ReadAnswer, ReadOutcome, ServerMessage, Splice, Subscription,
    Update, Watch, apply_patch,
};
use tidemark_protocol::render::{AnswerBounds, Renderer, RowShape, ServedBy, ValueForm};
use tidemark_protocol::{Bookmark, Failure, Freshness, OnMiss, ReadContract};
use tokio::time::{sleep, timeout};

use super::metrics::Metrics;
use super::query::error_body;
use super::{Queries, QueriesConfig};
use crate::testing::{TestNode, control, statement};

/// A deliberate bug, which the random test must find.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Sabotage {
    /// Writes to interior pages invalidate no query.
    LeavesAlone,
    /// A write between taking a view and caching its answer is missed.
    Race,
}

impl Sabotage {
    pub(super) fn is_on(self) -> bool {
        SABOTAGE.get() == Some(self)
    }
}

thread_local! {
    static SABOTAGE: Cell<Option<Sabotage>> = const { Cell::new(None) };
    /// Number of upcoming runs that count as slow.
    static COLD_RUNS: Cell<u32> = const { Cell::new(0) };
}

/// Returns the CPU time to add to a run.
pub(super) fn cold_time() -> Duration {
    Duration::from_secs(60) * COLD_RUNS.replace(COLD_RUNS.get().saturating_sub(1))
}

type Job = Box<dyn FnOnce() + Send>;

/// Runs jobs on the test's thread: at once, or when the test releases them.
#[derive(Default)]
struct ManualThreads {
    held: Mutex<Option<Vec<Job>>>,
    /// Jobs are dropped, as if the threads had shut down.
    is_broken: std::sync::atomic::AtomicBool,
}

impl Threads for ManualThreads {
    fn run(&self, job: Job) {
        if self.is_broken.load(std::sync::atomic::Ordering::Relaxed) {
            return;
        }
        if let Some(held) = &mut *self.held.lock() {
            return held.push(job);
        }
        job();
    }
}

impl ManualThreads {
    fn hold(&self) {
        *self.held.lock() = Some(Vec::new());
    }

    /// Runs the jobs that wait, and all later ones at once.
    fn release(&self) {
        let jobs = self.held.lock().take();
        jobs.into_iter().flatten().for_each(|job| job());
    }

    /// Runs only the jobs that wait.
    async fn step(&self) {
        settle().await;
        self.release();
        self.hold();
    }
}

/// Returns when all tasks wait, because only then does a paused clock move.
async fn settle() {
    sleep(Duration::from_millis(1)).await;
}

struct Fixture {
    queries: Arc<Queries>,
    node: Arc<TestNode>,
    threads: Arc<ManualThreads>,
}

const FIRST: &str = "SELECT n FROM t WHERE id = 1";
const SET_FIRST: &str = "UPDATE t SET n = n + 1 WHERE id = 1";
const LAST: &str = "SELECT n FROM t WHERE id = 200";
const SET_LAST: &str = "UPDATE t SET n = n + 1 WHERE id = 200";

impl Fixture {
    fn new() -> Self {
        Self::with(|_| {})
    }

    /// The table `t` has 200 rows on some twenty pages.
    fn with(change: impl FnOnce(&mut QueriesConfig)) -> Self {
        Self::within(Sizes::default(), change)
    }

    fn within(sizes: Sizes, change: impl FnOnce(&mut QueriesConfig)) -> Self {
        let node = TestNode::new();
        node.write(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, n, pad);
             WITH RECURSIVE s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s LIMIT 200)
             INSERT INTO t SELECT i, 0, zeroblob(380) FROM s",
        );
        // Generous time limits, so that no test depends on the machine's speed.
        let long = Duration::from_secs(5);
        let mut config = QueriesConfig {
            live_run_max: long,
            turn: long,
            ..QueriesConfig::default()
        };
        change(&mut config);
        let threads = Arc::new(ManualThreads::default());
        let queries = Arc::new(Queries::new(
            node.clone(),
            threads.clone(),
            &sizes.into(),
            config,
            &mut Registry::default(),
            Box::new(|_| {}),
        ));
        Self {
            queries,
            node,
            threads,
        }
    }

    fn metrics(&self) -> &Metrics {
        &self.queries.0.metrics
    }

    fn runs(&self) -> u64 {
        self.metrics().runs.get()
    }

    fn request(&self, sql: &str) -> Read {
        Read {
            database: self.node.id,
            statement: statement(sql),
            precondition: None,
            tables: None,
            form: ValueForm::Exact,
            read: ReadContract::FirstUnconstrained,
            freshness: Freshness::Any,
            on_miss: OnMiss::Forward,
            unless: None,
            deadline: Duration::from_secs(30),
            run_max: None,
        }
    }

    fn read(&self, request: Read) -> impl Future<Output = Result<ReadAnswer, Failure>> + use<> {
        let queries = Arc::clone(&self.queries);
        async move {
            match queries.read(request).await? {
                ReadOutcome::Answer(answer) => Ok(answer),
                ReadOutcome::Failed(failure, _) => Err(failure),
                outcome @ (ReadOutcome::Forward(_) | ReadOutcome::Past) => panic!("{outcome:?}"),
            }
        }
    }

    async fn get(&self, sql: &str) -> ReadAnswer {
        self.read(self.request(sql)).await.unwrap()
    }

    /// Watches the queries, with their indexes as ids.
    fn client(&self, queries: &[&str]) -> Client {
        let mut socket = self
            .queries
            .subscribe(self.node.id, ValueForm::Exact)
            .unwrap();
        for (id, sql) in (0..).zip(queries) {
            socket.watch(watch(id, sql)).unwrap();
        }
        Client {
            socket,
            answers: BTreeMap::new(),
            bookmark: None,
            patches: 0,
            stale: None,
            rows_read: 0,
        }
    }
}

fn watch(id: u64, sql: &str) -> Watch {
    Watch {
        id,
        statement: statement(sql),
        patch: true,
        ..Watch::default()
    }
}

/// Runs a query as an ordinary read, bypassing the cache.
fn uncached(node: &TestNode, sql: &str) -> Body {
    let served_by = ServedBy {
        region: "here".to_owned(),
        primary: true,
    };
    let mut sink = Renderer::new(
        RowShape::Arrays,
        ValueForm::Exact,
        AnswerBounds::default(),
        &served_by,
    );
    // A reader notices a new schema only when a statement runs.
    node.rows("SELECT count(*) FROM sqlite_schema");
    match node
        .database()
        .read(&[statement(sql)], &control(), &mut sink)
    {
        Ok(_) => Body::from_results(&sink.finish().results).unwrap(),
        Err(ReadError::Sql(error)) => error_body(&error.into(), None),
        Err(error) => panic!("{sql}: {error}"),
    }
}

struct Client {
    socket: Box<dyn Subscription>,
    /// The whole answers, with all patches applied.
    answers: BTreeMap<u64, Answer>,
    bookmark: Option<Bookmark>,
    patches: usize,
    stale: Option<String>,
    rows_read: u64,
}

impl Client {
    async fn message(&mut self) -> Update {
        loop {
            let update = self.socket.next().await;
            let Update::RowsRead(shares) = update else {
                return update;
            };
            self.rows_read += shares.iter().map(|(_, rows)| rows).sum::<u64>();
        }
    }

    /// Waits for the next message, which must come before a heartbeat would.
    async fn next(&mut self) -> Update {
        timeout(Duration::from_secs(10), self.message())
            .await
            .expect("a message")
    }

    async fn state(&mut self) -> Vec<Answer> {
        let update = self.next().await;
        self.apply(&update)
    }

    async fn refusal(&mut self) -> (u64, Failure) {
        let update = self.next().await;
        let Update::Refused { id, failure } = update else {
            panic!("{update:?}");
        };
        (id, failure)
    }

    async fn poll(&mut self) -> Option<Update> {
        timeout(Duration::from_millis(1), self.message()).await.ok()
    }

    /// Returns the answers as they were sent.
    fn apply(&mut self, update: &Update) -> Vec<Answer> {
        let Update::State(state) = update else {
            panic!("{update:?}");
        };
        let ServerMessage::State {
            bookmark,
            answers,
            stale,
        } = serde_json::from_str(&state.json).unwrap()
        else {
            panic!("{state:?}");
        };
        assert_eq!(bookmark, state.bookmark);
        self.stale = stale;
        let last = self.bookmark.replace(bookmark).unwrap_or(bookmark);
        assert!(
            bookmark.claimed().reached(&last.claimed()),
            "{last} before {bookmark}"
        );
        assert_eq!(
            state.etags,
            answers
                .iter()
                .map(|it| (it.id, it.etag))
                .collect::<Vec<_>>()
        );
        for answer in answers.clone() {
            if let Some(patch) = answer.patch {
                let whole = self.answers.get_mut(&answer.id).unwrap();
                apply_patch(whole.rows.as_mut().unwrap(), patch).unwrap();
                whole.etag = answer.etag;
                self.patches += 1;
            } else {
                self.answers.insert(answer.id, answer);
            }
        }
        answers
    }

    fn rows(&self, id: u64) -> Json {
        json!(self.answers[&id].rows)
    }
}

#[test]
fn a_patch_leads_to_the_new_rows() {
    let body = |rows: &[u8]| {
        let json = json!({"columns": ["x".repeat(2000)], "rows": rows}).to_string();
        Body::from_results(format!(r#"[{{"results":{json}}}]"#).as_bytes()).unwrap()
    };
    let mut rng = fastrand::Rng::with_seed(1);
    for _ in 0..500 {
        let mut draw = || {
            (0..rng.usize(..12))
                .map(|_| rng.u8(..8))
                .collect::<Vec<_>>()
        };
        let (mut old, new) = (draw(), draw());
        let patch = super::patch::Patch::between(&body(&old), &body(&new)).unwrap();
        let splices: Vec<Splice<u8>> = serde_json::from_str(&patch.json).unwrap();
        apply_patch(&mut old, splices).unwrap();
        assert_eq!(old, new);
    }
}
