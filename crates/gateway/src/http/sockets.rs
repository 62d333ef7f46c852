//! Limits long-lived connections: clients' WebSockets, their HTTP streams, and the connections that relay them.
//!
//! They never time out, so under the ordinary connection limit they could lock out queries. A handler therefore takes a
//! `SocketPermit` and attaches it to its response. The server then stops counting that connection against the ordinary limit.

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tidemark_host::budget::{Budget, Holder, Reservation};
use tidemark_protocol::Failure;
use tokio_util::sync::CancellationToken;

/// The retry delay for a client that got no permit.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The approximate memory of a subscriber's socket, or of a connection that relays one.
pub const SUBSCRIBER_BYTES: usize = 16 << 10;
/// The approximate memory of a libSQL client's WebSocket.
pub const LIBSQL_BYTES: usize = 40 << 10;

/// Counts the sockets and streams of one node.
pub struct Sockets {
    budget: Arc<Budget>,
    /// Cancelled when the server closes its connections.
    pub closing: CancellationToken,
}

/// The permit for one socket or stream. It is released with its last clone.
#[derive(Clone)]
pub struct SocketPermit {
    _counted: Arc<[Reservation; 2]>,
}

/// Adds one to a gauge until it is dropped.
pub struct GaugeGuard(Gauge);

impl Sockets {
    pub(crate) fn new(budget: Arc<Budget>, registry: &mut Registry) -> Self {
        let help = "Open WebSockets and streams of clients, and connections that relay them";
        registry.register("tidemark_http_sockets", help, budget.sockets.clone());
        let closing = CancellationToken::new();
        Self { budget, closing }
    }

    /// Takes the permit for a socket. `bytes` is its memory that is in no other pool: its buffers, its task and its first waiting
    /// requests.
    pub fn take(&self, bytes: usize) -> Result<SocketPermit, Failure> {
        let (pool, handles) = (&self.budget.sockets, &self.budget.file_handles);
        let permit = pool.try_reserve(Holder::NODE, 1);
        let before = pool.used() - usize::from(permit.is_some());
        let reason = match permit {
            None => "which is its limit",
            // Keep a quarter of the file descriptors free for the Raft log, connections to other nodes, and queries.
            Some(_) if before + handles.databases.used() >= handles.limit / 4 * 3 => {
                "and no file handles for more"
            }
            Some(permit) => match self
                .budget
                .idle_socket_bytes
                .try_reserve(Holder::NODE, bytes)
                .filter(|_| self.budget.admits_input(bytes))
            {
                None => "and no memory for more",
                Some(memory) => {
                    let _counted = Arc::new([permit, memory]);
                    return Ok(SocketPermit { _counted });
                }
            },
        };
        let text = format!(
            "This node has {before} WebSockets and streams open, {reason}: try again later, or use another node"
        );
        Err(Failure::overloaded(text).retry_after(RETRY_DELAY))
    }
}

impl GaugeGuard {
    pub fn new(gauge: &Gauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}
