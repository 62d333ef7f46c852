//! The messages between voters: their encoding, how a leader sends them, and how a voter handles them.
//!
//! ```text
//! appends, heartbeats:          network -> append_pipeline -> append_socket -> server -> handler
//! votes, snapshots, transfers:  network -> http_transport -> server -> handler
//! ```

pub(crate) mod append_pipeline;
mod append_socket;
pub(crate) mod candidacy_delay;
mod handler;
pub(crate) mod http_transport;
pub(crate) mod late_commit;
pub(crate) mod message;
pub(crate) mod network;
pub(crate) mod server;
