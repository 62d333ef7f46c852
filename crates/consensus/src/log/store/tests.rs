#![allow(clippy::disallowed_methods)] // Tests reach files directly.

use std::sync::mpsc;
use std::time::Duration;

use openraft::EntryPayload;
use openraft::type_config::TypeConfigExt;
use tidemark_host::budget::Pool;
use tidemark_host::eager::eager;
use tidemark_host::{DiskPath, Flush, TempDir, ThreadPool, Threads};
use tidemark_protocol::NodeId;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::log::{SEGMENT_BYTES_MIN, segment};
use crate::types::CommittedLeaderId;

const DEADLINE: Duration = Duration::from_secs(60);

fn options(directory: &DiskPath) -> LogOptions {
    LogOptions {
        directory: directory.join("log"),
        node: NodeId(1),
        cache: Pool::new(0),
        cache_entries: 0,
        segment_bytes: SEGMENT_BYTES_MIN,
        is_used: false,
    }
}

fn blank(index: u64) -> CellEntry {
    CellEntry {
        log_id: LogId::new(CommittedLeaderId::new(1), index),
        payload: EntryPayload::Blank,
    }
}

/// Appends blank entries. The returned future resolves when they are durable.
async fn append(
    log: &LogStore,
    indexes: std::ops::Range<u64>,
) -> impl Future<Output = io::Result<()>> + use<> {
    let (callback, appended) = Cell::oneshot();
    let (mut log, callback) = (log.clone(), IOFlushed::signal(callback));
    log.append(indexes.map(blank), callback)
        .await
        .expect("taken");
    async move { appended.await.expect("told") }
}

/// A disk whose flushes the test runs manually.
struct ManualDisk(mpsc::Sender<Flush>);

impl SlowDisk for ManualDisk {
    fn flush(&self, flush: Flush) {
        self.0.send(flush).expect("the test runs");
    }
}

/// Opens a log on a manually flushed disk. Also returns a function that runs the pending flush.
fn manual_log(options: &LogOptions, failure: Failure) -> (LogStore, impl Fn() + use<>) {
    let (disk, flushes) = mpsc::channel();
    let disk = Arc::new(ManualDisk(disk));
    let log = LogStore::open(options, Some(disk), Fence::default(), failure).expect("opens");
    (log, move || flushes.try_recv().expect("a flush is due")()())
}

/// After one failed flush the disk may have lost writes, so no later flush can be trusted.
#[tokio::test]
async fn a_failed_flush_is_reported_to_its_waiters_and_is_final() {
    let directory = TempDir::new().expect("temporary directory");
    let options = options(directory.path());
    let failure = Failure::default();
    let (mut log, flush) = manual_log(&options, failure.clone());

    // Append more than one segment holds. Creating the next segment will fail, as the directory is removed.
    let appended = append(&log, 0..SEGMENT_BYTES_MIN / 32).await;
    let (mut voter, vote) = (log.clone(), CellVote::new(1, 1));
    let mut voted = std::pin::pin!(voter.save_vote(&vote));
    assert!(futures_util::poll!(&mut voted).is_pending());
    std::fs::remove_dir_all(&options.directory).expect("removed");
    let waiter = log.clone();
    let mut room = std::pin::pin!(waiter.wait_for_room(0));
    assert!(futures_util::poll!(&mut room).is_pending());
    flush();

    for result in [appended.await, voted.await] {
        assert_eq!(
            result.expect_err("it failed").kind(),
            io::ErrorKind::NotFound
        );
    }
    let fatal = failure.get().expect("the node ends").to_string();
    assert!(fatal.starts_with("flush the log: No such file"), "{fatal}");
    for refused in [room.await, log.save_vote(&CellVote::new(2, 1)).await] {
        assert_eq!(refused.expect_err("final").to_string(), fatal);
    }
}

#[tokio::test]
async fn appending_waits_for_room_until_it_is_flushed_or_will_never_be() {
    let directory = TempDir::new().expect("temporary directory");
    let (log, flush) = manual_log(&options(directory.path()), Failure::default());
    for (index, is_closed) in [(0, false), (1, true)] {
        let appended = append(&log, index..index + 1).await;
        log.wait_for_room(log.unflushed_bytes())
            .await
            .expect("no more than that");
        let mut waiting = std::pin::pin!(log.wait_for_room(0));
        assert!(futures_util::poll!(&mut waiting).is_pending());
        if is_closed {
            log.close()
        } else {
            flush()
        }
        waiting.await.expect("flushed");
        appended.await.expect("flushed");
    }
}

/// openraft truncates nothing before it installs a snapshot that ends beyond the log.
#[tokio::test]
async fn a_purge_beyond_a_tail_of_a_higher_term_lets_the_log_go_on() {
    let id = |term, index| StoredLogId { term, index };
    let entry = |term, index| Record::Entry(id(term, index), StoredPayload(EntryPayload::Blank));
    for (restarts, has_stored_the_tail) in [(false, false), (true, false), (true, true)] {
        let directory = TempDir::new().expect("temporary directory");
        let options = options(directory.path());
        let open =
            || LogStore::open(&options, None, Fence::default(), Failure::default()).expect("opens");
        let write = |log: &LogStore, record| log.write("test", |log, _| log.write(record));
        let mut log = open();
        for record in [entry(1, 0), entry(1, 1), entry(3, 2)] {
            write(&log, record).expect("taken");
        }
        log.purge(id(2, 6).into()).await.expect("purged");
        if has_stored_the_tail {
            // 0.5.0 began its next segment with this state.
            let mut state = log.shared.state.lock().log.state().clone();
            state.last = Some(id(3, 2));
            write(&log, Record::State(state)).expect("taken");
        }
        if restarts {
            log.close();
            log = open();
        }
        let state = log.get_log_state().await.expect("read");
        assert_eq!(state.last_log_id, Some(LogId::from(id(2, 6))));
        write(&log, entry(2, 7)).expect("it follows the snapshot");
        log.close();
        let entries = open().try_get_log_entries(..).await.expect("read");
        assert!(entries.iter().map(|entry| entry.index()).eq([7]));
    }
}

