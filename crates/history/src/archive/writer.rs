//! Buffers committed transactions and appends them to each database's history. No file stays open between writes.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_archive::{Appender, ArchiveError, Ends};
use tidemark_engine::try_sync_together;
use tidemark_host::budget::{Holder, Reservation};
use tidemark_host::{DiskFile, DiskPath};
use tidemark_protocol::env::Clock;
use tidemark_protocol::{CompactMap, Epoch, LocalId, Position, Seq, Transaction};

use super::files::failed;
use super::{EndsFile, Shared, SyncedFiles, disk_space};

/// At most this many bytes are buffered for one database. They are compressed together.
const BUFFER_BYTES_MAX: usize = 8 << 20;
/// At most this many transactions are buffered for one database.
const BUFFER_TRANSACTIONS_MAX: usize = 16_384;
/// The limit on buffered bytes for all databases together. An eighth of the queue's size applies if that is less.
const ALL_BUFFERS_BYTES_MAX: usize = 32 << 20;
/// A new segment begins at this size, because retention removes whole segments.
const SEGMENT_BYTES_MAX: u64 = 64 << 20;
/// A new segment begins after a quarter of the retention period, clamped to these bounds.
const SEGMENT_AGE_MIN: Duration = Duration::from_secs(300);
const SEGMENT_AGE_MAX: Duration = Duration::from_secs(24 * 3600);
/// Up to this many files are synced one by one. For more, the writer syncs the whole file system, which stalls the Raft log.
const FILE_SYNCS_MAX: usize = 256;
/// The writer keeps one tail in memory for each multiple of this in the size of its queue. A tail takes about an eighth of that.
const QUEUE_BYTES_PER_TAIL: usize = 4096;

/// The end of one history, and the transactions that wait to be written there.
#[derive(Debug)]
struct Tail {
    end: Appender,
    waiting: Vec<Transaction>,
    memory: Reservation,
}

/// The writer of all histories. Its jobs run one at a time, in order, on the thread pool.
pub(super) struct Writer {
    root: DiskPath,
    /// Stays open, so that a sync of the file system reports every write that has failed.
    root_handle: DiskFile,
    clock: Arc<dyn Clock>,
    shared: Arc<Shared>,
    tails: HashMap<LocalId, Tail, foldhash::fast::FixedState>,
    /// The databases that are being recorded, but whose tail was dropped to save memory. Their next transaction finds it in the files.
    evicted: CompactMap<LocalId, ()>,
    waiting_bytes: usize,
    segment_age: Duration,
    /// These files were written since the last sync.
    unsynced: HashSet<DiskPath>,
    ends: EndsFile,
    /// The last time at which every history had its database's newest state, or zero.
    complete_ms: u64,
}

impl Writer {
    pub(super) fn new(
        root: DiskPath,
        clock: Arc<dyn Clock>,
        shared: Arc<Shared>,
        ends: EndsFile,
        retention: Duration,
    ) -> io::Result<Self> {
        Ok(Self {
            root_handle: root.open()?,
            root,
            clock,
            shared,
            tails: HashMap::default(),
            evicted: CompactMap::default(),
            waiting_bytes: 0,
            segment_age: (retention / 4).clamp(SEGMENT_AGE_MIN, SEGMENT_AGE_MAX),
            unsynced: HashSet::new(),
            complete_ms: ends.ends().complete_ms,
            ends,
        })
    }

    /// Continues the history of a database at `end`.
    pub(super) fn continue_at(&mut self, database: LocalId, end: Appender) {
        self.evicted.remove(&database);
        self.unsynced.insert(end.path().to_owned());
        let tail = Tail {
            end,
            waiting: Vec::new(),
            memory: Reservation::empty(self.shared.queued.clone(), Holder::of(database)),
        };
        if let Some(old) = self.tails.insert(database, tail) {
            // Discard the old tail's buffered transactions: writing their base image failed.
            self.waiting_bytes -= old.memory.amount();
        }
    }

