//! Admission control for reads that are too slow to run inline on a Tokio worker.
//!
//! Such a read needs a permit to run on the SQL thread pool. Two kinds of permits keep long reads from starving short ones:
//!
//! 1. A *lasting* permit lets a read run to completion, in [turns](super::time_slices) with other long statements.
//! 2. If none is free, a *brief* permit lets it run for [`BRIEF_TIMEOUT`]. This ends at the first regular expression, which may not be interruptible.
//! 3. If the read does not finish in that time, it waits for a lasting permit and restarts.
//!
//! The permits leave one read connection per database for inline reads, and some SQL threads for writes. When the node is near its
//! limit of concurrent requests, a read is refused if its database has no lasting permit free. Dropping the future cancels the read.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tidemark_host::budget::{Permit, WaitingPool};
use tidemark_host::os::thread_time;
use tidemark_host::{Threads, on_thread};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout_at;

use super::time_slices::CpuQueues;
use crate::database::Database;
use crate::error::ReadError;

/// How long a read may run with a brief permit.
const BRIEF_TIMEOUT: Duration = Duration::from_millis(100);
/// A read with a brief permit is not stopped before it has used this much CPU time, in case it was descheduled.
const CPU_TIME_MIN: Duration = Duration::from_millis(40);
/// The hard time limit for a read with a brief permit, even if it only waits for the disk.
const BRIEF_HARD_TIMEOUT: Duration = Duration::from_secs(1);
/// One in this many readers of a database serves brief permits.
const READERS_PER_BRIEF: usize = 4;

#[derive(Debug)]
pub(crate) struct ReadQueue {
    lasting: Arc<Semaphore>,
    brief: Arc<Semaphore>,
    turns: CpuQueues,
    /// See [`Database::end_reads`].
    deleted: Arc<AtomicBool>,
}

/// Permission for a read to run on a SQL thread.
#[derive(Debug)]
pub struct ReadPermit {
    /// The read is stopped at this time.
    pub(crate) until: Instant,
    /// Whether the permit is only for a short run. A read that exceeds it starts over with a permit for long reads.
    pub(crate) is_brief: bool,
    pub(crate) cancellation: Cancellation,
    /// Shares the CPU with other long statements. `None` for a brief permit, whose read never pauses.
    pub(crate) turns: Option<CpuQueues>,
    _permits: HeldPermits,
}

/// Decides whether a read must stop before its deadline.
#[derive(Clone, Debug)]
pub(crate) struct Cancellation {
    /// Becomes true when the caller stops waiting for the read.
    caller_gone: Arc<AtomicBool>,
    /// Becomes true when the database is deleted.
    deleted: Arc<AtomicBool>,
    /// A brief read stops once both the clock and its thread's CPU time have reached these values.
    brief_until: Option<(Instant, Option<Duration>)>,
}

impl Cancellation {
    /// Whether the read must stop now. Call this on the thread that runs the read.
    pub(crate) fn is_due(&mut self) -> bool {
        if let Some((at, worked)) = &mut self.brief_until
            && Instant::now() >= *at
        {
            // Reading the CPU time is a system call, so check again only when the remaining time can have been used.
            match worked.zip(thread_time()) {
                Some((enough, done)) if done < enough => *at = Instant::now() + (enough - done),
                _ => return true,
            }
        }
        self.caller_gone.load(Ordering::Relaxed) || self.deleted.load(Ordering::Relaxed)
    }
}

/// A read's database and node permits. They are held until it has really stopped, even if its caller is gone.
#[derive(Debug)]
pub(super) struct HeldPermits {
    _of_database: OwnedSemaphorePermit,
    _of_node: Permit,
}

