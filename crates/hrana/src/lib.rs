//! Hrana, the protocol of libSQL's and Turso's remote clients. Every node serves it.
//!
//! 1. The path, `x-namespace` or the first label of the host names the database ([`address`]).
//! 2. The [`mod@baton`] has the state of the stream. A new stream begins without one.
//! 3. [`stream`] and [`mod@batch`] submit the statements to the node, or the whole request goes to the leader
//!    ([`job`]).
//! 4. [`results`] and [`mod@refusal`] write what the client reads.
//!
//! Version 1 has no streams ([`v1`]). A WebSocket ([`socket`]) takes the same steps for each message. Embedded replicas
//! write in this way too, and pull what is new through [`embedded`].
//!
//! A read sees its client's earlier writes without the client's help: see [`crate::bookmark_cache`]. A client
//! that moves between nodes must bring its baton, or the bookmark that each answer has in `x-d1-bookmark`.
//!
//! A node keeps nothing for a stream between two requests, so streams never expire, and any node can continue one. The
//! exception is an interactive transaction, which the leader holds ([`interactive`]). A transaction that begins and
//! ends in the same batch runs as one request.
//!
//! Invariants:
//! - The status is 200 whatever the SQL did. Any other status means that nothing of the request ran, except for a write
//!   of unknown outcome at another node.
//! - The changes of one statement of a transaction never exist without the rest of that transaction.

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
