//! Assembles a voter from its parts, starts it and stops it. No other module imports this one.
//!
//! 1. The voter registers the databases that have files. When one is opened, its checksum identifies its position.
//! 2. Consensus starts, and replays the Raft log from the last snapshot (the manifest).
//! 3. The voter bootstraps or joins the cell, if necessary ([`crate::membership`]).
//! 4. Whenever it wins an election and the first entry of its term is applied, it begins to serve ([`crate::leader`]).

#[cfg(test)]
mod budget_tests;
mod cell_operations;
mod copies;
mod erasure;
mod export;
mod follower_copy;
mod node;
mod operations;
mod progress;
mod replicas;
mod routes;
mod tasks;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use prometheus_client::registry::Registry;
use tidemark_consensus::{
    Consensus, ConsensusCollector, ConsensusConfig, Disk, HttpTransport, ManifestFile,
};
use tidemark_directory::Directory;
use tidemark_host::data_directory::DATABASES;
use tidemark_host::{Environment, SteadyClock, Tasks};
use tidemark_moves::Moves;
use tidemark_protocol::LocalId;
use tidemark_replication::{Shipper, ShipperConfig};
use tokio_util::sync::CancellationToken;

use crate::catalogue::CatalogueView;
use crate::cells::moves::VoterCopies;
use crate::config::PrimaryConfig;
use crate::databases::{Databases, Installer};
use crate::error::PrimaryError;
use crate::history::{PastStates, VoterPast, confirm_last_date, finish_backup, open_archive};
use crate::leader::LeaderResources;
use crate::leader_tracker::{LeaderTracker, timeouts_factor};
use crate::membership::Membership;
use crate::metrics::Metrics;
use crate::pipeline::PipelineContext;
use crate::recovered_cell::seed_cell;
use crate::rehearsal::confine_rehearsal;
use crate::replication_source::{NewReplicas, VoterSource};
use crate::state_machine::StateMachine;

/// Timeout for the last checkpoint of a graceful shutdown.
const STOP_DEADLINE: Duration = Duration::from_secs(20);

/// A voter of a cell.
#[derive(Debug)]
pub struct Primary {
    pub(crate) config: Arc<PrimaryConfig>,
    pub(crate) consensus: Consensus,
    pub(crate) context: Arc<PipelineContext>,
    pub(crate) databases: Arc<Databases>,
    pub(crate) tracker: Arc<LeaderTracker>,
    pub(crate) catalogue: Arc<CatalogueView>,
    pub(crate) history: Arc<PastStates>,
    pub(crate) resources: LeaderResources,
    pub(crate) moves: Arc<Moves>,
    membership: Arc<Membership>,
    shipper: Arc<Shipper>,
    /// Whether this voter has caught up once since it started. Never reset, so that a brief lag does not fail readiness checks.
    caught_up: AtomicBool,
    progress: parking_lot::Mutex<progress::Progress>,
    /// Notified when leftover data of an erased database is found on this node.
    remains_found: tokio::sync::Notify,
    new_replicas: Arc<NewReplicas>,
    stop: CancellationToken,
    tasks: Tasks,
}

