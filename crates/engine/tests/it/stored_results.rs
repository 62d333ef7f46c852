//! Indexes, generated columns and `CHECK`s of earlier releases hold what those computed, so their results must never change.

use std::sync::atomic::Ordering;

use tidemark_engine::Options;
use tidemark_protocol::{Rights, Rules};

use crate::dump::{export, framed, import};
use crate::support::{Node, Rows, soon, stamp, statement};

const VISITS: &str = "CREATE TABLE t(x); INSERT INTO t VALUES ('2024-12-31 23:59:59.9999')";
const OLD_DAY: &str = "2025-01-01";
const RIGHT_DAY: &str = "2024-12-31";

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

/// Returns a database in which `sql` ran before the upgrade was complete.
fn upgraded(sql: &str) -> Node {
    let options = Options::default();
    options.has_older_writers.store(true, Ordering::Relaxed);
    let mut node = Node::with(&options);
    node.commit(sql);
    options.has_older_writers.store(false, Ordering::Relaxed);
    node
}

/// Checks the day at a reader and at the owner, both of which keep the compiled statement.
#[track_caller]
fn expect_day(node: &mut Node, day: &str) {
    let sql = "SELECT date(x) FROM t";
    assert_eq!(node.read(sql).1.text(), day);
    assert_eq!(node.execute(sql).1.text(), day);
    assert_eq!(node.read("PRAGMA integrity_check").1.text(), "ok");
}

fn is_marked(node: &Node) -> bool {
    let mut snapshot = node.database.snapshot().unwrap();
    snapshot.stores_corrected_results().unwrap()
}

#[test]
fn a_corrected_function_keeps_its_old_result_only_for_an_old_table_that_stores_it() {
    for (expression, x, old, right) in CORRECTED {
        let create = |result: &str| {
            format!(
                "CREATE TABLE t(x CHECK (({expression}) IS {result}), g AS ({expression}) STORED);
                 CREATE INDEX i ON t({expression});
                 INSERT INTO t(x) VALUES ({x});"
            )
        };
        let check = |node: &Node, stored: &str| {
            let lookup = format!("({expression}) IS (SELECT {expression} FROM plain)");
            for (sql, expected) in [
                (format!("SELECT quote({expression}) FROM plain"), *right),
                (
                    format!("SELECT quote({expression}) FROM t NOT INDEXED"),
                    stored,
                ),
                (
                    format!("SELECT quote(g) FROM t INDEXED BY i WHERE {lookup}"),
                    stored,
                ),
                ("PRAGMA integrity_check".to_owned(), "ok"),
            ] {
                assert_eq!(node.read(&sql).1.text(), expected, "{expression}: {sql}");
            }
        };
        let mut node = upgraded(&create(old));
        node.commit(&format!(
            "CREATE TABLE plain(x); INSERT INTO plain VALUES ({x})"
        ));
        check(&node, old);
        node.commit(&format!("DROP TABLE t; {}", create(right)));
        check(&node, right);
    }
}

#[test]
fn an_index_gets_the_right_results_once_no_old_one_of_its_group_is_left() {
    let mut node = upgraded(&format!("{VISITS}; CREATE INDEX i ON t(date(x))"));
    node.commit("CREATE INDEX j ON t(x) WHERE unixepoch(x) >= 1735689600");
    node.commit("VACUUM");
    expect_day(&mut node, OLD_DAY);
    let recreate = "DROP INDEX i; DROP INDEX j; CREATE INDEX i ON t(date(x))";
    node.refused(&format!(
        "{recreate}; SELECT date(x) FROM t; SELECT missing"
    ));
    expect_day(&mut node, OLD_DAY);
    assert!(!is_marked(&node));

    node.commit(recreate);
    node.commit("VACUUM");
    expect_day(&mut node, RIGHT_DAY);
    assert!(is_marked(&node));
    node.commit("DROP INDEX i");
    expect_day(&mut node, RIGHT_DAY);
}

