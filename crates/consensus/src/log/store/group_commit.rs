//! Group commit without a timer: an idle log flushes at once, and a busy one batches the writes that arrive during a flush.
//!
//! 1. A write requests a flush. One flush runs at a time, and it takes everything that was written before it began.
//! 2. The log's thread writes and syncs that, and notifies the waiters.
//! 3. It then polls the [`eager`] tasks that this woke, such as openraft's core and the state machine. That saves a lone write
//!    several thread switches.
//!
//! Step 3 delays the next flush only briefly: the tasks never block, and Tokio's cooperative budget limits their work. The thread
//! holds no lock of the log meanwhile.
//!
//! A simulated disk replaces the thread. `docs/internals/decisions/0004-log-flush.md` has the reasons.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use openraft::storage::IOFlushed;
use parking_lot::MutexGuard;
use tidemark_host::{ConsensusRuntime, SlowDisk, eager};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::{Shared, State, closed};
use crate::log::{Changes, Files};
use crate::sabotage;
use crate::types::Cell;

/// After a flush of several entries that took at least this long, the next flush is briefly delayed. The clients that were just
/// acknowledged will probably write again, and can then join that flush instead of waiting for the one after.
const LINGER_THRESHOLD: Duration = Duration::from_micros(400);
/// The pause between flushes is the duration of the previous flush divided by this.
const LINGER_DIVISOR: u32 = 8;
/// The longest pause between flushes.
const LINGER_MAX: Duration = Duration::from_micros(250);

/// The writers that wait for the next flush.
#[derive(Default)]
pub(super) struct Waiters {
    pub(super) appends: Vec<IOFlushed<Cell>>,
    pub(super) votes: Vec<oneshot::Sender<io::Result<()>>>,
    pub(super) entries: u64,
}

/// Whether a flush is due, and when it may begin.
#[derive(Default)]
pub(super) struct FlushState {
    /// Whether there are writes that no flush has picked up yet.
    is_requested: bool,
    /// A flush has begun, and has not notified all its waiters yet.
    is_under_way: bool,
    /// The earliest time at which the next flush may begin.
    pause_until: Option<Instant>,
}

/// The result of a flush, and the writers to notify.
struct FlushResult {
    waiting: Waiters,
    result: io::Result<()>,
    took: Duration,
}

impl Shared {
    pub(super) fn start_thread(self: &Arc<Self>) -> io::Result<()> {
        if self.slow_disk.is_some() {
            return Ok(());
        }
        let (shared, runtime) = (Arc::clone(self), Handle::try_current().ok());
        let thread = std::thread::Builder::new().name("log".to_owned());
        let body = ConsensusRuntime::inherit(move || shared.flush_loop(runtime.as_ref()));
        thread.spawn(body).map(drop)
    }

    /// Requests a flush.
    pub(super) fn request_flush(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if sabotage::skips_fsync() {
            return std::mem::take(&mut state.waiting).complete(&Ok(()));
        }
        let was_requested = std::mem::replace(&mut state.flushing.is_requested, true);
        self.count_unflushed(&state);
        if !was_requested {
            self.schedule(state);
        }
    }

