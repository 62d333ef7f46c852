//! A pinned read transaction: its client sees one snapshot, and the WAL cannot restart while it is open.

use std::sync::Arc;

use tidemark_engine::{CheckpointMode, Control, PinnedRead, ReadError};

use crate::support::{Node, Rows, TRANSACTION, soon, statement};

fn read(pinned: &mut PinnedRead, sql: &str) -> Result<i64, ReadError> {
    let mut rows = Rows::default();
    let read = pinned.read(&[statement(sql)], &soon(), &mut rows);
    read.map(|_| match rows.statements[0].rows.is_empty() {
        true => 0,
        false => rows.integer(),
    })
}

/// All reads of the transaction see one snapshot, however long it lasts. Afterwards a checkpoint must complete.
#[test]
fn one_state_is_seen_until_it_is_dropped() {
    const COUNT: &str = "SELECT count(*) FROM t";
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a)");
    let mut pinned = PinnedRead::begin(&node.database).unwrap();
    // The snapshot is taken at the first statement.
    let first = node.commit("INSERT INTO t VALUES(1)");
    assert_eq!(pinned.position(), None);
    assert_eq!(read(&mut pinned, COUNT).unwrap(), 1);
    assert_eq!(pinned.position(), Some(first.header().next));
    node.commit("INSERT INTO t VALUES(2)");
    assert_eq!(read(&mut pinned, COUNT).unwrap(), 1);
    assert_eq!(node.read(COUNT).1.integer(), 2);
    assert_eq!(pinned.position(), Some(first.header().next));

    let report = node.owner.checkpoint(CheckpointMode::Restart).unwrap();
    assert_eq!(report.durable, None, "{report:?}");
    drop(pinned);
    let report = node.owner.checkpoint(CheckpointMode::Restart).unwrap();
    assert_eq!(report.durable, node.owner.position(), "{report:?}");
    // The connection is reused for other reads, with no state left from the transaction.
    assert_eq!(node.read(COUNT).1.integer(), 2);
    let mut again = PinnedRead::begin(&node.database).unwrap();
    assert_eq!(read(&mut again, COUNT).unwrap(), 2);
}

/// On the first write the owner connection continues the transaction, so every savepoint that took effect must be recorded. A
/// transaction that has read nothing may continue on any state.
#[test]
fn a_savepoint_is_never_interrupted_after_it_took_effect() {
    let node = Node::new();
    let mut pinned = PinnedRead::begin(&node.database).unwrap();
    let spent = Control {
        deadline: std::time::Instant::now(),
        steps_max: Some(0),
    };
    for sql in ["SAVEPOINT a", "ROLLBACK TO a;", "RELEASE a"].repeat(100) {
        let read = pinned.read(&[statement(sql)], &spent, &mut Rows::default());
        assert!(read.is_ok(), "{sql}: {read:?}");
    }
    assert_eq!(pinned.savepoints().len(), 300);
}

#[test]
fn what_writes_is_for_the_owner_which_can_repeat_the_savepoints() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a)");
    let mut pinned = PinnedRead::begin(&Arc::clone(&node.database)).unwrap();
    let writes = |outcome| matches!(outcome, Err(ReadError::NotReadOnly { statement: 0 }));
    assert!(writes(read(&mut pinned, "INSERT INTO t VALUES(1)")));
    assert!(writes(read(&mut pinned, "DROP TABLE IF EXISTS none")));
    assert_eq!((pinned.position(), pinned.has_answered()), (None, false));

    let savepoints = ["SAVEPOINT a", "SAVEPOINT c", "ROLLBACK TO a"];
    for sql in savepoints {
        read(&mut pinned, sql).unwrap();
        read(&mut pinned, "SELECT count(*) FROM t").unwrap();
        read(&mut pinned, "PRAGMA table_info(t)").unwrap();
    }
    let kept = pinned.savepoints().iter().map(|one| one.sql.as_str());
    assert_eq!(kept.collect::<Vec<_>>(), savepoints);
    let refused = read(&mut pinned, "RELEASE b").unwrap_err().to_string();
    assert!(refused.contains("no such savepoint"), "{refused}");
    let refused = read(&mut pinned, "COMMIT").unwrap_err().to_string();
    assert!(refused.starts_with(TRANSACTION), "{refused}");
    assert_eq!(read(&mut pinned, "SELECT count(*) FROM t").unwrap(), 0);
}
