//! A voter of a cell, which holds the primary copy of its databases. [`Primary`] is that voter.
//!
//! Each module imports only modules below it in this list:
//!
//! - `voter` assembles the parts, starts and stops them, and takes the gateway's requests.
//! - `cells` connects the leader to the crates for cells and moves.
//! - `compat` has what only serves earlier releases.
//! - `leader` has what only the leader does. Its `query` is the path of a request.
//! - `membership` begins the cell, and adds and removes members.
//! - `history` finds past states, and `recovered_cell` begins a cell from them. `rehearsal` keeps such a cell apart.
//! - `replication_source` connects the databases to replicas.
//! - `catalogue` is the voter's view of the list of databases.
//! - `state_machine` passes the committed log to the databases.
//! - `replica_record` makes the record of a replica that has connected.
//! - `databases` opens, closes, removes, installs and repairs the copies.
//! - `clock_file` keeps the voter's time across a restart.
//! - `leader_tracker` knows which node leads.
//! - `pipeline` is the path of a write, and of an interactive transaction.

#[cfg(test)]
#[path = "../tests/it/calls.rs"]
mod calls;
mod catalogue;
mod cells;
mod clock_file;
mod compat;
mod config;
mod databases;
mod error;
mod failures;
#[doc(hidden)]
pub mod fuzzing;
mod history;
mod leader;
mod leader_tracker;
mod membership;
mod metrics;
mod pipeline;
mod recovered_cell;
mod rehearsal;
mod replica_record;
mod replication_source;
mod sabotage;
mod stall_timeout;
mod state_machine;
#[cfg(test)]
mod testing;
mod voter;

pub use config::{
    BACKUP_TEST_BYTES, HEARTBEAT, HISTORY, INLINE_STEPS_MAX, Join, PERSIST_EVERY_BYTES,
    PrimaryConfig, Voter, WRITES_IN_FLIGHT_MAX,
};
pub use databases::DatabasesError;
pub use error::{MembershipError, PrimaryError};
pub use recovered_cell::{
    begin_restore, end_restore, inherit_history, note_erasures, restore_is_unfinished,
};
pub use rehearsal::{is_rehearsal, mark_rehearsal};
pub use voter::Primary;
