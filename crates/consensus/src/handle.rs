//! The handle on this node's consensus.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{Fatal, InitializeError, LinearizableReadError, RaftError};
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{
    Instant as _, Raft, RaftLogReader, RaftMetrics, RaftState, ReadPolicy, ServerState,
};
use tidemark_protocol::{Incarnation, NodeId, Term};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::applied::Applied;
use super::budget::Budget;
use super::cell::{Cell, LogId};
use super::command::KIND_SPREAD;
use super::completion::refusal;
use super::disk::Disk;
use super::failure::Failure;
use super::flushes::Flushes;
use super::log_store::LogStore;
use super::members::Hold;
use super::network::{Network, Purging};
use super::parts::AtHand;
use super::snapshot::Receiver;
use super::spreading::Readers;
use super::state_machine::{Persists, Signals, StateMachine};
use super::wire::{Answer, Request};
use super::{
    ConfirmError, ConsensusConfig, ConsensusError, Fence, Leadership, LogIndex, Machine, Member,
    Refusal, RpcError, Transport, WaitError, leadership, members,
};
use crate::sabotage;

/// Pause before a persist is asked for again that an earlier one may have kept from being heard.
const PERSIST_AGAIN: Duration = Duration::from_millis(100);

/// This node's part in the cell. Clones share it.
#[derive(Clone)]
pub struct Consensus {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) node: NodeId,
    incarnation: Incarnation,
    pub(crate) raft: Raft<Cell, StateMachine>,
    /// Who leads and who votes. Kept, because each read looks at it.
    pub(crate) server: WatchReceiverOf<Cell, RaftServerMetrics<Cell>>,
    pub(crate) log: LogStore,
    pub(crate) disk: Disk,
    /// Proposals come from threads of their own.
    pub(crate) runtime: Handle,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) fence: Fence,
    pub(crate) budget: Budget,
    pub(crate) unflushed_bytes_max: u64,
    log_entries_kept: u64,
    log_bytes_kept: u64,
    pub(crate) entry_bytes_max: usize,
    /// See [`ConsensusConfig::spread_from`].
    pub(crate) spread_from: usize,
    /// Held by whoever spreads a command over the log.
    pub(crate) spreading: Mutex<()>,
    pub(crate) at_hand: AtHand,
    pub(crate) readers: Readers,
    /// The number of the last command in parts. Read-locked by whoever proposes one entry.
    pub(crate) handing_over: parking_lot::RwLock<u64>,
    pub(crate) failure: Failure,
    pub(crate) leadership: watch::Receiver<Leadership>,
    /// See [`ConsensusConfig::election_max`].
    pub(crate) lease: Duration,
    /// Until then this node votes for nobody, itself included: it may have promised that to a leader before
    /// it was started again.
    promised_until: Option<Instant>,
    purging: Purging,
    /// Proposals are held back while the leadership is handed over.
    pub(crate) hold: Hold,
    /// One change of the membership, or of the leader, at a time.
    pub(crate) changing: Arc<Mutex<()>>,
    /// One snapshot at a time.
    snapshot: Mutex<()>,
    persists: watch::Sender<Persists>,
    /// Takes over what peers send instead of a log that no longer reaches back.
    receiver: Receiver,
    pub(crate) stopping: CancellationToken,
    tasks: parking_lot::Mutex<Vec<JoinHandle<()>>>,
}

