//! Indexes, generated columns and `CHECK`s hold what earlier releases computed, so their results must never change.

use crate::support::Node;

/// An expression, a value of `x`, the result of unpatched libSQL, and the right result.
#[rustfmt::skip]
const CORRECTED: &[(&str, &str, &str, &str)] = &[
    ("date(x)", "'2024-12-31 23:59:59.9999'", "'2025-01-01'", "'2024-12-31'"),
    ("datetime(x)", "'2024-12-31 23:59:59.9999'", "'2025-01-01 23:59:59'", "'2024-12-31 23:59:59'"),
    ("time(x, 'subsec')", "'2024-12-31 23:59:59.9999'", "'23:59:60.000'", "'23:59:59.999'"),
    ("unixepoch(x)", "'2024-12-31 23:59:59.9999'", "1735689600", "1735689599"),
    ("julianday(x) < 2460676.5", "'2024-12-31 23:59:59.9999'", "0", "1"),
    ("strftime('%Y', x)", "'2024-12-31 23:59:59.9999'", "'2025'", "'2024'"),
    ("timediff('2025-01-01', x)", "'2024-12-31 23:59:59.9999'", "'+0000-00-00 00:00:00.000'", "'+0000-00-00 00:00:00.001'"),
    ("date(x)", "'2025-05-05 24:00'", "'2025-05-05'", "'2025-05-06'"),
    ("time(x)", "'24:30'", "'24:30:00'", "NULL"),
    ("date(x, '+24:00')", "'2025-05-05'", "'2025-05-05'", "'2025-05-06'"),
    ("date(x, 'subsec')", "'2025-02-30'", "'2025-02-30'", "'2025-03-02'"),
    ("date(x, 'floor', 'floor')", "'2025-02-30'", "'2025-02-26'", "'2025-02-28'"),
    ("strftime('%Y', x)", "'-0753-04-21'", "'-753'", "'-0753'"),
    ("substr('tide', 1, x)", "4294967298", "'ti'", "'tide'"),
    ("substring(x, 1)", "x''", "NULL", "X''"),
    ("round(x)", "0.49999999999999994", "1.0", "0.0"),
    ("round(1.25, x)", "4294967296", "1.0", "1.25"),
    ("atan2(abs(x), -1) > 0", "-0.0", "0", "1"),
    ("printf(x)", "''", "NULL", "''"),
    ("format(x)", "''", "NULL", "''"),
    ("concat_ws('-', x, 'a')", "''", "'a'", "'-a'"),
    ("'[4]' ->> x", "4294967296", "4", "NULL"),
    ("x ->> '$' > 0", "'0xffffffffffffffff'", "0", "1"),
    ("json(x)", "'\"\\v\"'", "'\"\\u0009\"'", "'\"\\u000b\"'"),
    ("json_valid(x)", "CAST('[4,56]' AS BLOB)", "0", "1"),
    ("json_error_position(x)", "'[1] x'", "1", "5"),
    ("log(x, 0.5)", "0.5", "NULL", "1.0"),
];

#[test]
fn a_corrected_function_keeps_its_old_result_only_for_a_table_that_stores_it() {
    let mut node = Node::new();
    for (expression, x, old, right) in CORRECTED {
        node.commit(&format!(
            "CREATE TABLE plain(x); INSERT INTO plain VALUES ({x});
             CREATE TABLE t(x CHECK (({expression}) IS {old}), g AS ({expression}) STORED);
             CREATE INDEX i ON t({expression});
             INSERT INTO t(x) VALUES ({x});"
        ));
        let lookup = format!("({expression}) IS (SELECT {expression} FROM plain)");
        for (sql, expected) in [
            (format!("SELECT quote({expression}) FROM plain"), *right),
            (
                format!("SELECT quote({expression}) FROM t NOT INDEXED"),
                *old,
            ),
            (
                format!("SELECT quote(g) FROM t INDEXED BY i WHERE {lookup}"),
                *old,
            ),
            ("PRAGMA integrity_check".to_owned(), "ok"),
        ] {
            assert_eq!(node.read(&sql).1.text(), expected, "{expression}: {sql}");
        }
        node.commit("DROP TABLE t; DROP TABLE plain");
    }
}

#[test]
fn a_cached_statement_follows_the_schema() {
    let mut node = Node::new();
    let expect = |node: &mut Node, day: &str| {
        let sql = "SELECT date(x) FROM t";
        assert_eq!(node.read(sql).1.text(), day);
        assert_eq!(node.execute(sql).1.text(), day);
    };
    node.commit("CREATE TABLE t(x); INSERT INTO t VALUES ('2024-12-31 23:59:59.9999')");
    expect(&mut node, "2024-12-31");
    node.commit("CREATE INDEX i ON t(date(x))");
    expect(&mut node, "2025-01-01");
    node.refused("DROP INDEX i; SELECT date(x) FROM t; SELECT missing");
    expect(&mut node, "2025-01-01");
    node.commit("DROP INDEX i");
    expect(&mut node, "2024-12-31");
}

/// The fault comes from converting 2^64 to an integer, whose result depends on the processor.
#[cfg(target_arch = "x86_64")]
#[test]
fn a_text_just_below_two_to_the_64th_is_still_misread() {
    let node = Node::new();
    let (_, rows) = node.read("SELECT CAST('18446744073709551000' AS REAL) > 2e19");
    assert_eq!(rows.integer(), 1);
}
