//! The state that the archive shares with its writer and with the threads that write images.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tidemark_host::DiskPath;
use tidemark_host::budget::Pool;
use tidemark_protocol::{LocalId, Position};
use tokio::sync::Notify;

use super::coverage::Coverage;

/// The lengths of files, by database and name.
pub(crate) type SyncedFiles = HashMap<(LocalId, String), u64>;

#[derive(Debug)]
pub(super) struct Shared {
    /// The next transaction of these databases continues their history.
    pub(super) recording: Mutex<HashSet<LocalId>>,
    /// The history of these databases could not begin. It is tried again a little later.
    pub(super) deferred: Mutex<HashSet<LocalId>>,
    pub(super) images_in_progress: Mutex<Vec<(LocalId, Position)>>,
    /// It is notified when the job of an image ends, whatever its result.
    pub(super) image_done: Notify,
    pub(super) coverage: Mutex<Coverage>,
    /// Counts the gaps since the start.
    pub(super) gaps: AtomicUsize,
    /// It is notified after each gap.
    pub(super) gap_opened: Notify,
    /// Counts the sweeps that removed files.
    pub(super) removals: AtomicUsize,
    /// Counts the bytes that are queued for the writer, or wait there.
    pub(super) queued: Pool,
    /// The writer was asked to empty its queue, and has not yet.
    pub(super) is_making_room: AtomicBool,
    /// No transaction is recorded while this is set.
    pub(super) paused: AtomicBool,
    pub(super) written: Counter,
    pub(super) is_paused: Gauge,
    /// These files were synced since the uploader last asked. Without an uploader it is never set.
    pub(super) synced_files: OnceLock<Mutex<SyncedFiles>>,
    /// The histories of these databases may go further than the file `ends` says.
    pub(super) grown: Mutex<BTreeSet<LocalId>>,
}

impl Shared {
    pub(super) fn new(queued: Pool, coverage: Coverage) -> Self {
        Self {
            recording: Mutex::default(),
            deferred: Mutex::default(),
            images_in_progress: Mutex::default(),
            image_done: Notify::new(),
            coverage: Mutex::new(coverage),
            gaps: AtomicUsize::new(0),
            gap_opened: Notify::new(),
            removals: AtomicUsize::new(0),
            queued,
            is_making_room: AtomicBool::new(false),
            paused: AtomicBool::new(false),
            written: Counter::default(),
            is_paused: Gauge::default(),
            synced_files: OnceLock::new(),
            grown: Mutex::default(),
        }
    }

    /// Reports a file that was written and synced to the writer and to the uploader.
    pub(super) fn report_synced(&self, path: &DiskPath) {
        let name = |path: &DiskPath| Some(path.file_name()?.to_str()?.to_owned());
        let database = path.parent().as_ref().and_then(name);
        let database: Option<LocalId> = database.and_then(|name| name.parse().ok());
        self.grown.lock().extend(database);
        let Some(fresh) = self.synced_files.get() else {
            return;
        };
        // Retention may have removed the file.
        let length = path.size().ok();
        if let (Some(database), Some(name), Some(length)) = (database, name(path), length) {
            let mut fresh = fresh.lock();
            fresh.insert((database, name), length);
        }
    }

    /// Notes that a committed transaction of this database was not recorded.
    pub(super) fn record_gap(&self, database: LocalId, now_ms: u64) {
        self.recording.lock().remove(&database);
        self.restart_coverage(now_ms);
    }

    /// Notes that transactions before this moment may be missing.
    pub(super) fn restart_coverage(&self, now_ms: u64) {
        let mut coverage = self.coverage.lock();
        self.gaps.fetch_add(1, Ordering::AcqRel);
        self.gap_opened.notify_one();
        coverage.since_ms = coverage.since_ms.max(now_ms);
        coverage.is_whole = false;
    }

    pub(super) fn pause(&self, paused: bool) {
        self.paused.store(paused, Ordering::Release);
        self.is_paused.set(i64::from(paused));
    }
}