/// What consensus knows about itself. Positions are of the log, sizes in bytes.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ConsensusMetrics {
    /// Newest term known.
    pub term: Term,
    /// Last entry appended here, flushed or not.
    pub appended: Option<LogIndex>,
    /// Last entry known here to be committed.
    pub committed: Option<LogIndex>,
    /// Last entry that the leader has reported as committed. This node may lack it.
    pub cell_committed: Option<LogIndex>,
    /// Last entry handed to the machine.
    pub applied: Option<LogIndex>,
    /// Last entry durable without the log.
    pub durable: Option<LogIndex>,
    /// Last entry removed from the log.
    pub purged: Option<LogIndex>,
    /// Proposals without an outcome.
    pub in_flight: u64,
    /// Their bytes.
    pub in_flight_bytes: u64,
    /// Bytes appended and not yet flushed.
    pub unflushed_bytes: u64,
    /// Size of the log on disk.
    pub log_bytes: u64,
    /// Segments it is in.
    pub log_segments: u64,
    /// Fsyncs of the log since start. Proposals per fsync is what batching yields.
    pub fsyncs: u64,
    /// Bytes written to the log since start.
    pub written_bytes: u64,
    /// Median time of an fsync.
    pub fsync_p50: Duration,
    /// Time that 99 of 100 fsyncs stay under.
    pub fsync_p99: Duration,
    /// Payloads in memory.
    pub log_cache_bytes: u64,
    /// Entries that had to be read from disk, since start.
    pub log_cache_misses: u64,
}

impl Consensus {
    /// Recovers this node from its log, then takes part in the cell.
    ///
    /// Committed entries that are not durable elsewhere are applied before this returns. A cell of one leads
    /// after two fsyncs; wait for [`Consensus::leadership`]. With an empty log it waits for
    /// [`Consensus::initialize`], or for a leader that takes it in.
    pub async fn start(
        config: ConsensusConfig,
        disk: Disk,
        transport: Arc<dyn Transport>,
        machine: impl Machine,
    ) -> Result<Self, ConsensusError> {
        let raft_config = Arc::new(config.validate()?);
        let fence = Fence::default();
        let failure = Failure::new();
        let (log, applied) = open(&config, &disk, &fence, &failure).await?;
        let vote = log.clone().read_vote().await;
        let vote = vote.map_err(|source| ConsensusError::Log {
            path: config.log_directory(),
            source,
        })?;
        // An answer to a leader is a promise not to vote for another during its lease, on which it answers
        // reads. openraft forgets it with the process.
        let promised_until = vote.map(|_| Instant::now() + config.election_max);
        let (applied_term, applied_terms) = watch::channel(Term(0));
        let persists = watch::Sender::new(Persists::default());
        let stopping = CancellationToken::new();
        let at_hand = AtHand::default();
        let state_machine = StateMachine::new(
            config.node,
            machine,
            applied,
            config.applied_path(),
            disk.clone(),
            Signals {
                applied_term,
                persists: persists.clone(),
                at_hand: at_hand.clone(),
                stopping: stopping.clone(),
                failure: failure.clone(),
            },
        );
        let purging = Purging::default();
        let network = Network::new(Arc::clone(&transport), purging.clone());
        let raft = Raft::build(
            config.node.0,
            raft_config,
            network,
            log.clone(),
            state_machine,
        )
        .await;
        let raft = raft.map_err(|error| fatal(&failure, &error))?;
        raft.run();
        if promised_until.is_some() {
            raft.runtime_config().elect(false);
        }

        let (publish, leadership) = watch::channel(Leadership::default());
        let follower = failure.spawn("publish the leadership", {
            let (server, metrics) = (raft.server_metrics(), raft.metrics());
            let failure = failure.clone();
            async move {
                leadership::follow(server, applied_terms, publish).await;
                // The core task has ended. In order, or of what?
                let ended = metrics.borrow_watched().running_state.clone();
                match ended {
                    Ok(()) => failure.set("consensus stopped", &Fatal::<Cell>::Panicked),
                    Err(Fatal::Stopped) => {}
                    Err(error) => failure.set("consensus stopped", &error),
                }
            }
        });
        let changing = Arc::new(Mutex::new(()));
        let server = raft.server_metrics();
        let consensus = Self {
            inner: Arc::new(Inner {
                node: config.node,
                incarnation: config.incarnation,
                raft,
                server: server.clone(),
                log,
                disk,
                runtime: Handle::current(),
                transport,
                fence,
                budget: Budget::new(config.in_flight_bytes_max, config.in_flight_count_max),
                unflushed_bytes_max: config.in_flight_bytes_max.saturating_mul(2),
                log_entries_kept: config.log_entries_kept,
                log_bytes_kept: config.log_bytes_kept,
                purging,
                entry_bytes_max: config.entry_bytes_max,
                spread_from: config.spread_from,
                spreading: Mutex::default(),
                at_hand,
                readers: Readers::default(),
                handing_over: parking_lot::RwLock::default(),
                failure,
                leadership,
                lease: config.election_max,
                promised_until,
                hold: Hold::default(),
                changing,
                snapshot: Mutex::new(()),
                persists,
                receiver: Receiver::default(),
                stopping,
                tasks: parking_lot::Mutex::new(vec![follower]),
            }),
        };
        let finisher = members::finish_changes(Arc::downgrade(&consensus.inner), server);
        consensus.spawn("finish changes of members", finisher);
        if let Some(until) = promised_until {
            let raft = consensus.inner.raft.clone();
            let stopping = consensus.inner.stopping.clone();
            consensus.spawn("allow elections", async move {
                if stopping
                    .run_until_cancelled(sleep_until(until))
                    .await
                    .is_some()
                {
                    raft.runtime_config().elect(true);
                }
            });
        }
        if let Err(error) = consensus.inner.stand(&config).await {
            consensus.stop().await;
            return Err(error);
        }
        Ok(consensus)
    }

    fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let task = self.inner.failure.spawn(name, task);
        let mut tasks = self.inner.tasks.lock();
        tasks.push(task);
    }

    /// Begins a new cell with these voters, this node among them. Nothing happens if this node's log has
    /// begun already.
    ///
    /// Only one node of a cell may do this, and every one of `members` must be on an empty log.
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
            Err(RaftError::APIError(error @ InitializeError::NotInMembers(_))) => {
                let reason = error.to_string();
                Err(ConsensusError::Config { reason })
            }
            Err(RaftError::Fatal(error)) => Err(fatal(&inner.failure, &error)),
        }
    }

    /// Whether this node's log has begun: by [`Consensus::initialize`], or by a leader that took it in.
    pub async fn is_initialized(&self) -> Result<bool, ConsensusError> {
        let inner = &*self.inner;
        let initialized = inner.raft.is_initialized().await;
        initialized.map_err(|error| fatal(&inner.failure, &error))
    }

    /// Which life of this node's disk this is.
    pub fn incarnation(&self) -> Incarnation {
        self.inner.incarnation
    }

    /// Who leads. Ends with `leading: false` when consensus stops.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// What closes a leadership at once; see [`Fence`].
    pub fn fence(&self) -> Fence {
        self.inner.fence.clone()
    }

    /// How long ago this node was in touch with a majority, as far as it knows: as leader, since the messages
    /// left that a majority answered last; as follower, since the leader's last sign of life. `None` if
    /// nobody leads.
    pub async fn quorum_seen_ago(&self) -> Option<Duration> {
        let metrics = self.inner.metrics();
        if metrics.state == ServerState::Leader {
            if metrics.membership_config.voter_ids().eq([metrics.id]) {
                return Some(Duration::ZERO);
            }
            return metrics
                .last_quorum_acked
                .map(|at| at.into_inner().elapsed());
        }
        metrics.current_leader?;
        let seen = self.inner.in_state(|state| state.vote_last_modified());
        Some(seen.await.ok()??.elapsed())
    }

    /// Returns when it is certain that this node led at a moment after the call, and that everything
    /// committed before that moment is applied here: the barrier before a linearizable read.
    pub async fn confirm(&self, within: Duration) -> Result<(), ConfirmError> {
        self.confirm_by(ReadPolicy::ReadIndex, within).await
    }

    /// The same from memory, while a quorum has answered within the lease: without a round trip, trusting
    /// that clocks of voters run at about the same speed.
    pub async fn confirm_by_lease(&self, within: Duration) -> Result<(), ConfirmError> {
        if sabotage::ignores_lease() {
            return Ok(());
        }
        self.confirm_by(ReadPolicy::LeaseRead, within).await
    }

    async fn confirm_by(&self, policy: ReadPolicy, within: Duration) -> Result<(), ConfirmError> {
        let confirm = self.inner.raft.ensure_linearizable(policy);
        match timeout(within, confirm).await {
            Ok(Ok(_read_at)) => Ok(()),
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)))) => {
                Err(match refusal(&forward) {
                    Refusal::NotLeader { leader } => ConfirmError::NotLeader { leader },
                    Refusal::Lease | Refusal::Busy { .. } | Refusal::Member | Refusal::Stopped => {
                        ConfirmError::NoQuorum { waited: within }
                    }
                })
            }
            Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) | Err(_) => {
                Err(ConfirmError::NoQuorum { waited: within })
            }
            Ok(Err(RaftError::Fatal(_))) => Err(ConfirmError::Stopped),
        }
    }

    /// Makes durable without the log everything applied so far, then removes from the log what nobody needs.
    /// Returns up to where it is durable. Disk space comes back by whole segments.
    ///
    /// What is kept: in a cell of one, nothing; in a larger one [`ConsensusConfig::log_entries_kept`], and
    /// while leading everything that some voter does not have. But of what other voters may lack never more
    /// than [`ConsensusConfig::log_bytes_kept`]: a dead one must not fill the disk of the living.
    pub async fn snapshot(&self, within: Duration) -> Result<Option<LogIndex>, WaitError> {
        let inner = &*self.inner;
        let take = async {
            let _one_at_a_time = inner.snapshot.lock().await;
            // An earlier persist may have ended after its caller's time, and this one may too.
            inner.begin_purge().await?;
            inner.persist().await?;
            inner.purge().await?;
            Ok(inner
                .metrics()
                .snapshot
                .map(|log_id| LogIndex(log_id.index)))
        };
        let late = WaitError::Deadline {
            action: "making applied entries durable",
            waited: within,
        };
        timeout(within, take).await.unwrap_or(Err(late))
    }

    /// The flushes of the log since the start.
    pub(crate) fn flushes(&self) -> Flushes {
        self.inner.log.flushes()
    }

    /// Answers another voter's message, for the receiving side of a [`Transport`].
    pub async fn answer(&self, request: &[u8]) -> Result<Bytes, RpcError> {
        let raft = &self.inner.raft;
        let stopped = |_fatal: RaftError<Cell>| RpcError::Stopped;
        let answer = match Request::decode(request).map_err(RpcError::Message)? {
            Request::Vote(_) | Request::PreVote(_) if self.inner.is_promised() => {
                return Err(RpcError::Promised);
            }
            Request::Append(append) if append.entries.is_empty() => {
                Answer::Append(self.answer_heartbeat(append).await?)
            }
            Request::Append(append) => {
                Answer::Append(raft.append_entries(append).await.map_err(stopped)?)
            }
            Request::Vote(vote) => Answer::Vote(raft.vote(vote).await.map_err(stopped)?),
            Request::PreVote(vote) => Answer::Vote(raft.pre_vote(vote).await.map_err(stopped)?),
            Request::Reads => Answer::Reads { kind: KIND_SPREAD },
            Request::Transfer(transfer) => {
                let told = raft.handle_transfer_leader(transfer).await;
                let accepted = told.map_err(|_fatal| RpcError::Stopped)?.is_ok();
                Answer::Transfer { accepted }
            }
            Request::Snapshot { vote, snapshot } => {
                let received = self.inner.receiver.receive(raft, vote, snapshot).await;
                Answer::Snapshot(received.map_err(|_fatal| RpcError::Stopped)?)
            }
        };
        answer.encode().map_err(RpcError::Message)
    }

    /// Size of the log on disk.
    pub fn log_bytes(&self) -> u64 {
        self.inner.log.disk_bytes()
    }

    /// Figures for operators.
    pub fn metrics(&self) -> ConsensusMetrics {
        let inner = &*self.inner;
        let raft = inner.metrics();
        let log = inner.log.figures();
        let index = |log_id: Option<LogId>| log_id.map(|id| LogIndex(id.index));
        ConsensusMetrics {
            term: Term(raft.current_term),
            appended: raft.last_log_index.map(LogIndex),
            committed: index(raft.local_committed),
            cell_committed: index(raft.cluster_committed),
            applied: index(raft.last_applied),
            durable: index(raft.snapshot),
            purged: index(raft.purged),
            in_flight: inner.budget.count(),
            in_flight_bytes: inner.budget.bytes(),
            unflushed_bytes: inner.log.unflushed_bytes(),
            log_bytes: log.disk_bytes,
            log_segments: log.segments,
            fsyncs: log.fsyncs,
            written_bytes: log.written_bytes,
            fsync_p50: log.fsync_p50,
            fsync_p99: log.fsync_p99,
            log_cache_bytes: log.cache_bytes,
            log_cache_misses: log.cache_misses,
        }
    }

    /// Resolves when consensus cannot go on: the process has to exit and recover from its log. Never after
    /// an orderly stop.
    pub async fn failed(&self) -> ConsensusError {
        let reason = self.inner.failure.wait().await.to_string();
        ConsensusError::Fatal { reason }
    }

    /// Stops taking part and closes the log. Proposals without an outcome get [`Proposed::Unknown`].
    pub async fn stop(&self) {
        let inner = &self.inner;
        inner.stopping.cancel();
        inner.receiver.stop().await;
        if let Err(error) = inner.raft.shutdown().await {
            tracing::error!(%error, "the consensus task did not end in order");
        }
        let tasks = {
            let mut tasks = inner.tasks.lock();
            std::mem::take(&mut *tasks)
        };
        for task in tasks {
            if let Err(error) = task.await {
                tracing::error!(%error, "a task of consensus did not end in order");
            }
        }
        let log = inner.log.clone();
        if let Err(error) = inner.disk.run(move || log.close()).await {
            tracing::error!(%error, "the log did not close in order");
        }
    }
}