    /// Buffers a transaction of a database that is being recorded. Writes the buffer when it is full, or before a gap.
    pub(super) fn push(&mut self, transaction: Transaction, memory: Reservation) {
        let header = *transaction.header();
        let database = header.database;
        if !self.tails.contains_key(&database) && self.evicted.contains_key(&database) {
            self.reopen(database, header.base);
        }
        let Some(tail) = self.tails.get_mut(&database) else {
            // A gap began after the transaction was queued.
            return;
        };
        let last = tail.waiting.last();
        let last = last.map_or(tail.end.last(), |last| last.header().next);
        if last.reached(&header.next) {
            // Skip a transaction that the Raft log replays and the history already has.
            return;
        }
        if last != header.base {
            tracing::warn!(%database, %last, base = %header.base, "a gap in the history of a database");
            return self.interrupt(database);
        }
        // Write a large transaction at once: it fills a block by itself, and may occupy a spill file while it is buffered.
        let is_large = transaction.encoded().len() >= BUFFER_BYTES_MAX;
        tail.waiting.push(transaction);
        self.waiting_bytes += memory.amount();
        tail.memory.merge(memory);
        let is_full = tail.memory.amount() >= BUFFER_BYTES_MAX
            || tail.waiting.len() >= BUFFER_TRANSACTIONS_MAX;
        if is_large || is_full {
            self.write(database);
        } else if self.waiting_bytes >= ALL_BUFFERS_BYTES_MAX.min(self.shared.queued.size() / 8) {
            self.write_all();
        }
    }

    /// Finds the tail of an evicted database, whose history this process has written up to `base` or further.
    fn reopen(&mut self, database: LocalId, base: Position) {
        match Appender::open(&self.root.join(database.to_string()), &base) {
            Ok(Some(end)) => self.continue_at(database, end),
            found => {
                tracing::warn!(%database, ?found, "a gap in the history of a database");
                self.abandon(database);
            }
        }
    }

    /// Writes the buffered transactions. The next transaction of the database restarts its history.
    pub(super) fn interrupt(&mut self, database: LocalId) {
        self.write(database);
        self.abandon(database);
    }

    fn discard(&mut self, database: LocalId) {
        self.evicted.remove(&database);
        if let Some(tail) = self.tails.remove(&database) {
            self.waiting_bytes -= tail.memory.amount();
        }
    }

    fn abandon(&mut self, database: LocalId) {
        self.discard(database);
        self.shared.record_gap(database, self.clock.unix_ms());
    }

    /// Writes the buffered transactions of a deleted database, and stops recording it.
    pub(super) fn close(&mut self, database: LocalId) {
        self.write(database);
        self.discard(database);
        self.shared.recording.lock().remove(&database);
    }

    /// Writes the buffered transactions of a database.
    pub(super) fn write(&mut self, database: LocalId) {
        let Some(tail) = self.tails.get_mut(&database) else {
            return;
        };
        if tail.waiting.is_empty() {
            return;
        }
        let now_ms = self.clock.unix_ms();
        let written = disk_space::check(&self.root, 0)
            .and_then(|()| append(tail, now_ms, self.segment_age, &self.unsynced));
        match written {
            Ok(bytes) => {
                self.shared.written.inc_by(bytes);
                self.shared.grown.lock().insert(database);
                self.unsynced.insert(tail.end.path().to_owned());
                // Free the buffer, because the database may not be written again for long.
                tail.waiting = Vec::new();
                self.waiting_bytes -= tail.memory.amount();
                tail.memory.clear();
            }
            Err(error) => {
                tracing::error!(%database, %error, "transactions are not kept in the history");
                self.abandon(database);
                self.shared.pause(true);
            }
        }
    }

    fn tails_max(&self) -> usize {
        fail::fail_point!("assume::many_databases", |_| 0);
        self.shared.queued.size() / QUEUE_BYTES_PER_TAIL
    }

