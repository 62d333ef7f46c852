//! The parts of HTTP that a node needs to forward a request, and to answer one that was forwarded. The gateway uses them too.

pub mod crc;
pub mod decompression;
pub mod envelope;
pub mod header;
pub mod options;

use tidemark_protocol::{Failure, d1};

/// The readiness endpoint, by which load balancers decide whether to send requests to this node.
pub const READY: &str = "/ready";
/// The liveness endpoint, which responds as long as the node runs.
pub const HEALTH: &str = "/health";

pub fn no_database(name_or_id: &str) -> Failure {
    let shown: String = name_or_id.chars().take(d1::NAME_BYTES_MAX).collect();
    Failure::no_database(shown)
}