/// A busy disk must not block openraft's core, which has to answer heartbeats.
#[tokio::test]
async fn while_the_disk_is_busy_writers_and_readers_go_on_in_the_next_segment() {
    let directory = TempDir::new().expect("temporary directory");
    let options = options(directory.path());
    let (mut log, flush) = manual_log(&options, Failure::default());
    let count = SEGMENT_BYTES_MIN / 32;
    let mut appended = std::pin::pin!(append(&log, 0..count + 1).await);
    let committed = Some(blank(count - 1).log_id);
    log.save_committed(committed).await.expect("taken");
    log.truncate_after(committed).await.expect("taken");
    let all: Vec<_> = (0..count).map(blank).collect();
    assert!(log.try_get_log_entries(..).await.expect("read") == all);
    assert!(futures_util::poll!(&mut appended).is_pending());
    assert_eq!(log.stats().segments, 2);
    assert_eq!(segment::list(&options.directory).expect("listed").len(), 1);

    flush();
    appended.await.expect("flushed");
    log.close();
    let (mut log, _) = manual_log(&options, Failure::default());
    assert!(log.try_get_log_entries(..).await.expect("read") == all);
    assert_eq!(log.read_committed().await.expect("read"), committed);
}

/// In production the busy task may be openraft's core under many reads, and the blocked job a client's SQL.
#[tokio::test(flavor = "multi_thread")]
async fn neither_a_busy_task_nor_a_blocked_job_that_a_flush_starts_stops_later_flushes() {
    let directory = TempDir::new().expect("temporary directory");
    let options = options(directory.path());
    let log = LogStore::open(&options, None, Fence::default(), Failure::default()).expect("opens");
    let (release, held) = mpsc::channel::<()>();
    let (began, thread) = oneshot::channel();
    let files = log.shared.files.lock();
    let appended = futures_util::FutureExt::now_or_never(append(&log, 0..1)).expect("has room");
    let pool = ThreadPool::new(Pool::new(1));
    let stop = CancellationToken::new();
    let stops = stop.clone().drop_guard();
    let mut follows = Box::pin(eager(async move {
        appended.await.expect("flushed");
        let name = || std::thread::current().name().map(str::to_owned);
        let polled_on = name();
        pool.run(Box::new(move || {
            let _ = began.send([polled_on, name()]);
            let _ = held.recv_timeout(DEADLINE);
        }));
        while !stop.is_cancelled() {
            tokio::task::coop::consume_budget().await;
        }
    }));
    // Poll once, so that the task is already waiting when the flush completes.
    assert!(futures_util::FutureExt::now_or_never(&mut follows).is_none());
    drop(files);
    let threads = thread.await.expect("it runs");
    assert_eq!(threads.map(Option::unwrap_or_default), ["log", "sql"]);

    for index in 1..4 {
        let appended = append(&log, index..index + 1).await;
        let flushed = tokio::time::timeout(DEADLINE / 2, appended).await;
        flushed.expect("in time").expect("flushed");
    }
    log.close();
    drop((release, stops));
}

/// Small writes and large ones fill segments, read while they are written.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn segments_follow_each_other_while_others_read() {
    let directory = TempDir::new().expect("temporary directory");
    let options = options(directory.path());
    let open =
        || LogStore::open(&options, None, Fence::default(), Failure::default()).expect("opens");
    let mut log = open();
    let (written, mut upto) = watch::channel(0);
    let mut reader = log.clone();
    let reads = tokio::spawn(async move {
        while upto.changed().await.is_ok() {
            let upto = *upto.borrow_and_update();
            let from = upto - upto.min(9);
            let read = reader.try_get_log_entries(from..upto).await.expect("read");
            assert_eq!(read.len() as u64, upto - from);
        }
    });
    let count = 60_000;
    let mut told = Vec::new();
    for index in 0..count {
        let (callback, appended) = Cell::oneshot();
        log.append([blank(index)], IOFlushed::signal(callback))
            .await
            .expect("taken");
        told.push(appended);
        written.send_replace(index + 1);
    }
    for appended in told {
        appended.await.expect("told").expect("flushed");
    }
    drop(written);
    reads.await.expect("reads");
    assert!(log.stats().segments > 1, "{:?}", log.stats());
    log.close();
    let mut log = open();
    let all = log.try_get_log_entries(0..u64::MAX).await.expect("read");
    assert!(all.iter().map(|entry| entry.index()).eq(0..count));
}

/// A commit mark is written with a later flush. Depending on scheduling, it arrives before, during or after the append's flush.
#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "finer than the runtime's timer")]
async fn idle_log_has_no_bytes_that_wait_for_the_disk() {
    let directory = TempDir::new().expect("temporary directory");
    let options = options(directory.path());
    let mut log =
        LogStore::open(&options, None, Fence::default(), Failure::default()).expect("opens");
    for index in 0..200 {
        let appended = append(&log, index..index + 1).await;
        std::thread::sleep(Duration::from_micros(index));
        let mark = log.save_committed(Some(blank(index).log_id));
        mark.await.expect("taken");
        appended.await.expect("flushed");
        assert_eq!(log.unflushed_bytes(), 0, "after entry {index}");
    }
}
