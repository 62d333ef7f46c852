//! What the cells of a cluster do together. This crate reaches the voter on which it runs through [`Voter`].

pub mod answers;
mod background;
mod check;
mod claims;
mod cluster;
mod deleted_names;
mod drain;
mod evidence;
mod failures;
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
mod questions;
mod registry;
mod rehearsal;
mod rejoin;
mod remove;
mod replaced;
mod routes;
mod settings;
mod statements;
mod steps;
mod untold;
mod voter;
mod waits;

pub use check::ReplacementCheck;
pub use claims::{Claimed, name_exists};
pub use cluster::{Cluster, ClusterConfig, OwnCell};
pub use drain::DrainProgress;
pub use failures::{REHEARSAL, not_rejoined};
pub use generations::GenerationRange;
pub use moved_requests::MovedRequests;
pub use names::Names;
pub use operations::{CellSummary, OPERATIONS_PATH, Operation, Operations, OwnDatabases};
pub use replaced::note_seen;
pub use statements::{
    SET_SETTING, integer, is_unmet, remove_setting, require, require_owned, set_revoked,
    set_setting, statement, text,
};
pub use steps::Drain;
pub use untold::note_deleted_by;
pub use voter::{Voter, Written};
