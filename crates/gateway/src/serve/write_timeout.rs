//! Fails a write that stays blocked for too long because the client has stopped reading.
//!
//! Any progress restarts the timer. Linux unblocks a write only when a third of the send buffer is free, so a slow client must read
//! that much within the timeout.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

/// Bounds how long a write may stall.
pub(super) struct WriteTimeout {
    limit: Duration,
    /// The timer, which runs while a write is blocked.
    stalled: Option<Pin<Box<Sleep>>>,
}

impl WriteTimeout {
    pub(super) fn new(limit: Duration) -> Self {
        Self {
            limit,
            stalled: None,
        }
    }

    /// Returns the result of a write, and starts, checks or stops the timer.
    pub(super) fn check_stall<T>(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.stalled = None;
            return written;
        }
        let limit = self.limit;
        let clock = self.stalled.get_or_insert_with(|| Box::pin(sleep(limit)));
        ready!(clock.as_mut().poll(cx));
        let text = format!("the peer took nothing for {limit:?}");
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, text)))
    }
}
