//! The guards against SQLite's known faults refuse what they were made for, and nothing else.

use tidemark_protocol::Value;

use crate::support::{Node, with};

/// SQLite compiles a cached statement again for each new pattern, and after each change of the schema.
#[test]
fn a_statement_runs_as_often_as_it_is_sent() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(name TEXT); CREATE INDEX i ON t(name)");
    let pattern = |n: u32| vec![Value::Text(format!("user{n}:%"))];
    let delete = "DELETE FROM t WHERE name LIKE ?";
    let update = "UPDATE t SET name = max(name, 'a') WHERE name GLOB ?";
    let count = format!(
        "SELECT count(*){} FROM t WHERE name LIKE ?",
        ", name".repeat(100)
    );
    for n in 0..1200 {
        for sql in [delete, update] {
            node.try_execute(&[with(sql, pattern(n))]).expect(sql);
        }
        node.try_read(&[with(&count, pattern(n))]).expect("a count");
    }
    for _ in 0..300 {
        node.commit("CREATE TABLE again(a)");
        node.commit("INSERT INTO again VALUES(1)");
        node.commit("DROP TABLE again");
    }
}

/// Many sibling elements need no more stack than one.
#[test]
fn wide_schemas_and_statements_are_not_taken_for_deep_ones() {
    let mut node = Node::new();
    let each = |count: u32, text: &dyn Fn(u32) -> String, between: &str| {
        (0..count).map(text).collect::<Vec<_>>().join(between)
    };
    let child = |n| {
        format!("CREATE TABLE c{n}(p REFERENCES p ON DELETE CASCADE); INSERT INTO c{n} VALUES(1)")
    };
    let trigger =
        |n| format!("CREATE TRIGGER g{n} AFTER INSERT ON t BEGIN INSERT INTO log VALUES({n}); END");
    node.commit("CREATE TABLE p(id INTEGER PRIMARY KEY); INSERT INTO p VALUES(1)");
    node.commit("CREATE TABLE t(a); CREATE TABLE log(a)");
    node.commit(&each(600, &child, ";"));
    node.commit(&each(600, &trigger, ";"));
    node.commit("DELETE FROM p; INSERT INTO t VALUES(1); ANALYZE");
    assert_eq!(node.read("SELECT count(*) FROM c599").1.integer(), 0);
    assert_eq!(node.read("SELECT count(*) FROM log").1.integer(), 600);
    node.commit("DROP TABLE t");

    let rows = each(3000, &|n| format!("('{n}' COLLATE NOCASE)"), ",");
    node.commit(&format!("INSERT INTO log VALUES {rows}"));
    // 40,000 columns in all, of which one query sees a hundred.
    let columns = each(100, &|n| format!("a{n}"), ",");
    let parts = each(400, &|_| "SELECT * FROM wide".to_owned(), " UNION ALL ");
    node.commit(&format!(
        "CREATE TABLE wide({columns}); CREATE VIEW parts AS {parts}"
    ));
    assert_eq!(node.read("SELECT count(*) FROM parts").1.integer(), 0);
}

#[test]
fn a_refusal_leaves_nothing_behind_for_the_next_statement() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(name TEXT); CREATE INDEX i ON t(name)");
    for n in 0..3 {
        let pattern = vec![Value::Text(format!("{n}%"))];
        let delete = with("DELETE FROM t WHERE name LIKE ?", pattern);
        node.try_execute(&[delete]).expect("an ordinary statement");
        node.refused("SELECT bm25(1)");
    }
}

