//! Bounds what stays open: the WebSockets of clients, their streams over HTTP, and the connections that relay them.
//!
//! These never time out, so they must not use up the places of queries. A handler takes a permit here and puts it into its
//! response. The server then gives back the place of the connection, and keeps this permit instead.

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tidemark_host::budget::Pool;
use tidemark_protocol::{Failure, FailureKind};
use tokio_util::sync::CancellationToken;

/// How long a client should wait that got no permit.
const RETRY_WAIT: Duration = Duration::from_secs(1);

/// The file handles that sockets share with databases.
#[derive(Clone, Debug)]
pub struct FileHandles {
    /// A socket is refused if both together have this many.
    pub max: usize,
    pub of_databases: Pool,
}

/// Counts the sockets and streams of one node.
pub(crate) struct Sockets {
    open: Gauge,
    max: usize,
    handles: Option<FileHandles>,
    /// The server cancels it when it closes its connections.
    pub(crate) closing: CancellationToken,
}

/// The permit for one socket or stream. It is released with its last clone.
#[derive(Clone)]
pub(crate) struct SocketPermit {
    _counted: Arc<Counted>,
}

/// Adds one to a gauge until it is dropped.
pub(crate) struct Counted(Gauge);

impl Sockets {
    pub(crate) fn new(max: usize, handles: Option<FileHandles>, registry: &mut Registry) -> Self {
        let open = Gauge::default();
        let help = "Open WebSockets and streams of clients, and connections that relay them";
        registry.register("tidemark_http_sockets", help, open.clone());
        let closing = CancellationToken::new();
        Self {
            open,
            max,
            handles,
            closing,
        }
    }

    pub(crate) fn take(&self) -> Result<SocketPermit, Failure> {
        let before = usize::try_from(self.open.inc()).unwrap_or(0);
        let _counted = Arc::new(Counted(self.open.clone()));
        let is_short = |handles: &FileHandles| before + handles.of_databases.used() >= handles.max;
        let reason = if before >= self.max {
            "which is its limit"
        } else if self.handles.as_ref().is_some_and(is_short) {
            "and no file handles for more"
        } else {
            return Ok(SocketPermit { _counted });
        };
        let text = format!(
            "This node has {before} WebSockets and streams open, {reason}: try again later, or use another node"
        );
        Err(Failure::new(FailureKind::Overloaded, text).retry_after(RETRY_WAIT))
    }
}

impl Counted {
    pub(crate) fn new(gauge: &Gauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.dec();
    }
}
