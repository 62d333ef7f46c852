//! openraft's storage of entries and votes, on the log's files.
//!
//! Writes change only memory, in one order: entries, votes, truncations, purges and commit marks. [`group_commit`]
//! makes them durable on the log's thread and calls back. So openraft's core, which also answers heartbeats, waits for
//! no append.
//!
//! Invariants:
//!
//! - An entry can be read once `append` has returned. It is durable when its callback is called.
//! - A vote is durable when `save_vote` returns, and the [`Fence`] has seen it before that.
//! - An error is final: the store refuses everything afterwards, and the process ends. A failed write or fsync is never
//!   tried again on the same bytes. The next start first makes the end of the log durable.

mod group_commit;

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::{Stream, stream};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader};
use parking_lot::{Condvar, Mutex, MutexGuard};
use tidemark_host::SlowDisk;
use tidemark_protocol::Term;
use tokio::sync::{Notify, oneshot};

use self::group_commit::{FlushState, Waiters};
use super::flush_stats::FlushStats;
use super::{Contents, Cursor, Files, LogOptions, Record, open_log};
use crate::codec::{StoredLogId, StoredPayload, StoredVote, damaged};
use crate::failure::Failure;
use crate::types::{Cell, CellEntry, CellVote, LogId};
use crate::{ConsensusError, Fence};

/// Most bytes of one read, and so of one message to a follower, unless a single entry is larger. See
/// [`crate::ConsensusConfig::entry_bytes_max`].
pub(crate) const READ_BYTES_MAX: usize = 4 << 20;
/// Most entries read from the log in one go.
const READ_ENTRIES_MAX: u64 = 1024;
/// The limit on unflushed bytes. Above it, `append` waits for a flush.
const UNFLUSHED_BYTES_MAX: u64 = 512 << 20;

/// The log. Clones share it.
#[derive(derive_more::Debug)]
#[debug("LogStore {{ unflushed_bytes: {:?} }}", self.unflushed_bytes())]
pub(crate) struct LogStore {
    shared: Arc<Shared>,
    /// Closes the log when the last clone is dropped, on whichever thread that happens.
    owner: Arc<CloseOnDrop>,
    /// Each clone has its own read position in the files.
    cursor: Cursor,
}

impl Clone for LogStore {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            owner: Arc::clone(&self.owner),
            cursor: Cursor::default(),
        }
    }
}

struct CloseOnDrop(Arc<Shared>);

struct Shared {
    /// Locked during a flush, and before `state`. `None` once the log is closed, or has failed.
    files: Mutex<Option<Files>>,
    state: Mutex<State>,
    /// Wakes the log's thread when a flush is requested, and when the log is closed.
    flush_due: Condvar,
    /// Notified when a flush has ended, and when the log is closed.
    flushed: Notify,
    /// Bytes that are not flushed yet. Proposals read this without a lock.
    unflushed_bytes: AtomicU64,
    flushes: FlushStats,
    slow_disk: Option<Arc<dyn SlowDisk>>,
    fence: Fence,
    failure: Failure,
}

struct State {
    log: Contents,
    is_closed: bool,
    /// The writers that wait for the next flush.
    waiting: Waiters,
    flushing: FlushState,
}

/// The figures of the log, for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct LogStats {
    pub(crate) disk_bytes: u64,
    pub(crate) segments: u64,
    pub(crate) fsyncs: u64,
    pub(crate) written_bytes: u64,
    pub(crate) cache_bytes: u64,
    pub(crate) cache_misses: u64,
}

impl LogStore {
    /// Opens or creates the log, cutting off a record that a crash left incomplete.
    ///
    /// Blocks: replays every segment.
    pub(crate) fn open(
        options: &LogOptions,
        slow_disk: Option<Arc<dyn SlowDisk>>,
        fence: Fence,
        failure: Failure,
    ) -> Result<Self, ConsensusError> {
        let path = || options.directory.clone();
        let failed = |source| ConsensusError::Log {
            path: path(),
            source,
        };
        let (log, files) = open_log(options).map_err(failed)?;
        let owner = log.state().identity.as_ref().map(|identity| identity.node);
        if let Some(got) = owner.filter(|got| *got != options.node) {
            return Err(ConsensusError::ForeignLog {
                path: path(),
                got,
                expected: options.node,
            });
        }
        if let Some(StoredVote(vote)) = log.state().vote {
            fence.observe(Term(vote.leader_id.term));
        }
        let shared = Arc::new(Shared {
            files: Mutex::new(Some(files)),
            state: Mutex::new(State {
                log,
                is_closed: false,
                waiting: Waiters::default(),
                flushing: FlushState::default(),
            }),
            flush_due: Condvar::new(),
            flushed: Notify::new(),
            unflushed_bytes: AtomicU64::new(0),
            flushes: FlushStats::default(),
            slow_disk,
            fence,
            failure,
        });
        let store = Self {
            cursor: Cursor::default(),
            owner: Arc::new(CloseOnDrop(Arc::clone(&shared))),
            shared,
        };
        store.shared.start_thread().map_err(failed)?;
        Ok(store)
    }

