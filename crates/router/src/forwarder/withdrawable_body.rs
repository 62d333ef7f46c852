//! A request body that can be withdrawn, to prove that a failed request did not run and is safe to retry.
//!
//! The HTTP client first polls the body when it is connected and about to write. If the sender withdraws the body before that, the
//! poll fails, so the other node never receives a complete request. An empty body is never polled, so it cannot be withdrawn.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};

const UNSENT: u8 = 0;
const TAKEN: u8 = 1;
const WITHDRAWN: u8 = 2;

/// Wraps a body that is in memory.
pub(crate) fn withdrawable(body: Bytes) -> (WithdrawableBody, BodyHandle) {
    // An empty body counts as taken from the start.
    let state = if body.is_empty() { TAKEN } else { UNSENT };
    let state = Arc::new(AtomicU8::new(state));
    let handle = BodyHandle(Arc::clone(&state));
    (WithdrawableBody { body, state }, handle)
}

/// The HTTP client's side of the body.
pub(crate) struct WithdrawableBody {
    body: Bytes,
    state: Arc<AtomicU8>,
}

/// The error that the HTTP client gets for a withdrawn body.
#[derive(Debug, thiserror::Error)]
#[error("the request was withdrawn before its body left")]
pub(crate) struct Withdrawn;

/// The sender's side of the body.
pub(crate) struct BodyHandle(Arc<AtomicU8>);

impl BodyHandle {
    /// Withdraws the body. Returns true if it certainly was not sent, and never will be.
    pub(crate) fn withdraw(&self) -> bool {
        decide(&self.0, WITHDRAWN)
    }
}

/// Sets the state to `outcome` unless it is decided already. Returns whether the state is now `outcome`.
fn decide(state: &AtomicU8, outcome: u8) -> bool {
    let decided = state.compare_exchange(UNSENT, outcome, Ordering::AcqRel, Ordering::Acquire);
    decided.is_ok() || decided == Err(outcome)
}

impl Body for WithdrawableBody {
    type Data = Bytes;
    type Error = Withdrawn;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Withdrawn>>> {
        if !decide(&self.state, TAKEN) {
            return Poll::Ready(Some(Err(Withdrawn)));
        }
        let body = std::mem::take(&mut self.body);
        Poll::Ready((!body.is_empty()).then(|| Ok(Frame::data(body))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.body.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const BODY: Bytes = Bytes::from_static(b"INSERT");

    async fn taken(body: WithdrawableBody) -> Result<Bytes, axum::Error> {
        axum::body::to_bytes(axum::body::Body::new(body), usize::MAX).await
    }

    /// A sender that has withdrawn a body may send the request to another node.
    #[tokio::test]
    async fn body_that_was_withdrawn_never_leaves() {
        let (body, handle) = withdrawable(BODY);
        assert!(handle.withdraw() && handle.withdraw());
        assert!(taken(body).await.is_err());
    }

    #[tokio::test]
    async fn body_that_was_taken_or_is_empty_is_not_withdrawn() {
        let (body, handle) = withdrawable(BODY);
        assert_eq!(taken(body).await.unwrap(), BODY);
        assert!(!handle.withdraw());
        let (_body, handle) = withdrawable(Bytes::new());
        assert!(!handle.withdraw());
    }
}
