//! openraft's log and vote storage, on raft-log.
//!
//! raft-log keeps records in order in memory, writes and fsyncs them on one thread, and calls back. This
//! adapter decides when it flushes: at most one flush is on its way, and what is appended meanwhile goes with
//! the next (`flush` below). That is group commit without a timer: an idle log flushes at once, a busy one
//! collects as long as the disk takes. raft-log's own way, a fixed wait before each fsync, is off. After a slow
//! flush of several entries there is a short pause, see [`flushing::LINGER_FROM`]. Measured in
//! `docs/decisions/0004-log-flush.md`.
//!
//! Votes, truncations, purges and commit marks go through the same ordered stream as entries.
//!
//! When a segment is full, raft-log makes the next file and syncs the directory, which takes as long as the disk has
//! other work. That happens on a thread of its own, see [`segment`]: what is written meanwhile is kept in order, and who
//! reads waits.
//!
//! Invariants:
//!
//! - Who reads after `append` has returned finds the entry. It is durable when its callback is called.
//! - A vote is durable when `save_vote` returns, and the [`Fence`] has seen it before.
//! - An error is final: the store refuses everything afterwards, and the node's process ends. A failed write
//!   or fsync, for lack of space or worse, is never tried again on the same bytes; the next start begins by
//!   making the end of the log durable, see [`log_tail`].
//!
//! Traps: the callback runs on the flush thread and takes this store's lock, so nothing that holds the lock
//! may wait for that thread. It could only be made to by filling raft-log's queue of [`opening::QUEUE_REQUESTS`] or
//! [`opening::QUEUE_BYTES`], hence `append` goes in pieces and waits without the lock while much is on its way to the
//! disk ([`ahead_bytes_max`]). Dropping raft-log joins the thread, so only `Owner` does.

mod disposal;
mod flushing;
mod opening;
mod segment;

use std::collections::VecDeque;
use std::fmt;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::{Duration, Instant};

use futures_util::{Stream, StreamExt, stream};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use raft_log::RaftLog;
use raft_log::api::raft_log_writer::RaftLogWriter;
use tidemark_protocol::Term;
use tokio::sync::{Notify, oneshot, watch};

use super::cell::{Cell, CellEntry, CellVote, LogId};
use super::disk::SlowDisk;
use super::error::ConsensusError;
use super::failure::{Failure, Fatal};
use super::fence::Fence;
use super::flushes::Flushes;
use super::log_tail;
use super::records::{Records, StoredLogId, StoredPayload, StoredVote, damaged};
use super::synced::Synced;

pub(super) use self::flushing::OnFlushed;
use self::flushing::{Flushed, Waiting};
pub(super) use self::opening::LogOptions;
use self::opening::{
    ahead_bytes_max, begins_where_purged, create_directory, identify, raft_log_config,
    synced_before,
};
use self::segment::{PutOff, full_at};
use crate::sabotage;

/// Most bytes read from the log in one go, unless a single entry is larger: what one message to a follower
/// carries. An entry is hardly larger, see [`super::ConsensusConfig::entry_bytes_max`].
pub(super) const READ_BYTES_MAX: usize = 4 << 20;
/// Most entries read from the log in one go.
const READ_ENTRIES_MAX: u64 = 1024;
/// Smallest segment: each is a file.
pub(super) const SEGMENT_BYTES_MIN: u64 = 1 << 20;
/// Most bytes appended under one lock, unless a single entry is larger. Other tasks of the thread get their turn
/// after so many.
const PIECE_BYTES: u64 = 1 << 20;

/// The log. Clones share it.
#[derive(Clone)]
pub(super) struct LogStore {
    shared: Arc<Shared>,
    /// Closes the log with the last clone, on whichever thread that happens.
    _owner: Arc<Owner>,
}

struct Owner(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    /// Payload bytes appended and not yet flushed.
    unflushed_bytes: AtomicU64,
    flushes: Flushes,
    /// Where it is told how far the log was flushed.
    synced: Synced,
    /// The same, for `append`: offset of the end of what was flushed. The highest there is once nothing will be.
    flushed: watch::Sender<u64>,
    /// Offset of the end of what was written.
    ends: AtomicU64,
    /// Payload bytes that wait for the log to be back, see [`segment`].
    put_off_bytes: AtomicU64,
    /// How far `ends` and `put_off_bytes` may be ahead of `flushed` before `append` waits.
    ahead_bytes_max: u64,
    /// Told when the log is back: to tasks, and to threads.
    back: Notify,
    is_back: Condvar,
    segment_bytes: u64,
    slow_disk: Option<Arc<dyn SlowDisk>>,
    fence: Fence,
    failure: Failure,
}