    /// Flushes what is left and releases the directory. Blocks.
    pub(crate) fn close(&self) {
        // Do not shrink a log that has failed: a recovery may need its purged entries.
        if let Ok(mut state) = self.shared.check().and_then(|()| self.shared.lock_open())
            && let Err(error) = state.log.shrink()
        {
            tracing::warn!(%error, "the log keeps its purged entries");
        }
        self.shared.close();
    }

    /// Bytes written and not yet flushed.
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        self.shared.unflushed_bytes.load(Ordering::Relaxed)
    }

    /// Statistics of the flushes since startup.
    pub(crate) fn flushes(&self) -> FlushStats {
        self.shared.flushes.clone()
    }

    /// Last entry purged.
    pub(crate) fn purged(&self) -> Option<LogId> {
        self.shared.state.lock().log.state().purged.map(LogId::from)
    }

    /// Whether this entry is in the log, or was purged from it.
    pub(crate) fn has(&self, id: &LogId) -> bool {
        let log = &self.shared.state.lock().log;
        let is_purged = log.state().purged.is_some_and(|it| id.index <= it.index);
        is_purged || log.id_at(id.index) == Some(StoredLogId::from(id))
    }

    /// Truncates the log if it conflicts with `durable`, the last entry that the state machine has persisted. That happens if the
    /// node crashed after installing a snapshot, but before truncating its log.
    ///
    /// All uncommitted entries are removed, even those before `durable`: one with a higher term would be taken for the log's end.
    pub(crate) fn truncate_conflicting(&self, durable: LogId) -> io::Result<()> {
        self.write("truncate the log", |log, _| {
            let durable = StoredLogId::from(&durable);
            let state = log.state();
            let index = |id: Option<StoredLogId>| id.map(|id| id.index);
            let is_held = |id: &StoredLogId| Some(id.index) > index(state.purged);
            let contradicts = match log.id_at(durable.index).filter(is_held) {
                Some(held) => held != durable,
                None => state
                    .last
                    .is_some_and(|last| last.term > durable.term && last.index < durable.index),
            };
            if contradicts {
                truncate(log, index(state.committed).max(index(state.purged)))?;
            }
            Ok(())
        })
    }

    /// Whether transactions are written as deltas.
    pub(crate) fn has_deltas(&self) -> bool {
        self.shared.state.lock().log.state().has_deltas()
    }

    /// Writes transactions as deltas from now on. Older programs then refuse the log.
    pub(crate) fn enable_deltas(&self) -> io::Result<()> {
        self.write("upgrade the log", |log, _| log.enable_deltas())
    }

    /// See [`Contents::begin_erasure`]. Also returns the index of the last entry before the new segment.
    pub(crate) fn begin_erasure(&self) -> io::Result<(u64, Option<u64>)> {
        let mut begun = (0, None);
        self.write("begin a segment", |log, _| {
            begun = (
                log.begin_erasure()?,
                log.state().last.map(|last| last.index),
            );
            Ok(())
        })?;
        Ok(begun)
    }

    /// See [`Contents::is_erased_before`].
    pub(crate) fn is_erased_before(&self, offset: u64) -> bool {
        self.shared.state.lock().log.is_erased_before(offset)
    }

    /// See [`Contents::growth`].
    pub(crate) fn growth(&self) -> u64 {
        self.shared.state.lock().log.growth()
    }

    /// The last entry that is followed by at least `bytes` of log, counting deltas at their decoded size.
    pub(crate) fn index_before(&self, bytes: u64) -> Option<u64> {
        self.shared.state.lock().log.index_before(bytes)
    }

    /// See [`Contents::bytes_from`].
    pub(crate) fn bytes_from(&self, index: u64) -> u64 {
        self.shared.state.lock().log.bytes_from(index)
    }

    /// Bytes of all segments.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.shared.state.lock().log.bytes()
    }

    pub(crate) fn stats(&self) -> LogStats {
        let totals = self.shared.flushes.totals();
        let log = &self.shared.state.lock().log;
        LogStats {
            disk_bytes: log.bytes(),
            segments: log.segments(),
            fsyncs: totals.count,
            written_bytes: totals.bytes,
            cache_bytes: log.cached_bytes(),
            cache_misses: log.cache_misses(),
        }
    }

    /// Entries from `start`, before `end`, at most [`READ_BYTES_MAX`] or one. Stops at the end of the log.
    async fn read(&mut self, start: u64, end: u64, bound: ReadBound) -> io::Result<Vec<CellEntry>> {
        let near = end.min(start.saturating_add(READ_ENTRIES_MAX + 1));
        // The lock keeps the segment from being reused. Release it between seek steps, so that appends and other tasks run.
        let mut state = loop {
            {
                let state = self.shared.lock_open()?;
                if state.log.seek(start, near, &mut self.cursor)? {
                    break state;
                }
                MutexGuard::unlock_fair(state);
            }
            tokio::task::yield_now().await;
        };
        let mut entries = Vec::new();
        let mut bytes = 0;
        for record in state.log.read(start, end, &mut self.cursor) {
            let (log_id, payload) = record?;
            bytes += payload.cached_bytes();
            let full = bytes > READ_BYTES_MAX as u64 || entries.len() as u64 >= READ_ENTRIES_MAX;
            if bound == ReadBound::Batch && full && !entries.is_empty() {
                break;
            }
            entries.push(CellEntry {
                log_id: log_id.into(),
                payload: payload.0,
            });
        }
        Ok(entries)
    }

    /// Returns the entries in `start..end`, with blanks in place of everything but memberships.
    async fn read_without_commands(&self, start: u64, end: u64) -> io::Result<Vec<CellEntry>> {
        let ids: Vec<_> = self.shared.lock_open()?.log.ids(start, end).collect();
        if let Some(got) = ids
            .first()
            .map(|(id, _)| id.index)
            .filter(|got| *got != start)
        {
            return Err(damaged(format!("the log goes on at {got}, not at {start}")));
        }
        let mut entries = Vec::with_capacity(ids.len());
        for (id, is_membership) in ids {
            if is_membership {
                // Read through a clone, so that its cursor's buffers are freed afterwards.
                entries.extend(
                    self.clone()
                        .read(id.index, id.index + 1, ReadBound::All)
                        .await?,
                );
            } else {
                let (log_id, payload) = (id.into(), EntryPayload::Blank);
                entries.push(CellEntry { log_id, payload });
            }
        }
        Ok(entries)
    }

    /// Waits while more than `bytes_max` are unflushed. It fails if they will never be flushed.
    async fn wait_for_room(&self, bytes_max: u64) -> io::Result<()> {
        while self.unflushed_bytes() > bytes_max {
            let flushed = self.shared.flushed.notified();
            self.shared.check()?;
            if self.shared.lock_open()?.log.unsynced_bytes() > bytes_max {
                flushed.await;
            }
        }
        Ok(())
    }

    /// Runs `write`, then requests a flush.
    fn write(
        &self,
        action: &'static str,
        write: impl FnOnce(&mut Contents, &mut Waiters) -> io::Result<()>,
    ) -> io::Result<()> {
        let shared = &self.shared;
        let written = shared.check().and_then(|()| {
            let mut state = shared.lock_open()?;
            let State { log, waiting, .. } = &mut *state;
            write(log, waiting)?;
            shared.request_flush(state);
            Ok(())
        });
        written.inspect_err(|error| shared.failure.set(action, error))
    }
}

