//! Who writes the history: one for all databases. It knows the end of each history that it wrote to, and holds no file
//! open.

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tidemark_archive::{Appender, ArchiveError};
use tidemark_protocol::env::Clock;
use tidemark_protocol::{DatabaseId, Transaction};

use super::files::failed;
use super::{Common, disk_space};

/// Bytes of one database that wait in memory, at most: they are packed together.
const DATABASE_BYTES_MAX: usize = 8 << 20;
/// Transactions of it, at most.
const DATABASE_COUNT_MAX: usize = 16_384;
/// Bytes of all databases that wait, at most.
const WAITING_BYTES_MAX: usize = 32 << 20;
/// A segment is followed by another at this size, or after this time: what is removed later is removed by segment.
const SEGMENT_BYTES_MAX: u64 = 64 << 20;
const SEGMENT_MS_MAX: u64 = 24 * 3600 * 1000;
/// Files that are synced one by one. More are synced with all else on their disk, which holds up the log meanwhile.
const SYNCED_ALONE_MAX: usize = 256;

/// The history of one database, and what is to be written to it.
#[derive(Debug)]
struct Kept {
    end: Appender,
    waiting: Vec<Transaction>,
    bytes: usize,
}

/// What has waited long enough.
#[derive(Clone, Copy, Debug)]
enum Due {
    Database(DatabaseId),
    All,
}

/// Who writes the history. Lives in a strand.
#[derive(Debug)]
pub(super) struct Keeper {
    root: PathBuf,
    clock: ClockHandle,
    common: Arc<Common>,
    kept: HashMap<DatabaseId, Kept, foldhash::fast::FixedState>,
    waiting_bytes: usize,
    due: Option<Due>,
    /// Written since the last sync.
    unsynced: HashSet<PathBuf>,
}

struct ClockHandle(Arc<dyn Clock>);

impl std::fmt::Debug for ClockHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Clock")
    }
}

impl Keeper {
    pub(super) fn new(root: PathBuf, clock: Arc<dyn Clock>, common: Arc<Common>) -> Self {
        Self {
            root,
            clock: ClockHandle(clock),
            common,
            kept: HashMap::default(),
            waiting_bytes: 0,
            due: None,
            unsynced: HashSet::new(),
        }
    }

    /// Transactions of this database go on from here.
    pub(super) fn adopt(&mut self, database: DatabaseId, end: Appender) {
        self.unsynced.insert(end.path().to_owned());
        let kept = Kept {
            end,
            waiting: Vec::new(),
            bytes: 0,
        };
        if let Some(old) = self.kept.insert(database, kept) {
            // Its image could not be written: nothing leads there.
            self.waiting_bytes -= old.bytes;
            self.freed(old.bytes);
        }
    }

    /// Takes a transaction of a database that was adopted. Writes only what was due before, or ends at a gap.
    pub(super) fn keep(&mut self, transaction: Transaction) {
        self.write_due();
        let header = *transaction.header();
        let database = header.database;
        let bytes = transaction.memory_bytes();
        let Some(kept) = self.kept.get_mut(&database) else {
            // A gap began after it was handed over.
            self.freed(bytes);
            return;
        };
        let last = kept.waiting.last();
        let last = last.map_or(kept.end.last(), |last| last.header().next);
        if last.reached(&header.next) {
            // The log repeats it.
            self.freed(bytes);
            return;
        }
        if last != header.base {
            tracing::warn!(%database, %last, base = %header.base, "a gap in the history of a database");
            return self.skip(&transaction);
        }
        // One that is kept in a file takes disk as long as it waits, and fills a block.
        let is_large = transaction.encoded().len() >= DATABASE_BYTES_MAX;
        kept.waiting.push(transaction);
        kept.bytes += bytes;
        self.waiting_bytes += bytes;
        let is_full = kept.bytes >= DATABASE_BYTES_MAX || kept.waiting.len() >= DATABASE_COUNT_MAX;
        if is_large || is_full {
            self.due = Some(Due::Database(database));
        } else if self.waiting_bytes >= WAITING_BYTES_MAX {
            self.due = Some(Due::All);
        }
    }

    /// Whether so much waits that [`Keeper::write_due`] is to be called.
    pub(super) fn is_due(&self) -> bool {
        self.due.is_some()
    }

    pub(super) fn write_due(&mut self) {
        match self.due.take() {
            Some(Due::Database(database)) => self.write(database),
            Some(Due::All) => self.write_all(),
            None => {}
        }
    }

    /// A transaction is not kept: what was before it is, and what comes after begins anew.
    pub(super) fn skip(&mut self, transaction: &Transaction) {
        self.freed(transaction.memory_bytes());
        self.break_off(transaction.header().database);
    }

    /// What comes next of a database begins anew.
    pub(super) fn break_off(&mut self, database: DatabaseId) {
        self.write(database);
        self.let_go(database);
    }

    fn let_go(&mut self, database: DatabaseId) {
        if let Some(kept) = self.kept.remove(&database) {
            self.waiting_bytes -= kept.bytes;
            self.freed(kept.bytes);
        }
        self.common.missed(database, self.clock.0.unix_ms());
    }

    /// Lets go of a database that was deleted.
    pub(super) fn close(&mut self, database: DatabaseId) {
        self.write(database);
        if let Some(kept) = self.kept.remove(&database) {
            self.waiting_bytes -= kept.bytes;
            self.freed(kept.bytes);
        }
        self.common.joined().remove(&database);
    }

