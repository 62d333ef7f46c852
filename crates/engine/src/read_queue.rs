//! Reads that are too long for the thread that received them: which of them run, and which wait.
//!
//! Such a read runs on a SQL thread, and needs a permit for that. Permits are of two kinds, so that reads that never
//! end do not keep out those that take some milliseconds:
//!
//! 1. With a *lasting* permit a read runs until it ends. Mostly one is free.
//! 2. While none is, a *brief* permit lets a read run for [`BRIEF`], unless one step of it may take longer: no step can be
//!    stopped. Most are done by then.
//! 3. One that is not waits for a lasting permit and starts over.
//!
//! A database has one permit less than readers: the last reader is for reads that run where they were received. All
//! databases of the process together have fewer permits than there are SQL threads, which writes need as well.
//!
//! A read whose caller drops the future is given up wherever it is, also in the middle of a statement.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tidemark_host::{Threads, on_thread};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::timeout_at;

use crate::database::Database;
use crate::error::ReadError;

/// How long a read may run with a brief permit.
const BRIEF: Duration = Duration::from_millis(100);
/// Of a database's readers, one in so many is for reads with a brief permit.
const READERS_PER_BRIEF: usize = 4;

/// Permits of all databases of the process. Together half of the program's SQL threads.
static LASTING: Semaphore = Semaphore::const_new(96);
static BRIEFS: Semaphore = Semaphore::const_new(32);

/// The permits of one database.
#[derive(Debug)]
pub(crate) struct ReadQueue {
    lasting: Arc<Semaphore>,
    brief: Arc<Semaphore>,
}

/// Permission for a read to run on a SQL thread.
#[derive(Debug)]
pub struct ReadPermit {
    until: Instant,
    is_brief: bool,
    caller_gone: Arc<AtomicBool>,
    _slots: Slots,
}

impl ReadPermit {
    /// When the read is to be given up, if it runs then.
    pub(crate) fn until(&self) -> Instant {
        self.until
    }

    /// Whether it may start over with more time.
    pub(crate) fn is_brief(&self) -> bool {
        self.is_brief
    }

    /// True once nobody waits for the read.
    pub(crate) fn caller_gone(&self) -> &Arc<AtomicBool> {
        &self.caller_gone
    }
}

/// Held while a read runs, also by one that nobody waits for and that cannot be stopped at once.
#[derive(Debug)]
struct Slots {
    _of_database: OwnedSemaphorePermit,
    _of_process: SemaphorePermit<'static>,
}

/// Says that the caller is gone when it is dropped.
#[derive(Default)]
struct Caller(Arc<AtomicBool>);

impl Drop for Caller {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl ReadQueue {
    pub(crate) fn new(readers_max: usize) -> Self {
        let brief = (readers_max / READERS_PER_BRIEF).max(1);
        let lasting = readers_max.saturating_sub(brief + 1).max(1);
        Self {
            lasting: Arc::new(Semaphore::new(lasting)),
            brief: Arc::new(Semaphore::new(brief)),
        }
    }
}

async fn acquire(of_database: &Arc<Semaphore>, of_process: &'static Semaphore) -> Slots {
    let never = "no permit is ever closed";
    Slots {
        _of_database: Arc::clone(of_database).acquire_owned().await.expect(never),
        _of_process: of_process.acquire().await.expect(never),
    }
}

impl Database {
    /// Runs `read`, which calls [`Database::read_in`], on one of `threads` once it has a permit, perhaps twice.
    /// Gives up at the deadline, and when the future is dropped. `None`: it panicked, or nothing runs any more.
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
        let caller = Caller::default();
        let grant = |until, is_brief, permit| ReadPermit {
            until,
            is_brief,
            caller_gone: Arc::clone(&caller.0),
            _slots: permit,
        };
        let ReadQueue { lasting, brief } = self.read_queue();
        // It keeps its place in the queue while the read is tried with a brief one.
        let mut lasting = pin!(timeout_at(deadline.into(), acquire(lasting, &LASTING)));
        let found = tokio::select! {
            biased;
            found = &mut lasting => found,
            permit = acquire(brief, &BRIEFS) => {
                let until = deadline.min(Instant::now() + BRIEF);
                let permit = grant(until, true, permit);
                let run = on_thread(threads, move || {
                    let outcome = read(&permit);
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
            let readers_max = self.shared().options.readers_max;
            return Some(Err(ReadError::Busy { readers_max }));
        };
        let permit = grant(deadline, false, permit);
        let run = on_thread(threads, move || read(&permit));
        let ran = timeout_at(deadline.into(), run).await;
        ran.unwrap_or(Some(Err(ReadError::Deadline)))
    }
}