/// Removes the entries after the one with this index, if there are any.
fn truncate(log: &mut Contents, kept: Option<u64>) -> io::Result<()> {
    if log.state().last.map(|last| last.index) <= kept {
        return Ok(());
    }
    let missing = |index| damaged(format!("entry {index} is to stay, and is not in the log"));
    let kept = kept.map(|index| log.id_at(index).ok_or_else(|| missing(index)));
    log.write(Record::Truncated(kept.transpose()?))
}

/// How much a read may return.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadBound {
    /// Every entry in the range.
    All,
    /// One batch, of at least one entry.
    Batch,
}

impl Shared {
    fn lock_open(&self) -> io::Result<MutexGuard<'_, State>> {
        Some(self.state.lock())
            .filter(|state| !state.is_closed)
            .ok_or_else(closed)
    }

    /// Returns an error once consensus has had a fatal error.
    fn check(&self) -> io::Result<()> {
        let failed = |fatal: Arc<str>| Err(io::Error::other(fatal.to_string()));
        self.failure.get().map_or(Ok(()), failed)
    }
}

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl RaftLogReader<Cell> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<CellEntry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = half_open(&range);
        self.read(start, end, ReadBound::All).await
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<CellEntry>> {
        let mut entries = self.read(start, end, ReadBound::Batch).await?;
        // If `start` was purged meanwhile, return no entries. A follower would accept later ones without noticing the gap.
        if entries.first().is_some_and(|first| first.index() != start) {
            entries.clear();
        }
        Ok(entries)
    }

    /// Returns the entries to apply, with each command replaced by a blank entry to save memory.
    ///
    /// openraft buffers this whole stream, which may not fit in memory, but needs only the membership entries. The state machine
    /// reads the real commands from the log itself, in batches.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<CellEntry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = half_open(&range);
        let (entries, error) = match self.read_without_commands(start, end).await {
            Ok(entries) => (entries, None),
            Err(error) => (Vec::new(), Some(Err(error))),
        };
        stream::iter(entries.into_iter().map(Ok).chain(error))
    }

    /// Returns the last id of each term from the index in memory. openraft's own search would read the files at random.
    async fn get_key_log_ids(&mut self, range: RangeInclusive<LogId>) -> io::Result<Vec<LogId>> {
        let log = &self.shared.lock_open()?.log;
        let mut ids: Vec<StoredLogId> = Vec::new();
        for index in range.start().index..=range.end().index {
            let missing = || damaged(format!("entry {index} is not in the log"));
            let id = log.id_at(index).ok_or_else(missing)?;
            ids.pop_if(|last| last.term == id.term);
            ids.push(id);
        }
        Ok(ids.into_iter().map(LogId::from).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<CellVote>> {
        let vote = self.shared.lock_open()?.log.state().vote.clone();
        Ok(vote.map(|vote| vote.0))
    }
}

impl RaftLogStorage<Cell> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Cell>> {
        let state = self.shared.lock_open()?.log.state().clone();
        Ok(LogState {
            last_purged_log_id: state.purged.map(LogId::from),
            last_log_id: state.last.map(LogId::from),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &CellVote) -> io::Result<()> {
        self.shared.fence.observe(Term(vote.leader_id.term));
        fail::fail_point!("log::before_vote");
        let (durable, wait) = oneshot::channel();
        self.write("save a vote", |log, waiting| {
            log.write(Record::Vote(StoredVote(*vote)))?;
            waiting.votes.push(durable);
            Ok(())
        })?;
        let saved = wait.await.unwrap_or_else(|_dropped| Err(closed()));
        fail::fail_point!("log::after_vote");
        saved
    }

    /// Requests no flush: a lost commit mark only costs a little time at the next start.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed else {
            return Ok(());
        };
        let record = Record::Committed((&committed).into());
        self.shared.lock_open()?.log.write(record)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let committed = self.shared.lock_open()?.log.state().committed;
        Ok(committed.map(LogId::from))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Cell>) -> io::Result<()>
    where
        I: IntoIterator<Item = CellEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        fail::fail_point!("log::before_append");
        self.wait_for_room(UNFLUSHED_BYTES_MAX).await?;
        self.write("append to the log", |log, waiting| {
            for CellEntry { log_id, payload } in entries {
                log.write(Record::Entry((&log_id).into(), StoredPayload(payload)))?;
                waiting.entries += 1;
            }
            waiting.appends.push(callback);
            Ok(())
        })
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let kept = last.map(|last| last.index);
        self.write("truncate the log", |log, _| truncate(log, kept))
    }

    /// Writes a purge record. Whole segments are removed once that record is durable.
    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        fail::fail_point!("log::before_purge");
        self.write("purge the log", |log, _| {
            if log.state().purged.is_some_and(|id| id.index >= upto.index) {
                return Ok(());
            }
            log.write(Record::Purged((&upto).into()))
        })
    }
}

fn half_open(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

fn closed() -> io::Error {
    io::Error::other("the log is closed")
}

#[cfg(test)]
mod tests;