    fn freed(&self, bytes: usize) {
        self.common.queued.fetch_sub(bytes, Ordering::AcqRel);
    }

    /// Writes what waits of a database.
    pub(super) fn write(&mut self, database: DatabaseId) {
        let Some(kept) = self.kept.get_mut(&database) else {
            return;
        };
        if kept.waiting.is_empty() {
            return;
        }
        let now_ms = self.clock.0.unix_ms();
        let written = disk_space::check(&self.root, 0).and_then(|()| append(kept, now_ms));
        match written {
            Ok(bytes) => {
                self.common.written.inc_by(bytes);
                self.unsynced.insert(kept.end.path().to_owned());
                kept.waiting.clear();
                let bytes = std::mem::take(&mut kept.bytes);
                self.waiting_bytes -= bytes;
                self.freed(bytes);
            }
            Err(error) => {
                tracing::error!(%database, %error, "transactions are not kept in the history");
                self.let_go(database);
                self.common.pause(true);
            }
        }
    }

    /// Writes all that waits.
    pub(super) fn write_all(&mut self) {
        let waiting = self
            .kept
            .iter()
            .filter(|(_, kept)| !kept.waiting.is_empty());
        let waiting: Vec<_> = waiting.map(|(database, _)| *database).collect();
        for database in waiting {
            self.write(database);
        }
    }

    /// Writes and syncs what was kept.
    pub(super) fn flush(&mut self) {
        self.write_all();
        if let Err(error) = self.sync_files() {
            tracing::error!(%error, "the history cannot be synced");
            // Nobody knows what is on disk. A state that rests on what is not there is refused by its checksum.
            self.forget_all(self.clock.0.unix_ms());
        }
    }

    /// Makes durable what was kept, all that was committed up to `index`.
    pub(super) fn sync(&mut self, index: Option<u64>) {
        self.flush();
        if self.common.paused.load(Ordering::Acquire) {
            // Of what was committed up to there, some went by.
            self.common.begins_again(self.clock.0.unix_ms());
        }
        let mut reach = self.common.reach();
        reach.index = reach.index.max(index);
        if let Err(error) = reach.save(&self.root) {
            // Without it the history begins anew at the next start.
            tracing::warn!(%error, "cannot note how far the history reaches");
        }
    }

    fn sync_files(&mut self) -> Result<(), ArchiveError> {
        let unsynced = std::mem::take(&mut self.unsynced);
        let failed = |path, error| failed("sync", path, error);
        if unsynced.len() > SYNCED_ALONE_MAX {
            let root =
                std::fs::File::open(&self.root).map_err(|error| failed(&self.root, error))?;
            rustix::fs::syncfs(&root).map_err(|error| failed(&self.root, error.into()))?;
            unsynced
                .iter()
                .for_each(|path| self.common.is_on_disk(path));
            return Ok(());
        }
        let sync = |path| {
            let file = std::fs::File::open(path)?;
            tidemark_engine::write_back(&file)?;
            file.sync_all()
        };
        let mut directories = HashSet::new();
        for path in &unsynced {
            match sync(path) {
                // It was old enough to be removed since.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                synced => synced.map_err(|error| failed(path, error))?,
            }
            directories.extend(path.parent());
        }
        if !directories.is_empty() {
            directories.insert(&self.root);
        }
        for directory in directories {
            tidemark_archive::sync_directory(directory)?;
        }
        unsynced
            .iter()
            .for_each(|path| self.common.is_on_disk(path));
        Ok(())
    }

    /// The files of a history, the oldest first, and how long they are. All of that is on disk.
    pub(super) fn files_of(
        &self,
        database: DatabaseId,
    ) -> Result<Vec<(String, u64)>, ArchiveError> {
        let directory = self.root.join(database.to_string());
        let list = || {
            let mut found = Vec::new();
            for entry in std::fs::read_dir(&directory)? {
                let path = entry?.path();
                let kind = path.extension().and_then(|kind| kind.to_str());
                if !matches!(kind, Some("image" | "log")) {
                    continue;
                }
                let file = match std::fs::File::open(&path) {
                    // It was old.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    opened => opened?,
                };
                if self.unsynced.contains(&path) {
                    tidemark_engine::write_back(&file)?;
                    file.sync_all()?;
                }
                let name = path.file_name().and_then(|name| name.to_str());
                found.extend(name.map(str::to_owned).zip(Some(file.metadata()?.len())));
            }
            found.sort_unstable();
            Ok::<_, io::Error>(found)
        };
        match list() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            listed => listed.map_err(|error| failed("list", &directory, error)),
        }
    }

    /// Nothing that comes joins what was kept, as far as is known.
    pub(super) fn forget_all(&mut self, now_ms: u64) {
        self.write_all();
        for (_, kept) in std::mem::take(&mut self.kept) {
            self.freed(kept.bytes);
        }
        self.waiting_bytes = 0;
        self.common.joined().clear();
        self.common.begins_again(now_ms);
    }
}

/// Writes what waits of a database. Returns the bytes that it took.
fn append(kept: &mut Kept, now_ms: u64) -> Result<u64, ArchiveError> {
    let is_old = now_ms.saturating_sub(kept.end.began_ms()) > SEGMENT_MS_MAX;
    if kept.end.bytes() >= SEGMENT_BYTES_MAX || is_old {
        kept.end = kept.end.clone().cut()?;
    }
    let before = kept.end.bytes();
    kept.end.append(&kept.waiting)?;
    Ok(kept.end.bytes() - before)
}
