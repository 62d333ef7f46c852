//! The parts of HTTP that all handlers share: paths, headers, bodies and responses.

pub(crate) mod admission;
pub(crate) mod coding;
pub(crate) mod compression;
pub(crate) mod cors;
pub(crate) mod crc;
pub(crate) mod decompression;
pub(crate) mod envelope;
pub(crate) mod header;
pub(crate) mod options;
pub(crate) mod paths;
pub(crate) mod sockets;
