//! The cell that holds the primary copy: consensus, commit pipeline, catalogue, shipping.
//!
//! [`Primary`] is a voter of a cell. Where to read on:
//!
//! - `pipeline`: how one write goes through, from request to answer, in six steps;
//! - `machine`: where the committed log meets the databases, and the fence between;
//! - `install`: how a voter that the log no longer reaches takes over a peer's state;
//! - `members`: how the cell begins, who is in it, and how leadership is handed over;
//! - `source`: what shipping to replicas needs from a voter;
//! - `history`: how the voter is connected to the archive of past states and its backup;
//! - `restored`: a cell that begins with past states;
//! - `cell`: a voter's life from recovery to a graceful stop.

mod catching_up;
mod cell;
mod certified;
mod config;
mod contact;
mod databases;
mod error;
mod failures;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod history;
mod inspect;
mod install;
mod machine;
mod members;
mod metrics;
mod node;
mod pipeline;
mod restored;
mod routes;
mod sabotage;
mod source;

pub use cell::Primary;
pub use config::{
    BACKUP_TEST_BYTES, COMMITTED_BYTES_MAX, HEARTBEAT, HISTORY, IDLE_WAIT, INLINE_STEPS_MAX, Join,
    OPEN_MAX, PERSIST_EVERY_BYTES, PrimaryConfig, RECENT_BYTES_MAX, Voter, WRITES_IN_FLIGHT_MAX,
};
pub use databases::DatabasesError;
pub use error::PrimaryError;
pub use inspect::inspect_requests;
pub use members::MembersError;
pub use pipeline::RestoredRequests;
pub use restored::{begin_restore, end_restore, inherit_history, restore_is_unfinished};
