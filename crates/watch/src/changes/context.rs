//! The state shared by all change streams of a node.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tidemark_engine::View;
use tidemark_host::Space;
use tidemark_host::budget::{Budget, Holder, Permit, Pool, WaitingPool};
use tidemark_host::{Threads, on_thread};
use tidemark_protocol::changes::Forward;
use tidemark_protocol::env::Clock;
use tidemark_protocol::{DatabaseId, Failure, with_causes};
use tokio::time::timeout;

use super::ChangesConfig;
use super::decoder::Decoders;
use super::metrics::Metrics;
use super::past::Past;
use crate::heartbeats::Heartbeats;
use crate::{Copies, OpenCopy};

/// The timeout of one job, which limits how long it holds a SQLite snapshot.
const JOB_TIME_MAX: Duration = Duration::from_secs(600);
const RETRY_AFTER: Duration = Duration::from_secs(1);

#[derive(derive_more::Debug)]
#[debug("Context({config:?})")]
pub(super) struct Context {
    pub(super) copies: Arc<dyn Copies>,
    pub(super) past: Option<Arc<dyn Past>>,
    pub(super) config: ChangesConfig,
    pub(super) metrics: Metrics,
    pub(super) decoders: Decoders,
    pub(super) table_bytes: Pool,
    /// The memory pool for long rows while they are encoded.
    pub(super) statement_bytes: Pool,
    /// The memory pool for messages that contain long rows.
    pub(super) answer_bytes: Pool,
    pub(super) replays: Limiter,
    pub(super) snapshots: Limiter,
    pub(super) heartbeats: Heartbeats,
    pub(super) clock: Arc<dyn Clock>,
    threads: Arc<dyn Threads>,
}

impl Context {
    pub(super) fn new(
        copies: Arc<dyn Copies>,
        past: Option<Arc<dyn Past>>,
        budget: &Budget,
        config: ChangesConfig,
        threads: Arc<dyn Threads>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let metrics = Metrics::new(budget);
        Self {
            copies,
            past,
            decoders: Decoders::default(),
            table_bytes: budget.change_table_bytes.clone(),
            statement_bytes: budget.statement_bytes.clone(),
            answer_bytes: budget.answer_bytes.clone(),
            replays: Limiter::new(
                "read the history",
                &budget.change_replays,
                &metrics.waiting_replays,
            ),
            snapshots: Limiter::new(
                "take a snapshot",
                &budget.change_snapshots,
                &metrics.waiting_snapshots,
            ),
            metrics,
            heartbeats: Heartbeats::every(config.heartbeat),
            config,
            clock,
            threads,
        }
    }

    /// Runs work on a SQL thread. Dropping the future cancels the [`Job`].
    pub(super) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Job) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let caller = Arc::new(());
        let job = Job {
            context: Arc::clone(self),
            caller: Arc::downgrade(&caller),
        };
        match timeout(JOB_TIME_MAX, on_thread(&*self.threads, move || work(&job))).await {
            Ok(Some(done)) => done,
            Ok(None) => Err(interrupted()),
            Err(_) => Err(Failure::too_large(format!(
                "reading the rows takes more than {JOB_TIME_MAX:?}: ask for fewer tables"
            ))),
        }
    }

    pub(super) async fn open(&self, database: DatabaseId) -> Result<OpenCopy, Failure> {
        let opened = timeout(self.config.wait_max, self.copies.open(database)).await;
        opened.ok().flatten().ok_or_else(|| unreadable(database))
    }

    /// Creates the temporary folder, and fails unless its disk has `reserves` times the minimum free space. It blocks.
    pub(super) fn check_disk(&self, reserves: u64) -> Result<(), Failure> {
        let config = &self.config;
        let Space { free, all, .. } = config
            .folder
            .create_dir_all()
            .and_then(|()| config.folder.space())
            .map_err(|error| unwritable(&error))?;
        let reserved = reserves * config.free_bytes_min.min(all / config.free_part_min);
        if free > reserved {
            return Ok(());
        }
        Err(unwritable(&io::Error::other(format!(
            "the disk has {free} bytes free, and {reserved} are kept for the log and the history"
        ))))
    }
}

/// The context of a job on a SQL thread, through which it checks for cancellation.
pub(super) struct Job {
    pub(super) context: Arc<Context>,
    caller: Weak<()>,
}

impl Job {
    pub(super) fn is_cancelled(&self) -> bool {
        self.caller.strong_count() == 0
    }
}

/// A view of the local copy's current state, with the handle that keeps the copy open. The view is dropped first.
pub(super) struct CurrentView {
    pub(super) view: View,
    _copy: OpenCopy,
}

impl CurrentView {
    /// Takes a view of the copy. This blocks, so it belongs on a SQL thread.
    pub(super) fn of(copy: OpenCopy) -> Result<Self, Failure> {
        let view = copy
            .view()
            .map_err(|error| unavailable(with_causes(&error)))?;
        Ok(Self { view, _copy: copy })
    }
}

/// Limits how many streams do something costly at once.
pub(super) struct Limiter {
    what: &'static str,
    pool: WaitingPool,
    waiting: Pool,
}

impl Limiter {
    fn new(what: &'static str, pool: &WaitingPool, waiting: &Pool) -> Self {
        Self {
            what,
            pool: pool.clone(),
            waiting: waiting.clone(),
        }
    }

    pub(super) async fn take(&self, wait_max: Duration) -> Result<Permit, Failure> {
        let _waiting = self.waiting.reserve_anyway(Holder::NODE, 1);
        let permit = timeout(wait_max, self.pool.reserve(1)).await;
        permit.map_err(|_late| {
            let (what, count) = (self.what, self.pool.size());
            overloaded(format!(
                "only {count} streams may {what} at once on this node: try again"
            ))
        })
    }

    pub(super) fn has_waiters(&self) -> bool {
        self.waiting.used() > 0
    }
}

/// The reason why a stream does not continue on this node.
#[derive(Debug, derive_more::From)]
pub(super) enum Stop {
    Forward(Forward),
    #[from]
    Failed(Failure),
}

pub(super) fn overloaded(text: String) -> Failure {
    Failure::overloaded(text).retry_after(RETRY_AFTER)
}

pub(super) fn unavailable(text: String) -> Failure {
    Failure::unavailable(text).retry_after(RETRY_AFTER)
}

pub(super) fn unwritable(error: &io::Error) -> Failure {
    overloaded(format!(
        "cannot write changes to a temporary file: {error}; try another node"
    ))
}

pub(super) fn unreadable(database: DatabaseId) -> Failure {
    unavailable(format!(
        "this node cannot read database {database} now: try again"
    ))
}

pub(super) fn interrupted() -> Failure {
    unavailable("this node has stopped reading changes: resume with the last cursor".to_owned())
}
