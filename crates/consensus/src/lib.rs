//! The consensus of a cell: one Raft group whose log carries the transactions of all databases.
//!
//! Only this crate depends on openraft, and no openraft type leaves it. A caller holds a [`Consensus`], proposes
//! [`Command`]s, and receives [`Committed`] entries in its [`Machine`].
//!
//! The path of one write:
//!
//! 1. [`Consensus::propose`] checks the [`Fence`] and the bytes in flight, and submits the command to openraft's core
//!    together with its term. A large command goes as several chunks. The call returns at once.
//! 2. The core appends all waiting entries to the log in memory, and the log's thread flushes them. Entries that arrive
//!    during one flush share the next.
//! 3. When a majority has flushed an entry, it is committed. The state machine's task passes committed entries to
//!    [`Machine::apply`] in batches, in the order of the log.
//! 4. When `apply` returns, the proposal's callback gets [`Proposed::Committed`].
//!
//! ```text
//! durable <= applied <= committed <= appended        (on one node)
//! flushed <= appended                                (committed may pass the local flushed)
//! purged  <= durable
//! ```
//!
//! Invariants:
//!
//! - A leader that restarts must be elected again, so no term spans two runs of a process.
//! - Every proposal has exactly one outcome. `Refused` and `Committed` are certain. Everything else is `Unknown`, and
//!   this crate never proposes it again.
//! - A failed write or fsync of the log is final, and so is a failed `apply`. [`Consensus::failed`] resolves, and the
//!   process has to exit and recover from its log.
//!
//! Trap: checking the term does not catch everything. The leader can refuse one proposal because its lease is stale,
//! and a moment later accept one that builds on it, in the same term. Only [`Machine::apply`] sees that, when it
//! compares a transaction's base with the database's position.
//!
//! Each folder imports only from those below it:
//!
//! | folder | holds |
//! |---|---|
//! | `request_table` | the committed requests of a database, to deduplicate retries |
//! | `proposal`, `membership`, `offline` | proposing; changing members and the leader; the files of a stopped voter |
//! | `rpc` | the messages between voters |
//! | `state_machine`, `log` | applying and snapshots; the log on disk |
//! | `delta` | a transaction as its differences from earlier ones, in the log and between voters |
//! | `entry` | what an entry holds: a command, or a chunk of one |

mod codec;
mod compaction;
mod config;
mod confirm_leadership;
mod consensus;
mod delta;
mod disk;
mod disk_space;
mod entry;
mod error;
mod failure;
mod fence;
#[doc(hidden)]
pub mod fuzzing;
mod leadership;
mod lease;
mod lifecycle;
mod log;
mod member;
mod membership;
mod metrics;
mod offline;
mod proposal;
mod read_batches;
mod repair;
mod request_table;
mod resignation;
mod rpc;
mod runtime;
mod sabotage;
mod state_machine;
#[doc(hidden)]
pub mod testing;
#[cfg(test)]
mod tests;
mod transfer_pause;
mod transport;
mod types;

pub use config::{ConsensusConfig, LOG_BYTES_KEPT, LOG_ENTRIES_KEPT, LOG_SEGMENT_BYTES};
pub use consensus::Consensus;
pub use disk::Disk;
pub use entry::command::{Command, is_copy};
pub use error::{ConfirmError, ConsensusError, WaitError};
pub use fence::Fence;
pub use leadership::{LeaderInfo, Leadership};
pub use member::Member;
pub use membership::{MemberStatus, Members, MembershipError};
pub use metrics::{ConsensusCollector, ConsensusMetrics};
pub use offline::replay::{LoggedTransaction, Replay};
pub use offline::salvage::SalvagedLog;
pub use offline::seed::{SEED_INDEX, seed_log};
pub use offline::voter_files::{VoterFiles, inspect};
pub use proposal::outcome::{Proposed, Refusal};
pub use repair::Pause;
pub use request_table::{
    CommittedRequest, EncodedTable, RequestTable, RestoredRequests, Saved, TABLE_BYTES_MAX,
    TableSnapshot, adopt_fetched, inspect_requests, unreadable_requests,
};
pub use rpc::http_transport::{HttpTransport, RAFT_PATH};
pub use rpc::server::raft_routes;
pub use state_machine::manifest::{Manifest, ManifestError, ManifestFile};
pub use state_machine::{Committed, Machine, MachineError, Persisting};
pub use transport::{Channel, Transport, TransportError};
pub use types::LogIndex;
