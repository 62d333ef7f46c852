//! Confirms that this node leads, before it answers a read.
//!
//! Most reads only check the published [`crate::lease`]. The others ask openraft's core, in [`crate::read_batches`].

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{Instant as _, ReadPolicy, ServerState};
use tidemark_protocol::Term;
use tokio::time::timeout;

use crate::proposal::outcome::refusal;
use crate::read_batches::ReadBatches;
use crate::types::Cell;
use crate::{ConfirmError, Consensus, Refusal, sabotage};

/// The readers that wait for the core. Those that rely on the lease do not queue behind a round trip.
#[derive(Default)]
pub(crate) struct Confirmations {
    by_lease: Arc<ReadBatches<Result<(), Refusal>>>,
    by_quorum: Arc<ReadBatches<Result<(), Refusal>>>,
}

impl Consensus {
    /// Returns how long ago this node was last in contact with a majority, or `None` if no leader is known.
    ///
    /// A leader counts from when it sent the last messages that a majority answered. A follower counts from the
    /// leader's last message.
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
        let seen = self.inner.inspect_state(|state| state.vote_last_modified());
        Some(seen.await.ok()??.elapsed())
    }

    /// The barrier before a linearizable read. It returns once this node is certain that it led at some moment after
    /// the call, and has applied everything that was committed before that moment.
    pub async fn confirm(&self, within: Duration) -> Result<(), ConfirmError> {
        self.confirm_by(ReadPolicy::ReadIndex, within).await
    }

    /// Like [`Consensus::confirm`], but without a round trip while a majority has responded within the lease. It
    /// assumes that the voters' clocks run at about the same speed.
    pub async fn confirm_by_lease(&self, within: Duration) -> Result<(), ConfirmError> {
        if self.leased_term().is_some() || sabotage::ignores_lease() {
            return Ok(());
        }
        self.confirm_by(ReadPolicy::LeaseRead, within).await
    }

    /// Returns this node's term if [`Consensus::confirm_by_lease`] would succeed without asking the core. It takes no lock.
    pub fn leased_term(&self) -> Option<Term> {
        let inner = &*self.inner;
        inner.read_lease.check(&inner.fence)
    }

    async fn confirm_by(&self, policy: ReadPolicy, within: Duration) -> Result<(), ConfirmError> {
        match timeout(within, self.ask_core(policy)).await {
            Ok(Some(Ok(()))) => Ok(()),
            Ok(Some(Err(Refusal::NotLeader { leader }))) => Err(ConfirmError::NotLeader { leader }),
            Ok(Some(Err(Refusal::Stopped)) | None) => Err(ConfirmError::Stopped),
            Ok(Some(Err(_))) | Err(_) => Err(ConfirmError::NoQuorum { waited: within }),
        }
    }

    /// The future is boxed, so that it is compiled in this crate and does not enlarge the future of every read.
    fn ask_core(&self, policy: ReadPolicy) -> BoxFuture<'_, Option<Result<(), Refusal>>> {
        let batches = match policy {
            ReadPolicy::LeaseRead => &self.inner.confirmations.by_lease,
            ReadPolicy::ReadIndex => &self.inner.confirmations.by_quorum,
        };
        Box::pin(batches.join(move || {
            let raft = self.inner.raft.clone();
            async move {
                let confirmed = raft.ensure_linearizable(policy).await;
                confirmed.map(drop).map_err(|error| read_refusal(&error))
            }
        }))
    }
}

fn read_refusal(error: &RaftError<Cell, LinearizableReadError<Cell>>) -> Refusal {
    match error {
        RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => refusal(forward),
        RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => Refusal::Lease,
        RaftError::Fatal(_) => Refusal::Stopped,
    }
}
