//! A gateway in front of a scripted node, for the tests of the HTTP APIs.

#![allow(clippy::disallowed_methods)] // Tests reach files directly.
#![allow(clippy::unwrap_used)]
#![allow(missing_debug_implementations)]

pub mod changes;
pub mod double;
pub mod server;
