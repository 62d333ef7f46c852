//! Applied pages that stay in memory: readers see them, the files get each once, and a crash loses only what the log has.

use tidemark_engine::CheckpointMode;
use tidemark_host::budget::Pool;
use tidemark_protocol::{PAGE_SIZE, Transaction};

use crate::support::Node;

const ADD: &str = "UPDATE t SET n = n + 1";

/// Returns a database with one counter, an empty WAL, and memory for `pages` dirty pages.
fn counter(pages: usize) -> Node {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(n); INSERT INTO t VALUES(2); CREATE TABLE other(a)");
    node.owner.checkpoint(CheckpointMode::Truncate).unwrap();
    let budget = Pool::new(pages * PAGE_SIZE);
    node.owner.keep_dirty_pages(budget);
    node
}

#[test]
fn page_that_changes_a_hundred_times_is_written_once() {
    let mut node = counter(2);
    for expected in 3..103 {
        let next = node.commit(ADD).header().next;
        let (position, rows) = node.read("SELECT n FROM t");
        assert_eq!((position, rows.integer()), (next, expected));
    }
    assert_eq!(node.owner.wal_frames(), 0);
    let report = node.owner.checkpoint(CheckpointMode::Passive).unwrap();
    assert_eq!(report.wal_frames, 1);
    assert_eq!(report.durable, node.owner.position());
    assert!(!node.database.has_dirty_pages());
    assert_eq!(node.reopen().read("SELECT n FROM t").1.integer(), 102);
}

#[test]
fn crash_leaves_a_whole_state_on_which_the_log_continues() {
    let mut node = counter(8);
    let written = node.commit(ADD).header().next;
    node.owner.write_dirty_pages().unwrap();
    let log: Vec<Transaction> = (0..5).map(|_| node.commit(ADD)).collect();
    let mut node = node.reopen();
    assert_eq!(node.owner.position(), Some(written));
    assert_eq!(node.owner.apply(&log).unwrap(), log[4].header().next);
    assert_eq!(node.read("SELECT n FROM t").1.integer(), 8);
}

#[test]
fn images_that_snapshots_keep_count_against_the_budget() {
    let mut node = counter(3);
    let mut snapshots = Vec::new();
    for is_kept in [true, true, true, false, false] {
        node.commit(ADD);
        assert_eq!(node.database.has_dirty_pages(), is_kept);
        snapshots.push(node.database.snapshot().unwrap());
    }
    for mut snapshot in snapshots {
        assert_eq!(snapshot.checksum().unwrap(), snapshot.position().checksum);
    }
    node.commit(ADD);
    assert!(node.database.has_dirty_pages());
}

/// A snapshot taken after a full checkpoint does not stop SQLite from restarting the WAL. Its page hashes must stay available.
#[test]
fn snapshot_outlives_the_restart_of_the_wal() {
    let mut node = counter(8);
    node.commit(ADD);
    node.owner.checkpoint(CheckpointMode::Passive).unwrap();
    node.commit(ADD);
    let mut snapshot = node.database.snapshot().unwrap();
    node.commit("INSERT INTO other VALUES(1)");
    node.commit(ADD);
    node.owner.write_dirty_pages().unwrap();
    assert_eq!(node.owner.wal_frames(), 2, "the WAL has started over");
    assert_eq!(snapshot.checksum().unwrap(), snapshot.position().checksum);
    assert_eq!(snapshot.known_hashes(), snapshot.hashes().unwrap());
    assert_eq!(node.database.damage(), None);
}
