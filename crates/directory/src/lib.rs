//! How any node finds the leader of a cell, and the cell of a database. All that a [`Directory`] caches is only a hint.

mod cache;
mod directory;
mod messages;
mod reply;

pub use cache::Names;
pub use directory::Directory;
pub use directory::lookup::HOPS_UNPAUSED;
pub use directory::probe::PROBE_INTERVAL;
pub use directory::voter::VoterError;
pub use messages::{ClusterSettings, Listing, NAMES_PATH, SETTINGS_PATH, Whereabouts};
pub use reply::{not_leader, refusal, reply};