    /// Updates `unflushed_bytes`. Reports zero if only commit marks are pending, since they request no flush.
    fn count_unflushed(&self, state: &State) {
        let bytes = if state.flushing.is_requested {
            state.log.unsynced_bytes()
        } else {
            0
        };
        self.unflushed_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Starts a flush on the log's thread or the simulated disk, if one is due.
    fn schedule(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if !state.flushing.is_due() {
            return;
        }
        state.flushing.is_under_way = self.slow_disk.is_some();
        drop(state);
        match &self.slow_disk {
            Some(disk) => self.flush_on(&**disk),
            None => _ = self.flush_due.notify_one(),
        }
    }

    fn flush_on(self: &Arc<Self>, disk: &dyn SlowDisk) {
        let shared = Arc::clone(self);
        disk.flush(Box::new(move || {
            let flushed = shared.flush(&mut shared.files.lock());
            Box::new(move || shared.notify(flushed))
        }));
    }

    /// The loop of the log's thread. It ends when the log is closed.
    fn flush_loop(self: &Arc<Self>, runtime: Option<&Handle>) {
        while self.wait_until_due() {
            let flushed = self.flush(&mut self.files.lock());
            match runtime {
                // `block_on` applies Tokio's cooperative budget to the woken tasks. A task that exhausts it moves to a Tokio worker.
                Some(runtime) => runtime.block_on(async { eager::scope(|| self.notify(flushed)) }),
                None => self.notify(flushed),
            }
        }
    }

    /// Waits until a flush is due. Returns false if the log is closed.
    #[allow(clippy::disallowed_methods, reason = "on a thread of the log's own")]
    fn wait_until_due(&self) -> bool {
        let is_idle = |state: &mut State| !state.is_closed && !state.flushing.is_due();
        let mut state = self.state.lock();
        self.flush_due.wait_while(&mut state, is_idle);
        if state.is_closed {
            return false;
        }
        state.flushing.is_under_way = true;
        let pause_until = state.flushing.pause_until.take();
        drop(state);
        if let Some(until) = pause_until {
            std::thread::sleep(until.saturating_duration_since(Instant::now()));
        }
        true
    }

    /// Writes and syncs all pending changes. Blocks.
    fn flush(&self, files: &mut Option<Files>) -> FlushResult {
        let begun = Instant::now();
        let mut state = self.state.lock();
        state.flushing.is_requested = false;
        let (changes, waiting) = (state.log.take(), std::mem::take(&mut state.waiting));
        drop(state);
        let written = files.as_mut().map(|files| write(files, changes));
        let took = begun.elapsed();
        let result = match written {
            None => Err(closed()),
            Some(Err(error)) => {
                *files = None;
                self.failure.set("flush the log", &error);
                Err(error)
            }
            Some(Ok(written)) => {
                let mut state = self.state.lock();
                state.log.note_synced(written.end);
                self.count_unflushed(&state);
                let bytes = written.end - written.start;
                self.flushes.record_flush(waiting.entries, bytes, took);
                Ok(())
            }
        };
        FlushResult {
            waiting,
            result,
            took,
        }
    }

    /// Notifies the waiters, and lets the next flush begin.
    fn notify(self: &Arc<Self>, flushed: FlushResult) {
        fail::fail_point!("log::after_flush");
        let pause = flushed.waiting.pause_after(flushed.took);
        flushed.waiting.complete(&flushed.result);
        self.flushed.notify_waiters();
        let mut state = self.state.lock();
        state.flushing.is_under_way = false;
        state.flushing.pause_until = pause.map(|pause| Instant::now() + pause);
        self.schedule(state);
    }

    /// Flushes what is left, and releases the directory. The thread ends by itself.
    pub(super) fn close(&self) {
        let mut files = self.files.lock();
        self.state.lock().is_closed = true;
        let FlushResult {
            waiting, result, ..
        } = self.flush(&mut files);
        if let Some(Err(error)) = files.take().map(Files::close) {
            tracing::warn!(%error, "the log is durable, but did not close in order");
        }
        drop(files);
        waiting.complete(&result);
        self.flush_due.notify_one();
        self.flushed.notify_waiters();
    }
}

/// Writes and syncs the changes, turning a panic into an error. Returns the range of offsets written.
fn write(files: &mut Files, changes: Changes) -> io::Result<std::ops::Range<u64>> {
    let start = files.end();
    let written = catch_unwind(AssertUnwindSafe(|| files.write(changes)));
    written.unwrap_or_else(|_| Err(io::Error::other("the thread panicked")))?;
    Ok(start..files.end())
}

impl FlushState {
    fn is_due(&self) -> bool {
        self.is_requested && !self.is_under_way
    }
}

impl Waiters {
    /// Returns how long to delay the next flush, so that these writers can join it. A lone writer causes no delay.
    fn pause_after(&self, took: Duration) -> Option<Duration> {
        (self.entries > 1 && took >= LINGER_THRESHOLD)
            .then(|| (took / LINGER_DIVISOR).min(LINGER_MAX))
    }

    fn complete(self, result: &io::Result<()>) {
        let copy = || match result {
            Ok(()) => Ok(()),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        };
        for append in self.appends {
            append.io_completed(copy());
        }
        for vote in self.votes {
            let _ = vote.send(copy()); // the receiver may be gone
        }
    }
}
