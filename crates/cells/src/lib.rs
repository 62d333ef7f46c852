//! What the cells of a cluster do together. This crate reaches the voter on which it runs through [`Voter`].

pub mod answers;
mod claims;
mod cluster;
mod drain;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod generations;
mod home;
mod join;
mod metrics;
mod moved_requests;
pub mod moves_table;
mod names;
mod operations;
mod registry;
mod rehearsal;
mod rejoin;
mod remove;
mod replaced;
mod routes;
mod settings;
mod statements;
mod untold;
mod voter;

pub use claims::{Claimed, name_exists};
pub use cluster::{Cluster, ClusterConfig, OwnCell};
pub use drain::{Drain, DrainProgress};
pub use generations::GenerationRange;
pub use moved_requests::MovedRequests;
pub use names::Names;
pub use operations::{CellSummary, OPERATIONS_PATH, Operation, Operations, OwnDatabases};
pub use rehearsal::REHEARSAL;
pub use rejoin::not_rejoined;
pub use replaced::{ReplacementCheck, note_seen};
pub use settings::set_revoked;
pub use statements::{
    SET_SETTING, integer, is_unmet, remove_setting, require, require_owned, set_setting, statement,
    text,
};
pub use untold::note_deleted_by;
pub use voter::{Voter, Written};
