//! Connections close between their uses while the node has no memory for them, and nothing else changes.

use std::sync::Arc;

use tidemark_engine::{CheckpointMode, Options, ReadError, close_idle_connections};
use tidemark_host::budget::{Budget, Excess, Scan, Sizes};

use crate::support::{Node, statement};

const COUNT: &str = "SELECT count(*) FROM t";

fn within(sizes: Sizes) -> Options {
    Options {
        budget: Budget::new(sizes),
        ..Options::default()
    }
}

fn with_table(options: &Options) -> Node {
    let mut node = Node::with(options);
    node.commit("CREATE TABLE t(a)");
    node.owner.release_idle_memory();
    node
}

#[test]
fn pending_transactions_outlast_the_connection_and_an_open_one_keeps_it() {
    let mut node = with_table(&Options::default());
    node.execute("INSERT INTO t VALUES (1)");
    node.owner.disconnect();
    node.execute("INSERT INTO t SELECT a + 1 FROM t");
    node.owner.disconnect();
    assert_eq!(node.read(COUNT).1.integer(), 0);
    let tip = node.owner.tip().unwrap();
    node.owner.apply_pending(tip.seq).unwrap();
    assert_eq!(node.read("SELECT sum(a) FROM t").1.integer(), 3);

    node.owner.disconnect();
    node.owner.begin(&crate::support::soon()).unwrap();
    node.owner.disconnect();
    assert!(node.owner.is_interactive());
    assert_eq!(node.reopen().owner.position(), Some(tip));
}

/// A writer with a stale page 1 would allocate pages that are in use.
#[test]
fn a_connection_that_an_apply_opens_sees_what_was_applied() {
    let mut node = Node::new();
    let insert = "INSERT INTO t VALUES (randomblob(9000))";
    for sql in ["CREATE TABLE t(a)", insert, insert] {
        node.execute(sql);
        node.owner.disconnect();
        let tip = node.owner.tip().unwrap();
        node.owner.apply_pending(tip.seq).unwrap();
    }
    assert_eq!(node.read("PRAGMA integrity_check").1.text(), "ok");
    assert_eq!(node.read(COUNT).1.integer(), 2);
}

#[test]
fn a_scan_closes_the_connections_that_were_not_used_since_the_last() {
    let options = within(Sizes::default());
    let (budget, mut nodes) = (&options.budget, [(); 3].map(|()| with_table(&options)));
    let open = Vec::from_iter(nodes.iter().map(|it| Arc::clone(&it.database)).zip(0..));
    let scan = || Scan {
        connections: Excess(1000),
        ..budget.begin_scan()
    };
    nodes.iter().for_each(|node| drop(node.read(COUNT)));
    let all = budget.sql_connection_bytes.used();
    assert!(close_idle_connections(scan(), &open).is_empty());
    assert_eq!(budget.sql_connection_bytes.used(), all);

    nodes[0].read(COUNT);
    nodes[1].commit("INSERT INTO t VALUES (1)");
    assert_eq!(close_idle_connections(scan(), &open), [&0, &2]);
    // Three owners and one reader are left.
    assert_eq!(budget.sql_connection_bytes.used(), all / 6 * 4);
    assert_eq!(nodes[1].read(COUNT).1.integer(), 1);
}

#[test]
fn readers_of_large_schemas_close_once_others_fill_the_pool() {
    let tables = String::from_iter((0..300).map(|n| format!("CREATE TABLE t{n}(a, b, c);")));
    let schema_bytes = 400 << 10;
    let options = within(Sizes {
        schema_bytes,
        ..Sizes::default()
    });
    let read = |_| {
        let mut node = with_table(&options);
        node.commit(&tables);
        node.owner.disconnect();
        assert_eq!(node.read(COUNT).1.integer(), 0);
        node
    };
    let _nodes = Vec::from_iter((0..20).map(read));
    let used = options.budget.schema_bytes.used();
    assert!((schema_bytes..3 * schema_bytes).contains(&used), "{used}");
}

/// The apply must succeed, or the voter would exit. And SQLite must not delete the WAL.
#[test]
fn a_file_that_is_damaged_while_no_connection_is_open_still_takes_transactions() {
    for content in [&[][..], &[0xff; 8192]] {
        let (mut leader, mut follower) = (Node::new(), Node::new());
        let first = leader.commit("CREATE TABLE t(a); CREATE TABLE other(a)");
        follower.owner.apply(&[first]).unwrap();
        follower.owner.checkpoint(CheckpointMode::Truncate).unwrap();
        follower.owner.disconnect();
        std::fs::write(follower.path.join("main.db"), content).unwrap();

        let second = leader.commit("INSERT INTO other VALUES (1)");
        follower.owner.apply(&[second]).unwrap();
        let read = follower.try_read(&[statement(COUNT)]);
        assert!(matches!(read, Err(ReadError::Damaged { .. })), "{read:?}");
        assert!(follower.path.join("main.db-wal").size().unwrap() > 0);
    }
}