struct State {
    /// None while it is `away`, and once closed.
    log: Option<RaftLog<Records>>,
    /// What is left to do for the thread that has the log, to begin a segment.
    away: Option<VecDeque<PutOff>>,
    /// Offset at which the open segment is full.
    full_at: u64,
    /// As they were when the log went away.
    figures: LogFigures,
    /// A flush is on its way, and its callback will look at `wanted`.
    flushing: bool,
    /// Something was written since that flush began.
    wanted: bool,
    /// Who waits for the next flush.
    waiting: Waiting,
}

/// What the log knows about itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct LogFigures {
    pub(super) disk_bytes: u64,
    pub(super) segments: u64,
    pub(super) fsyncs: u64,
    pub(super) written_bytes: u64,
    pub(super) fsync_p50: Duration,
    pub(super) fsync_p99: Duration,
    pub(super) cache_bytes: u64,
    pub(super) cache_misses: u64,
}

impl LogStore {
    /// Opens or creates the log, cutting off a record that a crash left incomplete.
    ///
    /// Blocks: replays every segment.
    pub(super) fn open(
        options: &LogOptions,
        slow_disk: Option<Arc<dyn SlowDisk>>,
        fence: Fence,
        failure: Failure,
    ) -> Result<Self, ConsensusError> {
        let path = &options.directory;
        let open = || {
            create_directory(path)?;
            let known = log_tail::Known {
                synced: synced_before(path)?,
                is_used: options.is_used,
            };
            log_tail::settle(path, known)?;
            let mut log = RaftLog::<Records>::open(Arc::new(raft_log_config(options)?))?;
            begins_where_purged(&log)?;
            let got = identify(&mut log, options.node)?;
            let end = sync(&mut log)?;
            let synced = Synced::begin(path, end)?;
            Ok((log, got, synced, end))
        };
        let failed = |source| ConsensusError::Log {
            path: path.clone(),
            source,
        };
        let (log, got, synced, end) = open().map_err(failed)?;
        if got != options.node {
            let expected = options.node;
            return Err(ConsensusError::ForeignLog {
                path: path.clone(),
                got,
                expected,
            });
        }
        if let Some(StoredVote(vote)) = log.log_state().vote() {
            fence.observe(Term(vote.leader_id.term));
        }
        let segment_bytes = options.segment_bytes.max(SEGMENT_BYTES_MIN);
        let state = State {
            full_at: full_at(&log, segment_bytes),
            log: Some(log),
            away: None,
            figures: LogFigures::default(),
            flushing: false,
            wanted: false,
            waiting: Waiting::default(),
        };
        let shared = Arc::new(Shared {
            state: Mutex::new(state),
            unflushed_bytes: AtomicU64::new(0),
            flushes: Flushes::default(),
            synced,
            flushed: watch::Sender::new(end),
            ends: AtomicU64::new(end),
            put_off_bytes: AtomicU64::new(0),
            back: Notify::new(),
            is_back: Condvar::new(),
            segment_bytes,
            ahead_bytes_max: ahead_bytes_max(options.segment_bytes),
            slow_disk,
            fence,
            failure,
        });
        Ok(Self {
            _owner: Arc::new(Owner(shared.clone())),
            shared,
        })
    }

    /// Flushes what is left and gives the directory free. Blocks.
    pub(super) fn close(&self) {
        self.shared.close();
    }

    /// Payload bytes appended and not yet flushed.
    pub(super) fn unflushed_bytes(&self) -> u64 {
        self.shared.unflushed_bytes.load(Ordering::Relaxed)
    }

    /// The flushes since the start.
    pub(super) fn flushes(&self) -> Flushes {
        self.shared.flushes.clone()
    }

    /// Last entry purged.
    pub(super) fn purged(&self) -> io::Result<Option<LogId>> {
        let purged = |log: &mut RaftLog<Records>| Ok(log.log_state().purged().copied());
        let purged = self.shared.lock_here().with(purged)?;
        Ok(purged.map(LogId::from))
    }

