//! Finds the leader of a cell (a Raft group) and the cell of a database. Results cached in a [`Directory`] may be stale.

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
