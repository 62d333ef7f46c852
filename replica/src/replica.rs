//! A replica: started, watched, stopped.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, io};

use futures_util::future::BoxFuture;
use prometheus_client::registry::Registry;
use tidemark_engine::{IdleRule, open_files};
use tidemark_host::{TaskFailure, Tasks, on_thread};
use tidemark_protocol::DatabaseId;
use tidemark_replication::read::EXPORTS_MAX;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::audit::audit;
use crate::catalogue_reader::{keep_catalogue, read_catalogue_once};
use crate::cluster_file::ClusterFile;
use crate::config::{Environment, ReplicaConfig};
use crate::copy::Item;
use crate::core::Core;
use crate::follow::{Follower, SCRATCH};
use crate::metrics::{AtScrape, AuditAge, HeartbeatAge, Metrics, Survival};
use crate::site::Site;
use crate::soundings::Soundings;
use crate::sources::Sources;
use crate::standing::{Condition, Standing};
use crate::term_file::TermFile;
use crate::upstream::UpstreamError;

/// How often it is looked which databases are idle.
const LOOK: Duration = Duration::from_secs(1);
/// Time that databases get for closing when the node stops.
const STOP_WAIT: Duration = Duration::from_secs(10);

/// A regional read replica. Implements [`tidemark_protocol::Node`].
#[derive(Debug)]
pub struct Replica {
    core: Arc<Core>,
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
        /// The directory.
        path: PathBuf,
        /// Why not.
        #[source]
        source: std::io::Error,
    },
    /// A SQL thread died.
    #[error("preparing the node's directory panicked")]
    Panicked,
}

impl Replica {
    /// Opens what is on disk and begins to follow, with or without a source in reach. Returns once the
    /// catalogue was looked at: with a usable one the node is ready; all other databases open in the
    /// background, and reads of them wait.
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
        let sources = Sources::new(&config.upstreams, config.via.clone())?;
        let directory = config.directory.clone();
        let databases = directory.join("databases");
        let prepare = {
            let databases = databases.clone();
            move || {
                fs::create_dir_all(&databases)?;
                match fs::remove_dir_all(directory.join(SCRATCH)) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                    _ => Ok((ClusterFile::open(&directory)?, TermFile::open(directory)?)),
                }
            }
        };
        let (cluster_file, terms) = on_thread(&*environment.threads, prepare)
            .await
            .ok_or(StartError::Panicked)?
            .map_err(|source| StartError::Directory {
                path: config.directory.clone(),
                source,
            })?;

        let heartbeat = Arc::new(HeartbeatAge::new());
        let age = Arc::new(AuditAge::new());
        let site = Arc::new(Site {
            directory: databases,
            options: config.engine.clone(),
            threads: Arc::clone(&environment.threads),
            runtime: Handle::current(),
            metrics: Metrics::default(),
            soundings: Soundings::new(),
            queue_bytes: Arc::new(Semaphore::new(config.queue_bytes_max)),
            looks: AtomicU64::new(0),
            exports: Arc::new(Semaphore::new(EXPORTS_MAX)),
            resyncs: Arc::new(Semaphore::new(config.resyncs_max)),
            tasks: Tasks::default(),
        });
        site.metrics.register(registry);
        registry.register_collector(Box::new(AtScrape {
            heartbeat: Arc::clone(&heartbeat),
            audit: Arc::clone(&age),
            queue: Arc::clone(&site.queue_bytes),
            queue_bytes_max: config.queue_bytes_max,
        }));

        let core = Arc::new(Core::new(
            config,
            sources,
            site,
            cluster_file,
            terms,
            heartbeat,
        ));
        registry.register_collector(Box::new(Survival(Arc::downgrade(&core))));
        let mut standing = core.catalogue_copy.standing();
        let opened = standing
            .wait_for(|standing| standing.condition != Condition::Opening)
            .await;
        drop(opened);
        read_catalogue_once(&core).await;

        let replica = Arc::new(Self {
            core: Arc::clone(&core),
            stop: CancellationToken::new(),
        });
        let stop = replica.stop.clone();
        replica.spawn(
            "follow the catalogue",
            keep_catalogue(Arc::clone(&core), stop.clone()),
        );
        replica.spawn(
            "close idle databases",
            close_idle(Arc::clone(&core), stop.clone()),
        );
        replica.spawn(
            "check the copies",
            audit(Arc::clone(&core), age, stop.clone()),
        );
        replica.spawn(
            "follow the leader",
            Follower::new(core, environment).run(stop),
        );
        Ok(replica)
    }

    /// Stops following and closes every database, cleanly if reads of it end in time.
    pub async fn stop(&self) {
        self.stop.cancel();
        self.core.site.tasks.join().await;
        let until = Instant::now() + STOP_WAIT;
        let closing: Vec<_> = self
            .core
            .copies()
            .iter()
            .map(|copy| {
                let (done, closed) = oneshot::channel();
                copy.feed(Item::Close(done));
                closed
            })
            .collect();
        for closed in closing {
            if timeout_at(until, closed).await.is_err() {
                tracing::warn!("databases were still open when the node stopped");
                return;
            }
        }
    }

    /// Resolves with the cause when a part of the node has failed for good. The process must then end.
    pub async fn failed(&self) -> TaskFailure {
        self.core.site.tasks.failed().await
    }

    pub(crate) fn core(&self) -> &Core {
        &self.core
    }

    /// Runs a task whose end before [`Replica::stop`], by panic or not, is the node's failure.
    fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let (tasks, stop) = (self.core.site.tasks.clone(), self.stop.clone());
        tasks.clone().spawn(name, async move {
            task.await;
            if !stop.is_cancelled() {
                tasks.fail(name, "ended before the node stopped".to_owned());
            }
        });
    }
}

/// Lets databases close their files that nobody uses, or that are used least recently while too many are open. One
/// timer for all of them.
async fn close_idle(core: Arc<Core>, stop: CancellationToken) {
    let ReplicaConfig {
        idle_wait,
        open_max,
        engine,
        ..
    } = &core.config;
    let look = LOOK.min(*idle_wait);
    let rule = IdleRule {
        looks_max: u64::try_from(idle_wait.as_millis() / look.as_millis().max(1))
            .unwrap_or(u64::MAX),
        open_max: *open_max,
        files_max: engine.files_max,
    };
    loop {
        tokio::select! {
            () = tokio::time::sleep(look) => {}
            () = stop.cancelled() => return,
        }
        let now = core.site.looks.fetch_add(1, Ordering::Relaxed) + 1;
        let copies = core.copies().into_iter();
        let awake = copies.filter(|copy| {
            copy.id() != DatabaseId::CATALOGUE && copy.stands_so(Standing::readable)
        });
        let awake: Vec<_> = awake.map(|copy| (copy.used_at(), copy)).collect();
        for copy in rule.pick(now, awake, open_files()) {
            copy.feed(Item::Sleep);
        }
    }
}

/// A replica that is dropped and not stopped is a crash to its files: it only stops following.
impl Drop for Replica {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}
