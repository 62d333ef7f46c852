//! A node's access to threads, time, randomness, network and disk, as traits that a simulation can replace.

use std::sync::Arc;

use tidemark_protocol::env::{Clock, Random};

use crate::budget::Budget;
use crate::{Connector, ConsensusRuntime, Disk, Threads};

/// A node's resource limits, threads, clock, randomness, network and disk.
#[derive(Clone, derive_more::Debug)]
#[debug("Environment")]
pub struct Environment {
    /// The node's resource limits.
    pub budget: Arc<Budget>,
    /// The threads that run SQL and other work that blocks.
    pub threads: Arc<dyn Threads>,
    /// Runs Raft, and the connections between voters.
    pub consensus_runtime: ConsensusRuntime,
    pub clock: Arc<dyn Clock>,
    pub random: Arc<dyn Random>,
    /// Opens connections to other nodes.
    pub connector: Arc<dyn Connector>,
    /// Holds the node's files. The paths in its settings are on this disk.
    pub disk: Arc<dyn Disk>,
}

/// Formats a time as ISO 8601 in UTC with milliseconds.
pub fn timestamp(unix_ms: u64) -> String {
    let ms = i64::try_from(unix_ms).unwrap_or(i64::MAX);
    let time = jiff::Timestamp::from_millisecond(ms).unwrap_or(jiff::Timestamp::MAX);
    format!("{time:.3}")
}
