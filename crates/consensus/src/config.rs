//! Settings of consensus.

use std::sync::Arc;
use std::time::Duration;

use tidemark_host::DiskPath;
use tidemark_host::budget::Budget;
use tidemark_host::data_directory::{APPLIED, LOG};
use tidemark_protocol::{Incarnation, NodeId};

use crate::ConsensusError;
use crate::log::store::READ_BYTES_MAX;
use crate::log::{LogOptions, SEGMENT_BYTES_MIN};

const LOG_CACHE_ENTRIES: u64 = 16 << 10;
pub const LOG_SEGMENT_BYTES: u64 = 64 << 20;
pub const LOG_ENTRIES_KEPT: u64 = 16 << 10;
pub const LOG_BYTES_KEPT: u64 = 1 << 30;
// An entry of this size takes about a millisecond on a thread that also serves requests.
const ENTRY_BYTES_MAX: usize = 1 << 20;
// A command of this size delays others only briefly, even on a slow disk.
const INTERLEAVE_FROM: usize = 16 << 20;
const HEARTBEAT: Duration = Duration::from_millis(100);
// A follower starts an election after a whole lease and then its own timeout: 0.9 s to 1.2 s after the last heartbeat.
// So a successor acknowledges writes within 2 s.
const ELECTION_MIN: Duration = Duration::from_millis(300);
const ELECTION_MAX: Duration = Duration::from_millis(600);
/// The most entries in one replication message. A byte limit applies too.
const PAYLOAD_ENTRIES_MAX: u64 = 1024;
/// The capacity of openraft's request queue. Proposals can never fill it, see [`ConsensusConfig::validate`].
const API_QUEUE: u64 = 65_536;

/// The settings of consensus on one node.
#[derive(Clone, Debug)]
pub struct ConsensusConfig {
    pub node: NodeId,
    /// The node's directory, which holds `log/` and `applied`.
    pub directory: DiskPath,
    /// The incarnation of `directory`. If the log's membership has this node, it must have this incarnation.
    pub incarnation: Incarnation,
    /// The node's budget, which limits the proposals in flight and the bytes of the log's cache.
    pub budget: Arc<Budget>,
    /// The most flushed entries whose payloads are cached in memory. Default 16,384.
    pub log_cache_entries: u64,
    /// Size of a log segment, the unit in which the log is purged. Default 64 MiB, at least 1 MiB.
    pub log_segment_bytes: u64,
    /// Durable entries that a cell of several voters keeps in the log for a voter that was offline. Default 16,384.
    pub log_entries_kept: u64,
    /// Bytes of log kept for a voter that is behind, counted before delta encoding. A voter that lacks more is sent a snapshot.
    /// Default 1 GiB.
    pub log_bytes_kept: u64,
    /// Largest entry of the log, in bytes. A larger command goes in chunks. Default 1 MiB.
    pub entry_bytes_max: usize,
    /// Largest command whose chunks are contiguous. The chunks of a larger one are interleaved with other entries.
    /// Default 16 MiB.
    pub interleave_from: usize,
    /// Time between a leader's heartbeats. Default 100 ms.
    pub heartbeat: Duration,
    /// Shortest election timeout. It begins when the lease has ended. Default 300 ms.
    pub election_min: Duration,
    /// Longest election timeout, and also the lease: how long a leader trusts the last response of a majority, and a
    /// follower the last heartbeat. Default 600 ms.
    pub election_max: Duration,
}

impl ConsensusConfig {
    /// Defaults for `node` in `directory`.
    pub fn new(directory: DiskPath, node: NodeId, incarnation: Incarnation) -> Self {
        Self {
            node,
            directory,
            incarnation,
            budget: Arc::default(),
            log_cache_entries: LOG_CACHE_ENTRIES,
            log_segment_bytes: LOG_SEGMENT_BYTES,
            log_entries_kept: LOG_ENTRIES_KEPT,
            log_bytes_kept: LOG_BYTES_KEPT,
            entry_bytes_max: ENTRY_BYTES_MAX,
            interleave_from: INTERLEAVE_FROM,
            heartbeat: HEARTBEAT,
            election_min: ELECTION_MIN,
            election_max: ELECTION_MAX,
        }
    }

    /// Returns the log's directory.
    pub fn log_directory(&self) -> DiskPath {
        self.directory.join(LOG)
    }

    /// Returns the path of the file that records up to which log entry the state machine is persisted.
    pub(crate) fn applied_path(&self) -> DiskPath {
        self.directory.join(APPLIED)
    }

    /// Returns the log's options. See [`LogOptions::is_used`].
    pub(crate) fn log_options(&self, is_used: bool) -> LogOptions {
        LogOptions {
            directory: self.log_directory(),
            node: self.node,
            cache: self.budget.log_cache_bytes.clone(),
            cache_entries: self.log_cache_entries,
            segment_bytes: self.log_segment_bytes,
            is_used,
        }
    }

    /// Returns openraft's settings, or an error that names all problems at once.
    pub(crate) fn validate(&self) -> Result<openraft::Config, ConsensusError> {
        let mut problems = Vec::new();
        if self.log_segment_bytes < SEGMENT_BYTES_MIN {
            let got = self.log_segment_bytes;
            problems.push(format!(
                "segments of {got} bytes, at least {SEGMENT_BYTES_MIN}"
            ));
        }
        if self.entry_bytes_max == 0 || self.entry_bytes_max > READ_BYTES_MAX {
            let got = self.entry_bytes_max;
            problems.push(format!("entries of {got} bytes, at most {READ_BYTES_MAX}"));
        }
        // With this bound, submitting a proposal never has to wait.
        let got = self.budget.proposals.size() as u64;
        if got > API_QUEUE / 2 {
            problems.push(format!(
                "{got} proposals in flight, at most {}",
                API_QUEUE / 2
            ));
        }
        let millis = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
        let raft = openraft::Config {
            cluster_name: "cell".to_owned(),
            heartbeat_interval: millis(self.heartbeat),
            election_timeout_min: millis(self.election_min),
            election_timeout_max: millis(self.election_max),
            max_payload_entries: PAYLOAD_ENTRIES_MAX,
            api_channel_size: Some(API_QUEUE),
            // The state machine may spend minutes installing a snapshot, and the core must not wait for it.
            state_machine_channel_size: Some(API_QUEUE),
            // `crate::proposal::rounds` fills the batches, without making the core wait.
            api_batch_linger_ms: Some(0),
            // `Consensus::snapshot` decides when to persist and what to purge.
            snapshot_policy: openraft::SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            // Send a lagging follower log entries, not a snapshot, as long as the log has them.
            replication_lag_threshold: u64::MAX,
            // Elections are enabled later, after checking that the log belongs to this data directory's incarnation.
            enable_elect: false,
            enable_pre_vote: Some(true),
            // A restarted leader must not campaign without a pre-vote: it would depose its successor.
            enable_leader_restore: Some(false),
            // With this option, a leader falls silent as soon as its lease lapses, so a brief stall would cause an election.
            // `crate::resignation` ends a term without a majority instead.
            quorum_loss_probe_interval: None,
            ..openraft::Config::default()
        };
        let raft = raft
            .validate()
            .map_err(|error| problems.push(error.to_string()));
        match raft {
            Ok(raft) if problems.is_empty() => Ok(raft),
            _ => Err(ConsensusError::Config {
                reason: problems.join("; "),
            }),
        }
    }
}
