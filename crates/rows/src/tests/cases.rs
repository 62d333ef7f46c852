//! Which changes come in which order, and what they cost. Cursors count changes, so these results must never change.

use std::ops::ControlFlow;
use std::sync::Arc;

use super::database::{Database, Lines, layout};
use crate::{Change, Decoder, Error, Options};

/// Runs each transaction, and compares its changes. Those of the first are a snapshot.
fn check(options: Options, steps: &[(&str, &str)]) {
    let (mut database, mut lines) = (Database::new(steps[0].0), Lines::default());
    let mut decoder = Decoder::snapshot(&database, Arc::new(layout), options, &mut lines).unwrap();
    assert_eq!(lines.0.join(", "), steps[0].1);
    for (sql, expected) in &steps[1..] {
        let (old, mut lines) = (database.file.clone(), Lines::default());
        let written = database.write(sql).unwrap();
        if !expected.is_empty() {
            // An attempt that fails must leave the decoder as it was.
            let mut stop = |_: Change<'_>| ControlFlow::Break(());
            let stopped = decoder.advance(&*old, &database, written.clone(), &mut stop);
            assert!(matches!(stopped, Err(Error::Stopped)), "{sql}");
        }
        decoder
            .advance(&*old, &database, written, &mut lines)
            .unwrap();
        assert_eq!(lines.0.join(", "), *expected, "{sql}");
    }
}

#[test]
fn rows_come_by_table_with_deletes_first_in_the_order_of_the_tree() {
    check(Options::default(), &[
        ("CREATE TABLE b(k TEXT PRIMARY KEY, v); INSERT INTO b VALUES ('z', 1), ('y', 1), (NULL, 1);
          CREATE TABLE a(k PRIMARY KEY DESC, v) WITHOUT ROWID; INSERT INTO a VALUES (1, 0.0), (2, 1)",
         "schema a, schema b, r a k=2, r a k=1, r b k=z, r b k=y, r b rowid=3"),
        ("REPLACE INTO b VALUES ('x', 1), ('y', 2), ('z', 1); UPDATE a SET k = 3 WHERE k = 2",
         "d a k=2, c a k=3, c b k=x, u b k=y"),
        ("UPDATE a SET v = v * -1 WHERE k = 1", "u a k=1"),
        ("UPDATE a SET v = 1.0 WHERE k = 3", "u a k=3"),
        ("CREATE INDEX i ON b(v); ANALYZE", ""),
        ("DELETE FROM a", "d a k=3, d a k=1"),
    ]);
}

const TWO_TABLES: &str = "CREATE TABLE a(x, y); CREATE TABLE z(x); INSERT INTO a VALUES (1, 2); INSERT INTO z VALUES (3)";

#[test]
fn a_table_is_reset_only_if_its_rows_do_not_fit() {
    check(
        Options::default(),
        &[
            (TWO_TABLES, "schema a, schema z, r a rowid=1, r z rowid=1"),
            (
                "ALTER TABLE a RENAME TO b; DROP TABLE z",
                "drop z, rename a b, schema b",
            ),
            ("ALTER TABLE b RENAME y TO w", "schema b"),
            (
                "ALTER TABLE b ADD n DEFAULT 4; UPDATE b SET n = 4",
                "schema b+",
            ),
            ("ALTER TABLE b DROP n", "truncate b, schema b, c b rowid=1"),
            (
                "ALTER TABLE b DROP x; ALTER TABLE b ADD y",
                "truncate b, schema b, c b rowid=1",
            ),
            (
                "ALTER TABLE b ADD rowid",
                "truncate b, schema b, c b _rowid_=1",
            ),
            (
                "DROP TABLE b; CREATE TABLE \"c'\"\"\"(p, q DEFAULT (1 + random()), s DEFAULT CURRENT_TIME) RANDOM ROWID",
                "drop b, schema c'\"",
            ),
        ],
    );
}

/// Runs each transaction on a database of its own with [`LOGIN`], and compares its changes.
fn check_each(cases: &[(&str, &str)]) {
    let snapshot = "schema empty, schema login, r login id=1, r login id=2";
    for case in cases {
        check(Options::default(), &[(LOGIN, snapshot), *case]);
    }
}

const LOGIN: &str = r#"CREATE TABLE "empty"(x); CREATE TABLE "login"(id INTEGER PRIMARY KEY, name);
    INSERT INTO login VALUES (1, 'Ada'), (2, 'Bob')"#;

#[test]
fn a_drop_and_a_creation_are_no_rename() {
    check_each(&[
        (
            "DROP TABLE login; CREATE TABLE colour(id INTEGER PRIMARY KEY, name)",
            "drop login, schema colour",
        ),
        (
            r#"DROP TABLE login; CREATE TABLE "colour"(id INTEGER PRIMARY KEY, name); INSERT INTO colour VALUES (1, 'red'), (2, 'Bob')"#,
            "drop login, schema colour, c colour id=1, c colour id=2",
        ),
        (
            "DROP TABLE login; CREATE TABLE colour(id INTEGER PRIMARY KEY, name); INSERT INTO colour VALUES (1, 'red')",
            "drop login, schema colour, c colour id=1",
        ),
        (
            r#"DROP TABLE empty; CREATE TABLE "other"(x)"#,
            "drop empty, schema other",
        ),
    ]);
}

