//! Files in transit, and the imports and exports that they are for: what the handlers of `transfer` share.

mod converter;
pub(crate) mod jobs;
mod secret;
pub(crate) mod shelf;
pub(crate) mod spool;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use serde_json::value::RawValue;
use tidemark_protocol::{Failure, FailureKind};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use self::converter::Converter;
use self::jobs::Jobs;
pub(crate) use self::secret::{Etag, Secret};
use self::shelf::Shelf;
use self::spool::Spooled;
pub use self::spool::{Spool, SpoolConfig};

/// Imports and exports that run at a time, over all databases: each import has its whole file in memory.
pub(crate) const RUNNING_MAX: usize = 4;
/// Files that come in at a time: each has a megabyte in memory.
const RECEIVED_MAX: usize = 64;
/// How long an answer is held back for the end to come: D1's clients ask again at once.
pub(crate) const HOLD: Duration = Duration::from_secs(1);
/// How long after its import began first a file of unknown outcome may be tried again: well below the quarter of an
/// hour for which a node remembers request ids.
pub(crate) const RETRIED_MAX: Duration = Duration::from_secs(600);

/// What an export came to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ExportFile {
    pub(crate) name: String,
    pub(crate) secret: Secret,
}

/// What an import came to.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Imported {
    pub(crate) num_queries: u64,
    pub(crate) meta: Box<RawValue>,
    pub(crate) final_bookmark: String,
    /// An earlier try did it, and its answer is forgotten.
    #[serde(skip)]
    pub(crate) is_forgotten: bool,
}

/// What a node knows of imports and exports.
pub(crate) struct Transfers {
    /// None: the node was given no place for files.
    spool: Option<Arc<Spool>>,
    pub(crate) converter: Converter,
    running: Arc<Semaphore>,
    received: Semaphore,
    state: Mutex<Known>,
    /// Something ended.
    ended: watch::Sender<()>,
}

/// All of it.
#[derive(Default)]
pub(crate) struct Known {
    pub(crate) imports: Jobs<Etag, Imported>,
    pub(crate) exports: Jobs<(), ExportFile>,
    pub(crate) shelf: Shelf<Arc<Spooled>>,
}

impl Transfers {
    pub(crate) fn new(spool: Option<Arc<Spool>>) -> Arc<Self> {
        Arc::new(Self {
            spool,
            converter: Converter::default(),
            running: Arc::new(Semaphore::new(RUNNING_MAX)),
            received: Semaphore::new(RECEIVED_MAX),
            state: Mutex::default(),
            ended: watch::Sender::new(()),
        })
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, Known> {
        self.state.lock()
    }

    pub(crate) fn spool(&self) -> Result<&Arc<Spool>, Failure> {
        self.spool.as_ref().ok_or_else(|| {
            let text = "this node has no spool directory, which imports and exports need";
            Failure::new(FailureKind::BadRequest, text)
        })
    }

    /// A place among what runs.
    pub(crate) fn enter(&self) -> Result<OwnedSemaphorePermit, Failure> {
        let place = Arc::clone(&self.running).try_acquire_owned();
        place.map_err(|_| {
            let text = format!(
                "{RUNNING_MAX} imports and exports are running on this node, which is the limit"
            );
            Failure::new(FailureKind::Overloaded, text).retry_after(HOLD)
        })
    }

    /// A place among files that come in.
    pub(crate) fn receive(&self) -> Result<SemaphorePermit<'_>, Failure> {
        self.received.try_acquire().map_err(|_| {
            let text =
                format!("{RECEIVED_MAX} files are coming in to this node, which is the limit");
            Failure::new(FailureKind::Overloaded, text).retry_after(HOLD)
        })
    }

    /// Waits until `running` says no, but no longer than this.
    pub(crate) async fn while_running(&self, until: Instant, running: impl Fn(&Known) -> bool) {
        let mut ended = self.ended.subscribe();
        while running(&self.state()) {
            if timeout_at(until, ended.changed()).await.is_err() {
                return;
            }
        }
    }

    pub(crate) fn tell_end(&self) {
        self.ended.send_replace(());
    }

    /// Sees to it that files leave in time even if nobody asks any more.
    pub(crate) fn expire_later(self: &Arc<Self>, at: Instant) {
        let transfers = Arc::downgrade(self);
        // Let go: it ends by itself, and what it does is done at every request as well.
        drop(tokio::spawn(async move {
            sleep_until(at).await;
            if let Some(transfers) = transfers.upgrade() {
                transfers.state().shelf.expire(Instant::now());
            }
        }));
    }
}
