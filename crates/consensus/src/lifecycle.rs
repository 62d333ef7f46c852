//! Starts and stops consensus on this node.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use futures_util::TryStreamExt;
use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{Fatal, InitializeError, RaftError};
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftStateMachine};
use openraft::{ErrorSubject, ErrorVerb, LogIdOptionExt, Raft, RaftState, StorageError};
use prometheus_client::metrics::counter::Counter;
use tidemark_host::Tasks;
use tidemark_host::eager::eager;
use tidemark_protocol::{NodeId, Term};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;

use crate::confirm_leadership::Confirmations;
use crate::consensus::{Inner, SharedInner};
use crate::disk_space::SpaceGuard;
use crate::entry::interleaved_reassembly::OwnCommand;
use crate::failure::Failure;
use crate::leadership::publish_leadership;
use crate::lease::{Lease, publish_lease};
use crate::log::purge_mark::PurgeMark;
use crate::log::store::LogStore;
use crate::membership::change::finish_changes;
use crate::proposal::rounds::{Rounds, Submitter};
use crate::resignation::{Resignations, watch_majority};
use crate::rpc::candidacy_delay::CandidacyDelay;
use crate::rpc::late_commit::LastSession;
use crate::rpc::network::Network;
use crate::state_machine::adapter::{MachineAdapter, PersistProgress, Signals};
use crate::state_machine::applied::Applied;
use crate::state_machine::snapshot_receiver::SnapshotReceiver;
use crate::transfer_pause::ProposalHold;
use crate::types::{Cell, LogId};
use crate::{
    Consensus, ConsensusConfig, ConsensusError, Disk, Fence, Leadership, LogIndex, Machine, Member,
    Transport,
};

impl Consensus {
    /// Recovers this node from its Raft log, and starts Raft. Committed entries that were not persisted are applied before it returns.
    ///
    /// It does not wait for an election: watch [`Consensus::leadership`] for that. A node with an empty log stays idle until
    /// [`Consensus::initialize`] is called or a leader adds it.
    pub async fn start(
        config: ConsensusConfig,
        disk: Disk,
        transport: Arc<dyn Transport>,
        machine: impl Machine,
    ) -> Result<Self, ConsensusError> {
        Self::start_boxed(config, disk, transport, Box::new(machine)).await
    }

