//! The state that the archive shares with its writer and with the threads that write images.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tidemark_host::DiskPath;
use tidemark_host::budget::Pool;
use tidemark_protocol::{CompactMap, LocalId, Position};
use tokio::sync::Notify;

use super::coverage::Coverage;

/// The lengths of files, by database and name.
pub(crate) type SyncedFiles = HashMap<(LocalId, String), u64>;

#[derive(Debug)]
pub(super) struct Shared {
    /// The databases that are being recorded: their next transaction continues their history.
    pub(super) recording: Mutex<CompactMap<LocalId, ()>>,
    /// The databases whose history failed to start. They are retried a little later.
    pub(super) deferred: Mutex<HashSet<LocalId>>,
    pub(super) images_in_progress: Mutex<Vec<(LocalId, Position)>>,
    /// Notified when a job that writes an image ends, whatever its result.
    pub(super) image_done: Notify,
    pub(super) coverage: Mutex<Coverage>,
    /// Counts the gaps since the start.
    pub(super) gaps: AtomicUsize,
    /// Notified after each gap in the history.
    pub(super) gap_opened: Notify,
    /// Counts the times that files were removed, as by retention or an erasure.
    pub(super) removals: AtomicUsize,
    /// Counts the bytes in the writer's queue and buffers.
    pub(super) queued: Pool,
    /// Set while a request to drain the writer's queue is pending.
    pub(super) is_draining: AtomicBool,
    /// No transaction is recorded while this is set.
    pub(super) paused: AtomicBool,
    pub(super) written: Counter,
    pub(super) is_paused: Gauge,
    /// The files synced since the uploader last took this list. Never set without an uploader.
    pub(super) synced_files: OnceLock<Mutex<SyncedFiles>>,
    /// The databases whose history may have grown past its position in the file `ends`.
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
            is_draining: AtomicBool::new(false),
            paused: AtomicBool::new(false),
            written: Counter::default(),
            is_paused: Gauge::default(),
            synced_files: OnceLock::new(),
            grown: Mutex::default(),
        }
    }

    pub(super) fn is_recording(&self, database: LocalId) -> bool {
        self.recording.lock().contains_key(&database)
    }

    /// Notifies the writer and the uploader that a file was written and synced.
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

    /// Records a gap: a committed transaction of this database is missing from its history.
    pub(super) fn record_gap(&self, database: LocalId, now_ms: u64) {
        self.recording.lock().remove(&database);
        self.restart_coverage(now_ms);
    }

    /// Records that transactions before `now_ms` may be missing.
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
