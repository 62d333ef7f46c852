//! Consensus of the cell: one raft group whose log carries every database's transactions.
//!
//! openraft lives behind this module and nowhere else. What leaves it are this crate's own types: a
//! [`Consensus`] handle, [`Command`]s that go in, [`Committed`] entries that come out to a [`Machine`].
//!
//! The path of one write:
//!
//! 1. [`Consensus::propose`] checks the [`Fence`] and the bytes in flight, and hands the command to the
//!    core task together with the term it was made in, in [`parts`] if it is large. It returns at once;
//!    order is kept, but for those that are so large that they are spread over the log ([`spreading`]).
//! 2. The core merges what is waiting and calls `LogStore::append`: the records are in memory, in order,
//!    and one thread writes and fsyncs them. What arrives during one fsync shares the next.
//! 3. When a quorum has flushed, the entry is committed and the state machine task hands it to
//!    [`Machine::apply`], in log order, in batches.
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
//! - A term names one leadership of one incarnation of one process: a restarted leader is elected anew.
//! - Every proposal has exactly one outcome. `Refused` is certain, `Committed` is certain, everything else
//!   is `Unknown`, and never re-proposed from here.
//! - A failed write or fsync of the log, or a failed `apply`, is final: [`Consensus::failed`] resolves and
//!   the process has to exit and recover from its log.
//!
//! Trap: `with_leader` on the term does not catch everything. A proposal can be refused for a stale lease
//! and the one built on top of it accepted a moment later in the same term. Only the chain check in
//! [`Machine::apply`] (base equals current position) sees that.

mod append_socket;
mod appending;
mod applied;
mod budget;
mod cell;
mod command;
mod completion;
mod config;
mod disk;
mod error;
mod failure;
mod fence;
mod flushes;
mod founding;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod handle;
mod heartbeat;
mod inspect;
mod joint;
mod leadership;
mod log;
mod log_store;
mod machine;
mod manifest;
mod member;
mod members;
mod metrics;
mod network;
mod parts;
mod proposal;
mod proposing;
mod records;
mod repair;
mod replay;
mod request_table;
mod rpc_server;
mod runtime;
mod sabotage;
mod salvage;
mod snapshot;
mod spreading;
mod state_machine;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod transport;
mod voter_files;
mod wire;

pub use append_socket::{APPEND_PATH, serve_appends};
pub use appending::Channel;
pub use command::Command;
pub use completion::{Proposed, Refusal};
pub use config::{ConsensusConfig, LOG_BYTES_KEPT, LOG_ENTRIES_KEPT, LOG_SEGMENT_BYTES};
pub use disk::Disk;
pub use error::{ConfirmError, ConsensusError, RpcError, WaitError};
pub use fence::Fence;
pub use founding::{SEED_INDEX, seed_log};
pub use handle::{Consensus, ConsensusMetrics};
pub use leadership::{LeaderInfo, Leadership};
pub use machine::{Committed, LogIndex, Machine, MachineError, Persisting};
pub use manifest::{Manifest, ManifestError, ManifestFile};
pub use member::Member;
pub use members::{MemberStatus, Members, MembershipError};
pub use metrics::ConsensusCollector;
#[cfg(test)]
use network::NoTransport;
pub use network::{Transport, TransportError};
pub use replay::{LoggedTransaction, Replay};
pub use request_table::{
    CommittedRequest, RequestTable, RestoredRequests, Saved, TABLE_BYTES_MAX, TableSnapshot,
    adopt_fetched, inspect_requests, keep_fetched,
};
pub use rpc_server::RpcServer;
pub use salvage::SalvagedLog;
pub use transport::{HttpTransport, MESSAGE_BYTES_MAX, RAFT_PATH};
pub use voter_files::{VoterFiles, inspect, inspect_file};
