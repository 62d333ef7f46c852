//! Streams over a real engine. Jobs run at once and time is paused, so a test decides what happens when.

#![allow(clippy::unwrap_used, clippy::wildcard_enum_match_arm)]

mod bounds;
mod cursors;
mod delays;
mod golden;
mod random;

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value as Json, json};
use tidemark_checker::Mirror;
use tidemark_engine::Stamp;
use tidemark_host::Threads;
use tidemark_host::budget::Sizes;
use tidemark_protocol::changes::{
    ChangeSource as _, ChangeStream, Cursor, Forward, Item, OpenOutcome,
};
use tidemark_protocol::env::Clock;
use tidemark_protocol::render::{Renderer, RowShape, ServedBy};
use tidemark_protocol::{Bookmark, Failure, FailureKind, Position, RequestId, Seq};
use tokio::time::sleep;

use super::metrics::Metrics;
use super::past::testing::MemoryPast;
use super::{Changes, ChangesConfig};
use crate::CopyInfo;
use crate::testing::{TestNode, control, statement};

struct Inline;

impl Threads for Inline {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        job();
    }
}

/// The time on every node's clock. It is after all commits.
const NOW_MS: u64 = 1_797_000_060_000;

struct StoppedClock;

impl Clock for StoppedClock {
    fn unix_ms(&self) -> u64 {
        NOW_MS
    }
}

/// A database with its history. Each [`Server`] of it has its own decoders, as another node would.
#[derive(Clone)]
struct Fixture {
    node: Arc<TestNode>,
    past: Arc<MemoryPast>,
}

struct Server {
    changes: Changes,
    node: Arc<TestNode>,
}

struct Client(Box<dyn ChangeStream>);

impl Fixture {
    fn new() -> Self {
        Self {
            node: TestNode::new(),
            past: Arc::default(),
        }
    }

    fn with_table() -> Self {
        let fixture = Self::new();
        fixture.write("CREATE TABLE t(k INTEGER PRIMARY KEY, v)");
        fixture
    }

    fn voter(&self, adjust: fn(&mut ChangesConfig)) -> Server {
        self.server(Some(&self.past), Arc::new(Inline), adjust)
    }

    fn replica(&self) -> Server {
        self.edit(|copy| copy.leads = false);
        self.server(None, Arc::new(Inline), |_| ())
    }

    fn server(
        &self,
        past: Option<&Arc<MemoryPast>>,
        threads: Arc<dyn Threads>,
        adjust: fn(&mut ChangesConfig),
    ) -> Server {
        self.server_within(Sizes::default(), past, threads, adjust)
    }

    fn voter_within(&self, sizes: Sizes) -> Server {
        self.server_within(sizes, Some(&self.past), Arc::new(Inline), |_| ())
    }

    fn server_within(
        &self,
        sizes: Sizes,
        past: Option<&Arc<MemoryPast>>,
        threads: Arc<dyn Threads>,
        adjust: fn(&mut ChangesConfig),
    ) -> Server {
        let mut config = ChangesConfig::new(self.node.directory.path().join("spool"));
        config.part_bytes = 4096;
        adjust(&mut config);
        let (node, past) = (self.node.clone(), past.map(|past| past.clone() as _));
        let (clock, registry) = (Arc::new(StoppedClock), &mut Default::default());
        let changes = Changes::new(
            node.clone(),
            past,
            &sizes.into(),
            config,
            threads,
            clock,
            registry,
        );
        Server { changes, node }
    }

    fn edit<T>(&self, edit: impl FnOnce(&mut CopyInfo) -> T) -> T {
        edit(self.node.info.lock().as_mut().unwrap())
    }

    /// Applies in one batch those transactions that succeed. The history has them first, as at a voter.
    fn write_batch(&self, all: &[String]) {
        let mut opened = self.node.opened.lock();
        let owner = &mut opened.as_mut().unwrap().owner;
        let stamp = Stamp {
            request: Some(RequestId::from_bytes([3; 16])),
            proposed_at_ms: 1_797_000_000_000,
            after: Seq::ZERO,
        };
        let served_by = ServedBy {
            region: String::new(),
            primary: true,
        };
        let mut sink = Renderer::new(
            RowShape::Arrays,
            Default::default(),
            Default::default(),
            &served_by,
        );
        for sql in all {
            if let Ok(Some(written)) =
                owner.execute(&[statement(sql)], &stamp, &control(), &mut sink)
            {
                self.past.record(written);
            }
            tidemark_protocol::render::ResultSink::reset(&mut sink);
        }
        owner.apply_pending(owner.tip().unwrap().seq).unwrap();
    }

