//! Starts, supervises and shuts down a replica.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tidemark_directory::Directory;
use tidemark_engine::{Options, close_idle_connections};
use tidemark_host::budget::{Excess, Scan};
use tidemark_host::data_directory::DATABASES;
use tidemark_host::{DiskPath, Environment, TaskFailure, Tasks, if_exists, on_thread};
use tidemark_protocol::LocalId;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::catalogue_reader::{read_catalogue_once, watch_catalogue};
use crate::cell_stream::CellStream;
use crate::children::Children;
use crate::config::ReplicaConfig;
use crate::copy::Command;
use crate::copy_status::{Condition, Status};
use crate::demand::{self, metrics::DemandCollector};
use crate::lag::{LagCollector, watch_progress};
use crate::metrics::{Age, Metrics, ScrapeCollector};
use crate::recovery_metrics::RecoveryCollector;
use crate::resources::Resources;
use crate::scrub::audit;
use crate::sources::{Source, Sources};
use crate::state::ReplicaState;
use crate::stream_client::{SCRATCH, StreamClient};
use crate::upstream::UpstreamError;

/// The time between two checks for idle databases.
const IDLE_TICK: Duration = Duration::from_secs(1);
/// The timeout for closing the databases at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// A regional read replica. Implements [`tidemark_protocol::Node`].
#[derive(Debug)]
pub struct Replica {
    pub(crate) state: Arc<ReplicaState>,
    stop: CancellationToken,
}

/// A replica could not be started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration names no upstream that could be followed.
    #[error(transparent)]
    Upstream(#[from] UpstreamError),
    /// The node's directory cannot be used.
    #[error("prepare {path}", path = path.display())]
    Directory {
        path: DiskPath,
        source: std::io::Error,
    },
    /// A SQL thread died.
    #[error("preparing the node's directory panicked")]
    Panicked,
}

impl Replica {
    /// Opens what is on disk and starts to follow, even if no source can be reached.
    ///
    /// Returns once the catalogue was read. With a usable catalogue, or stored settings, the node is ready. The other databases open in the background,
    /// and their reads wait. Reads do not wait for a copy on demand, so the start does, for a few seconds at most.
    // Boxed: an `async fn`, with all tasks that it spawns, would be compiled again in each crate that awaits it.
    #[inline(never)]
    pub fn start(
        config: ReplicaConfig,
        environment: Environment,
        registry: &mut Registry,
    ) -> BoxFuture<'_, Result<Arc<Self>, StartError>> {
        Box::pin(Self::recover(config, environment, registry))
    }

    async fn recover(
        config: ReplicaConfig,
        environment: Environment,
        registry: &mut Registry,
    ) -> Result<Arc<Self>, StartError> {
        let parents = config.parents.iter().map(|url| Source::parent(url));
        let parents = parents.collect::<Result<_, _>>()?;
        let sources = Sources::new(&config.upstreams, config.via.clone())?;
        let directory = config.directory.clone();
        let databases = directory.join(DATABASES);
        let prepare = {
            let databases = databases.clone();
            move || {
                databases.create_dir_all()?;
                if_exists(directory.join(SCRATCH).remove_dir_all()).map(drop)
            }
        };
        let directory = config.directory.clone();
        let own = on_thread(&*environment.threads, prepare)
            .await
            .ok_or(StartError::Panicked)?
            .and_then(|()| CellStream::open(&directory, None, config.holds_all, sources))
            .map_err(|source| StartError::Directory {
                path: config.directory.clone(),
                source,
            })?;

        let age = Arc::new(Age::default());
        let resources = Arc::new(Resources {
            directory: databases,
            options: Options {
                budget: Arc::clone(&environment.budget),
                ..config.databases.engine.clone()
            },
            listeners: Arc::default(),
            threads: Arc::clone(&environment.threads),
            runtime: Handle::current(),
            metrics: Metrics::default(),
            children: Children::new(registry),
            parents,
            commits: 0.into(),
            idle_ticks: AtomicU64::new(0),
            catching_up: Mutex::default(),
            longest_stall: Mutex::default(),
            tasks: Tasks::default(),
        });
        resources.metrics.register(registry);
        registry.register_collector(Box::new(ScrapeCollector {
            heartbeat: Arc::clone(&own.heartbeat),
            audit: Arc::clone(&age),
            queue: environment.budget.received_bytes.clone(),
        }));

        let state = Arc::new(ReplicaState::new(config, environment, resources, own));
        registry.register_collector(Box::new(RecoveryCollector(Arc::downgrade(&state))));
        registry.register_collector(Box::new(LagCollector(Arc::downgrade(&state))));
        if let Some(copy) = &state.catalogue_copy {
            let mut status = copy.watch_status();
            let opened = status
                .wait_for(|status| status.condition != Condition::Opening)
                .await;
            drop(opened);
            read_catalogue_once(&state).await;
        }

        registry.register_collector(Box::new(DemandCollector(Arc::downgrade(&state))));
        let unusable = |source| StartError::Directory {
            path: directory,
            source,
        };
        demand::prepare(&state).await.map_err(unusable)?;

        let replica = Arc::new(Self {
            state: Arc::clone(&state),
            stop: state.stop.clone(),
        });
        let (shared, stop) = (|| Arc::clone(&state), || replica.stop.clone());
        if let Some(copy) = state.catalogue_copy.clone() {
            replica.spawn(
                "follow the catalogue",
                watch_catalogue(shared(), copy, stop()),
            );
        }
        replica.spawn("keep copies on demand", demand::run(shared()));
        replica.spawn("close idle databases", close_idle(shared(), stop()));
        replica.spawn("watch the progress", watch_progress(shared()));
        replica.spawn("check the copies", audit(shared(), age, stop()));
        let client = StreamClient::new(shared(), Arc::clone(&state.own));
        replica.spawn("follow the leader", client.run(stop()));
        demand::wait_for_positions(&state).await;
        Ok(replica)
    }

    /// Stops following and closes every database, cleanly if reads of it end in time.
    pub fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.state.give_back_leases().await;
            self.stop.cancel();
            self.state.resources.tasks.join().await;
            let until = Instant::now() + SHUTDOWN_TIMEOUT;
            let closing: Vec<_> = self
                .state
                .copies()
                .iter()
                .map(|copy| {
                    let (done, closed) = oneshot::channel();
                    copy.send(Command::Close(done));
                    closed
                })
                .collect();
            for closed in closing {
                if timeout_at(until, closed).await.is_err() {
                    tracing::warn!("databases were still open when the node stopped");
                    return;
                }
            }
        })
    }

    /// Returns the directory, which locates other cells and their databases.
    pub fn directory(&self) -> Arc<Directory> {
        Arc::clone(&self.state.directory)
    }

    /// Resolves with the cause when a part of the node has failed beyond repair. The process must then exit.
    pub async fn failed(&self) -> TaskFailure {
        self.state.resources.tasks.failed().await
    }

    /// Spawns a task that fails the node if it exits or panics before [`Replica::stop`].
    fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let (tasks, stop) = (self.state.resources.tasks.clone(), self.stop.clone());
        tasks.clone().spawn(name, async move {
            task.await;
            if !stop.is_cancelled() {
                tasks.fail(name, "ended before the node stopped".to_owned());
            }
        });
    }
}