impl Inner {
    fn is_promised(&self) -> bool {
        self.promised_until
            .is_some_and(|until| Instant::now() < until)
    }

    /// Refuses another incarnation's log; hurries a cell of one, which has nobody to wait for.
    async fn stand(&self, config: &ConsensusConfig) -> Result<(), ConsensusError> {
        let failed = |error| fatal(&self.failure, &error);
        let node = config.node.0;
        let known = move |state: &RaftState<Cell>| {
            let membership = state.membership_state.effective().membership();
            let this = membership.get_node(&node).map(|member| member.incarnation);
            (this, membership.voter_ids().eq([node]))
        };
        let known = self.raft.with_raft_state(known).await;
        let (this, alone) = known.map_err(failed)?;
        if let Some(expected) = this.filter(|this| *this != config.incarnation) {
            return Err(ConsensusError::OtherIncarnation {
                node: config.node,
                got: config.incarnation,
                expected,
            });
        }
        if alone {
            self.raft.trigger().elect(false).await.map_err(failed)?;
        }
        Ok(())
    }

    /// Raft's snapshot is the machine's persist, with the file that says so.
    async fn persist(&self) -> Result<(), WaitError> {
        let index = |log_id: Option<LogId>| log_id.map(|log_id| LogIndex(log_id.index));
        let committed = self.in_state(|state| state.local_committed().copied());
        if index(committed.await?) <= index(self.metrics().snapshot) {
            return Ok(());
        }
        let mut persists = self.persists.subscribe();
        let begun = persists.borrow().begun;
        let result = loop {
            // Ignored while an earlier one goes on, whose caller has left: so again, until it is heard.
            if persists.borrow().begun == begun {
                self.raft.trigger().snapshot().await.map_err(stopped)?;
            }
            tokio::select! {
                ended = persists.wait_for(|persists| persists.ended > begun) => {
                    break ended.map_err(|_closed| WaitError::Stopped)?.result.clone();
                }
                () = tokio::time::sleep(PERSIST_AGAIN) => {}
            }
        };
        let durable = result.map_err(|reason| WaitError::Persist {
            reason: reason.to_string(),
        })?;
        self.wait_for(|metrics| index(metrics.snapshot) >= durable)
            .await
    }