impl Primary {
    /// Recovers from the node's files and takes part in the cell.
    // An `async fn`, with all tasks that it spawns, would be compiled again in each crate that awaits it.
    #[inline(never)]
    pub fn start(
        config: PrimaryConfig,
        environment: Environment,
        registry: &mut Registry,
    ) -> BoxFuture<'_, Result<Arc<Self>, PrimaryError>> {
        Box::pin(async move {
            let mut config = confine_rehearsal(config)?;
            config.databases.engine.budget = Arc::clone(&environment.budget);
            // The other members count as older ones until they have answered a probe.
            config.databases.engine.has_older_writers = Arc::new(true.into());
            let primary = Arc::new(Self::assemble(Arc::new(config), environment, registry).await?);
            primary.spawn_tasks();
            if let Err(error) = primary.membership.start(&primary.tasks).await {
                primary.stop().await;
                return Err(error);
            }
            Ok(primary)
        })
    }

    /// Whether this voter's catalogue records that all members run 0.4.0 or later.
    pub fn is_upgrade_recorded(&self) -> bool {
        self.membership.is_upgrade_recorded()
    }

    async fn assemble(
        config: Arc<PrimaryConfig>,
        mut environment: Environment,
        registry: &mut Registry,
    ) -> Result<Self, PrimaryError> {
        let clock = crate::clock_file::load(&config.directory, Arc::clone(&environment.clock));
        if !crate::sabotage::uses_wall_clock() {
            environment.clock = clock.clone();
        }
        let context = PipelineContext::new(&config, environment.clone(), Metrics::new(registry));
        let root = config.directory.join(DATABASES);
        let databases =
            Databases::new(root, config.databases.engine.clone(), Arc::clone(&context))?;
        let stretch = timeouts_factor();
        // A start has two segments of the Raft log in memory at once.
        let affordable_segment = (environment.budget.committed_bytes.size() as u64).max(16 << 20);
        let defaults =
            ConsensusConfig::new(config.directory.clone(), config.node, config.incarnation);
        let group = ConsensusConfig {
            budget: Arc::clone(&environment.budget),
            log_segment_bytes: config.log_segment_bytes.min(affordable_segment),
            log_entries_kept: config.log_entries_kept,
            log_bytes_kept: config.log_bytes_kept,
            election_min: defaults.election_min * stretch,
            election_max: defaults.election_max * stretch,
            ..defaults
        };
        let disk = Disk {
            threads: Arc::clone(&environment.threads),
            slow: Arc::clone(&environment.disk).slow(),
        };
        seed_cell(&config, &group, &disk).await?;
        databases.open(LocalId::CATALOGUE).await?;
        let (file, manifest) =
            ManifestFile::load(&config.directory).map_err(PrimaryError::Manifest)?;
        databases.recover(&manifest.positions).await?;
        let archive = open_archive(&config, manifest.index, &environment, registry).await?;
        if let Some(archive) = &archive {
            databases.archive.get_or_init(|| Arc::clone(archive));
        }

        let installer = Installer::new(Arc::clone(&databases), &config);
        let machine = StateMachine::new(
            (file.clone(), manifest),
            Arc::clone(&databases),
            archive.clone(),
            installer,
        );
        let connector = Arc::clone(&environment.connector);
        let (via, delta_bytes) = (
            config.via.clone(),
            environment.budget.log_cache_bytes.size(),
        );
        let transport = HttpTransport::new(&config.cluster_secret, via, connector, delta_bytes);
        let votes = transport.client();
        let starting = Consensus::start(group, disk, Arc::new(transport), machine);
        let started = environment.consensus_runtime.run(starting).await;
        let consensus = started.expect("the runtime outlives its node")?;
        registry.register_collector(Box::new(ConsensusCollector(consensus.clone())));
        let set = context.consensus.set(consensus.clone());
        set.expect("it is only set here");

        let stop = CancellationToken::new();
        let tracker = LeaderTracker::new(Arc::clone(&config), consensus.clone(), stop.clone());
        let new_replicas = Arc::<NewReplicas>::default();
        let source = Box::new(VoterSource {
            new_replicas: Arc::clone(&new_replicas),
            tracker: Arc::clone(&tracker),
            consensus: consensus.clone(),
            databases: Arc::clone(&databases),
            archive: archive.clone(),
        });
        let shipping = ShipperConfig {
            node: config.node,
            region: config.region.clone(),
            regions: config.regions.clone(),
            heartbeat: config.heartbeat,
        };
        let (feed, threads) = (Arc::clone(&context.feed), Arc::clone(&environment.threads));
        let orphans = environment.budget.orphans.clone();
        let shipper = Shipper::new(
            shipping,
            source,
            feed,
            threads,
            stop.clone(),
            orphans,
            registry,
        );
        let catalogue = CatalogueView::new(
            Arc::clone(&databases),
            Arc::clone(&tracker),
            Arc::clone(&shipper),
            archive.clone(),
            file,
        );
        let membership = Membership::new(
            Arc::clone(&config),
            &environment,
            Arc::clone(&clock),
            Arc::clone(&catalogue),
            votes,
        );
        let history = Arc::new(PastStates {
            config: Arc::clone(&config),
            consensus: consensus.clone(),
            tracker: Arc::clone(&tracker),
            clock,
            databases: Arc::clone(&databases),
            catalogue: Arc::clone(&catalogue),
            archive,
            unrecorded: tokio::sync::Mutex::default(),
        });
        let resources = LeaderResources::new(
            Arc::clone(&history),
            Arc::clone(&membership),
            Arc::clone(&shipper),
            crate::cells::cluster(&catalogue, membership.clone(), registry),
        );
        let copies = Arc::new(VoterCopies {
            history: Arc::clone(&history),
            membership: Arc::clone(&membership),
        });
        let (voter, directory) = (Arc::clone(&catalogue), Arc::clone(&catalogue.directory));
        let regions = config.regions.clone();
        let moves = Moves::new(voter, copies, directory, environment, regions, registry);
        Ok(Self {
            config,
            consensus,
            context,
            databases,
            tracker,
            catalogue,
            history,
            resources,
            moves,
            membership,
            shipper,
            caught_up: AtomicBool::new(false),
            progress: parking_lot::Mutex::default(),
            remains_found: tokio::sync::Notify::new(),
            new_replicas,
            stop,
            tasks: Tasks::default(),
        })
    }

    /// Returns this node's directory of cells, which it shares with its gateway.
    pub fn directory(&self) -> Arc<Directory> {
        Arc::clone(&self.catalogue.directory)
    }

    /// Returns the clock that keeps the cell's time, which this voter shares with its gateway.
    pub fn clock(&self) -> Arc<SteadyClock> {
        Arc::clone(&self.history.clock)
    }

    /// Removes expired history now. A simulation is too short to wait for the hourly sweep.
    pub fn sweep_history(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(archive) = &self.history.archive {
                archive
                    .sweep_older(&*self.history, self.config.history)
                    .await;
            }
        })
    }

    /// Returns the history from which this voter replays changes.
    pub fn past(&self) -> Arc<dyn tidemark_watch::changes::past::Past> {
        Arc::new(VoterPast(Arc::clone(&self.history)))
    }

    /// Reads this voter's copy of the registry, and counts the entries in its outbox for the home cell.
    pub async fn names(&self) -> Result<tidemark_cells::Names, tidemark_protocol::Failure> {
        self.resources.cluster.names().await
    }

    /// Resolves when this node cannot continue. Its process must then exit and recover from its files.
    pub fn failed(&self) -> BoxFuture<'_, PrimaryError> {
        Box::pin(async move {
            let mut fatal = self.context.fatal.subscribe();
            tokio::select! {
                error = self.consensus.failed() => error.into(),
                error = self.membership.failed() => PrimaryError::Members(error),
                failure = self.tasks.failed() => PrimaryError::Task(failure),
                // This cannot fail, because `self` holds the sender.
                Ok(reason) = fatal.wait_for(Option::is_some) => {
                    PrimaryError::Files(reason.clone().unwrap_or_default())
                }
            }
        })
    }

    /// Resolves when this node serves as the leader.
    pub async fn wait_until_serving(&self) {
        let mut serving = self.tracker.serving.subscribe();
        // This cannot fail, because `self` holds the sender.
        let _ = serving.wait_for(Option::is_some).await;
    }

    /// Hands over if this node leads and other voters exist. The node never leads again. Call this while the node still
    /// serves requests, so that it can forward those that come meanwhile.
    pub fn retire(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.membership.retire().await;
            self.resources.cluster.retire();
        })
    }

    /// Hands over, finishes the admitted requests, makes everything durable, completes the backup, and closes the files.
    pub fn stop(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.retire().await;
            self.tracker.serving.send_replace(None);
            self.stop.cancel();
            self.context.is_stopping.store(true, Ordering::Relaxed);
            self.context.open.end_all();
            confirm_last_date(&self.history).await;
            if let Err(error) = self.consensus.snapshot(STOP_DEADLINE).await {
                tracing::warn!(%error, "no last checkpoint; the log makes up for it at the next start");
            }
            self.consensus.stop().await;
            // Ignore a timeout: if the disk hangs, the next start uses a stored time that is up to a minute old.
            let _ = tokio::time::timeout(STOP_DEADLINE, self.membership.store_last_time()).await;
            finish_backup(&self.history).await;
            self.tasks.abort();
            if !self.databases.close(STOP_DEADLINE).await {
                tracing::warn!("some databases were still in use at the end");
            }
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tidemark_host::TempDir;

    use super::*;
    use crate::testing::{DEADLINE, start, start_with_database, write};

    #[tokio::test(flavor = "multi_thread")]
    async fn deletion_ends_a_write_before_its_deadline() {
        let (_directory, primary, handle, term) = start_with_database().await;
        let endless = "WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c) SELECT count(*) FROM c";
        let (held, begun) = (handle.hold_writer().await, std::time::Instant::now());
        // The writer gets the news only after the write, so that begins to run.
        let delete = async {
            handle.wait_queued(1).await;
            handle.mark_deleted();
            drop(held);
        };
        let (written, ()) = tokio::join!(write(&handle, endless, term), delete);
        assert!(
            written.is_err() && begun.elapsed() < DEADLINE,
            "{written:?}"
        );
        drop(handle);
        primary.stop().await;
    }

    /// Without its tasks a voter would look healthy while its log grows or its catalogue goes stale.
    #[tokio::test(flavor = "multi_thread")]
    async fn panic_of_a_background_task_ends_the_voter_with_its_cause() {
        let home = TempDir::new().unwrap();
        let primary = start(home.path()).await;
        primary
            .tasks
            .spawn("purge the log", async { panic!("out of order") });
        let failed = tokio::time::timeout(STOP_DEADLINE, primary.failed()).await;
        let cause = failed.unwrap().to_string();
        assert_eq!(cause, "the task 'purge the log' panicked: out of order");
        primary.stop().await;
    }
}
