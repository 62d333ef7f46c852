//! Confirms that this node leads, before it answers a read.

use std::time::Duration;

use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{Instant as _, ReadPolicy, ServerState};
use tokio::time::timeout;

use crate::proposal::outcome::refusal;
use crate::{ConfirmError, Consensus, Refusal, sabotage};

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
}