/// Closes the files of idle databases, and of the least recently used ones while too many are open. One timer serves all.
async fn close_idle(state: Arc<ReplicaState>, stop: CancellationToken) {
    let tick = IDLE_TICK.min(state.config.databases.idle_wait);
    let rule = state.config.databases.idle_rule(tick);
    let budget = &state.environment.budget;
    loop {
        tokio::select! {
            () = tokio::time::sleep(tick) => {}
            () = budget.shortage() => {}
            () = stop.cancelled() => return,
        }
        let now = state.resources.idle_ticks.fetch_add(1, Ordering::Relaxed) + 1;
        let scan = budget.begin_scan();
        if scan.connections > Excess(0) {
            close_connections(&state, scan).await;
        }
        state.copy_set.tidy();
        let copies = state.copies().into_iter();
        let awake = copies
            .filter(|copy| copy.id() != LocalId::CATALOGUE && copy.with_status(Status::readable));
        let awake: Vec<_> = awake.map(|copy| (copy.used_at(), false, copy)).collect();
        for copy in rule.pick(now, awake, scan.databases) {
            copy.send(Command::Sleep);
        }
    }
}

async fn close_connections(state: &ReplicaState, scan: Scan) {
    // Hold each `OpenCopy` during the job, so that the applier treats its files as still in use.
    let copies = state.copies().into_iter();
    let (held, open): (Vec<_>, Vec<_>) = copies
        .filter_map(|copy| {
            copy.peek()
                .map(|open| (Arc::clone(&open), (Arc::clone(&open.database), copy)))
        })
        .unzip();
    let close = move || {
        for copy in close_idle_connections(scan, &open) {
            copy.send(Command::CloseConnection);
        }
        drop((open, held));
    };
    on_thread(&*state.resources.threads, close).await;
}

/// Dropping a replica only stops its tasks. For its files that is like a crash.
impl Drop for Replica {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}
