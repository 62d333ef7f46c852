//! A voter's life: recover, take part, lead, stop.
//!
//! 1. See which databases have files. One that is opened, by then or later, says by its checksum where it
//!    stands.
//! 2. Start consensus: it repeats the log from where the files were last known to be durable.
//! 3. When this node leads and the opening entry of its term is applied, wait until every writer has
//!    dealt with what was applied before it; only then serve. A read before that could miss an
//!    acknowledged write.
//! 4. The first leader of a new cell writes the catalogue.
//!
//! How the cell begins, and who is in it, is the affair of [`crate::members`].

mod catalogue;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::RwLock;
use prometheus_client::registry::Registry;
use tidemark_host::Tasks;
use tidemark_protocol::render::ServedBy;
use tidemark_protocol::{
    Catalogue, DatabaseId, Failure, FailureKind, Node, Position, Seq, Term, with_causes,
};
use tokio::sync::{Notify, Semaphore, watch};
use tokio_util::sync::CancellationToken;

pub(crate) use self::catalogue::read_with;
use tidemark_consensus::{
    Consensus, ConsensusCollector, ConsensusConfig, Disk, HttpTransport, ManifestFile,
};
use tidemark_history::Archive;
use tidemark_host::Environment;
use tidemark_replication::embedded::EmbeddedReplicas;
use tidemark_replication::read::EXPORTS_MAX;
use tidemark_replication::{Feed, Shipper, ShipperConfig};

use crate::catching_up::CaughtUp;
use crate::config::PrimaryConfig;
use crate::contact::Contact;
use crate::databases::{Databases, DatabasesError};
use crate::error::PrimaryError;
use crate::failures::no_database;
use crate::install::Installer;
use crate::machine::CellMachine;
use crate::members::Members;
use crate::metrics::Metrics;
use crate::node::{Branches, Makings};
use crate::pipeline::{Line, OpenTransactions, PipelineContext, Room};
use crate::source::VoterSource;
use crate::{history, restored};

/// How often the growth of the log is looked at.
const PERSIST_CHECK: Duration = Duration::from_secs(1);
/// Time for the last checkpoint at a graceful stop.
const STOP_DEADLINE: Duration = Duration::from_secs(20);

/// A voter of a cell.
#[derive(Debug)]
pub struct Primary {
    pub(crate) config: PrimaryConfig,
    pub(crate) environment: Environment,
    pub(crate) databases: Arc<Databases>,
    pub(crate) context: Arc<PipelineContext>,
    pub(crate) consensus: Consensus,
    pub(crate) catalogue: RwLock<Option<Arc<Catalogue>>>,
    /// The term in which this node serves as leader.
    pub(crate) serving: watch::Sender<Option<Term>>,
    pub(crate) shipper: Arc<Shipper>,
    pub(crate) contact: Contact,
    pub(crate) caught_up: CaughtUp,
    pub(crate) members: Members,
    /// Past states of the databases. `None`: none are kept.
    pub(crate) archive: Option<Arc<Archive>>,
    /// Held by each export.
    pub(crate) exports: Arc<Semaphore>,
    /// Databases that requests are making here.
    pub(crate) makings: Makings,
    /// Branches whose content is still to come.
    pub(crate) branches: Branches,
    /// Copies inside the programs of clients.
    pub(crate) embedded: EmbeddedReplicas,
    /// Where the catalogue stood that is known. Held while it is read, so that an older state never takes the place
    /// of a newer one.
    refreshing: tokio::sync::Mutex<Option<Position>>,
    stop: CancellationToken,
    tasks: Tasks,
}

