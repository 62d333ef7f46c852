use std::path::Path;

use openraft::EntryPayload;
use openraft::type_config::TypeConfigExt;
use raft_log::Callback;
use tidemark_protocol::NodeId;

use super::opening::{QUEUE_BYTES, QUEUE_REQUESTS, SEGMENT_REQUESTS};
use super::*;
use crate::consensus::cell::CommittedLeaderId;

fn options(directory: &Path) -> LogOptions {
    LogOptions {
        directory: directory.join("log"),
        node: NodeId(1),
        cache_bytes: 0,
        cache_entries: 0,
        segment_bytes: SEGMENT_BYTES_MIN,
        is_used: false,
    }
}

/// A disk that has failed once may have lost what it was given: nothing after that can be trusted.
#[tokio::test]
async fn a_failed_flush_is_told_to_who_waits_and_is_final() {
    let directory = tempfile::tempdir().expect("temporary directory");
    let options = options(directory.path());
    let failure = Failure::new();
    let mut log = LogStore::open(&options, None, Fence::default(), failure.clone()).expect("opens");
    log.save_vote(&CellVote::new(1, 1))
        .await
        .expect("the disk works");

    let (append, appended) = Cell::oneshot();
    let (vote, voted) = oneshot::channel();
    let waiting = Waiting {
        appends: vec![IOFlushed::signal(append)],
        entries: 1,
        votes: vec![vote],
        bytes: 0,
    };
    let flushed = Flushed {
        waiting,
        end: 0,
        begun: Instant::now(),
        shared: log.shared.clone(),
        is_sent: false,
    };
    Callback::send(
        OnFlushed::Tell(flushed),
        Err(io::Error::other("the disk is on fire")),
    );

    for result in [appended.await.expect("told"), voted.await.expect("told")] {
        assert_eq!(
            result.expect_err("it failed").to_string(),
            "the disk is on fire"
        );
    }
    assert!(
        failure
            .get()
            .is_some_and(|fatal| fatal.to_string().contains("on fire"))
    );
    let refused = log.save_vote(&CellVote::new(2, 1)).await;
    assert!(refused.expect_err("final").to_string().contains("on fire"));
}

/// Whoever fills raft-log's queue waits for its thread, which needs the lock that is held then.
#[tokio::test]
async fn appending_waits_before_the_queue_is_full_until_it_is_flushed_or_will_never_be() {
    for segment_bytes in [1, SEGMENT_BYTES_MIN, 64 << 20, u64::MAX] {
        let ahead = ahead_bytes_max(segment_bytes);
        let pieces = ahead + 2 * PIECE_BYTES + (64 << 20);
        let segment_bytes = segment_bytes.max(SEGMENT_BYTES_MIN);
        assert!(SEGMENT_REQUESTS * (pieces / segment_bytes) < QUEUE_REQUESTS);
        assert!(pieces < QUEUE_BYTES as u64);
    }
    let directory = tempfile::tempdir().expect("temporary directory");
    let options = options(directory.path());
    let log = LogStore::open(&options, None, Fence::default(), Failure::new()).expect("opens");
    let shared = log.shared.clone();
    let ends = shared.ends.load(Ordering::Relaxed) + shared.ahead_bytes_max + 9;
    shared.ends.store(ends, Ordering::Relaxed);
    for end in [ends - shared.ahead_bytes_max, u64::MAX] {
        let mut waiting = std::pin::pin!(log.room());
        assert!(futures_util::poll!(&mut waiting).is_pending());
        shared.flushed(end);
        waiting.await;
        shared.ends.fetch_add(1, Ordering::Relaxed);
    }
}

fn blank(index: u64) -> CellEntry {
    CellEntry {
        log_id: LogId::new(CommittedLeaderId::new(1), index),
        payload: EntryPayload::Blank,
    }
}

/// The directory is synced then, and openraft's core has heartbeats to answer meanwhile.
#[tokio::test]
async fn while_a_segment_begins_writers_go_on_and_readers_wait() {
    let directory = tempfile::tempdir().expect("temporary directory");
    let options = options(directory.path());
    let open = || LogStore::open(&options, None, Fence::default(), Failure::new()).expect("opens");
    let mut log = open();
    #[expect(clippy::async_yields_async, reason = "the flush is awaited later")]
    let append = async |mut log: LogStore, index| {
        let (callback, appended) = Cell::oneshot();
        let callback = IOFlushed::signal(callback);
        log.append([blank(index)], callback).await.expect("taken");
        appended
    };
    let first = append(log.clone(), 0).await;
    first.await.expect("told").expect("flushed");
    let before = log.figures();

    let (begins, held) = mpsc::channel::<()>();
    log.write("begin a segment", SEGMENT_BYTES_MIN, move |_, _| {
        let _ = held.recv();
        Ok(())
    })
    .expect("taken");
    let mut second = std::pin::pin!(append(log.clone(), 1).await);
    let committed = Some(blank(1).log_id);
    log.save_committed(committed).await.expect("taken");
    log.truncate_after(committed).await.expect("taken");
    let mut reader = log.clone();
    let mut read = std::pin::pin!(reader.try_get_log_entries(0..9));
    assert!(futures_util::poll!(&mut read).is_pending());
    assert!(futures_util::poll!(&mut second).is_pending());
    assert_eq!(log.figures().disk_bytes, before.disk_bytes);

    drop(begins);
    let indexes = |read: io::Result<Vec<CellEntry>>| {
        let read = read.expect("read").into_iter();
        read.map(|entry| entry.index()).collect::<Vec<_>>()
    };
    assert_eq!(indexes(read.await), [0, 1]);
    second.await.expect("told").expect("flushed");
    log.close();
    let mut log = open();
    assert_eq!(indexes(log.try_get_log_entries(0..9).await), [0, 1]);
    assert_eq!(log.read_committed().await.expect("read"), committed);
}

/// Small writes and large ones fill segments, read while they are written.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn segments_follow_each_other_while_others_read() {
    let directory = tempfile::tempdir().expect("temporary directory");
    let options = options(directory.path());
    let open = || LogStore::open(&options, None, Fence::default(), Failure::new()).expect("opens");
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
    assert!(log.figures().segments > 1, "{:?}", log.figures());
    log.close();
    let mut log = open();
    let all = log.try_get_log_entries(0..u64::MAX).await.expect("read");
    assert!(all.iter().map(|entry| entry.index()).eq(0..count));
}
