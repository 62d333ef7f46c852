//! Clients that stay with one node, and record when it last gave them each service.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use tidemark_model::api::{Api, ApiError, ApiRequest};
use tidemark_protocol::RequestId;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::monitor::Monitor;

/// The database that probes use.
pub(super) const PROBED: &str = "probed";
const NEWEST: &str = "SELECT place FROM entries ORDER BY place DESC LIMIT 1";
/// The deadline of a request. It is too long to hide that a node waits on a dead connection.
const DEADLINE: Duration = Duration::from_secs(30);
/// The pause between two requests of one kind.
const PAUSE: Duration = Duration::from_millis(500);
/// How many simultaneous reads fill a node's pool of connections.
const CROWD: usize = 6;

/// What a client expects of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Service {
    Write,
    StrongRead,
    LiveQuery,
    Ready,
}

impl Service {
    pub(super) const ALL: [Self; 4] = [Self::Write, Self::StrongRead, Self::LiveQuery, Self::Ready];

    /// Describes a node that lacks this service.
    pub(super) fn lack(self) -> &'static str {
        match self {
            Self::Write => "acknowledged no write",
            Self::StrongRead => "answered no strong read",
            Self::LiveQuery => "did not advance its live query",
            Self::Ready => "failed /ready",
        }
    }
}

/// The clients of one node.
pub(super) struct Probe {
    pub(super) host: String,
    api: Api,
    monitor: Arc<Monitor>,
    seen: Mutex<Observations>,
}

/// What the clients of one node have seen. Times count from the start of the simulation.
#[derive(Default)]
pub(super) struct Observations {
    served_ms: BTreeMap<Service, u64>,
    /// The last error of each service since its last success.
    errors: BTreeMap<Service, String>,
    /// Since when `/ready` has succeeded.
    pub(super) ready_since_ms: Option<u64>,
    /// Since when the live query has been open without saying that it is stale.
    pub(super) fresh_since_ms: Option<u64>,
}

impl Observations {
    /// The time of the last success, or zero.
    pub(super) fn served_ms(&self, service: Service) -> u64 {
        self.served_ms.get(&service).copied().unwrap_or(0)
    }

    pub(super) fn last_error(&self, service: Service) -> &str {
        self.errors.get(&service).map_or("none", String::as_str)
    }
}

impl Probe {
    /// Starts the clients, which run until `clients` is dropped.
    pub(super) fn start(
        host: String,
        monitor: &Arc<Monitor>,
        random: Rng,
        clients: &mut JoinSet<()>,
    ) -> Arc<Self> {
        let probe = Arc::new(Self {
            host,
            api: super::new_api(),
            monitor: Arc::clone(monitor),
            seen: Mutex::default(),
        });
        clients.spawn(Arc::clone(&probe).keep_writing(random));
        clients.spawn(Arc::clone(&probe).keep_reading());
        clients.spawn(Arc::clone(&probe).keep_watching());
        clients.spawn(Arc::clone(&probe).keep_asking_ready());
        probe
    }

    pub(super) fn seen(&self) -> MutexGuard<'_, Observations> {
        self.seen.lock().expect("a panic ends the run")
    }

    /// Leaves idle connections from the node to its leader, as a busy moment does.
    pub(super) async fn fill_pool(&self) {
        let reads = Vec::from_iter((0..CROWD).map(|_| self.read()));
        join_all(reads).await;
    }

    /// Each request fits a packet, but its log entry does not, even when it is compressed.
    async fn keep_writing(self: Arc<Self>, mut random: Rng) {
        loop {
            let first = random.u32(1..1 << 30);
            let sql = format!(
                "WITH RECURSIVE n(x) AS \
                 (SELECT {first} UNION ALL SELECT x * 48271 % 2147483647 FROM n LIMIT 400) \
                 INSERT INTO entries (value) SELECT group_concat(x) FROM n; \
                 DELETE FROM entries WHERE place < ({NEWEST})"
            );
            let id = RequestId::new(uuid::Builder::from_u128(random.u128(..)).into_uuid());
            let write = ApiRequest::query(PROBED, &sql).named(id).within(DEADLINE);
            let answer = self.api.ask(&self.host, write).await;
            self.record(Service::Write, answer.map(drop));
            sleep(PAUSE).await;
        }
    }

    async fn keep_reading(self: Arc<Self>) {
        loop {
            self.read().await;
            sleep(PAUSE).await;
        }
    }

    async fn read(&self) {
        let read = ApiRequest::query(PROBED, NEWEST).within(DEADLINE);
        let answer = self.api.ask(&self.host, read).await;
        self.record(Service::StrongRead, answer.map(drop));
    }

    async fn keep_watching(self: Arc<Self>) {
        let mut newest = String::new();
        loop {
            let ended = self.watch(&mut newest).await;
            self.seen().fresh_since_ms = None;
            self.record(Service::LiveQuery, ended);
            sleep(PAUSE).await;
        }
    }

    /// Follows the live query until it fails. `newest` is the highest bookmark that came with rows.
    async fn watch(&self, newest: &mut String) -> Result<(), ApiError> {
        let route = format!("live?sql={}", NEWEST.replace(' ', "+"));
        let request = ApiRequest::get(PROBED, &route);
        let mut messages = self.api.open(&self.host, request).await?;
        loop {
            let message = messages.next().await?;
            let is_fresh = message["type"] == "state" && message["stale"].is_null();
            self.track(&mut self.seen().fresh_since_ms, is_fresh);
            let bookmark = message["bookmark"].as_str().unwrap_or_default();
            if message["answers"][0]["rows"].is_array() && bookmark > newest.as_str() {
                bookmark.clone_into(newest);
                self.record(Service::LiveQuery, Ok(()));
            }
        }
    }

    async fn keep_asking_ready(self: Arc<Self>) {
        loop {
            let ready = self.api.ready(&self.host).await;
            self.track(&mut self.seen().ready_since_ms, ready.is_ok());
            self.record(Service::Ready, ready);
            sleep(PAUSE).await;
        }
    }

    /// Updates the time since which a condition holds.
    fn track(&self, since_ms: &mut Option<u64>, holds: bool) {
        *since_ms = holds.then_some(since_ms.unwrap_or(self.monitor.time().ms()));
    }

    fn record(&self, service: Service, result: Result<(), ApiError>) {
        let mut seen = self.seen();
        match result {
            Ok(()) => {
                seen.served_ms.insert(service, self.monitor.time().ms());
                seen.errors.remove(&service);
            }
            Err(error) => {
                seen.errors.insert(service, format!("{error:?}"));
            }
        }
    }
}