    /// Writes all buffered transactions. If there are too many tails, it drops those that had none.
    pub(super) fn write_all(&mut self) {
        if self.tails.len() > self.tails_max() {
            for (database, _) in self.tails.extract_if(|_, tail| tail.waiting.is_empty()) {
                self.evicted.insert(database, ());
            }
        }
        let waiting = self
            .tails
            .iter()
            .filter(|(_, tail)| !tail.waiting.is_empty());
        let waiting: Vec<_> = waiting.map(|(database, _)| *database).collect();
        for database in waiting {
            self.write(database);
        }
    }

    /// Writes all buffered transactions, and syncs the files. See [`Self::confirm_complete`] for `applied_ms`.
    pub(super) fn write_and_sync(&mut self, applied_ms: Option<u64>) {
        self.write_all();
        let unsynced = std::mem::take(&mut self.unsynced);
        self.sync_or_interrupt(&unsynced);
        self.confirm_complete(applied_ms);
        self.save_end_positions();
    }

    /// Advances the time up to which the histories are complete, unless one has a gap or awaits its image. All buffers must be
    /// written, and `applied_ms` must be from before this job was queued.
    pub(super) fn confirm_complete(&mut self, applied_ms: Option<u64>) {
        assert!(
            self.tails.values().all(|tail| tail.waiting.is_empty()),
            "the history would be dated while transactions wait to be written"
        );
        // Look at the images first: one that fails records its gap before it leaves the list.
        let has_all_images = self.shared.images_in_progress.lock().is_empty();
        let is_paused = self.shared.paused.load(Ordering::Acquire);
        if has_all_images && !is_paused && self.shared.coverage.lock().is_whole {
            self.complete_ms = applied_ms.unwrap_or(self.complete_ms);
        }
    }

    /// Updates the file `ends` with the last position of each history that has grown.
    pub(super) fn save_end_positions(&mut self) {
        let grown = std::mem::take(&mut *self.shared.grown.lock());
        let known = &self.ends.ends().positions;
        let changes = grown.into_iter().filter_map(|database| {
            let end = match self.tails.get(&database) {
                Some(tail) => (tail.end.last().epoch, tail.end.last().seq),
                // Skip an unreadable folder. The restore test reports it.
                None => Ends::find(&self.root.join(database.to_string())).ok()??,
            };
            (end.1 != Seq::ZERO && Some(&end) > known.get(&database)).then_some((database, end))
        });
        let changes = BTreeMap::from_iter(changes);
        if !changes.is_empty() {
            self.update_ends(changes);
        }
    }

    /// Records that retention has removed the whole history of a database.
    pub(super) fn remove_end_position(&mut self, database: LocalId) {
        // Write pending changes first: the first update of the file `ends` after a start must cover all histories.
        self.save_end_positions();
        self.update_ends([(database, (Epoch::FIRST, Seq::ZERO))].into());
    }

    fn update_ends(&mut self, positions: BTreeMap<LocalId, (Epoch, Seq)>) {
        let changes = Ends {
            complete_ms: self.complete_ms,
            is_confirmed: true,
            is_whole: false,
            positions,
        };
        if let Err(error) = self.ends.update(changes) {
            tracing::warn!(%error, "cannot note where the histories end");
        }
    }

    /// Syncs all files. Returns those synced since the last call, and their histories' last positions (with `all`: every history's).
    pub(super) fn take_synced(
        &mut self,
        all: bool,
        applied_ms: Option<u64>,
    ) -> (SyncedFiles, Ends) {
        self.write_and_sync(applied_ms);
        let fresh = self.shared.synced_files.get_or_init(Mutex::default);
        let files = std::mem::take(&mut *fresh.lock());
        // Another thread may have reported a file since the sync.
        self.save_end_positions();
        let known = &self.ends.ends().positions;
        let end = |(database, _): &(LocalId, _)| Some((*database, *known.get(database)?));
        let ends = Ends {
            complete_ms: self.complete_ms,
            is_confirmed: true,
            is_whole: all,
            positions: match all {
                true => known.clone(),
                false => files.keys().filter_map(end).collect(),
            },
        };
        (files, ends)
    }

