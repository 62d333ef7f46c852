//! The outcome of a proposal, and the promise that there is exactly one.

use openraft::errors::{ClientWriteError, ForwardReason, ForwardToLeader};
use openraft::raft::ClientWriteResult;

use super::share::ProposalPermit;
use crate::types::Cell;
use crate::{LeaderInfo, LogIndex};

/// What became of a proposal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Proposed {
    /// The command is committed, and [`crate::Machine::apply`] has returned for it.
    Committed { index: LogIndex },
    /// The command was appended nowhere, and will never take effect.
    Refused(Refusal),
    /// The command may be committed now, later or never. Only the applied log shows which.
    Unknown,
}

/// The reason why a proposal was not appended.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    /// The term is over, or this node never led it.
    #[error("this node is not the leader of that term")]
    NotLeader {
        /// The leader, if it is known. It may be this node in a newer term.
        leader: Option<LeaderInfo>,
    },
    /// This node leads, but no majority has confirmed that recently, or the leadership is being transferred.
    #[error("leadership is not confirmed at the moment")]
    Lease,
    /// Too much is in flight. The caller may retry once some proposals have finished.
    #[error("{bytes} bytes in {count} proposals are in flight already")]
    Busy {
        /// Bytes in flight.
        bytes: u64,
        /// Proposals in flight.
        count: u64,
    },
    /// Consensus has stopped on this node.
    #[error("consensus has stopped")]
    Stopped,
}

/// Calls back once: with the outcome, or with [`Proposed::Unknown`] when it is dropped.
pub(crate) struct Promise<F: FnOnce(Proposed)> {
    /// The callback and the proposal's budget reservation, which is released before the callback runs.
    open: Option<(F, ProposalPermit)>,
}

impl<F: FnOnce(Proposed)> Promise<F> {
    pub(crate) fn new(done: F, share: ProposalPermit) -> Self {
        let open = Some((done, share));
        Self { open }
    }

    pub(crate) fn resolve(mut self, outcome: Proposed) {
        self.settle(outcome);
    }

    fn settle(&mut self, outcome: Proposed) {
        if let Some((done, share)) = self.open.take() {
            drop(share);
            done(outcome);
        }
    }
}

impl<F: FnOnce(Proposed)> Drop for Promise<F> {
    fn drop(&mut self) {
        self.settle(Proposed::Unknown);
    }
}

/// Translates openraft's answer to a proposal.
pub(crate) fn outcome(result: ClientWriteResult<Cell>) -> Proposed {
    match result {
        Ok(written) => Proposed::Committed {
            index: LogIndex(written.log_id.index),
        },
        Err(ClientWriteError::ForwardToLeader(forward)) => Proposed::Refused(refusal(&forward)),
        // The entry was appended here and then discarded. The next leader may still have it, and commit it.
        Err(ClientWriteError::LogEntryDiscarded(_)) => Proposed::Unknown,
        Err(
            error @ (ClientWriteError::ChangeMembershipError(_)
            | ClientWriteError::PreconditionFailed(_)),
        ) => {
            // These are responses to changes of the membership, never to a command.
            tracing::error!(%error, "a proposal was answered as a membership change");
            Proposed::Unknown
        }
    }
}

pub(crate) fn refusal(forward: &ForwardToLeader<Cell>) -> Refusal {
    match forward.reason {
        ForwardReason::NotLeader => Refusal::NotLeader {
            leader: forward
                .leader_id
                .map(|id| LeaderInfo::new(id, forward.leader_node.as_ref())),
        },
        ForwardReason::LeadershipTransfer | ForwardReason::LeaseExpired => Refusal::Lease,
    }
}
