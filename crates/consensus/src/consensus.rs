//! The handle on this node's consensus, and the state that its clones share. Most methods are in other files, by topic.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Raft, RaftMetrics, RaftState};
use prometheus_client::metrics::counter::Counter;
use tidemark_host::Tasks;
use tidemark_host::budget::Budget;
use tidemark_protocol::{Incarnation, NodeId};
use tokio::runtime::Handle;
use tokio::sync::{Mutex, oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::confirm_leadership::Confirmations;
use crate::disk_space::SpaceGuard;
use crate::entry::interleaved_reassembly::OwnCommand;
use crate::failure::Failure;
use crate::lease::Lease;
use crate::log::purge_mark::PurgeMark;
use crate::log::store::LogStore;
use crate::proposal::rounds::Rounds;
use crate::resignation::Resignations;
use crate::rpc::late_commit::LastSession;
use crate::state_machine::adapter::{MachineAdapter, PersistProgress};
use crate::state_machine::snapshot_receiver::SnapshotReceiver;
use crate::transfer_pause::ProposalHold;
use crate::types::Cell;
use crate::{Disk, Fence, Leadership, WaitError};

/// This node's part in the cell's Raft group. Clones share it.
#[derive(Clone, derive_more::Debug)]
#[debug("Consensus {{ leadership: {:?}, .. }}", &*inner.leadership.borrow())]
pub struct Consensus {
    pub(crate) inner: SharedInner,
}

/// An [`Inner`] behind a trait object.
///
/// To prove that a future is `Send`, the compiler visits every type that the future can reach. Without the trait object, it visits
/// all of openraft's types again for each async function of a voter.
#[derive(Clone)]
pub(crate) struct SharedInner(pub(crate) Arc<DynInner>);

pub(crate) type DynInner = dyn std::borrow::Borrow<Inner> + Send + Sync;

impl std::ops::Deref for SharedInner {
    type Target = Inner;

    fn deref(&self) -> &Inner {
        (*self.0).borrow()
    }
}

pub(crate) struct Inner {
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) raft: Raft<Cell, MachineAdapter>,
    /// Watches the leader and the voters. The receiver is cached because a sole voter checks it for every read.
    pub(crate) server: WatchReceiverOf<Cell, RaftServerMetrics<Cell>>,
    pub(crate) log: LogStore,
    pub(crate) disk: Disk,
    pub(crate) space: SpaceGuard,
    /// The runtime on which consensus was started, and which runs all its tasks.
    pub(crate) runtime: Handle,
    pub(crate) fence: Fence,
    pub(crate) budget: Arc<Budget>,
    pub(crate) unflushed_bytes_max: u64,
    pub(crate) log_entries_kept: u64,
    pub(crate) log_bytes_kept: u64,
    pub(crate) entry_bytes_max: usize,
    /// See [`crate::ConsensusConfig::interleave_from`].
    pub(crate) interleave_from: usize,
    /// Held while a command's chunks are interleaved with other entries. Only one command may do so at a time.
    pub(crate) interleaving: Mutex<()>,
    pub(crate) own_command: OwnCommand,
    /// The number of the last chunked command.
    pub(crate) last_number: AtomicU64,
    pub(crate) rounds: Arc<Rounds>,
    pub(crate) failure: Failure,
    pub(crate) leadership: watch::Receiver<Leadership>,
    /// See [`crate::ConsensusConfig::election_max`].
    pub(crate) lease: Duration,
    pub(crate) read_lease: Arc<Lease>,
    pub(crate) confirmations: Confirmations,
    pub(crate) purge_mark: PurgeMark,
    /// Bytes of the appends that were sent to other voters.
    pub(crate) sent_bytes: Counter,
    pub(crate) last_session: LastSession,
    pub(crate) hold: ProposalHold,
    pub(crate) resignations: Resignations,
    /// Held during a change of the membership or of the leader.
    pub(crate) changing: Mutex<()>,
    /// Held while a snapshot is built.
    pub(crate) snapshot: Mutex<()>,
    pub(crate) persists: watch::Sender<PersistProgress>,
    pub(crate) receiver: SnapshotReceiver,
    pub(crate) stopping: CancellationToken,
    pub(crate) tasks: Tasks,
}

impl Consensus {
    /// Returns the incarnation of this node's data directory.
    pub fn incarnation(&self) -> Incarnation {
        self.inner.incarnation
    }

    /// Returns a watch on who leads. Its last value has `leading: false`.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner.leadership.clone()
    }

    /// Returns the fence, which closes as soon as a newer term is known.
    pub fn fence(&self) -> Fence {
        self.inner.fence.clone()
    }

    /// Returns the size of the log on disk.
    pub fn log_bytes(&self) -> u64 {
        self.inner.log.disk_bytes()
    }

    /// Returns the bytes of the entries in the log at startup plus all appended since. Counted before delta encoding, so this
    /// measures the work of a replay.
    pub fn log_growth(&self) -> u64 {
        self.inner.log.growth()
    }
}

impl Inner {
    /// Runs `inspect` on openraft's internal state, which is newer than the metrics. Unlike `with_raft_state`, this logs no error if the
    /// caller was cancelled meanwhile.
    pub(crate) async fn inspect_state<T: Send + 'static>(
        &self,
        inspect: impl FnOnce(&RaftState<Cell>) -> T + Send + 'static,
    ) -> Result<T, WaitError> {
        let (sender, found) = oneshot::channel();
        let inspect = move |state: &RaftState<Cell>| drop(sender.send(inspect(state)));
        self.raft.external_request(inspect).await.map_err(stopped)?;
        found.await.map_err(|_closed| WaitError::Stopped)
    }

    /// Returns a copy of the metrics, because a borrow would block the core task.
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

pub(crate) fn stopped(_error: Fatal<Cell>) -> WaitError {
    WaitError::Stopped
}
