//! Group commit without a timer: an idle log flushes at once, and a busy one collects as long as the disk takes.
//!
//! 1. A write wants a flush. There is at most one at a time, and it takes all that was written before it began.
//! 2. The log's thread writes and syncs that, and tells those who wait.
//! 3. That thread then does what follows from it: openraft's tasks ([`eager`]), and the first job that they post to the SQL
//!    threads ([`Pool::lend_thread`]). So a lone write goes from its sync to its answer without a change of threads.
//!
//! Step 3 may take any time. Meanwhile a deputy thread does the flushes, and leaves what follows from them to others. A
//! simulated disk replaces both threads. `docs/internals/decisions/0004-log-flush.md` has the reasons.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use openraft::storage::IOFlushed;
use parking_lot::MutexGuard;
use tidemark_host::{Pool, SlowDisk, eager};
use tokio::sync::oneshot;

use super::{Shared, State, closed};
use crate::cell::Cell;
use crate::log::{Changes, Files};
use crate::sabotage;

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
    pub(super) entries: u64,
}

/// Who does what.
#[derive(Default)]
pub(super) struct Flushing {
    /// Something was written that no flush has taken.
    is_wanted: bool,
    /// A flush has begun, and has not told everybody yet.
    is_under_way: bool,
    /// Who does the next flush.
    in_charge: Flusher,
    /// The next flush begins no earlier.
    pause_until: Option<Instant>,
}

/// A thread of the log.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Flusher {
    #[default]
    Main,
    Deputy,
}

/// A flush that has ended.
struct Flushed {
    waiting: Waiting,
    result: io::Result<()>,
    took: Duration,
}

impl Shared {
    pub(super) fn start_threads(self: &Arc<Self>) -> io::Result<()> {
        if self.slow_disk.is_some() {
            return Ok(());
        }
        for (flusher, name) in [(Flusher::Main, "log"), (Flusher::Deputy, "log-deputy")] {
            let shared = Arc::clone(self);
            let thread = std::thread::Builder::new().name(name.to_owned());
            thread.spawn(move || shared.work(flusher))?;
        }
        Ok(())
    }

    /// Step 1.
    pub(super) fn want_flush(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if sabotage::forgets_fsync() {
            return std::mem::take(&mut state.waiting).complete(&Ok(()));
        }
        let was_wanted = std::mem::replace(&mut state.flushing.is_wanted, true);
        self.count_unflushed(&state);
        if !was_wanted {
            self.call(state);
        }
    }

    /// Marks of what is committed want no flush. While there is nothing else, nothing waits for the disk.
    fn count_unflushed(&self, state: &State) {
        let bytes = if state.flushing.is_wanted {
            state.log.unsynced_bytes()
        } else {
            0
        };
        self.unflushed_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Has somebody begin a flush, if one is due.
    fn call(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if !state.flushing.is_due() {
            return;
        }
        state.flushing.is_under_way = self.slow_disk.is_some();
        let in_charge = state.flushing.in_charge;
        drop(state);
        match &self.slow_disk {
            Some(disk) => self.flush_on(&**disk),
            None => _ = self.wanted[in_charge as usize].notify_one(),
        }
    }

    fn flush_on(self: &Arc<Self>, disk: &dyn SlowDisk) {
        let shared = Arc::clone(self);
        disk.flush(Box::new(move || {
            let flushed = shared.flush(&mut shared.files());
            Box::new(move || shared.tell(flushed))
        }));
    }

    /// What a thread of the log does, until that is closed.
    fn work(self: &Arc<Self>, flusher: Flusher) {
        while self.wait_for_turn(flusher) {
            let flushed = self.flush(&mut self.files());
            if flusher == Flusher::Deputy {
                self.tell(flushed);
                continue;
            }
            self.lock().flushing.in_charge = Flusher::Deputy;
            Pool::lend_thread(|| eager::scope(|| self.tell(flushed)));
            self.lock().flushing.in_charge = Flusher::Main;
        }
    }

    /// Returns when this thread is to flush. False: the log is closed.
    #[allow(clippy::disallowed_methods, reason = "on a thread of the log's own")]
    fn wait_for_turn(&self, flusher: Flusher) -> bool {
        let is_called = |flushing: &Flushing| flushing.is_due() && flushing.in_charge == flusher;
        let rests = |state: &mut State| !state.is_closed && !is_called(&state.flushing);
        let mut state = self.lock();
        self.wanted[flusher as usize].wait_while(&mut state, rests);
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

    fn files(&self) -> MutexGuard<'_, Option<Files>> {
        self.files.lock()
    }

    /// Step 2: makes all that was written durable. Blocks.
    fn flush(&self, files: &mut Option<Files>) -> Flushed {
        let begun = Instant::now();
        let mut state = self.lock();
        state.flushing.is_wanted = false;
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
                let mut state = self.lock();
                state.log.note_synced(written.end);
                self.count_unflushed(&state);
                let bytes = written.end - written.start;
                self.flushes.done(waiting.entries, bytes, took);
                Ok(())
            }
        };
        Flushed {
            waiting,
            result,
            took,
        }
    }

    /// Tells those who wait, and lets the next flush begin.
    fn tell(self: &Arc<Self>, flushed: Flushed) {
        fail::fail_point!("log::after_flush");
        let pause = flushed.waiting.pause_after(flushed.took);
        flushed.waiting.complete(&flushed.result);
        self.flushed.notify_waiters();
        let mut state = self.lock();
        state.flushing.is_under_way = false;
        state.flushing.pause_until = pause.map(|pause| Instant::now() + pause);
        self.call(state);
    }

    /// Flushes what is left, and releases the directory. The threads end by themselves.
    pub(super) fn close(&self) {
        let mut files = self.files();
        self.lock().is_closed = true;
        let Flushed {
            waiting, result, ..
        } = self.flush(&mut files);
        if let Some(Err(error)) = files.take().map(Files::close) {
            tracing::warn!(%error, "the log is durable, but did not close in order");
        }
        drop(files);
        waiting.complete(&result);
        self.wanted
            .iter()
            .for_each(|wanted| _ = wanted.notify_all());
        self.flushed.notify_waiters();
    }
}

/// Returns the offsets of what was written.
fn write(files: &mut Files, changes: Changes) -> io::Result<std::ops::Range<u64>> {
    let start = files.end();
    let written = catch_unwind(AssertUnwindSafe(|| files.write(changes)));
    written.unwrap_or_else(|_| Err(io::Error::other("the thread panicked")))?;
    Ok(start..files.end())
}

impl Flushing {
    fn is_due(&self) -> bool {
        self.is_wanted && !self.is_under_way
    }
}

impl Waiting {
    /// How long to wait for the next writes of those who are told now. A lone writer never waits.
    fn pause_after(&self, took: Duration) -> Option<Duration> {
        (self.entries > 1 && took >= LINGER_FROM).then(|| (took / LINGER_SHARE).min(LINGER_MAX))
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
            let _ = vote.send(copy()); // nobody may be left to hear it
        }
    }
}
