//! What happens when a flush is done: those who wait are told, and the next begins.

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use openraft::storage::IOFlushed;
use raft_log::Callback;
use tokio::sync::oneshot;

use super::{Shared, closed};
use crate::consensus::cell::Cell;
use crate::consensus::disk::Flush;

/// A flush at least this long, of several entries, is followed by a pause: those whose writes it finished
/// are about to write again, and would otherwise miss the next and wait for two.
const LINGER_FROM: Duration = Duration::from_micros(400);
/// The pause, as a part of the flush before.
const LINGER_SHARE: u32 = 8;
/// And at most.
const LINGER_MAX: Duration = Duration::from_micros(250);

/// Who waits for the next flush.
#[derive(Default)]
pub(super) struct Waiting {
    pub(super) appends: Vec<IOFlushed<Cell>>,
    pub(super) votes: Vec<oneshot::Sender<io::Result<()>>>,
    pub(super) bytes: u64,
    pub(super) entries: u64,
}

/// What raft-log calls when a flush is done.
pub(in crate::consensus) enum OnFlushed {
    /// Tells those who wait.
    Tell(Flushed),
    /// Tells whoever asked for the flush and waits for it.
    Hand(mpsc::Sender<io::Result<()>>),
}

/// A flush that was begun, and who waits for it.
pub(in crate::consensus) struct Flushed {
    pub(super) waiting: Waiting,
    /// Offset of the log's end when it began.
    pub(super) end: u64,
    /// Says only how long to pause afterwards.
    pub(super) begun: Instant,
    pub(super) shared: Arc<Shared>,
    /// Whether the flush thread has got to it.
    pub(super) is_sent: bool,
}

impl Waiting {
    /// Waits for the same flush as `later`, which was written after it.
    pub(super) fn join(&mut self, later: Self) {
        let Self {
            appends,
            votes,
            bytes,
            entries,
        } = later;
        self.appends.extend(appends);
        self.votes.extend(votes);
        self.bytes += bytes;
        self.entries += entries;
    }

    /// How long to wait for the next writes of those who are told now. A lone writer never waits.
    fn pause_after(&self, took: Duration) -> Duration {
        if self.entries > 1 && took >= LINGER_FROM {
            (took / LINGER_SHARE).min(LINGER_MAX)
        } else {
            Duration::ZERO
        }
    }

    pub(super) fn complete(self, result: &io::Result<()>) {
        let copy = || match result {
            Ok(()) => Ok(()),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        };
        for append in self.appends {
            append.io_completed(copy());
        }
        for vote in self.votes {
            let _ = vote.send(copy()); // nobody may be left to hear it
        }
    }
}

impl Callback for OnFlushed {
    fn send(self, result: io::Result<()>) {
        let mut flushed = match self {
            Self::Tell(flushed) => flushed,
            // Nobody waits where the log was closed meanwhile.
            Self::Hand(to) => return drop(to.send(result)),
        };
        fail::fail_point!("log::after_flush");
        let pause = flushed.tell(&result);
        #[allow(
            clippy::disallowed_methods,
            reason = "on the flush thread, which is the log's own"
        )]
        std::thread::sleep(pause);
        flushed.go_on(&result);
    }
}

impl Flushed {
    /// Tells those who wait; returns how long to pause before the next flush.
    fn tell(&mut self, result: &io::Result<()>) -> Duration {
        self.is_sent = true;
        let waiting = std::mem::take(&mut self.waiting);
        if let Err(error) = result {
            self.shared.failure.set("flush the log", error);
            self.shared.ended();
        } else {
            self.shared.synced.note(self.end);
            self.shared.flushed(self.end);
        }
        self.shared
            .unflushed_bytes
            .fetch_sub(waiting.bytes, Ordering::Relaxed);
        let took = self.begun.elapsed();
        if result.is_ok() {
            self.shared.flushes.done(waiting.entries, took);
        }
        let pause = waiting.pause_after(took);
        waiting.complete(result);
        pause
    }

    /// The flush as a simulated disk does it: nobody else runs until the log's thread is done.
    pub(super) fn at_leisure(self) -> Flush {
        Box::new(move || -> Box<dyn FnOnce() + Send> {
            let result = self.shared.flush_and_wait();
            let mut flushed = self;
            Box::new(move || {
                flushed.tell(&result);
                flushed.go_on(&result);
            })
        })
    }

    /// Begins the next flush, if something was written meanwhile.
    fn go_on(&self, result: &io::Result<()>) {
        let mut state = self.shared.lock();
        state.flushing = false;
        if result.is_ok() && state.wanted && state.log.is_some() {
            let flushed = state.flush(&self.shared);
            drop(state);
            if let Err(error) = flushed {
                self.shared.failure.set("flush the log", &error);
            }
        }
    }
}

impl Drop for Flushed {
    fn drop(&mut self) {
        if self.is_sent {
            return;
        }
        // The flush thread ended before this one's turn, in an orderly close never. Nothing would be flushed
        // any more, and perhaps nobody waits here who could tell.
        self.shared.failure.set("flush the log", &closed());
        self.shared.ended();
        std::mem::take(&mut self.waiting).complete(&Err(closed()));
    }
}
