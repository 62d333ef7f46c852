//! libSQL's and Turso's remote clients, unchanged, and the bytes that they exchange with a node.

mod clients;
mod connection;
pub(crate) mod embedded;
mod rust;
mod socket;
mod transactions;
mod wire;