    /// Cuts off a tail that contradicts `durable`: a peer's state took its place, and a crash came before
    /// the log had heard of it. The whole tail behind what is committed here, as its terms may be newer: what
    /// stayed of it in front of `durable` would pass for the end of the log.
    pub(super) fn cut_off_against(&self, durable: LogId) -> io::Result<()> {
        self.write("truncate the log", 0, move |log, _| {
            let state = log.log_state();
            let index_of = |log_id: Option<&StoredLogId>| log_id.map(|log_id| log_id.index);
            let last = index_of(state.last());
            let kept = index_of(state.committed()).max(index_of(state.purged()));
            let is_newer = state
                .last()
                .is_some_and(|last| last.term > durable.leader_id.term);
            let index = durable.index;
            let record = log.read(index, index.saturating_add(1)).next();
            let contradicts = match record.transpose()? {
                Some((kept, _)) => LogId::from(kept) != durable,
                None => is_newer && last < Some(index),
            };
            let from = kept.map_or(0, |kept| kept + 1);
            if contradicts && last >= Some(from) {
                log.truncate(from)?;
            }
            Ok(())
        })
    }

    /// Last entry of the newest segment that is followed by at least `bytes` of log. None is told while a segment begins.
    pub(super) fn index_before(&self, bytes: u64) -> Option<u64> {
        let index = |log: &mut RaftLog<Records>| {
            let stat = log.stat();
            let end = stat.open_chunk.global_end;
            let mut far = stat
                .closed_chunks
                .iter()
                .rev()
                .filter(|segment| end.saturating_sub(segment.global_end) >= bytes);
            Ok(far.find_map(|segment| segment.log_state.last().map(|last| last.index)))
        };
        self.shared.lock().with(index).ok().flatten()
    }

    /// Bytes of all segments.
    pub(super) fn disk_bytes(&self) -> u64 {
        let state = self.shared.lock();
        let now = state.log.as_ref().map(RaftLog::on_disk_size);
        now.unwrap_or(state.figures.disk_bytes)
    }

    pub(super) fn figures(&self) -> LogFigures {
        let state = self.shared.lock();
        state.log.as_ref().map_or(state.figures, figures)
    }

    /// Entries from `start`, before `end`, at most [`READ_BYTES_MAX`] or one. Stops at the end of the log.
    async fn read(&self, start: u64, end: u64, bound: ReadBound) -> io::Result<Vec<CellEntry>> {
        if start >= end {
            return Ok(Vec::new());
        }
        self.with(|log| {
            let mut entries = Vec::new();
            let mut bytes = 0;
            for record in log.read(start, end) {
                let (log_id, payload) = record?;
                bytes += payload.cached_bytes();
                let full =
                    bytes > READ_BYTES_MAX as u64 || entries.len() as u64 >= READ_ENTRIES_MAX;
                if bound == ReadBound::Batch && full && !entries.is_empty() {
                    break;
                }
                entries.push(CellEntry {
                    log_id: log_id.into(),
                    payload: payload.0,
                });
            }
            Ok(entries)
        })
        .await
    }

    /// Waits while so much is on its way to the disk that more might have to wait under the lock.
    async fn room(&self) {
        let shared = &*self.shared;
        let ends = shared.ends.load(Ordering::Relaxed);
        let ends = ends.saturating_add(shared.put_off_bytes.load(Ordering::Relaxed));
        let has_room = |flushed: &u64| ends.saturating_sub(*flushed) <= shared.ahead_bytes_max;
        // The sender is ours.
        let _ = shared.flushed.subscribe().wait_for(has_room).await;
    }

    /// Uses the log, once it is here.
    async fn with<T>(
        &self,
        use_log: impl FnOnce(&mut RaftLog<Records>) -> io::Result<T>,
    ) -> io::Result<T> {
        loop {
            let back = self.shared.back.notified();
            {
                let mut state = self.shared.lock();
                if state.away.is_none() {
                    return state.with(use_log);
                }
            }
            back.await;
        }
    }

    /// Does `write`, of so many payload bytes, then sees to it that it is flushed. Both may come later, see [`segment`].
    fn write(
        &self,
        action: &'static str,
        bytes: u64,
        write: impl FnOnce(&mut RaftLog<Records>, &mut Waiting) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let shared = &self.shared;
        let mut state = shared.lock();
        let written = if state.is_put_off(shared, bytes) {
            state.put_off(shared, (action, bytes), write)
        } else {
            state.write(shared, write)
        };
        drop(state);
        written.inspect_err(|error| shared.failure.set(action, error))
    }
}