impl Primary {
    /// Recovers from the node's files and takes part in the cell.
    // Boxed: an `async fn`, with all tasks that it spawns, would be compiled again in each crate that awaits it.
    #[inline(never)]
    pub fn start(
        config: PrimaryConfig,
        environment: Environment,
        registry: &mut Registry,
    ) -> BoxFuture<'_, Result<Arc<Self>, PrimaryError>> {
        Box::pin(Self::recover(config, environment, registry))
    }

    async fn recover(
        config: PrimaryConfig,
        environment: Environment,
        registry: &mut Registry,
    ) -> Result<Arc<Self>, PrimaryError> {
        let metrics = Arc::new(Metrics::new(registry));
        let feed = Arc::new(Feed::new(config.recent_bytes_max));
        let context = Arc::new(PipelineContext {
            consensus: OnceLock::new(),
            catalogue_changed: Notify::new(),
            fatal: watch::Sender::new(None),
            feed: Arc::clone(&feed),
            environment: environment.clone(),
            served_by: ServedBy {
                region: config.region.to_string(),
                primary: true,
            },
            answer: config.answer,
            writes_in_flight_max: config.writes_in_flight_max,
            inline_steps_max: config.inline_steps_max,
            room: Room::new(config.committed_bytes_max),
            open: Arc::new(OpenTransactions::default()),
            metrics,
        });
        let databases = Databases::new(
            config.directory.join("databases"),
            config.engine.clone(),
            Arc::clone(&context),
        )?;
        let group = ConsensusConfig {
            log_segment_bytes: config.log_segment_bytes,
            log_entries_kept: config.log_entries_kept,
            log_bytes_kept: config.log_bytes_kept,
            ..ConsensusConfig::new(config.directory.clone(), config.node, config.incarnation)
        };
        let disk = Disk {
            threads: Arc::clone(&environment.threads),
            slow: environment.slow_disk.clone(),
        };
        restored::found_cell(&config, &group, &disk).await?;
        databases.open(DatabaseId::CATALOGUE).await?;
        let chain = ManifestFile::load(&config.directory).map_err(PrimaryError::Chain)?;
        databases.recover(&chain.1.positions).await?;
        let installer = Installer::new(Arc::clone(&databases), &config, Arc::clone(&context));
        let archive = history::open(&config, chain.1.index, &environment, registry).await?;
        let machine = CellMachine::new(
            chain,
            Arc::clone(&databases),
            Arc::clone(&feed),
            archive.clone(),
            installer,
        );
        let connector = Arc::clone(&environment.connector);
        let transport = HttpTransport::new(&config.cluster_secret, config.via.clone(), connector);
        let members = Members::new(&config, &environment.connector, transport.client());
        let consensus = Consensus::start(group, disk, Arc::new(transport), machine).await?;
        registry.register_collector(Box::new(ConsensusCollector(consensus.clone())));
        context
            .consensus
            .set(consensus.clone())
            .expect("set once, here");
        let stop = CancellationToken::new();
        let serving = watch::Sender::new(None);
        let source = Box::new(VoterSource {
            serving: serving.subscribe(),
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
        let threads = Arc::clone(&environment.threads);
        let shipper = Shipper::new(shipping, source, feed, threads, stop.clone(), registry);
        let primary = Arc::new(Self {
            config,
            environment,
            databases,
            context,
            consensus,
            catalogue: RwLock::default(),
            serving,
            shipper,
            contact: Contact::new(),
            caught_up: CaughtUp::default(),
            members,
            archive,
            exports: Arc::new(Semaphore::new(EXPORTS_MAX)),
            makings: Makings::default(),
            branches: Branches::default(),
            embedded: EmbeddedReplicas::default(),
            refreshing: tokio::sync::Mutex::default(),
            stop,
            tasks: Tasks::default(),
        });
        primary.spawn_background_tasks();
        if let Err(error) = primary.enter_the_cell().await {
            primary.stop().await;
            return Err(error);
        }
        Ok(primary)
    }

    fn spawn_background_tasks(self: &Arc<Self>) {
        let (this, stop) = (|| Arc::clone(self), || self.stop.clone());
        let databases = || Arc::clone(&self.databases);
        let primary = this();
        self.spawn("follow the contact with a majority", async move {
            let contact = &primary.contact;
            contact.follow(&primary.consensus, &primary.stop).await;
        });
        let primary = this();
        self.spawn("see whether this voter has caught up", async move {
            let caught_up = primary.caught_up.watch(&primary.consensus);
            primary.stop.run_until_cancelled(caught_up).await;
        });
        self.spawn("follow the leadership", this().follow_leadership());
        self.spawn("follow the catalogue", this().follow_catalogue());
        self.spawn("fill branches", this().fill_branches());
        self.spawn("purge the log", this().persist_as_the_log_grows());
        self.spawn("repair databases", this().repair_damaged());
        let open = Arc::clone(&self.context.open);
        self.spawn(
            "end overdue transactions",
            async move { open.attend().await },
        );
        let (idle_wait, open_max) = (self.config.idle_wait, self.config.open_max);
        let close_idle = databases().close_idle(idle_wait, open_max, stop());
        self.spawn("close idle databases", close_idle);
        history::spawn_tasks(self, &self.stop);
    }

    /// Runs a background task until this node stops. If it panics, the node has [failed](Self::failed).
    pub(crate) fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.tasks.spawn(name, task);
    }

    /// Resolves when this node cannot go on and its process has to exit and recover from its files.
    pub async fn failed(&self) -> PrimaryError {
        let mut fatal = self.context.fatal.subscribe();
        tokio::select! {
            error = self.consensus.failed() => error.into(),
            error = self.members.broken() => PrimaryError::Members(error),
            failure = self.tasks.failed() => PrimaryError::Task(failure),
            // The sender lives in self.
            Ok(reason) = fatal.wait_for(Option::is_some) => {
                PrimaryError::Files(reason.clone().unwrap_or_default())
            }
        }
    }

    /// Resolves when this node serves as leader.
    pub async fn wait_until_serving(&self) {
        // The sender lives in self.
        let _ = self.serving.subscribe().wait_for(Option::is_some).await;
    }

    /// Stops serving, makes everything durable, closes. What was accepted before is finished. Hands over
    /// first, if [`Primary::retire`] has not.
    pub async fn stop(&self) {
        self.retire().await;
        self.serving.send_replace(None);
        self.stop.cancel();
        self.context.open.end();
        if let Err(error) = self.consensus.snapshot(STOP_DEADLINE).await {
            tracing::warn!(%error, "no last checkpoint; the log makes up for it at the next start");
        }
        self.consensus.stop().await;
        self.tasks.abort();
        if !self.databases.close(STOP_DEADLINE).await {
            tracing::warn!("some databases were still in use at the end");
        }
    }

    /// Waits, while nobody leads as far as this node knows, until somebody does, at most `within`.
    pub(crate) async fn wait_for_a_leader(&self, within: Duration) {
        let mut serving = self.serving.subscribe();
        let mut leadership = self.consensus.leadership();
        let led = async {
            loop {
                // Marked as seen first: a change from here on wakes.
                leadership.borrow_and_update();
                if serving.borrow_and_update().is_some() || self.upstream().is_some() {
                    return;
                }
                tokio::select! {
                    Ok(()) = serving.changed() => {}
                    changed = leadership.changed() => if changed.is_err() { return },
                    () = self.stop.cancelled() => return,
                }
            }
        };
        // Whoever waited looks for itself.
        let _ = tokio::time::timeout(within, led).await;
    }

    /// The line of a database that the catalogue lists.
    pub(crate) async fn line(&self, database: DatabaseId) -> Result<Arc<Line>, Failure> {
        let line = self.databases.open(database).await.map_err(|error| {
            if let DatabasesError::Gone { database } = error {
                return no_database(&database.to_string());
            }
            if let DatabasesError::Replacing { .. } = error {
                return Failure::new(FailureKind::Unavailable, error.to_string())
                    .retry_after(Duration::from_millis(200));
            }
            let kind = if error.is_damage() {
                FailureKind::Damaged
            } else {
                FailureKind::Internal
            };
            let error = with_causes(&error);
            tracing::error!(error, "cannot open a database");
            Failure::new(kind, error)
        })?;
        if line.is_damaged()
            && let Some(cause) = line.damage()
        {
            return Err(Failure::new(
                FailureKind::Damaged,
                format!("the copy of database {database} on this node is damaged: {cause}"),
            ));
        }
        Ok(line)
    }

    async fn follow_leadership(self: Arc<Self>) {
        let mut leadership = self.consensus.leadership();
        loop {
            let now = leadership.borrow_and_update().clone();
            let served = *self.serving.borrow();
            if served.is_some_and(|term| !now.leading || now.term != term) {
                self.serving.send_replace(None);
                self.databases
                    .all()
                    .iter()
                    .for_each(|line| line.step_down());
            }
            if now.leading && self.is_retiring() {
                self.decline().await;
            } else if now.leading && *self.serving.borrow() != Some(now.term) {
                match self.begin_to_serve(now.term).await {
                    Ok(()) => tracing::info!(term = %now.term, "serving as primary"),
                    Err(error) => {
                        tracing::error!(%error, "leads, but cannot serve");
                        tokio::time::sleep(PERSIST_CHECK).await;
                        continue;
                    }
                }
            }
            if leadership.changed().await.is_err() {
                self.serving.send_replace(None);
                return;
            }
        }
    }

    async fn begin_to_serve(&self, term: Term) -> Result<(), PrimaryError> {
        let lines = self.databases.all();
        let drained = join_all(lines.iter().map(|line| line.drained())).await;
        if drained.contains(&false) {
            return Err(PrimaryError::Files("a writer stopped".to_owned()));
        }
        let catalogue = self.databases.open(DatabaseId::CATALOGUE).await?;
        if catalogue
            .database()
            .position()
            .is_some_and(|position| position.seq == Seq::ZERO)
        {
            self.write_first_catalogue(term).await?;
        }
        self.refresh_catalogue().await?;
        if self.catalogue().is_none() {
            let reason = "its content is at no known position".to_owned();
            return Err(PrimaryError::Catalogue(reason));
        }
        if self
            .catalogue()
            .is_some_and(|known| known.changes().is_none())
        {
            // Of a version that did not number them.
            self.number_changes(term).await?;
        }
        let (got, newest) = (catalogue.database().position(), catalogue.newest());
        if newest.is_some_and(|newest| got.is_none_or(|got| !got.reached(&newest))) {
            let reason = format!("it is at {got:?}, committed is {newest:?}");
            return Err(PrimaryError::Catalogue(reason));
        }
        self.record_new_line(term).await?;
        self.remove_leftovers().await?;
        self.serving.send_if_modified(|serving| {
            // Asked to retire meanwhile, it lets nothing new in.
            let begins = !self.is_retiring();
            if begins {
                *serving = Some(term);
            }
            begins
        });
        // What an earlier leader left unfinished.
        self.context.catalogue_changed.notify_one();
        Ok(())
    }

    async fn persist_as_the_log_grows(self: Arc<Self>) {
        let mut tick = tokio::time::interval(PERSIST_CHECK);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        // By growth, not by size: a cell of several keeps much of the log for voters that were away.
        let mut found = self.consensus.log_bytes();
        let mut dealt_with = 0;
        loop {
            tick.tick().await;
            let written = self.consensus.metrics().written_bytes;
            if found + written.saturating_sub(dealt_with) < self.config.persist_every_bytes {
                continue;
            }
            match self.consensus.snapshot(STOP_DEADLINE).await {
                Ok(_) => (found, dealt_with) = (0, written),
                Err(error) => tracing::warn!(%error, "the log could not be purged"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::pipeline::tests::start;

    /// Without its tasks a voter would look healthy while its log grows or its catalogue goes stale.
    #[tokio::test(flavor = "multi_thread")]
    async fn panic_of_a_background_task_ends_the_voter_with_its_cause() {
        let home = tempfile::tempdir().unwrap();
        let primary = start(home.path()).await;
        primary.spawn("purge the log", async { panic!("out of order") });
        let failed = tokio::time::timeout(STOP_DEADLINE, primary.failed()).await;
        let cause = failed.unwrap().to_string();
        assert_eq!(cause, "the task 'purge the log' panicked: out of order");
        primary.stop().await;
    }
}
