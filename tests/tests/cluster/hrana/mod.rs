//! Hrana, the protocol of libSQL's clients: the bytes that they exchange with a node.

mod connection;
mod reads;
mod rebuilds;
mod rust;
mod socket;
mod transactions;
mod wire;
