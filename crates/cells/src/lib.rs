//! Coordination between the cells of a cluster. This crate reaches the voter on which it runs through [`Voter`].

mod background;
mod check;
mod claims;
mod cluster;
mod deleted_names;
mod drain;
mod evidence;
mod failures;
#[doc(hidden)]
pub mod fuzzing;
mod home;
mod home_requests;
mod join;
mod metrics;
mod names;
mod operations;
mod outbox;
mod rehearsal;
mod rejoin;
mod remove;
mod replaced;
mod routes;
mod settings;
mod steps;
mod voter;
mod waits;

pub use check::ReplacementCheck;
pub use claims::{Claimed, name_exists};
pub use cluster::{Cluster, ClusterConfig, OwnCell};
pub use drain::DrainProgress;
pub use failures::{REHEARSAL, not_rejoined};
pub use names::Names;
pub use operations::{CellSummary, OPERATIONS_PATH, Operation, Operations, OwnDatabases};
pub use replaced::note_seen;
pub use routes::{addressed_cell, term_if_leading};
pub use steps::Drain;
pub use voter::Voter;