    /// Boxes the startup future, which includes all of openraft, so that it is compiled in this crate and not in the caller's. Test
    /// builds optimise this crate for that reason.
    fn start_boxed(
        config: ConsensusConfig,
        disk: Disk,
        transport: Arc<dyn Transport>,
        machine: Box<dyn Machine>,
    ) -> BoxFuture<'static, Result<Self, ConsensusError>> {
        Box::pin(Self::recover(config, disk, transport, machine))
    }

    async fn recover(
        config: ConsensusConfig,
        disk: Disk,
        transport: Arc<dyn Transport>,
        machine: Box<dyn Machine>,
    ) -> Result<Self, ConsensusError> {
        let raft_config = Arc::new(config.validate()?);
        let fence = Fence::default();
        let read_lease = Arc::new(Lease::default());
        let failure = Failure::default();
        let (log, applied) = open(&config, &disk, &fence, &failure).await?;
        let (applied_term, applied_terms) = watch::channel(Term(0));
        let persists = watch::Sender::new(PersistProgress::default());
        let stopping = CancellationToken::new();
        let own_command = OwnCommand::default();
        let state_machine = MachineAdapter::new(
            config.node,
            machine,
            applied,
            config.applied_path(),
            disk.clone(),
            Signals {
                lease: Arc::clone(&read_lease),
                applied_term,
                persists: persists.clone(),
                own_command: own_command.clone(),
                stopping: stopping.clone(),
                failure: failure.clone(),
            },
        );
        let purge_mark = PurgeMark::default();
        let sent_bytes = Counter::default();
        let rounds = Arc::new(Rounds::default());
        let network = Network {
            lease: Arc::clone(&read_lease),
            candidacy: Arc::new(CandidacyDelay::new(config.election_max)),
            transport,
            purge_mark: purge_mark.clone(),
            sent_bytes: sent_bytes.clone(),
        };
        let mut state_machine = state_machine.with_log(log.clone());
        if let Err(error) = replay(log.clone(), &mut state_machine).await {
            let error =
                StorageError::from_io_error(ErrorSubject::StateMachine, ErrorVerb::Write, error);
            return Err(fatal(&failure, &Fatal::from(error)));
        }
        let raft = Raft::build(
            config.node.0,
            raft_config,
            network,
            log.clone(),
            state_machine,
        )
        .await;
        let raft = raft.map_err(|error| match error {
            RaftError::APIError(error) => ConsensusError::Config {
                reason: error.to_string(),
            },
            RaftError::Fatal(error) => fatal(&failure, &error),
        })?;
        raft.run();

        let (publish, leadership) = watch::channel(Leadership::default());
        let resignations = Resignations::default();
        let ended_terms = resignations.ended.subscribe();
        let tasks = Tasks::default();
        failure.spawn(&tasks, "publish the lease", {
            let (lease, length) = (Arc::clone(&read_lease), config.election_max);
            publish_lease(lease, length, raft.metrics(), stopping.clone())
        });
        failure.spawn(&tasks, "publish the leadership", {
            let (server, metrics) = (raft.server_metrics(), raft.metrics());
            let (failure, stopping) = (failure.clone(), stopping.clone());
            async move {
                publish_leadership(server, applied_terms, ended_terms, publish).await;
                // The core task has ended. Unless it was stopped, that is a failure.
                let ended = metrics.borrow_watched().running_state.clone();
                match ended {
                    Ok(()) => failure.set("consensus stopped", &Fatal::<Cell>::Panicked),
                    // Check `stopping`, because openraft also reports `Stopped` after a panic of the state machine.
                    Err(Fatal::Stopped) if stopping.is_cancelled() => {}
                    Err(error) => failure.set("consensus stopped", &error),
                }
            }
        });
        let server = raft.server_metrics();
        let consensus = Self {
            inner: SharedInner(Arc::new(Inner {
                node: config.node,
                incarnation: config.incarnation,
                raft,
                server: server.clone(),
                log,
                disk,
                space: SpaceGuard::new(config.directory.clone()),
                runtime: Handle::current(),
                fence,
                budget: Arc::clone(&config.budget),
                unflushed_bytes_max: (config.budget.proposal_bytes.size() as u64).saturating_mul(2),
                log_entries_kept: config.log_entries_kept,
                log_bytes_kept: config.log_bytes_kept,
                purge_mark,
                sent_bytes,
                entry_bytes_max: config.entry_bytes_max,
                interleave_from: config.interleave_from,
                interleaving: Mutex::default(),
                own_command,
                last_number: AtomicU64::new(0),
                rounds: Arc::clone(&rounds),
                failure,
                leadership,
                lease: config.election_max,
                read_lease,
                confirmations: Confirmations::default(),
                last_session: LastSession::default(),
                hold: ProposalHold::default(),
                resignations,
                changing: Mutex::default(),
                snapshot: Mutex::new(()),
                persists,
                receiver: SnapshotReceiver::default(),
                stopping,
                tasks,
            })),
        };
        let Inner { failure, tasks, .. } = &*consensus.inner;
        let finisher = finish_changes(Arc::downgrade(&consensus.inner.0), server);
        failure.spawn(tasks, "finish changes of members", finisher);
        if let Err(error) = consensus.inner.check_membership(&config).await {
            consensus.stop().await;
            return Err(error);
        }
        let inner = &*consensus.inner;
        let (node, log, mut server) = (inner.node, inner.log.clone(), inner.server.clone());
        let enabling = async move {
            // The log of a node that is no member yet stays as it is.
            let joined =
                server.wait_until(|now| now.membership_config.nodes().any(|(id, _)| *id == node.0));
            if joined.await.is_ok() && !log.has_deltas() {
                // An error needs no handling here: the log records it as fatal.
                let _ = log.enable_deltas();
            }
        };
        let stopping = inner.stopping.clone();
        failure.spawn(tasks, "upgrade the log", async move {
            stopping.run_until_cancelled(enabling).await;
        });
        let submitting = Submitter(rounds).run(Arc::downgrade(&consensus.inner.0));
        let stopping = inner.stopping.clone();
        failure.spawn(tasks, "submit proposals", async move {
            stopping.run_until_cancelled(eager(submitting)).await;
        });
        let watching = watch_majority(Arc::downgrade(&consensus.inner.0));
        let stopping = inner.stopping.clone();
        failure.spawn(tasks, "watch the majority", async move {
            stopping.run_until_cancelled(watching).await;
        });
        Ok(consensus)
    }

    /// Creates a new cell of these voters, which include this node. Does nothing if this node's log is initialized already.
    ///
    /// Only one node of a cell may call this, and all `members` must have empty logs.
    pub async fn initialize(&self, members: Vec<(NodeId, Member)>) -> Result<(), ConsensusError> {
        let inner = &*self.inner;
        let members: BTreeMap<_, _> = members.into_iter().map(|(id, m)| (id.0, m)).collect();
        let this = members.get(&inner.node.0);
        if this.is_none_or(|this| this.incarnation != inner.incarnation) {
            let (node, incarnation) = (inner.node, inner.incarnation);
            let reason =
                format!("{node}, incarnation {incarnation}, is not among the first voters");
            return Err(ConsensusError::Config { reason });
        }
        match inner.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(
                error @ (InitializeError::NotInMembers(_) | InitializeError::InvalidMembership(_)),
            )) => {
                let reason = error.to_string();
                Err(ConsensusError::Config { reason })
            }
            Err(RaftError::Fatal(error)) => Err(fatal(&inner.failure, &error)),
        }
    }

    /// Whether this node's log was initialized, by [`Consensus::initialize`] or by a leader that added the node.
    pub async fn is_initialized(&self) -> Result<bool, ConsensusError> {
        let inner = &*self.inner;
        let initialized = inner.raft.is_initialized().await;
        initialized.map_err(|error| fatal(&inner.failure, &error))
    }

    /// Resolves when consensus has failed: the process must exit and recover from its log. It never resolves after an
    /// orderly stop.
    pub async fn failed(&self) -> ConsensusError {
        let reason = self.inner.failure.wait().await.to_string();
        ConsensusError::Fatal { reason }
    }

    /// Shuts down Raft and closes the log. Proposals without an outcome get [`crate::Proposed::Unknown`].
    pub async fn stop(&self) {
        let inner = &self.inner;
        inner.stopping.cancel();
        inner.receiver.stop().await;
        if let Err(error) = inner.raft.try_shutdown().await {
            tracing::error!(%error, "the consensus task did not end in order");
        }
        inner.tasks.join().await;
        let log = inner.log.clone();
        if let Err(error) = inner.disk.run(move || log.close()).await {
            tracing::error!(%error, "the log did not close in order");
        }
    }
}

