//! Hrana, the protocol of libSQL's and Turso's remote clients. Every node serves it.
//!
//! A *stream* is a logical SQL connection that spans several HTTP requests. Each response has a *baton*, a string that the client
//! sends back to continue the stream. The baton holds the stream's state, so streams never expire and any node can continue one. Only
//! an open transaction is kept on a server, at the leader ([`interactive`]). For each request:
//!
//! 1. [`address`] finds the database, and [`mod@baton`] restores the stream's state.
//! 2. [`stream`] and [`mod@batch`] run the statements, or [`job`] forwards the request to the leader.
//! 3. [`results`] and [`mod@refusal`] write the results and errors.
//!
//! A WebSocket ([`socket`]) does this for each message. Version 1 has no streams ([`v1`]). [`embedded`] serves embedded replicas.
//!
//! At one node, a client always reads its own writes ([`crate::bookmark_cache`]). To keep that guarantee across nodes, it must send
//! its baton, or the bookmark from the response header `x-d1-bookmark`.
//!
//! Invariants:
//! - SQL errors have status 200. Any other status means that nothing ran, except for a forwarded write whose outcome is unknown.
//! - A transaction is never partly committed.

#![allow(
    rustdoc::private_intra_doc_links,
    reason = "the documentation is for those who read the source"
)]

mod address;
mod api;
mod arguments;
mod batch;
mod baton;
mod bookmark_cache;
mod classify;
mod dump;
mod embedded;
mod foreign_keys;
#[doc(hidden)]
pub mod fuzzing;
mod handlers;
mod interactive;
mod job;
mod refusal;
mod results;
mod resume_after_move;
mod run_requests;
mod savepoints;
mod socket;
mod stream;
#[cfg(test)]
mod tests;
mod v1;
mod wire;

pub use api::{routes, start};
