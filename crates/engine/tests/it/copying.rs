//! A background thread copies the WAL to the database file while the owner connection writes.
//!
//! Checkpoints must not stall writes, and concurrent writes must not lose pages.

use std::fs;
use std::sync::{Arc, Barrier};
use std::thread::{self, JoinHandle};

use tidemark_engine::{CheckpointMode, Copier, CopyResult};
use tidemark_host::DiskPath;
use tidemark_protocol::{PAGE_SIZE, Transaction};

use crate::crash::{
    JOURNAL_BYTES_MIN, WAL_FRAME_BYTES, WAL_HEADER_BYTES, cut, killed, new_node, recover, write,
};
use crate::support::{Node, Random};

/// Name of the threads that pause at the fail points below.
const STOPS: &str = "a copier that stops";

/// Runs a copier that pauses before it copies and before it syncs the database file. Each pause waits twice on `stop`: to signal
/// arrival, and to resume.
fn run_with_stops(copier: Copier, stop: &Arc<Barrier>) -> JoinHandle<CopyResult> {
    for point in ["engine-before-copy", "engine-after-copy"] {
        let stop = Arc::clone(stop);
        fail::cfg_callback(point, move || {
            if thread::current().name() == Some(STOPS) {
                stop.wait();
                stop.wait();
            }
        })
        .unwrap();
    }
    let thread = thread::Builder::new().name(STOPS.to_owned());
    thread.spawn(move || copier.run()).unwrap()
}

/// Simulates a power failure: each page of the database file keeps either its `synced` or its current content.
fn lose_pages(file: &DiskPath, synced: &[u8], random: &mut Random) {
    let mut bytes = fs::read(file).unwrap();
    for (now, before) in bytes
        .chunks_mut(PAGE_SIZE)
        .zip(synced.chunks(PAGE_SIZE))
        .filter(|_| random.below(2) == 0)
    {
        now.copy_from_slice(before);
    }
    fs::write(file, bytes).unwrap();
}

/// In every other round an open reader keeps the copier from copying some pages. In the other rounds the WAL restarts while the
/// copier is still running.
#[test]
fn writes_go_on_while_the_wal_is_copied_and_the_power_may_fail() {
    let scenario = fail::FailScenario::setup();
    let mut random = Random(31);
    let (mut node, mut log) = new_node();
    let stop = Arc::new(Barrier::new(2));
    let commit = |node: &mut Node, random: &mut Random, log: &mut Vec<Transaction>| {
        let transaction = write(node, random);
        let next = transaction.header().next;
        node.owner.apply_pending(next.seq).unwrap();
        assert_eq!(node.read("SELECT n FROM n").0, next, "readers see it");
        log.push(transaction);
    };
    let wal_bytes =
        |node: &Node| WAL_HEADER_BYTES + u64::from(node.owner.wal_frames()) * WAL_FRAME_BYTES;
    for round in 0..12 {
        for _ in 0..8 {
            commit(&mut node, &mut random, &mut log);
        }
        let reader = (round % 2 == 0).then(|| node.database.snapshot().unwrap());
        commit(&mut node, &mut random, &mut log);
        let before = fs::read(node.path.join("main.db")).unwrap();
        let copier = node.owner.copier().expect("there is something to copy");
        assert!(node.owner.copier().is_none(), "one at a time");
        let copying = run_with_stops(copier, &stop);

        stop.wait();
        commit(&mut node, &mut random, &mut log);
        let mut synced = wal_bytes(&node);
        stop.wait();

        stop.wait();
        for _ in 0..3 {
            commit(&mut node, &mut random, &mut log);
        }
        let started_over = wal_bytes(&node) < synced;
        assert_eq!(started_over, reader.is_none(), "round {round}");
        let refused = node.owner.checkpoint(CheckpointMode::Truncate).unwrap();
        assert!(refused.busy && refused.durable.is_none(), "{refused:?}");

        let (_directory, copy) = killed(&node.path);
        assert_eq!(Node::open(&copy).owner.position(), node.owner.position());
        let (_directory, copy) = killed(&node.path);
        if started_over {
            synced = WAL_HEADER_BYTES;
        } else {
            lose_pages(&copy.join("main.db"), &before, &mut random);
        }
        let left = synced + random.below(wal_bytes(&node) - synced + 1);
        cut(&copy.join("main.db-wal"), left);
        let journal = copy.join("positions");
        let length = fs::metadata(&journal).unwrap().len();
        let left = JOURNAL_BYTES_MIN + random.below(length - JOURNAL_BYTES_MIN + 1);
        cut(&journal, left);
        let (_, bytes) = recover(&copy, &log, node.owner.position().unwrap());
        stop.wait();

        let is_whole = node.owner.copied(copying.join().unwrap()).unwrap();
        assert_eq!(is_whole, reader.is_none());
        assert!(node.owner.frames_to_copy() > 0, "what came meanwhile");
        drop(reader);
        if round % 3 == 0 {
            assert!(bytes == node.bytes(), "round {round}: files differ");
        }
    }
    scenario.teardown();
}

/// Covers a race that SQLite gets wrong: the WAL restarts during a checkpoint.
#[test]
fn nothing_is_lost_between_copiers_and_a_wal_that_starts_over() {
    let mut random = Random(37);
    let (mut node, mut log) = new_node();
    let mut copying: Option<JoinHandle<CopyResult>> = None;
    let (mut writes, mut copied, mut started_over) = (0, 0, 0);
    // The races depend on scheduling, so loop until each has occurred often enough.
    while writes < 1500 || copied <= 20 || started_over <= 20 {
        writes += 1;
        assert!(
            writes < 50_000,
            "{copied} copied, {started_over} started over"
        );
        let frames = node.owner.wal_frames();
        let transaction = write(&mut node, &mut random);
        let next = transaction.header().next;
        node.owner.apply_pending(next.seq).unwrap();
        log.push(transaction);
        started_over += u32::from(node.owner.wal_frames() < frames);
        if copying.as_ref().is_some_and(JoinHandle::is_finished) {
            let done = copying.take().unwrap().join().unwrap();
            node.owner.copied(done).unwrap();
            copied += 1;
            if random.below(2) == 0 {
                node.owner.checkpoint(CheckpointMode::Passive).unwrap();
            }
        }
        if copying.is_none()
            && random.below(3) == 0
            && let Some(copier) = node.owner.copier()
        {
            copying = Some(thread::spawn(move || copier.run()));
        }
    }
    if let Some(copying) = copying {
        node.owner.copied(copying.join().unwrap()).unwrap();
    }
    assert_eq!(node.read("PRAGMA integrity_check").1.text(), "ok");
    // Reopen, so that the pages are hashed from disk and no cache hides a lost page.
    let want = node.owner.position();
    let mut node = node.reopen();
    assert_eq!(node.owner.position(), want);
    let mut copy = Node::new();
    copy.owner.apply(&log).unwrap();
    assert!(copy.bytes() == node.bytes());
}
