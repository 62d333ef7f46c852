//! The parts of HTTP that all handlers share: paths, headers, bodies and responses.

pub mod admission;
pub(crate) mod coding;
pub(crate) mod compression;
pub mod cors;
pub mod paths;
pub mod peer_failure;
pub mod sockets;
pub mod web_socket;

pub use tidemark_router::http::{crc, envelope, header, options};
