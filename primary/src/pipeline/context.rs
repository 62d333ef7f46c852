//! The state that all writers of a node share.

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use tidemark_catalogue::Catalogue;
use tidemark_consensus::Consensus;
use tidemark_host::{Environment, on_thread};
use tidemark_protocol::render::{AnswerBounds, ServedBy};
use tidemark_protocol::{Failure, LocalId, Term};
use tidemark_replication::Feed;
use tidemark_replication::read::Readers;
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};

use super::burst_pacer::BurstPacer;
use super::departure::WriteFences;
use super::disk_space::DiskAccounting;
use super::interactive::OpenTransactions;
use super::size_limit::OversizedDatabases;
use crate::config::PrimaryConfig;
use crate::failures::shut_down;
use crate::metrics::Metrics;

/// The state that all writers of a node share.
#[derive(Debug)]
pub(crate) struct PipelineContext {
    /// Set once consensus has started, which is after the databases are opened.
    pub(crate) consensus: OnceLock<Consensus>,
    /// The newest state of the catalogue that this node has read.
    pub(crate) catalogue: RwLock<Option<Arc<Catalogue>>>,
    /// Notified when the catalogue has changed.
    pub(crate) catalogue_changed: Notify,
    /// Whether a peer's databases are being installed. The catalogue comes last, so it is older than the others meanwhile.
    pub(crate) is_installing: AtomicBool,
    /// Whether the voter stops, which ends the long statements of clients.
    pub(crate) is_stopping: AtomicBool,
    /// The reason why the process must exit and recover from its files, once there is one.
    pub(crate) fatal: watch::Sender<Option<String>>,
    /// The databases whose WALs must be synced before the next manifest is saved.
    pub(crate) unsynced: Mutex<BTreeSet<LocalId>>,
    pub(crate) feed: Arc<Feed>,
    pub(crate) environment: Environment,
    pub(crate) served_by: ServedBy,
    pub(crate) answer: AnswerBounds,
    pub(crate) writes_in_flight_max: usize,
    /// The VM steps that a read may take on the thread that received it.
    pub(crate) inline_steps_max: u64,
    pub(crate) open: Arc<OpenTransactions>,
    pub(crate) write_fences: WriteFences,
    pub(crate) disk_room: DiskAccounting,
    pub(crate) burst_pacer: BurstPacer,
    pub(crate) database_bytes_max: Option<u64>,
    pub(crate) oversized: OversizedDatabases,
    /// A handle to the async runtime, for writers, which run on threads outside it.
    pub(super) runtime: Handle,
    pub(crate) metrics: Metrics,
}

impl PipelineContext {
    pub(crate) fn new(
        config: &PrimaryConfig,
        environment: Environment,
        metrics: Metrics,
    ) -> Arc<Self> {
        Arc::new(Self {
            consensus: OnceLock::new(),
            catalogue: RwLock::default(),
            catalogue_changed: Notify::new(),
            is_installing: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            fatal: watch::Sender::new(None),
            unsynced: Mutex::default(),
            feed: Arc::new(Feed::new(environment.budget.feed_bytes.clone())),
            environment,
            served_by: ServedBy {
                region: config.region.to_string(),
                primary: true,
            },
            answer: config.databases.answer,
            writes_in_flight_max: config.writes_in_flight_max,
            inline_steps_max: config.inline_steps_max,
            open: Arc::default(),
            write_fences: WriteFences::default(),
            disk_room: DiskAccounting::new(config.node, metrics.disk_refusals.clone()),
            burst_pacer: BurstPacer::default(),
            database_bytes_max: config.database_bytes_max,
            oversized: OversizedDatabases::default(),
            runtime: Handle::current(),
            metrics,
        })
    }

    pub(crate) fn readers<'a>(&'a self, served_by: &'a ServedBy) -> Readers<'a> {
        Readers {
            threads: &*self.environment.threads,
            inline_steps_max: self.inline_steps_max,
            bounds: self.answer,
            served_by,
        }
    }

    /// Runs a blocking job on a SQL thread.
    pub(crate) async fn on_sql_thread<A: Send + 'static>(
        &self,
        job: impl FnOnce() -> A + Send + 'static,
    ) -> Result<A, Failure> {
        let done = on_thread(&*self.environment.threads, job).await;
        done.ok_or_else(shut_down)
    }

    /// Shuts the node down with a fatal error, because its state in memory may differ from its files.
    pub(crate) fn fail(&self, reason: String) {
        tracing::error!(reason, "this node cannot go on");
        self.fatal.send_if_modified(|fatal| {
            let first = fatal.is_none();
            fatal.get_or_insert(reason);
            first
        });
    }

    /// The term in which this node leads, according to consensus.
    pub(super) fn term(&self) -> Option<Term> {
        let consensus = self.consensus.get()?;
        let leadership = consensus.leadership();
        let leadership = leadership.borrow();
        leadership.leading.then_some(leadership.term)
    }
}