    /// Like [`Self::write_and_sync`], for one database.
    pub(super) fn sync_database(&mut self, database: LocalId) {
        self.write(database);
        let directory = self.root.join(database.to_string());
        let is_own = |path: &DiskPath| path.parent().as_ref() == Some(&directory);
        let own = self.unsynced.extract_if(is_own).collect();
        self.sync_or_interrupt(&own);
    }

    fn sync_or_interrupt(&mut self, unsynced: &HashSet<DiskPath>) {
        if let Err(error) = self.sync_files(unsynced) {
            tracing::error!(%error, "the history cannot be synced");
            // The content of the files is unknown now. A state that depends on lost bytes fails its checksum.
            self.interrupt_all(self.clock.unix_ms());
        }
    }

    /// Makes all recorded transactions durable, and records that the history covers the Raft log up to `index`.
    pub(super) fn sync(&mut self, index: Option<u64>, applied_ms: Option<u64>) {
        self.write_and_sync(applied_ms);
        if self.complete_ms != self.ends.ends().complete_ms {
            self.update_ends(BTreeMap::new());
        }
        if let Err(error) = self.ends.sync() {
            tracing::warn!(%error, "cannot note where the histories end");
        }
        if self.shared.paused.load(Ordering::Acquire) {
            // Recording is paused, so some log entries up to `index` are missing.
            self.shared.restart_coverage(self.clock.unix_ms());
        }
        let mut coverage = self.shared.coverage.lock();
        coverage.index = coverage.index.max(index);
        if let Err(error) = coverage.save(&self.root) {
            // Without the file, the coverage begins again at the next start.
            tracing::warn!(%error, "cannot note how far the history reaches");
        }
    }

    fn sync_files(&self, unsynced: &HashSet<DiskPath>) -> Result<(), ArchiveError> {
        let failed = |path: &DiskPath, error| failed("sync", path, error);
        if unsynced.len() > FILE_SYNCS_MAX
            && try_sync_together(&self.root, &self.root_handle, unsynced.iter().cloned())
                .map_err(|error| failed(&self.root, error))?
        {
            unsynced
                .iter()
                .for_each(|path| self.shared.report_synced(path));
            return Ok(());
        }
        let mut directories = HashSet::new();
        for path in unsynced {
            match sync(path) {
                // Retention has removed the file.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                synced => synced.map_err(|error| failed(path, error))?,
            }
            directories.extend(path.parent());
        }
        if !directories.is_empty() {
            directories.insert(self.root.clone());
        }
        for directory in &directories {
            directory.sync().map_err(|error| failed(directory, error))?;
        }
        unsynced
            .iter()
            .for_each(|path| self.shared.report_synced(path));
        Ok(())
    }

    /// Returns the files of a history with their lengths, oldest first. All of these bytes are durable.
    pub(super) fn files_of(&self, database: LocalId) -> Result<Vec<(String, u64)>, ArchiveError> {
        let directory = self.root.join(database.to_string());
        let list = || {
            let mut found = Vec::new();
            for path in directory.list()? {
                let kind = path.extension().and_then(|kind| kind.to_str());
                if !matches!(kind, Some("image" | "origin" | "log")) {
                    continue;
                }
                let file = match path.open() {
                    // Retention has removed the file.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    opened => opened?,
                };
                if self.unsynced.contains(&path) {
                    tidemark_engine::write_back(&file)?;
                    file.sync_all()?;
                }
                let name = path.file_name().and_then(|name| name.to_str());
                found.extend(name.map(str::to_owned).zip(Some(file.size()?)));
            }
            found.sort_unstable();
            Ok::<_, io::Error>(found)
        };
        match list() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            listed => listed.map_err(|error| failed("list", &directory, error)),
        }
    }

    /// Writes the buffered transactions, and records a gap for all databases. Each history must then be reopened.
    pub(super) fn interrupt_all(&mut self, now_ms: u64) {
        self.write_all();
        (self.tails, self.evicted) = Default::default();
        self.waiting_bytes = 0;
        *self.shared.recording.lock() = Default::default();
        self.shared.restart_coverage(now_ms);
    }
}