#[test]
fn an_old_index_of_another_group_does_not_count() {
    let mut node = upgraded(&format!(
        "{VISITS}; CREATE INDEX i ON t(concat_ws('-', '', x))"
    ));
    node.commit("CREATE INDEX j ON t(date(x))");
    expect_day(&mut node, RIGHT_DAY);
}

#[test]
fn a_view_counts_as_its_tables_and_a_trigger_is_judged_apart_from_its_statement() {
    let mut node = upgraded(&format!("{VISITS}; CREATE INDEX i ON t(date(x))"));
    node.commit(
        "CREATE VIEW days AS SELECT date(x) FROM t NOT INDEXED;
         CREATE TABLE plain(x, day);
         CREATE TRIGGER clear AFTER INSERT ON plain BEGIN DELETE FROM t WHERE date(x) = date(new.x); END;
         CREATE TRIGGER note AFTER DELETE ON t BEGIN UPDATE plain SET x = date(old.x); END",
    );
    assert_eq!(node.read("SELECT * FROM days").1.text(), OLD_DAY);
    node.commit(
        "INSERT INTO plain SELECT x, date(x) FROM (SELECT '2024-12-31 23:59:59.9999' AS x)",
    );
    assert_eq!(node.read("SELECT day FROM plain").1.text(), RIGHT_DAY);
    assert_eq!(node.read("SELECT x FROM plain").1.text(), OLD_DAY);
}

