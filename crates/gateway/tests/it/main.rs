//! Tests the gateway over real sockets, in front of a scripted node.

#![allow(clippy::disallowed_methods)] // Tests reach files directly.
#![allow(clippy::unwrap_used)]

mod binding;
mod compression;
mod console;
mod databases;
mod double;
mod dump;
mod envelopes;
mod forwarding;
mod hrana;
mod http2;
mod limits;
mod live;
mod openapi;
mod operations;
mod origins;
mod queries;
mod rights;
mod server;
mod serving;
mod sockets;
mod streams;
mod tokens;
mod tools;
mod transfer;