/// How much a read may return.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadBound {
    /// All that was asked for.
    All,
    /// As much as is good to handle at once, at least one entry.
    Batch,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        // A panic under the lock leaves the log half-written at worst, which raft-log itself refuses next.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn flush_and_wait(&self) -> io::Result<()> {
        self.lock().with(|log| sync(log).map(drop))
    }

    /// What was written is flushed up to here: `append` may go on.
    fn flushed(&self, end: u64) {
        self.flushed
            .send_if_modified(|flushed| end > std::mem::replace(flushed, end.max(*flushed)));
    }

    /// Nothing is flushed any more: whoever waits in `append` is to hear of it.
    fn ended(&self) {
        self.flushed(u64::MAX);
    }

    /// Refuses once something has failed.
    fn check(&self) -> io::Result<()> {
        let failed = |fatal: Fatal| Err(io::Error::other(fatal.to_string()));
        self.failure.get().map_or(Ok(()), failed)
    }

    fn close(&self) {
        let mut state = self.lock_here();
        let log = state.log.take();
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        self.ended();
        // Joins the flush thread, whose callbacks take the lock.
        drop(log);
        waiting.complete(&Err(closed()));
    }
}

impl State {
    fn with<T>(
        &mut self,
        use_log: impl FnOnce(&mut RaftLog<Records>) -> io::Result<T>,
    ) -> io::Result<T> {
        use_log(self.log.as_mut().ok_or_else(closed)?)
    }

    fn write(
        &mut self,
        shared: &Arc<Shared>,
        write: impl FnOnce(&mut RaftLog<Records>, &mut Waiting) -> io::Result<()>,
    ) -> io::Result<()> {
        shared.check()?;
        let log = self.log.as_mut().ok_or_else(closed)?;
        write(log, &mut self.waiting)?;
        shared.ends.store(end(log)?, Ordering::Relaxed);
        self.flush_soon(shared)
    }

    /// Flushes all that was written: now, or after the flush that is on its way.
    fn flush_soon(&mut self, shared: &Arc<Shared>) -> io::Result<()> {
        if self.flushing {
            self.wanted = true;
            return Ok(());
        }
        self.flush(shared)
    }

    /// Begins a flush of all that was written. None may be on its way.
    fn flush(&mut self, shared: &Arc<Shared>) -> io::Result<()> {
        debug_assert!(!self.flushing, "two flushes at a time");
        let log = self.log.as_mut().ok_or_else(closed)?;
        let waiting = std::mem::take(&mut self.waiting);
        let end = shared.ends.load(Ordering::Relaxed);
        if sabotage::forgets_fsync() {
            waiting.complete(&Ok(()));
            shared.flushed(end);
            return Ok(());
        }
        self.flushing = true;
        self.wanted = false;
        let flushed = Flushed {
            waiting,
            end,
            begun: Instant::now(),
            shared: shared.clone(),
            is_sent: false,
        };
        if let Some(disk) = &shared.slow_disk {
            disk.flush(flushed.at_leisure());
            return Ok(());
        }
        // A refused request drops the callback, which then answers with an error.
        let flushed = log.flush(true, Some(OnFlushed::Tell(flushed)));
        // Refused because the flush thread has ended: it knows of what. Only then is there no wait.
        flushed.map_err(|refused| log.wait_worker_idle().err().unwrap_or(refused))
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Debug for LogStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogStore")
            .field("unflushed_bytes", &self.unflushed_bytes())
            .finish()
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
        // Purged while a follower's stream was about to end. Nothing is better than a gap, which the
        // follower would take for the log.
        if entries.first().is_some_and(|first| first.index() != start) {
            entries.clear();
        }
        Ok(entries)
    }

    /// What is applied after a long absence need not all be in memory at once.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<CellEntry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let store = self.clone();
        let (start, end) = half_open(&range);
        let batches = stream::try_unfold((store, start), move |(store, start)| async move {
            let batch = store.read(start, end, ReadBound::Batch).await?;
            match (batch.first(), batch.last()) {
                (Some(first), _) if first.index() != start => {
                    let got = first.index();
                    Err(damaged(format!("the log goes on at {got}, not at {start}")))
                }
                (Some(_), Some(last)) => {
                    let next = last.index() + 1;
                    Ok(Some((batch, (store, next))))
                }
                _ => Ok(None),
            }
        });
        batches.flat_map(|batch| match batch {
            Ok(entries) => stream::iter(entries.into_iter().map(Ok).collect::<Vec<_>>()),
            Err(error) => stream::iter(vec![Err(error)]),
        })
    }

    async fn read_vote(&mut self) -> io::Result<Option<CellVote>> {
        self.with(|log| Ok(log.log_state().vote().map(|vote| vote.0)))
            .await
    }
}

