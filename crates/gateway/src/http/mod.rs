//! The parts of HTTP that all handlers share: paths, headers, bodies and responses.

pub(crate) mod admission;
pub(crate) mod coding;
pub(crate) mod compression;
pub(crate) mod cors;
pub(crate) mod paths;
pub(crate) mod sockets;
pub(crate) mod web_socket;

pub(crate) use tidemark_router::http::{crc, envelope, header, options};