#[test]
fn no_old_value_comes_under_a_new_name() {
    let again = "truncate login, schema login, c login id=1, c login id=2";
    check_each(&[
        (
            "ALTER TABLE login DROP name; ALTER TABLE login ADD nickname",
            again,
        ),
        (
            "ALTER TABLE login DROP name; ALTER TABLE login ADD nickname; UPDATE login SET nickname = 'A'",
            again,
        ),
        (
            "UPDATE login SET name = NULL WHERE id = 1; ALTER TABLE login RENAME name TO nickname",
            again,
        ),
        (
            "DROP TABLE login; CREATE TABLE login(id INTEGER PRIMARY KEY, nickname)",
            "truncate login, schema login",
        ),
        (
            "DELETE FROM login WHERE id = 1; ALTER TABLE login RENAME TO person",
            "rename login person, truncate person, schema person, c person id=2",
        ),
    ]);
}

#[test]
fn a_rename_that_can_be_told_stays_one() {
    check_each(&[
        (
            "ALTER TABLE empty RENAME TO other",
            "rename empty other, schema other",
        ),
        (
            "ALTER TABLE empty RENAME TO other; CREATE INDEX by_x ON other(x); DROP TABLE login",
            "drop login, rename empty other, schema other",
        ),
        (
            "ALTER TABLE login RENAME TO person; ALTER TABLE person ADD age; INSERT INTO person VALUES (3, 'Cy', 9)",
            "rename login person, schema person+, c person id=3",
        ),
        (
            "ALTER TABLE login RENAME name TO nickname; INSERT INTO login VALUES (3, 'Cy')",
            "schema login, c login id=3",
        ),
    ]);
}

#[test]
fn rows_only_turns_changes_of_tables_into_deletes() {
    check(
        Options {
            rows_only: true,
            ..Options::default()
        },
        &[
            (TWO_TABLES, "r a rowid=1, r z rowid=1"),
            (
                "ALTER TABLE a RENAME TO b; DROP TABLE z",
                "d a rowid=1, c b rowid=1, d z rowid=1",
            ),
            ("ALTER TABLE b DROP x", "d b rowid=1, c b rowid=1"),
            (
                "ALTER TABLE b ADD x; CREATE VIRTUAL TABLE r USING rtree(id, l, h)",
                "",
            ),
            ("DROP TABLE r", ""),
            ("ALTER TABLE b ADD n DEFAULT 7", "d b rowid=1, c b rowid=1"),
            ("ALTER TABLE b RENAME n TO m", "d b rowid=1, c b rowid=1"),
            ("ALTER TABLE b ALTER COLUMN x TO x INT", ""),
            (
                "ALTER TABLE b ALTER COLUMN x TO x BOOL",
                "d b rowid=1, c b rowid=1",
            ),
        ],
    );
}

#[test]
fn a_table_enters_and_leaves_a_filter_whole() {
    let tables = Some(vec!["A".to_owned()]);
    check(
        Options {
            tables,
            ..Options::default()
        },
        &[
            (TWO_TABLES, "schema a, r a rowid=1"),
            ("UPDATE z SET x = 4", ""),
            ("ALTER TABLE a RENAME TO b", "drop a"),
            ("ALTER TABLE z RENAME TO a", "schema a, c a rowid=1"),
        ],
    );
}

#[test]
fn virtual_tables_come_under_their_own_names() {
    check(
        Options::default(),
        &[
            (
                "CREATE VIRTUAL TABLE f USING fts5(a); CREATE VIRTUAL TABLE r USING rtree(id, l, h)",
                "schema f, schema r, touched r",
            ),
            (
                "INSERT INTO f VALUES ('x'); INSERT INTO r VALUES (1, 2, 3)",
                "touched r, c f rowid=1",
            ),
            (
                "ALTER TABLE f RENAME TO g; ALTER TABLE r RENAME TO s",
                "rename f g, rename r s, schema g, schema s",
            ),
            ("VACUUM", ""),
            (
                "CREATE TABLE e_body(a); CREATE VIRTUAL TABLE e USING fts5(a, content=e_body)",
                "schema e, touched e, schema e_body",
            ),
            (
                "INSERT INTO e_body VALUES ('x'); INSERT INTO e(e) VALUES ('rebuild')",
                "touched e, c e_body rowid=1",
            ),
            (
                "CREATE VIRTUAL TABLE v USING fts5vocab(g, row); DROP TABLE s",
                "drop s, schema v, touched v",
            ),
        ],
    );
}

/// A table whose tree has three levels.
pub(super) const LARGE: &str = "CREATE TABLE large(id INTEGER PRIMARY KEY, n, v); CREATE INDEX by_n ON large(n);
    WITH s(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM s LIMIT 2000) INSERT INTO large SELECT i, i, zeroblob(1900) FROM s;
    UPDATE large SET v = printf('%.*c', 100000, 'a') WHERE id = 999;";

#[test]
fn a_small_transaction_reads_few_pages_of_a_large_database() {
    let views = (0..40).map(|at| format!("CREATE VIEW v{at} AS SELECT '{}';", "x".repeat(3000)));
    let mut database = Database::new(&(views.collect::<String>() + LARGE));
    let mut decoder = Decoder::open(&database, Arc::new(layout), Options::default()).unwrap();
    for (sql, expected, reads_max) in [
        (
            "UPDATE large SET n = 777 WHERE id = 1000",
            "u large id=1000",
            1,
        ),
        (
            "INSERT INTO large VALUES (3000, 0, zeroblob(3000))",
            "c large id=3000",
            4,
        ),
        (
            "UPDATE large SET n = 2 WHERE id IN (7, 1900)",
            "u large id=7, u large id=1900",
            3,
        ),
    ] {
        let (old, mut lines) = (database.file.clone(), Lines::default());
        let written = database.write(sql).unwrap();
        database.reads.set(0);
        decoder
            .advance(&*old, &database, written, &mut lines)
            .unwrap();
        assert_eq!(lines.0.join(", "), expected);
        assert!(
            database.reads.get() <= reads_max,
            "{sql}: {:?}",
            database.reads
        );
    }
}