/// Returns an old and a new database in which `sql` ran, and an import of each, with the day that each must store.
fn old_and_new(sql: &str) -> [(Node, &'static str); 4] {
    let (old, mut new) = (upgraded(sql), Node::new());
    new.commit(sql);
    let [old_copy, new_copy] = [&old, &new].map(|node| {
        let mut copy = Node::new();
        import(&mut copy, &export(node));
        copy
    });
    [
        (old, OLD_DAY),
        (old_copy, OLD_DAY),
        (new, RIGHT_DAY),
        (new_copy, RIGHT_DAY),
    ]
}

#[test]
fn an_import_and_a_rebuilt_table_keep_their_results() {
    let sql = "CREATE TABLE t(x, n TEXT, day AS (date(x)) STORED); INSERT INTO t VALUES ('2024-12-31 23:59:59.9999', '1')";
    for (mut node, day) in old_and_new(sql) {
        node.commit("ALTER TABLE t ALTER COLUMN n TO n INTEGER");
        assert_eq!(node.read("SELECT day FROM t").1.text(), day);
        expect_day(&mut node, day);
        node.commit(&format!("DROP TABLE t; {sql}"));
        expect_day(&mut node, RIGHT_DAY);
    }
}

#[test]
fn a_full_text_index_without_content_gets_the_text_that_it_has_indexed() {
    let sql = format!(
        "{VISITS}; CREATE TABLE gone(day);
         CREATE VIEW days AS SELECT rowid AS id, date(x) AS day FROM t;
         CREATE VIRTUAL TABLE viewed USING fts5(day, content = days, content_rowid = id);
         CREATE VIRTUAL TABLE fed USING fts5(day, content='');
         CREATE TRIGGER forget AFTER DELETE ON t BEGIN
             INSERT INTO fed(fed, rowid, day) VALUES ('delete', old.rowid, date(old.x));
             INSERT INTO gone VALUES (date(old.x));
         END;
         INSERT INTO viewed(viewed) VALUES ('rebuild');
         CREATE TRIGGER feed INSTEAD OF INSERT ON days BEGIN INSERT INTO fed(rowid, day) VALUES (new.id, new.day); END;
         INSERT INTO days SELECT rowid, date(x) FROM t"
    );
    for (mut node, day) in old_and_new(&sql) {
        let found = node.read(&format!("SELECT day FROM viewed('\"{day}\"')"));
        assert_eq!(found.1.text(), day);
        let count = format!("SELECT count(*) FROM fed('\"{day}\"')");
        assert_eq!(node.read(&count).1.integer(), 1);
        expect_day(&mut node, RIGHT_DAY);
        node.commit("DELETE FROM t");
        assert_eq!(node.read(&count).1.integer(), 0);
        assert_eq!(node.read("SELECT day FROM gone").1.text(), RIGHT_DAY);
    }
}

#[test]
fn only_an_export_of_an_earlier_release_has_old_results_without_saying_so() {
    let sql = format!(
        "{}{VISITS}; CREATE INDEX i ON t(date(x));",
        export(&Node::new())
    );
    for (sql, day) in [
        (sql.replace("/* Format 2. */ ", ""), OLD_DAY),
        (sql, RIGHT_DAY),
    ] {
        let mut node = Node::new();
        import(&mut node, &sql);
        expect_day(&mut node, day);
    }
}

#[test]
fn a_new_full_text_index_in_an_old_database_agrees_with_its_generated_column() {
    for (old, day) in [
        ("CREATE VIRTUAL TABLE other USING fts5(a)", RIGHT_DAY),
        (
            "CREATE VIRTUAL TABLE other USING fts5(a, content='')",
            OLD_DAY,
        ),
        ("CREATE INDEX i ON t(date(x))", OLD_DAY),
        ("CREATE INDEX i ON t(abs(x))", RIGHT_DAY),
    ] {
        let mut node = upgraded(&format!("{VISITS}; {old}"));
        node.commit(
            "ALTER TABLE t ADD day AS (date(x));
             CREATE VIRTUAL TABLE f USING fts5(day, content=t);
             INSERT INTO f(rowid, day) SELECT rowid, date(x) FROM t NOT INDEXED;
             INSERT INTO f(f, rank) VALUES ('integrity-check', 1)",
        );
        expect_day(&mut node, day);
        let mut copy = Node::new();
        import(&mut copy, &export(&node));
        expect_day(&mut copy, day);
    }
}

#[test]
fn dropping_an_old_index_does_not_change_the_text_of_a_new_full_text_index() {
    let mut node = upgraded(&format!("{VISITS}; CREATE INDEX i ON t(date(x))"));
    node.commit(
        "CREATE VIEW days AS SELECT rowid AS id, date(x) AS day FROM t;
         CREATE VIRTUAL TABLE f USING fts5(day, content=days, content_rowid=id);
         INSERT INTO f(f) VALUES ('rebuild'); DROP INDEX i",
    );
    let mut copy = Node::new();
    import(&mut copy, &export(&node));
    for mut node in [node, copy] {
        assert_eq!(node.read("SELECT day FROM f('2025')").1.text(), OLD_DAY);
        node.commit("DROP TABLE f; CREATE INDEX i ON t(date(x))");
        expect_day(&mut node, RIGHT_DAY);
    }
}

const GENERATED: &str = "ALTER TABLE t ADD day AS (date(x))";
const STORED: &str = "CREATE TABLE s(x, day AS (date(x)) STORED); CREATE INDEX si ON s(date(x), day, x); INSERT INTO s SELECT x FROM t";
const VIEWED: &str = "CREATE VIEW days AS SELECT rowid AS id, date(x) AS day FROM t;
    CREATE VIRTUAL TABLE f USING fts5(day, content=days, content_rowid=id); INSERT INTO f(f) VALUES ('rebuild')";

fn corrected(sql: &str) -> Node {
    let mut node = Node::new();
    node.commit(sql);
    node
}

/// Exports a database with the mark of 0.3.0, as that release's command does when it converts any SQLite file.
fn export_as_old(node: &Node) -> String {
    export(node).replace("/* Format 2. */ ", "")
}

#[track_caller]
fn expect_refusal(node: &mut Node, sql: &str, reason: &str) {
    let (sql, mut rows) = ([statement(sql)], Rows::default());
    let ran = node.owner.execute_under(
        Rules::Script,
        Rights::ALL,
        &sql,
        &stamp(),
        &soon(),
        &mut rows,
    );
    let error = ran.unwrap_err().to_string();
    assert!(error.contains(reason), "{error}");
    assert!(node.refused("SELECT * FROM t").contains("no such table"));
}

#[test]
fn an_export_is_refused_only_if_its_data_depends_on_results_that_differ_in_the_target() {
    let other = "CREATE TABLE y(a); CREATE INDEX yi ON y(date(a)); CREATE VIRTUAL TABLE yf USING fts5(a, content='')";
    let contentless = "CREATE VIRTUAL TABLE f USING fts5(day, content=''); INSERT INTO f(rowid, day) SELECT 1, date(x) FROM t;
        CREATE TRIGGER feed AFTER INSERT ON t BEGIN INSERT INTO f(rowid, day) VALUES (new.rowid, date(new.x)); END";
    let through_view = contentless.replace("date(new.x)", "(SELECT day FROM days WHERE x = new.x)");
    let through_view =
        format!("CREATE VIEW days AS SELECT x, date(x) AS day FROM t; {through_view}");
    let other_text = contentless
        .replace("content=''", "content=t")
        .replace("day", "x");
    let ordinary = "CREATE INDEX i ON t(date(x)); CREATE TABLE empty(x, day AS (date(x)));
        CREATE VIRTUAL TABLE f USING fts5(x, content=t); INSERT INTO f(f) VALUES ('rebuild')";
    let in_old_cell = Options::default();
    in_old_cell.has_older_writers.store(true, Ordering::Relaxed);
    let [old, new]: [fn(&str) -> Node; 2] = [upgraded, corrected];
    for (source, mut target) in [
        (old, corrected(other)),
        (new, upgraded(other)),
        (new, Node::with(&in_old_cell)),
    ] {
        let file = |sql: &str| export(&source(&format!("{VISITS}; {sql}")));
        for sql in [
            GENERATED,
            STORED,
            VIEWED,
            contentless,
            &through_view,
            &other_text,
        ] {
            expect_refusal(&mut target, &file(sql), "would compute other results");
        }
        import(&mut target, &file(ordinary));
        assert_eq!(target.read("SELECT count(*) FROM f('2024')").1.integer(), 1);
    }
}

#[test]
fn data_that_is_the_same_under_both_results_is_imported_as_it_is() {
    let other = "CREATE TABLE y(a); CREATE INDEX yi ON y(date(a), a ->> 'k'); CREATE VIRTUAL TABLE yf USING fts5(a, content=y)";
    // In the text, `@` stands for the trigger's row. The first index has more text than its content.
    for (options, text) in [
        ("content=t", "@a || ' ' || @s"),
        ("content=v, content_rowid=id", "@a || ' ' || date(@at)"),
        ("content=''", "@a"),
        ("content='', contentless_delete=1", "substr(@a, 1)"),
    ] {
        let [added, removed] = ["new.", "old."].map(|row| text.replace('@', row));
        let delete = match options.contains("delete") {
            true => "DELETE FROM f WHERE rowid = old.id".to_owned(),
            false => format!("INSERT INTO f(f, rowid, s) VALUES ('delete', old.id, {removed})"),
        };
        let sql = format!(
            "CREATE TABLE t(id INTEGER PRIMARY KEY, a, j, at, s AS (j ->> 'k'), day AS (date(at)) STORED UNIQUE ON CONFLICT REPLACE);
             CREATE VIEW v AS SELECT id, a || ' ' || date(at) AS s FROM t;
             CREATE VIRTUAL TABLE f USING fts5(s, {options});
             CREATE TRIGGER feed AFTER INSERT ON t BEGIN INSERT INTO f(rowid, s) VALUES (new.id, {added}); SELECT date(new.at); END;
             CREATE TRIGGER forget AFTER DELETE ON t BEGIN {delete}; END;
             INSERT INTO t VALUES (1, 'ann', json_object('k', 'red'), '2025-05-05 12:00')"
        );
        let source = corrected(&sql);
        for (file, mut target) in [
            (export_as_old(&source), Node::new()),
            (export_as_old(&source), corrected(other)),
            (export(&source), upgraded(other)),
        ] {
            import(&mut target, &file);
            let count = "SELECT count(*) FROM f('ann')";
            assert_eq!(target.read(count).1.integer(), 1, "{options}");
            target.commit("DELETE FROM t");
            assert_eq!(target.read(count).1.integer(), 0, "{options}");
        }
    }
}

#[test]
fn an_export_with_a_wrong_mark_loses_no_row() {
    let source = corrected(
        "CREATE TABLE t(x, day AS (date(x)) UNIQUE ON CONFLICT REPLACE);
         INSERT INTO t VALUES ('2024-12-31 23:59:59.9999'), ('2025-01-01')",
    );
    let mut copy = Node::new();
    expect_refusal(
        &mut copy,
        &export_as_old(&source),
        "only 1 of the export's 2 rows",
    );
    import(&mut copy, &export(&source));
    assert_eq!(copy.read("SELECT count(*) FROM t").1.integer(), 2);
}

#[test]
fn a_full_text_index_in_a_file_with_a_wrong_mark_or_none_is_rebuilt() {
    let of_column = format!(
        "{GENERATED}; CREATE VIRTUAL TABLE f USING fts5(day, content=t); INSERT INTO f(f) VALUES ('rebuild')"
    );
    let of_stored = format!(
        "{STORED}; CREATE VIRTUAL TABLE f USING fts5(day, content=s); INSERT INTO f(f) VALUES ('rebuild')"
    );
    for index in [VIEWED, of_column.as_str(), of_stored.as_str()] {
        let sql = format!("{VISITS}; {index}");
        let old = export(&upgraded(&sql));
        let unmarked = String::from_iter(old.lines().filter(|it| !it.starts_with("/*")));
        for (file, day) in [
            (unmarked, RIGHT_DAY),
            (export_as_old(&corrected(&sql)), OLD_DAY),
        ] {
            let mut copy = Node::new();
            import(&mut copy, &file);
            let found = copy.read(&format!("SELECT day FROM f('\"{day}\"')"));
            assert_eq!(found.1.text(), day);
        }
    }
}

#[test]
fn an_import_adds_no_row_to_a_full_text_index_of_only_some() {
    let sql = format!("{VISITS}; {VIEWED}; INSERT INTO t VALUES ('1999-01-01')");
    let mut copy = Node::new();
    import(&mut copy, &export(&corrected(&sql)));
    assert_eq!(copy.read("SELECT count(*) FROM f('1999')").1.integer(), 0);
}

#[test]
fn a_database_stays_marked_when_it_is_restored_to_a_state_without_corrected_results() {
    let (mut past, mut node) = (corrected(VISITS), corrected(VISITS));
    node.commit("CREATE INDEX i ON t(date(x))");
    let hashes = past.owner.page_hashes();
    let read = |page, into: &mut _| past.owner.page(page, into).map_err(std::io::Error::other);
    let restored = node.owner.restore(&hashes, read, &stamp(), &[]);
    let next = restored.unwrap().expect("the pages differ").header().next;
    node.owner.apply_pending(next.seq).unwrap();
    assert!(!is_marked(&past));
    assert!(is_marked(&node));
}

/// An expression, a value of `x`, the result of 0.5.0, and the right result unless it is an error.
#[rustfmt::skip]
const NOT_STORED_ANEW: &[(&str, &str, &str, Option<&str>)] = &[
    (r"regexp_replace(x, '(a) (b)', '\2 \1')", "'a b'", "'a b'", None),
    ("regexp_replace(x, '(a)?b', '<$1>')", "'b'", "'b'", Some("'<>'")),
    ("split_part(x, ', ', 1)", "'a'", "''", Some("'a'")),
    ("caverphone(x)", "'Peter'", "'ATA1111111'", Some("'PTA1111111'")),
    ("jaro_winkler(x, 'z') > 0", "'abcdez'", "1", Some("0")),
    // The doubling comes from converting 2^64 to an integer, which depends on the processor.
    #[cfg(target_arch = "x86_64")]
    ("CAST(x AS REAL) > 2e19", "'1.8446744073709551e19'", "1", Some("0")),
    #[cfg(target_arch = "x86_64")]
    ("x ->> '$' > 2e19", "'18446744073709551000'", "1", Some("0")),
    #[cfg(target_arch = "x86_64")]
    ("x + ('1.8446744073709551e19' + 0) > 2e19", "1", "1", Some("0")),
];

#[test]
fn a_wrong_result_stays_in_an_existing_row_and_enters_no_new_one() {
    for (expression, x, old, right) in NOT_STORED_ANEW {
        let mut node = Node::new();
        let fill = |table| format!("INSERT INTO {table}(x) VALUES ({x});");
        let schema = format!(
            "CREATE TABLE t(x, g AS ({expression})); CREATE TABLE u(x, n TEXT); CREATE INDEX i ON u({expression});
             CREATE TABLE plain(x);"
        );
        import(
            &mut node,
            &framed(&[schema, fill("t"), fill("u"), fill("plain")].concat()),
        );
        let plain = node.try_read(&[statement(&format!("SELECT quote({expression}) FROM plain"))]);
        assert_eq!(
            plain.ok().map(|it| it.1.text()).as_deref(),
            *right,
            "{expression}"
        );
        for sql in [
            fill("t"),
            fill("u"),
            format!("CREATE INDEX j ON plain({expression})"),
        ] {
            let message = node.refused(&sql);
            assert!(
                message.contains("generated column") || right.is_none(),
                "{sql}: {message}"
            );
        }
        node.commit("REINDEX; ALTER TABLE u ALTER COLUMN n TO n INTEGER");
        node.commit("VACUUM");
        let mut copy = Node::new();
        import(&mut copy, &export(&node));
        for mut node in [node, copy] {
            assert_eq!(
                node.read("SELECT quote(g) FROM t").1.text(),
                *old,
                "{expression}"
            );
            assert_eq!(node.read("PRAGMA integrity_check").1.text(), "ok");
            node.commit("DELETE FROM t WHERE rowid = 1; DELETE FROM u WHERE rowid = 1");
            assert_eq!(node.read("PRAGMA integrity_check").1.text(), "ok");
        }
    }
}

#[test]
fn an_added_column_or_a_full_text_index_gets_no_wrong_result_but_loses_an_old_one() {
    let text = |row| format!("regexp_replace({row}x, 'dollar', 'US$')");
    let [plain, new, old] = ["", "new.", "old."].map(text);
    let mut node = Node::new();
    let sql = format!(
        "CREATE TABLE t(x); CREATE VIRTUAL TABLE f USING fts5(x, content='');
         CREATE TRIGGER feed AFTER INSERT ON t BEGIN INSERT INTO f(rowid, x) VALUES (new.rowid, {new}); END;
         CREATE TRIGGER forget AFTER DELETE ON t BEGIN INSERT INTO f(f, rowid, x) VALUES ('delete', old.rowid, {old}); END;
         INSERT INTO t VALUES ('dollar');"
    );
    import(&mut node, &framed(&sql));
    for sql in [
        "INSERT INTO t VALUES ('dollar')",
        &format!("ALTER TABLE t ADD g AS ({plain})"),
    ] {
        assert!(node.refused(sql).contains("$$ for a dollar sign"), "{sql}");
    }
    node.commit("ALTER TABLE t ADD g AS (regexp_replace(x, 'dollar', 'US$$'))");
    assert_eq!(node.read("SELECT g FROM t").1.text(), "US$");
    assert_eq!(node.read("SELECT count(*) FROM f('dollar')").1.integer(), 1);
    node.commit("DELETE FROM t");
    assert_eq!(node.read("SELECT count(*) FROM f('dollar')").1.integer(), 0);
}
