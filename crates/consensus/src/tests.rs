//! What is at stake: an acknowledged write is in this node's log, in order, after any crash, and a refused one is in no
//! log. Each file has one subject. `harness` and `network` are shared.

#![allow(clippy::disallowed_methods)] // Tests reach files directly.
#![allow(clippy::unwrap_used)]

mod append_pipeline;
mod apply_progress;
mod chunks;
mod harness;
mod late_commit;
mod lease;
mod log;
mod membership;
mod network;
mod resignation;
mod single_voter;
mod slow_disk;
mod snapshot;
mod terms;
mod three_voters;
