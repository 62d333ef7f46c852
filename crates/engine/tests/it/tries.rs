//! Inline attempts to run SQL on a thread that must not block. Long work within one operation counts as steps, so it leaves that
//! thread, and gives the same result on another.

use std::time::Duration;

use tidemark_engine::{Control, ExecuteError, ReadError};
use tidemark_protocol::{Statement, Value};

use crate::support::{Node, Rows, soon, stamp, statement, with};

fn brief() -> Control {
    Control {
        steps_max: Some(2_000),
        ..soon()
    }
}

fn tried(node: &Node, read: &Statement) -> Result<Rows, ReadError> {
    let mut rows = Rows::default();
    let read = std::slice::from_ref(read);
    node.database.read(read, &brief(), &mut rows)?;
    Ok(rows)
}

/// CPU time of this thread, which other processes do not affect.
pub(crate) fn processor_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    time.try_into().unwrap()
}

#[track_caller]
fn check_refused(node: &Node, read: &Statement, elsewhere: i64) {
    let name: String = read.sql.chars().take(100).collect();
    // The second run uses the cached statement.
    for _ in 0..2 {
        let begun = processor_time();
        let outcome = tried(node, read);
        assert!(
            matches!(outcome, Err(ReadError::Budget { .. })),
            "{name}: {outcome:?}"
        );
        // Each of these statements would take seconds if it ran.
        let took = processor_time() - begun;
        assert!(took < Duration::from_millis(500), "{name}: {took:?}");
    }
    if elsewhere >= 0 {
        let (_, rows) = node.try_read(std::slice::from_ref(read)).unwrap();
        assert_eq!(rows.integer(), elsewhere, "{name}");
    }
}

#[test]
fn what_takes_long_in_one_step_is_not_tried() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a); INSERT INTO t VALUES(1)");
    node.commit("CREATE TABLE long(a, b); INSERT INTO long VALUES(hex(zeroblob(100000)), 2)");
    let text = |bytes| Value::Text("a".repeat(bytes));
    let needle = || Value::Text("a".repeat(1_000_000) + "b");
    check_refused(
        &node,
        &with("SELECT instr(?1, ?2)", vec![text(2_000_000), needle()]),
        -1,
    );
    let sixteen = ["instr(?1, ?2)"; 16].join(" + ");
    let sixteen = format!("SELECT {sixteen}");
    check_refused(&node, &with(&sixteen, vec![text(2_000_000), needle()]), -1);
    check_refused(&node, &statement("SELECT 7 WHERE 'abc' REGEXP '^a'"), 7);
    check_refused(
        &node,
        &with("SELECT length(?1)", vec![text(1_000_000)]),
        1_000_000,
    );
    check_refused(
        &node,
        &statement("SELECT length(hex(zeroblob(500000)))"),
        1_000_000,
    );
    let literal = format!("SELECT length('{}')", "a".repeat(50_000));
    check_refused(&node, &statement(&literal), 50_000);

    // `count(*)` visits all these pages in a single SQLite step.
    let many = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000) \
                INSERT INTO t SELECT randomblob(3000) FROM n";
    node.commit(many);
    check_refused(&node, &statement("SELECT count(*) FROM t"), 2001);
    // A lookup by rowid in the same table is short enough to run inline.
    let one = tried(&node, &statement("SELECT rowid FROM t WHERE rowid = 2001"));
    assert_eq!(one.unwrap().integer(), 2001);
}

#[test]
fn what_is_short_is_tried_also_beside_what_is_long() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a); INSERT INTO t VALUES(1)");
    node.commit("CREATE TABLE long(a, b); INSERT INTO long VALUES(hex(zeroblob(100000)), 2)");
    for (sql, expected) in [
        ("SELECT a FROM t", 1),
        ("SELECT count(*) FROM t", 1),
        ("SELECT length(upper(a)) FROM t", 1),
        ("SELECT b, a FROM long", 2),
        ("SELECT instr('abc', 'b') WHERE 'abc' LIKE '%c'", 2),
    ] {
        let rows = tried(&node, &statement(sql));
        let rows = rows.unwrap_or_else(|error| panic!("{sql}: {error}"));
        assert_eq!(rows.integer(), expected, "{sql}");
    }
}

#[test]
fn write_with_a_long_step_is_not_tried() {
    let mut node = Node::new();
    node.commit(
        "CREATE TABLE t(a); CREATE INDEX by_a ON t(a);
         WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5)
         INSERT INTO t SELECT zeroblob(1000000) FROM n",
    );
    let mut try_write = |sql| {
        let (write, mut rows) = ([statement(sql)], Rows::default());
        node.owner.execute(&write, &stamp(), &brief(), &mut rows)
    };
    for sql in [
        "INSERT INTO t VALUES (instr(hex(zeroblob(500000)), 'b'))",
        "INSERT INTO t VALUES (randomblob(1000000))",
        "DELETE FROM t",
        "DROP INDEX by_a",
        "DROP TABLE t",
    ] {
        let refused = try_write(sql).err();
        assert!(
            matches!(refused, Some(ExecuteError::Budget { .. })),
            "{sql}: {refused:?}"
        );
    }
    assert!(try_write("INSERT INTO t VALUES (1)").unwrap().is_some());
}