    async fn purge(&self) -> Result<(), WaitError> {
        let upto = self.begin_purge().await?;
        self.wait_for(|m| m.purged.map(|log_id| log_id.index) >= upto)
            .await
    }

    /// Returns the last entry that is to go.
    async fn begin_purge(&self) -> Result<Option<u64>, WaitError> {
        let Some(upto) = self.purgeable(&self.metrics()) else {
            return Ok(None);
        };
        self.purging.begin(upto);
        self.raft.trigger().purge_log(upto).await.map_err(stopped)?;
        Ok(Some(upto))
    }

    /// Last entry that this node need not keep, for itself or for others.
    fn purgeable(&self, metrics: &RaftMetrics<Cell>) -> Option<u64> {
        let durable = metrics.snapshot?.index;
        if metrics.membership_config.nodes().count() <= 1 {
            return Some(durable);
        }
        let kept = durable.checked_sub(self.log_entries_kept);
        let replication = metrics.replication.iter().flat_map(BTreeMap::values);
        let had_by_all = replication
            .map(|matched| matched.map(|log_id| log_id.index))
            .fold(kept, std::cmp::min);
        let too_long = self.log.index_before(self.log_bytes_kept);
        had_by_all.max(too_long.map(|index| index.min(durable)))
    }

    /// What `look` finds in the core's state, which the metrics may lag behind. Unlike `with_raft_state`, this logs no error if
    /// the caller has left meanwhile.
    pub(crate) async fn in_state<T: Send + 'static>(
        &self,
        look: impl FnOnce(&RaftState<Cell>) -> T + Send + 'static,
    ) -> Result<T, WaitError> {
        let (tell, found) = oneshot::channel();
        let look = move |state: &RaftState<Cell>| drop(tell.send(look(state)));
        self.raft.external_request(look).await.map_err(stopped)?;
        found.await.map_err(|_closed| WaitError::Stopped)
    }

    /// A copy: the original is locked against the core task.
    pub(crate) fn metrics(&self) -> RaftMetrics<Cell> {
        self.raft.metrics().borrow_watched().clone()
    }

    pub(crate) async fn wait_for(
        &self,
        reached: impl Fn(&RaftMetrics<Cell>) -> bool,
    ) -> Result<(), WaitError> {
        let mut metrics = self.raft.metrics();
        loop {
            {
                let now = metrics.borrow_watched();
                if now.running_state.is_err() {
                    return Err(WaitError::Stopped);
                }
                if reached(&now) {
                    return Ok(());
                }
            }
            metrics
                .changed()
                .await
                .map_err(|_closed| WaitError::Stopped)?;
        }
    }
}

impl fmt::Debug for Consensus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consensus")
            .field("leadership", &*self.inner.leadership.borrow())
            .finish_non_exhaustive()
    }
}

/// Opens the log and reads what is durable without it, on a thread that may block.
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
            let cut = log.cut_off_against(durable);
            cut.map_err(|source| ConsensusError::Log {
                path: options.directory.clone(),
                source,
            })?;
        }
        Ok((log, applied))
    };
    let opened = disk.run(open).await;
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

fn stopped(_error: Fatal<Cell>) -> WaitError {
    WaitError::Stopped
}