/// Sets `caller_gone` when it is dropped.
#[derive(Default)]
struct CancelOnDrop(Arc<AtomicBool>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl ReadQueue {
    pub(crate) fn new(readers_max: usize, turns: CpuQueues) -> Self {
        let brief = (readers_max / READERS_PER_BRIEF).max(1);
        let lasting = readers_max.saturating_sub(brief + 1).max(1);
        Self {
            lasting: Arc::new(Semaphore::new(lasting)),
            brief: Arc::new(Semaphore::new(brief)),
            turns,
            deleted: Arc::default(),
        }
    }
}

pub(super) async fn acquire(of_database: &Arc<Semaphore>, of_node: &WaitingPool) -> HeldPermits {
    let never = "no permit is ever closed";
    HeldPermits {
        _of_database: Arc::clone(of_database).acquire_owned().await.expect(never),
        _of_node: of_node.reserve(1).await,
    }
}

/// Runs `read` with the short time limits of a brief permit, or until the request's deadline if that is earlier.
fn read_briefly<T>(
    mut permit: ReadPermit,
    read: &mut impl FnMut(&ReadPermit) -> Result<T, ReadError>,
) -> Result<T, ReadError> {
    let (now, enough) = (
        Instant::now(),
        thread_time().map(|done| done + CPU_TIME_MIN),
    );
    permit.until = permit.until.min(now + BRIEF_HARD_TIMEOUT);
    permit.cancellation.brief_until = Some((now + BRIEF_TIMEOUT, enough));
    read(&permit)
}

impl Database {
    /// Ends the long reads of a deleted database with [`ReadError::Deleted`], also later ones.
    pub fn end_reads(&self) {
        self.read_queue.deleted.store(true, Ordering::Relaxed);
    }

    /// Waits for a permit and runs `read`, which calls [`Database::read_in`], on one of `threads`. `read` is called again if a first,
    /// time-limited attempt does not finish. The read stops at the deadline, or when the future is dropped. Returns `None` if it
    /// panicked or the threads have shut down.
    pub async fn queue_read<T, R>(
        &self,
        threads: &dyn Threads,
        deadline: Instant,
        mut read: R,
    ) -> Option<Result<T, ReadError>>
    where
        T: Send + 'static,
        R: FnMut(&ReadPermit) -> Result<T, ReadError> + Send + 'static,
    {
        let caller = CancelOnDrop::default();
        let ReadQueue {
            lasting,
            brief,
            turns,
            deleted,
        } = &self.read_queue;
        let grant = |until, is_brief: bool, permit| ReadPermit {
            turns: (!is_brief).then(|| turns.clone()),
            until,
            is_brief,
            cancellation: Cancellation {
                caller_gone: Arc::clone(&caller.0),
                deleted: Arc::clone(deleted),
                brief_until: None,
            },
            _permits: permit,
        };
        let budget = self.budget();
        let readers_max = self.shared().options.readers_max;
        if budget.is_near_request_limit() && lasting.available_permits() == 0 {
            return Some(Err(ReadError::Busy { readers_max }));
        }
        // The read keeps its place in this queue while it is tried with a brief permit.
        let mut lasting = pin!(timeout_at(
            deadline.into(),
            acquire(lasting, &budget.lasting_reads)
        ));
        let found = tokio::select! {
            biased;
            found = &mut lasting => found,
            permit = acquire(brief, &budget.brief_reads) => {
                let permit = grant(deadline, true, permit);
                let run = on_thread(threads, move || {
                    let outcome = read_briefly(permit, &mut read);
                    (outcome, read)
                });
                let Ok(ran) = timeout_at(deadline.into(), run).await else {
                    return Some(Err(ReadError::Deadline));
                };
                let outcome;
                (outcome, read) = ran?;
                match outcome {
                    Err(ReadError::Deadline | ReadError::Busy { .. } | ReadError::Budget { .. }) => {
                        lasting.await
                    }
                    outcome => return Some(outcome),
                }
            }
        };
        let Ok(permit) = found else {
            return Some(Err(ReadError::Busy { readers_max }));
        };
        let permit = grant(deadline, false, permit);
        let run = on_thread(threads, move || read(&permit));
        let ran = timeout_at(deadline.into(), run).await;
        match ran.unwrap_or(Some(Err(ReadError::Deadline)))? {
            Err(ReadError::Deadline) if deleted.load(Ordering::Relaxed) => {
                Some(Err(ReadError::Deleted))
            }
            outcome => Some(outcome),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_brief_read_stops_only_when_it_has_had_both_its_time_and_its_work() {
        let (now, done) = (Instant::now(), thread_time().expect("a clock"));
        let hour = Duration::from_secs(3600);
        let is_due = |at, worked| {
            let mut cancellation = Cancellation {
                caller_gone: Arc::default(),
                deleted: Arc::default(),
                brief_until: Some((at, Some(worked))),
            };
            cancellation.is_due()
        };
        assert!(is_due(now, done));
        assert!(!is_due(now + hour, done));
        assert!(!is_due(now, done + hour));
    }
}
