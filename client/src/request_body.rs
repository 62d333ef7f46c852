//! A request body that tracks whether it was sent completely.
//!
//! A node never executes a request with an incomplete body. So an attempt that fails while bytes are unsent had no effect.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

/// The connection takes this many bytes at a time.
const FRAME_BYTES: usize = 256 << 10;

#[derive(Clone, Debug)]
pub(crate) struct RequestBody(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    unsent: Bytes,
    is_withdrawn: bool,
}

impl RequestBody {
    pub(crate) fn new(bytes: Bytes) -> Self {
        Self(Arc::new(Mutex::new(State {
            unsent: bytes,
            is_withdrawn: false,
        })))
    }

    /// Prevents the rest of the body from being sent. Returns whether any bytes were unsent.
    pub(crate) fn withdraw(&self) -> bool {
        let mut state = self.0.lock();
        state.is_withdrawn = !state.unsent.is_empty();
        state.is_withdrawn
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let mut state = self.0.lock();
        if state.is_withdrawn {
            return Poll::Ready(Some(Err(io::Error::other("the request was withdrawn"))));
        }
        let length = state.unsent.len().min(FRAME_BYTES);
        Poll::Ready((length > 0).then(|| Ok(Frame::data(state.unsent.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().unsent.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.lock().unsent.len() as u64)
    }
}
