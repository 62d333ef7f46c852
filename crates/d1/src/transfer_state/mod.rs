//! The state of imports and exports: temporary files, their URLs, and jobs. The HTTP handlers are in `transfer`.

mod converter;
pub(crate) mod jobs;
pub(crate) mod links;
mod secret;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Serialize;
use serde_json::value::RawValue;
use tidemark_gateway::access::Caller;
use tidemark_gateway::http::options::RequestOptions;
use tidemark_gateway::transfer::spool::SpoolFile;
use tidemark_gateway::transfer::{LONG_POLL_TIMEOUT, TransferResources};
use tidemark_host::BootInstant;
use tidemark_protocol::Failure;
use tokio::sync::watch;
use tokio::time::{sleep_until, timeout_at};

use self::converter::Converter;
use self::jobs::{JobId, JobStatus, Jobs};
use self::links::Links;
pub(crate) use self::secret::{Etag, Secret};

/// How long after its first try an import of unknown outcome may be retried. It is well below the 15 minutes for which
/// a node remembers request ids.
pub(crate) const RETRY_WINDOW: Duration = Duration::from_secs(600);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ExportFile {
    pub(crate) name: String,
    pub(crate) secret: Secret,
    /// How far back the token that has asked for it may see.
    pub(crate) since_ms: u64,
    pub(crate) is_past: bool,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Imported {
    pub(crate) num_queries: u64,
    pub(crate) meta: Box<RawValue>,
    pub(crate) final_bookmark: String,
    /// An earlier attempt ran the import, and its result was not stored.
    #[serde(skip)]
    pub(crate) is_forgotten: bool,
}

/// A node's state of imports and exports.
#[derive(derive_more::Deref)]
pub(crate) struct Transfers {
    #[deref]
    resources: Arc<TransferResources>,
    pub(crate) converter: Converter,
    pub(crate) state: Mutex<TransferState>,
    /// Signals that a job has ended.
    ended: watch::Sender<()>,
}

/// The jobs and links, under one lock.
#[derive(Default)]
pub(crate) struct TransferState {
    pub(crate) imports: Jobs<Etag, Imported>,
    pub(crate) exports: Jobs<(), ExportFile>,
    pub(crate) links: Links<Arc<SpoolFile>>,
}

/// Selects the imports or the exports.
pub(crate) type JobsOf<K, R> = fn(&mut TransferState) -> &mut Jobs<K, R>;

impl Transfers {
    pub(crate) fn new(resources: Arc<TransferResources>) -> Arc<Self> {
        Arc::new(Self {
            resources,
            converter: Converter::default(),
            state: Mutex::default(),
            ended: watch::Sender::new(()),
        })
    }

    /// Returns the status of a job once it has ended, or after [`LONG_POLL_TIMEOUT`] or half of the request's time. Returns `None` if
    /// there is no such job.
    pub(crate) async fn poll<K: PartialEq, R: Clone>(
        &self,
        jobs: JobsOf<K, R>,
        job: Option<JobId>,
        caller: &Caller<'_>,
        options: &RequestOptions,
    ) -> Result<Option<JobStatus<R>>, Failure> {
        let job = job.filter(|it| jobs(&mut self.state.lock()).is_open_to(*it, caller.table_tag()));
        let Some(job) = job else { return Ok(None) };
        let until = BootInstant::now() + LONG_POLL_TIMEOUT.min(options.remaining()? / 2);
        let mut ended = self.ended.subscribe();
        while jobs(&mut self.state.lock()).runs(job) {
            if timeout_at(until.for_timer(), ended.changed())
                .await
                .is_err()
            {
                break;
            }
        }
        Ok(jobs(&mut self.state.lock()).poll(job, BootInstant::now()))
    }

    pub(crate) fn notify_end(&self) {
        self.ended.send_replace(());
    }

    /// Evicts or expires idle files when the spool is filling up. Fails if there is no room for a new file.
    pub(crate) fn make_room(self: &Arc<Self>) -> Result<(), Failure> {
        /// How long idle files are still kept once the spool is full.
        const GRACE_PERIOD: Duration = Duration::from_secs(60);
        let spool = self.spool()?;
        let links = &mut self.state.lock().links;
        while spool.is_half_full() && links.evict_oldest_fetched() {}
        spool.check_room().map_err(|error| {
            let latest = BootInstant::now() + GRACE_PERIOD;
            links.expire_by(latest);
            self.expire_later(latest);
            error.into()
        })
    }

    /// Removes expired files at `at`, even if no further request comes.
    pub(crate) fn expire_later(self: &Arc<Self>, at: BootInstant) {
        let transfers = Arc::downgrade(self);
        // The task is detached. It ends by itself, and every request does the same cleanup.
        drop(tokio::spawn(async move {
            sleep_until(at.for_timer()).await;
            if let Some(transfers) = transfers.upgrade() {
                transfers.state.lock().links.expire(BootInstant::now());
            }
        }));
    }
}