fn sync(path: &DiskPath) -> io::Result<()> {
    let file = path.open()?;
    tidemark_engine::write_back(&file)?;
    file.sync_all()
}

/// Writes the buffered transactions of a database. Returns their size on disk.
fn append(
    tail: &mut Tail,
    now_ms: u64,
    segment_age: Duration,
    unsynced: &HashSet<DiskPath>,
) -> Result<u64, ArchiveError> {
    let is_old = Duration::from_millis(now_ms.saturating_sub(tail.end.began_ms())) > segment_age;
    // Rotating an empty segment would only write the same file again.
    let is_empty = tail.end.last() == tail.end.start().base;
    if tail.end.bytes() >= SEGMENT_BYTES_MAX || (is_old && !is_empty) {
        // Sync before rotating: after a power loss, only the last segment is checked for torn writes.
        let path = tail.end.path();
        let synced = match unsynced.contains(path) {
            true => sync(path),
            // The segment must still exist, or the next one would continue a history that is lost.
            false => path.open().map(drop),
        };
        synced.map_err(|error| failed("sync", path, error))?;
        tail.end = tail.end.clone().rotate()?;
    }
    let mut last = tail.end.last();
    for header in tail.waiting.iter().map(Transaction::header) {
        assert_eq!(
            header.base, last,
            "a transaction does not continue the history of database {}",
            header.database
        );
        last = header.next;
    }
    let before = tail.end.bytes();
    tail.end.append(&tail.waiting)?;
    Ok(tail.end.bytes() - before)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::path::Path;

    use tidemark_host::{Disk, Mode, OpenFile, SystemDisk, TempDir};

    use super::*;
    use crate::archive::FOLDER;
    use crate::test_voter::open_archive;

    /// Like Linux, reports a failed write only to those handles of the history's folder that were open when it failed.
    #[derive(Default)]
    struct FailingDisk {
        opened: Mutex<Vec<Arc<dyn OpenFile>>>,
        failed: Mutex<Vec<Arc<dyn OpenFile>>>,
    }

    impl Disk for FailingDisk {
        fn open(&self, path: &Path, mode: Mode) -> io::Result<Arc<dyn OpenFile>> {
            let file = SystemDisk.open(path, mode)?;
            if path.ends_with(FOLDER) {
                self.opened.lock().push(Arc::clone(&file));
            }
            Ok(file)
        }

        fn try_sync_file_system(&self, file: &DiskFile) -> io::Result<bool> {
            let is_same =
                |it: &Arc<dyn OpenFile>| std::ptr::eq(it.system_file(), file.system_file());
            match self.failed.lock().iter().any(is_same) {
                true => Err(io::Error::other("a write has failed")),
                false => Ok(true),
            }
        }
    }

    /// Otherwise the history would count as synced, and the Raft log would be purged of transactions that it lacks.
    #[tokio::test(flavor = "multi_thread")]
    async fn sync_of_many_files_reports_a_write_that_failed_earlier() {
        let (home, disk) = (TempDir::new().unwrap(), Arc::new(FailingDisk::default()));
        let directory = DiskPath::new(disk.clone(), home.path().to_path_buf());
        let archive = open_archive(&directory, None);
        let is_synced = async || {
            let synced = archive.on_writer(|writer| {
                let files = (0..=FILE_SYNCS_MAX).map(|it| writer.root.join(it.to_string()));
                writer.sync_files(&files.collect()).is_ok()
            });
            synced.await.unwrap()
        };
        assert!(is_synced().await);
        *disk.failed.lock() = std::mem::take(&mut *disk.opened.lock());
        assert!(!is_synced().await);
    }
}
