//! Watched queries: one table of answers serves reads with an ETag, long polls and live queries.
//!
//! An answer depends on the pages that its query read. Pages decide when the query runs again, and the ETag decides whether a
//! client is told.
//!
//! 1. The first request for a database adds a listener and a task ([`database`]). Both end when no answer is kept any more.
//! 2. A query runs on a view, which reports its pages ([`run`]). The [`table`] keeps the answer, and the states in which it is true.
//! 3. Before readers see a write, the listener ends the answers that depend on its pages ([`written`]). If it finds none, it wakes
//!    no task.
//! 4. A [`read`] takes a kept answer that meets its contract. Otherwise equal reads share one run.
//! 5. A [`round`] runs the live queries that were hit, all on one view, and then shows their answers at once.
//! 6. A [`socket`] compares the shown ETags with those that it has sent. So a slow client has no queue.

mod database;
mod metrics;
mod patch;
mod query;
mod read;
mod round;
mod run;
mod socket;
mod table;
#[cfg(test)]
mod tests;
mod written;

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
use tidemark_protocol::{DatabaseId, Failure, LocalId, Seq, Why};

use self::database::WatchedDatabase;
use self::metrics::Metrics;
use self::socket::Socket;
use crate::Copies;
use crate::heartbeats::Heartbeats;

/// The limits of a node's watched queries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueriesConfig {
    /// The size of the largest body.
    pub answer_bytes_max: usize,
    /// The most watches of one socket.
    pub socket_watches_max: usize,
    /// The size of all answers of one socket. One message may have to carry them.
    pub socket_bytes_max: usize,
    /// An answer without a subscriber is dropped when no request has used it for this long.
    pub cached_idle_max: Duration,
    /// A query that reads more pages depends on every write.
    pub pages_max: usize,
    /// The most written pages that a database remembers for the queries that are running.
    pub recent_pages_max: usize,
    /// A live query that takes more processor time needs an interval.
    pub live_run_max: Duration,
    /// The shortest interval.
    pub every_min: Duration,
    /// After this time a round lets other databases run. Zero makes each query a turn.
    pub turn: Duration,
    /// The longest wait of a long poll.
    pub long_poll: Duration,
    /// The longest silence on a socket.
    pub heartbeat: Duration,
    /// Subscribers are told when rounds have not shown a write for this long.
    pub lag_max: Duration,
    /// How often a database with subscribers checks that its copy is still here and fed.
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

/// What the databases of a node share.
struct Shared {
    copies: Arc<dyn Copies>,
    threads: Arc<dyn Threads>,
    config: QueriesConfig,
    metrics: Arc<Metrics>,
    /// It is fair, so rounds take turns.
    turns: WaitingPool,
    /// The key is the local id.
    databases: RwLock<BTreeMap<LocalId, Arc<WatchedDatabase>>>,
    heartbeats: Heartbeats,
}

impl Queries {
    pub fn new(
        copies: Arc<dyn Copies>,
        threads: Arc<dyn Threads>,
        budget: &Budget,
        config: QueriesConfig,
        registry: &mut Registry,
    ) -> Self {
        Self(Arc::new(Shared {
            copies,
            threads,
            config,
            metrics: Arc::new(Metrics::new(budget, registry)),
            turns: budget.query_rounds.clone(),
            databases: RwLock::default(),
            heartbeats: Heartbeats::every(config.heartbeat),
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
        // A copy has its name before its content arrives.
        let has_content = copy.position.is_some_and(|at| at.seq > Seq::ZERO);
        if !has_content && !copy.leads {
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
