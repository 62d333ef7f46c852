//! Errors of the consensus handle.

use std::io;
use std::time::Duration;

use tidemark_host::DiskPath;
use tidemark_protocol::{Incarnation, NodeId};

use crate::{LeaderInfo, LogIndex};

/// The reason why consensus did not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum ConsensusError {
    /// The settings contradict each other.
    #[error("consensus settings are not usable: {reason}")]
    Config { reason: String },
    /// The log cannot be opened.
    #[error("open log {}", path.display())]
    Log { path: DiskPath, source: io::Error },
    /// The log is another node's: a disk or volume was swapped.
    #[error("log {} belongs to node {got}, this is node {expected}", path.display())]
    ForeignLog {
        path: DiskPath,
        /// Node written in the log.
        got: NodeId,
        expected: NodeId,
    },
    /// The log's membership lists this node with another incarnation: its files were copied, or partly lost.
    #[error("the cell knows node {node} as incarnation {expected}, this is {got}")]
    OtherIncarnation {
        node: NodeId,
        got: Incarnation,
        /// The incarnation in the membership.
        expected: Incarnation,
    },
    /// The file `applied`, which records the last persisted entry, cannot be read.
    #[error("read {}", path.display())]
    Applied { path: DiskPath, source: io::Error },
    /// Entries that were never made durable elsewhere are no longer in the log.
    #[error("the log begins after {purged:?}, but only {durable:?} is durable without it")]
    Gap {
        /// Last entry purged from the log.
        purged: Option<LogIndex>,
        /// The last entry that the state machine has persisted.
        durable: Option<LogIndex>,
    },
    /// Consensus failed while running. The process must exit and recover from the log.
    #[error("consensus failed: {reason}")]
    Fatal {
        /// What failed, with its causes.
        reason: String,
    },
}

/// The reason why leadership was not confirmed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConfirmError {
    /// Another node leads.
    #[error("this node is not the leader")]
    NotLeader {
        /// The leader, if it is known.
        leader: Option<LeaderInfo>,
    },
    /// Not enough voters answered, or not in time.
    #[error("no quorum confirmed the leadership within {waited:?}")]
    NoQuorum { waited: Duration },
    /// Consensus has stopped on this node.
    #[error("consensus has stopped")]
    Stopped,
}

/// The reason why a snapshot or purge is not known to be complete.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WaitError {
    /// The deadline has passed, and the work continues.
    #[error("{action} did not finish within {waited:?}")]
    Deadline {
        action: &'static str,
        waited: Duration,
    },
    /// The state machine failed to persist. Nothing is lost, because the Raft log keeps the entries.
    #[error("the machine did not persist: {reason}")]
    Persist { reason: String },
    /// Consensus has stopped on this node.
    #[error("consensus has stopped")]
    Stopped,
}

/// The reason why another voter's message was not answered.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RpcError {
    /// The message is damaged, or of another version.
    #[error("a voter's message cannot be read")]
    Message(#[source] io::Error),
    /// An append came as a single message, which only releases before 0.4.0 send.
    #[error("the leader's release is too old")]
    OlderLeader,
    /// Consensus has stopped on this node.
    #[error("consensus has stopped")]
    Stopped,
}
