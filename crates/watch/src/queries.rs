//! Watched queries: one cache of query results (*answers*) serves reads with an ETag, long polls and live queries.
//!
//! A query is rerun when a write changes a page that it read. A client is notified only if the rerun changes the answer's ETag.
//!
//! 1. The first request for a database adds a listener and a task ([`database`]). Both end when no answer is cached any more.
//! 2. A query runs on a view (a read snapshot), which records the pages read ([`run`]). The [`table`] caches the answer, with the
//!    positions at which it is valid.
//! 3. Before readers see a write, the listener invalidates the answers that depend on its pages ([`invalidation`]). If it finds none, it
//!    wakes no task.
//! 4. A [`read`] takes a cached answer if it is recent enough. Otherwise identical reads share one run.
//! 5. A [`round`] runs the live queries that were invalidated, all on one view, and then publishes their answers atomically.
//! 6. A [`socket`] compares the published ETags with those that it has sent. So a slow client has no queue.

mod database;
mod invalidation;
mod metrics;
mod observer;
mod patch;
mod query;
mod read;
mod round;
mod run;
mod socket;
mod table;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::RwLock;
use prometheus_client::registry::Registry;
use tidemark_host::Threads;
use tidemark_host::budget::{Budget, WaitingPool};
use tidemark_protocol::live::{QuerySource, Read, ReadOutcome, Subscription};
use tidemark_protocol::render::ValueForm;
use tidemark_protocol::{DatabaseId, Failure, LocalId, Why};

use self::database::WatchedDatabase;
use self::metrics::Metrics;
pub use self::observer::{EndedRun, RunObserver};
use self::socket::Socket;
use crate::Copies;
use crate::heartbeats::Heartbeats;

/// The limits of a node's watched queries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueriesConfig {
    /// The size limit of one query's result.
    pub answer_bytes_max: usize,
    /// The most queries that one socket may watch.
    pub socket_watches_max: usize,
    /// The total size limit of one socket's results. One message may have to carry them all.
    pub socket_bytes_max: usize,
    /// An answer without a subscriber is dropped when no request has used it for this long.
    pub cached_idle_max: Duration,
    /// The most pages tracked per query. A query that reads more is invalidated by every write.
    pub pages_max: usize,
    /// The most recently written pages tracked per database, to validate the results of queries that are still running.
    pub recent_pages_max: usize,
    /// The CPU time limit of a live query. A slower query must be watched with a polling interval.
    pub live_run_max: Duration,
    /// The shortest polling interval of a watch.
    pub every_min: Duration,
    /// The time slice after which a round of live queries yields to other databases. Zero yields after each query.
    pub turn: Duration,
    /// The longest wait of a long poll.
    pub long_poll: Duration,
    /// The longest time between two messages on a socket.
    pub heartbeat: Duration,
    /// Subscribers are notified when the live queries lag behind the writes by more than this.
    pub lag_max: Duration,
    /// How often a database with subscribers checks that its local copy still exists and is not stale.
    pub check_every: Duration,
}

impl Default for QueriesConfig {
    fn default() -> Self {
        Self {
            answer_bytes_max: 1 << 20,
            socket_watches_max: 256,
            socket_bytes_max: 8 << 20,
            cached_idle_max: Duration::from_secs(60),
            pages_max: 4096,
            recent_pages_max: 65_536,
            live_run_max: Duration::from_millis(100),
            every_min: Duration::from_millis(100),
            turn: Duration::from_millis(10),
            long_poll: Duration::from_secs(20),
            heartbeat: Duration::from_secs(15),
            lag_max: Duration::from_secs(5),
            check_every: Duration::from_millis(500),
        }
    }
}

/// A node's watched queries. Dropping this ends their subscriptions and tasks.
#[derive(derive_more::Debug)]
#[debug("Queries")]
pub struct Queries(Arc<Shared>);

/// The state shared by all watched databases of a node.
struct Shared {
    copies: Arc<dyn Copies>,
    threads: Arc<dyn Threads>,
    config: QueriesConfig,
    metrics: Arc<Metrics>,
    /// Permits for running rounds of live queries. The pool is fair, so databases take turns.
    turns: WaitingPool,
    /// The databases that have watched queries.
    databases: RwLock<BTreeMap<LocalId, Arc<WatchedDatabase>>>,
    heartbeats: Heartbeats,
    observer: RunObserver,
}

impl Queries {
    pub fn new(
        copies: Arc<dyn Copies>,
        threads: Arc<dyn Threads>,
        budget: &Budget,
        config: QueriesConfig,
        registry: &mut Registry,
        observer: RunObserver,
    ) -> Self {
        Self(Arc::new(Shared {
            copies,
            threads,
            config,
            metrics: Arc::new(Metrics::new(budget, registry)),
            turns: budget.query_rounds.clone(),
            databases: RwLock::default(),
            heartbeats: Heartbeats::every(config.heartbeat),
            observer,
        }))
    }
}

#[async_trait]
impl QuerySource for Queries {
    async fn read(&self, request: Read) -> Result<ReadOutcome, Failure> {
        read::answer(&self.0, request).await
    }

    fn subscribe(&self, database: DatabaseId, form: ValueForm) -> Option<Box<dyn Subscription>> {
        let copy = self.0.copies.find(database)?;
        if copy.may_lack_content() {
            return None;
        }
        let database = WatchedDatabase::attach(&self.0, database, &copy);
        Some(Box::new(Socket::new(database, form)))
    }
}

impl Drop for Queries {
    fn drop(&mut self) {
        let databases = std::mem::take(&mut *self.0.databases.write());
        for database in databases.values() {
            database.end(Why::UnknownDatabase);
        }
    }
}
