//! The interface through which a voter reaches the others.

use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidemark_protocol::NodeId;
use tokio::sync::mpsc;

use crate::Member;
use crate::delta::Encoder;

/// Most appends on one channel that have no response yet.
pub(crate) const IN_FLIGHT_COUNT_MAX: usize = 64;

/// A connection for appends. Each request gets one response, in the same order. The connection ends when either half is
/// dropped.
#[derive(Debug)]
pub struct Channel {
    /// The requests to send. It has room for all appends that may be in flight.
    pub requests: mpsc::Sender<Bytes>,
    /// The responses.
    pub answers: mpsc::Receiver<Bytes>,
    /// The delta encoder, if the follower supports deltas. The connection owns it, so closing an idle one frees it.
    pub(crate) encoder: Weak<Mutex<Encoder>>,
}

/// Carries messages to the other voters of the cell.
pub trait Transport: Send + Sync + 'static {
    /// Delivers `request` to this incarnation of the voter `node`, and returns its response.
    fn call(
        &self,
        node: NodeId,
        member: &Member,
        request: Bytes,
        within: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>>;

    /// Opens a connection for appends to this incarnation of the voter `node`, or fails `within` that time.
    fn open(
        &self,
        node: NodeId,
        member: &Member,
        within: Duration,
    ) -> BoxFuture<'static, Result<Channel, TransportError>>;
}

/// A voter was not reached, or did not answer in time. It may have acted on the message.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("voter {node} at '{address}' is not reached: {reason}")]
pub struct TransportError {
    pub node: NodeId,
    pub address: String,
    pub reason: String,
}