impl Inner {
    /// Refuses the log of another incarnation, and then enables elections. A cell's only voter starts one at once.
    async fn check_membership(&self, config: &ConsensusConfig) -> Result<(), ConsensusError> {
        let failed = |error| fatal(&self.failure, &error);
        let node = config.node.0;
        let known = move |state: &RaftState<Cell>| {
            let membership = state.membership_state.effective().membership();
            let this = membership.get_node(&node).map(|member| member.incarnation);
            let voted_for = state.vote_ref().leader_id.voted_for;
            (this, membership.voter_ids().eq([node]), voted_for)
        };
        let known = self.raft.with_raft_state(known).await;
        let (this, alone, voted_for) = known.map_err(failed)?;
        if let Some(expected) = this.filter(|this| *this != config.incarnation) {
            return Err(ConsensusError::OtherIncarnation {
                node: config.node,
                got: config.incarnation,
                expected,
            });
        }
        // Start the election now: a sole voter whose last vote was not for itself would otherwise wait for a timeout.
        if alone && voted_for != node {
            self.raft.trigger().elect(false).await.map_err(failed)?;
        }
        self.raft.runtime_config().elect(true);
        Ok(())
    }
}

/// Applies the committed entries that were not persisted. openraft would do that too, but read 64 entries at once, however large.
async fn replay(mut log: LogStore, machine: &mut MachineAdapter) -> std::io::Result<()> {
    const ENTRIES_AT_ONCE: usize = 1024;
    let (applied, committed) = (
        machine.applied_state().await?.0,
        log.read_committed().await?,
    );
    if applied >= committed {
        return Ok(());
    }
    let end = committed.next_index();
    for start in (applied.next_index()..end).step_by(ENTRIES_AT_ONCE) {
        let entries = log
            .entries_stream(start..end.min(start + ENTRIES_AT_ONCE as u64))
            .await;
        machine
            .apply(pin!(entries.map_ok(|entry| (entry, None))))
            .await?;
    }
    Ok(())
}

/// Opens the log and reads the file `applied`, on a thread that may block.
async fn open(
    config: &ConsensusConfig,
    disk: &Disk,
    fence: &Fence,
    failure: &Failure,
) -> Result<(LogStore, Applied), ConsensusError> {
    let mut options = config.log_options(false);
    let path = config.applied_path();
    let (fence, failure, slow) = (fence.clone(), failure.clone(), disk.slow.clone());
    let open = move || {
        let applied = Applied::read(&path);
        let applied = applied.map_err(|source| ConsensusError::Applied { path, source })?;
        options.is_used = applied.last.is_some();
        let log = LogStore::open(&options, slow, fence, failure)?;
        let purged = log.purged();
        if purged > applied.last {
            let index = |log_id: Option<LogId>| log_id.map(|id| LogIndex(id.index));
            let (purged, durable) = (index(purged), index(applied.last));
            return Err(ConsensusError::Gap { purged, durable });
        }
        if let Some(durable) = applied.last {
            let cut = log.truncate_conflicting(durable);
            cut.map_err(|source| ConsensusError::Log {
                path: options.directory.clone(),
                source,
            })?;
        }
        Ok((log, applied))
    };
    let opened = if disk.slow.is_some() {
        disk.run(open).await
    } else {
        // Not on a SQL thread: the log's thread would inherit its low priority.
        let opened = tokio::task::spawn_blocking(open).await;
        opened.map_err(std::io::Error::other)
    };
    opened.unwrap_or_else(|panicked| {
        Err(ConsensusError::Fatal {
            reason: format!("opening the log: {panicked}"),
        })
    })
}

fn fatal(failure: &Failure, error: &Fatal<Cell>) -> ConsensusError {
    failure.set("consensus stopped", error);
    ConsensusError::Fatal {
        reason: error.to_string(),
    }
}