    fn write(&self, sql: &str) -> Bookmark {
        let before = self.node.position();
        self.write_batch(&[sql.to_owned()]);
        assert_ne!(self.node.position(), before, "{sql}");
        self.node.bookmark()
    }

    /// Inserts rows that take about 160 bytes each in a stream.
    fn insert(&self, count: usize) -> Bookmark {
        self.write(&format!(
            "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {count}) \
             INSERT INTO t(v) SELECT printf('%0100d', i) FROM n"
        ))
    }

    /// Signs a position that differs from a bookmark's.
    fn other(&self, bookmark: Bookmark, change: fn(&mut Position)) -> Bookmark {
        let mut position = bookmark.claimed();
        change(&mut position);
        self.edit(|copy| copy.bookmark(position))
    }

    /// Compares the tables that the mirror has with the database.
    fn check(&self, mirror: &Mirror) {
        assert_eq!(mirror.bookmark(), Some(self.node.bookmark()));
        for table in mirror.tables().filter(|name| !name.starts_with("opaque")) {
            mirror
                .compare(table, &self.node.rows(&mirror.select(table)))
                .unwrap();
        }
    }
}

impl Server {
    async fn try_open(&self, request: Json) -> Result<OpenOutcome, Failure> {
        self.changes
            .open(self.node.id, serde_json::from_value(request).unwrap())
            .await
    }

    async fn open(&self, request: Json) -> Client {
        match self.try_open(request).await {
            Ok(OpenOutcome::Stream(stream)) => Client(stream),
            other => panic!("{other:?}"),
        }
    }

    async fn refusal(&self, request: Json) -> FailureKind {
        self.try_open(request).await.unwrap_err().kind
    }

    async fn forward(&self, request: Json) -> Option<Bookmark> {
        match self.try_open(request).await {
            Ok(OpenOutcome::Forward(Forward { until })) => until,
            other => panic!("{other:?}"),
        }
    }

    fn metrics(&self) -> &Metrics {
        &self.changes.context.metrics
    }
}

impl Client {
    async fn item(&mut self) -> Item {
        self.0.next().await.unwrap()
    }

    async fn event(&mut self) -> (Cursor, u64, String) {
        match self.item().await {
            Item::Changes { cursor, rows, json } => {
                (cursor, rows, String::from_utf8(json.into()).unwrap())
            }
            other => panic!("{other:?}"),
        }
    }

    /// Returns the messages with changes, up to a bookmark.
    async fn read_to(&mut self, bookmark: Bookmark) -> Vec<String> {
        let mut messages = self.read_all_to(bookmark).await;
        messages.retain(|json| !json.ends_with(r#""changes":[]}"#));
        messages
    }

    async fn read_all_to(&mut self, bookmark: Bookmark) -> Vec<String> {
        let mut messages = Vec::new();
        while messages.len() < 10_000 {
            let (cursor, _, json) = self.event().await;
            messages.push(json);
            if cursor == bookmark.into() {
                return messages;
            }
        }
        panic!("the stream does not reach {bookmark}");
    }

    async fn mirror_to(&mut self, bookmark: Bookmark, mirror: &mut Mirror) {
        for json in self.read_all_to(bookmark).await {
            mirror.apply_json(json.as_bytes()).unwrap();
        }
    }
}

fn changes(messages: &[String]) -> Vec<Json> {
    let parsed = messages.iter().map(|it| it.parse::<Json>().unwrap());
    parsed
        .flat_map(|it| it["changes"].as_array().unwrap().clone())
        .collect()
}

/// Lets all tasks finish what they can do now. Time is paused, so it passes only when they have.
async fn settle() {
    sleep(Duration::from_millis(10)).await;
}