/// Without the guards, each of these statements crashes the bundled libSQL or overflows a buffer.
#[test]
fn what_exhausts_the_stack_or_sqlites_numbers_is_refused() {
    let mut node = Node::new();
    let many = 20_000;
    let with: String = (1..many)
        .map(|i| format!(",a{i} AS (SELECT * FROM a{})", i - 1))
        .collect();
    for sql in [
        format!("WITH a0 AS (SELECT 1){with} SELECT * FROM a{}", many - 1),
        format!("SELECT 'a'{}", " COLLATE binary".repeat(60_000)),
    ] {
        let message = node.refused(&sql);
        assert!(message.contains("more than 2500"), "{message:.200}");
    }

    let mut chain = "CREATE TABLE t0(a); CREATE TABLE p0(a INTEGER PRIMARY KEY);".to_owned();
    for i in 1..1500 {
        let before = i - 1;
        chain += &format!(
            "CREATE TABLE t{i}(a);
             CREATE TRIGGER i{i} AFTER INSERT ON t{i} BEGIN INSERT INTO t{before} VALUES(new.a); END;
             CREATE TRIGGER u{i} AFTER UPDATE ON t{i} BEGIN UPDATE t{before} SET a = new.a; END;
             CREATE TABLE p{i}(a INTEGER PRIMARY KEY REFERENCES p{before}(a) ON DELETE CASCADE ON UPDATE CASCADE);"
        );
    }
    node.commit(&chain);
    for sql in [
        "INSERT INTO t1499 VALUES(1)",
        "UPDATE t1499 SET a = 1",
        "DELETE FROM p0",
        "UPDATE p0 SET a = 1",
    ] {
        let message = node.refused(sql);
        assert!(
            message.contains("lead this statement to too many tables"),
            "{sql}: {message}"
        );
    }
    node.commit("INSERT INTO t499 VALUES(1)");
    assert_eq!(node.read("SELECT a FROM t0").1.integer(), 1);

    // Builds a balanced sum, so that the expression stays shallow.
    fn sum(from: u32, to: u32) -> String {
        match to - from {
            1 => format!("sum(a+{from})"),
            _ => format!(
                "({}+{})",
                sum(from, from.midpoint(to)),
                sum(from.midpoint(to), to)
            ),
        }
    }
    node.read(&format!("SELECT {} FROM t0", sum(0, 3000)));
    let message = node.refused(&format!("SELECT {} FROM t0", sum(0, 33_000)));
    assert!(
        message.starts_with("too many columns and aggregate functions"),
        "{message:.200}"
    );
    let message = node.refused(&format!("SELECT {}", sum(0, 33_000).replace("a+", "")));
    assert!(
        message.starts_with("too many columns and aggregate functions"),
        "{message:.200}"
    );
}

#[test]
fn views_may_read_from_each_other_in_a_chain_of_2000() {
    let mut node = Node::new();
    let mut views = "CREATE VIEW v0 AS SELECT 1 AS x;".to_owned();
    for i in 1..2000 {
        views += &format!("CREATE VIEW v{i} AS SELECT * FROM v{};", i - 1);
    }
    node.commit(&views);
    assert_eq!(node.read("SELECT x FROM v1999").1.integer(), 1);
    let message = node.refused("CREATE VIEW more AS SELECT * FROM v1999");
    assert!(message.starts_with("more than 2000 views"), "{message}");
    // Views outside the chain do not count towards the limit.
    node.commit("CREATE VIEW beside AS SELECT * FROM v0; CREATE VIEW alone AS SELECT 2");
    // In an open transaction the statement is undone alone.
    node.begin();
    node.try_step("CREATE VIEW more AS SELECT * FROM v1999")
        .unwrap_err();
    let made = node.run_in_transaction("SELECT count(*) FROM sqlite_schema WHERE name = 'more'");
    assert_eq!(made.integer(), 0);
}

/// Each expression is within the limit on depth, but the chains are far beyond it.
#[test]
fn depth_that_adds_up_along_a_chain_does_not_exhaust_the_stack() {
    let mut node = Node::new();
    node.commit("CREATE TABLE c0(x); INSERT INTO c0 VALUES(1)");
    let deep = "+0".repeat(990);
    for kind in ["ALL", "DISTINCT"] {
        let chain: Vec<_> = (1..=16)
            .map(|i| format!("c{i} AS (SELECT {kind} x{deep} AS x FROM c{})", i - 1))
            .collect();
        let sql = format!("WITH {} SELECT x FROM c16 WHERE x = 1", chain.join(","));
        assert_eq!(node.read(&sql).1.integer(), 1);
    }

    let columns: String = (1..=40)
        .map(|i| format!(", a{i} AS (a{}{deep})", i - 1))
        .collect();
    let message = node.refused(&format!("CREATE TABLE g(a0{columns})"));
    assert!(message.contains("nested too deeply"), "{message:.200}");
}

#[test]
fn a_virtual_column_that_is_too_deep_to_be_read_is_not_added() {
    let mut node = Node::new();
    node.commit("CREATE TABLE g(a0); INSERT INTO g VALUES(1)");
    let deep = "+0".repeat(500);
    let add = |i: u32| format!("ALTER TABLE g ADD a{i} AS (a{}{deep})", i - 1);
    node.begin();
    let first_refused = (1..=80)
        .find(|&i| node.try_step(&add(i)).is_err())
        .expect("the chain has a limit");
    node.finish().expect("it wrote");
    let message = node.refused(&add(first_refused));
    assert!(message.contains("nested too deeply"), "{message:.200}");

    let last = format!("SELECT a{} FROM g", first_refused - 1);
    assert_eq!(node.read(&last).1.integer(), 1);
    let definition = node.read("SELECT sql FROM sqlite_schema WHERE name = 'g'");
    Node::new().commit(&definition.1.text());
}