impl RaftLogStorage<Cell> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Cell>> {
        self.with(|log| {
            let state = log.log_state();
            Ok(LogState {
                last_purged_log_id: state.purged().copied().map(LogId::from),
                last_log_id: state.last().copied().map(LogId::from),
            })
        })
        .await
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &CellVote) -> io::Result<()> {
        self.shared.fence.observe(Term(vote.leader_id.term));
        fail::fail_point!("log::before_vote");
        let (durable, wait) = oneshot::channel();
        let vote = StoredVote(*vote);
        self.write("save a vote", 0, move |log, waiting| {
            log.save_vote(vote)?;
            waiting.votes.push(durable);
            Ok(())
        })?;
        let saved = wait.await.unwrap_or_else(|_dropped| Err(closed()));
        fail::fail_point!("log::after_vote");
        saved
    }

    /// Not flushed by itself: a commit mark that is lost costs a little time on the next start.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed else {
            return Ok(());
        };
        let committed = StoredLogId::from(&committed);
        let mut state = self.shared.lock();
        let commit = move |log: &mut RaftLog<Records>| log.commit(committed).map(drop);
        if state.is_put_off(&self.shared, 0) {
            let action = ("say what is committed", 0);
            return state.put_off(&self.shared, action, move |log, _| commit(log));
        }
        state.with(commit)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        self.with(|log| Ok(log.log_state().committed().copied().map(LogId::from)))
            .await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Cell>) -> io::Result<()>
    where
        I: IntoIterator<Item = CellEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        fail::fail_point!("log::before_append");
        let mut entries = entries.into_iter().peekable();
        let mut callback = Some(callback);
        while callback.is_some() {
            self.room().await;
            let (mut piece, mut bytes) = (Vec::new(), 0);
            while let Some(CellEntry { log_id, payload }) = entries.next_if(|_| bytes < PIECE_BYTES)
            {
                let payload = StoredPayload(payload);
                bytes += payload.cached_bytes();
                piece.push((StoredLogId::from(&log_id), payload));
            }
            let unflushed = &self.shared.unflushed_bytes;
            unflushed.fetch_add(bytes, Ordering::Relaxed);
            let is_last = entries.peek().is_none();
            let told = callback.take_if(|_| is_last);
            self.write("append to the log", bytes, move |log, waiting| {
                waiting.bytes += bytes;
                waiting.entries += piece.len() as u64;
                log.append(piece)?;
                waiting.appends.extend(told);
                Ok(())
            })?;
            if callback.is_some() {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |last| last.index + 1);
        self.write("truncate the log", 0, move |log, _| {
            let end = log.log_state().last().map_or(0, |last| last.index + 1);
            if from < end {
                log.truncate(from)?;
            }
            Ok(())
        })
    }

    /// Removes whole segments, once the record that says so is durable.
    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        fail::fail_point!("log::before_purge");
        let is_simulated = self.shared.slow_disk.is_some();
        self.write("purge the log", 0, move |log, _| {
            if !is_simulated {
                disposal::hold(log, upto.index);
            }
            log.purge((&upto).into()).map(drop)
        })
    }
}

fn figures(log: &RaftLog<Records>) -> LogFigures {
    let stat = log.stat();
    let flush = stat.flush_metrics;
    LogFigures {
        disk_bytes: log.on_disk_size(),
        segments: stat.closed_chunks.len() as u64 + 1,
        fsyncs: flush.sync_batch_count,
        written_bytes: flush.write_bytes,
        fsync_p50: Duration::from_micros(flush.sync_percentiles.p50_us),
        fsync_p99: Duration::from_micros(flush.sync_percentiles.p99_us),
        cache_bytes: stat.payload_cache_size,
        cache_misses: stat.payload_cache_miss,
    }
}

/// Offset of the log's end, which an append of nothing tells.
fn end(log: &mut RaftLog<Records>) -> io::Result<u64> {
    let last = log.append(std::iter::empty())?;
    Ok(last.offset + last.size)
}

/// Flushes all that was written; returns the offset of its end. Blocks.
fn sync(log: &mut RaftLog<Records>) -> io::Result<u64> {
    let end = end(log)?;
    let (done, result) = mpsc::channel();
    log.flush(true, Some(OnFlushed::Hand(done)))?;
    log.wait_worker_idle()?;
    result.recv().unwrap_or_else(|_dropped| Err(closed()))?;
    Ok(end)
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
