//! Compares two states of a database: their rows and the text of their schemas.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::{Duration, Instant};

use tidemark_protocol::difference::RestoreChanges;
use tidemark_protocol::node::{Difference, SchemaChange};

use super::{CompareError, ComparedState, Detail, differences};
use crate::testing::TestNode;

fn compare(
    now: &TestNode,
    past: &TestNode,
    is_wanted: bool,
) -> Result<Vec<Difference>, CompareError> {
    let changes = restore_changes(now, past, is_wanted)?;
    assert_eq!(changes.uncounted, [""; 0]);
    Ok(changes.differences)
}

fn restore_changes(
    now: &TestNode,
    past: &TestNode,
    is_wanted: bool,
) -> Result<RestoreChanges, CompareError> {
    changes_in(now, past, Detail::default(), is_wanted)
}

fn changes_in(
    now: &TestNode,
    past: &TestNode,
    detail: Detail<'_>,
    is_wanted: bool,
) -> Result<RestoreChanges, CompareError> {
    let hashes = past.database().view().unwrap().known_hashes();
    let deadline = Instant::now() + Duration::from_secs(60);
    let (from, to) = (&past.database(), &now.database());
    let states = [(from, Some(&*hashes)), (to, None)]
        .map(|(database, hashes)| ComparedState { database, hashes });
    let (positions, found) = differences(states, detail, deadline, &|| is_wanted)?;
    assert_eq!(positions, [past.position(), now.position()]);
    Ok(found.into())
}

/// Returns the current and the past database. Both have run `both`, and the current one also `since`.
fn states(both: &str, since: &str) -> (Arc<TestNode>, Arc<TestNode>) {
    let (now, past) = (TestNode::new(), TestNode::new());
    past.write(both);
    now.write(both);
    now.write(since);
    (now, past)
}

fn difference(kind: &str, name: &str, schema: SchemaChange, rows: [u64; 3]) -> Difference {
    let [rows_only_now, rows_only_then, rows_changed] = rows;
    Difference {
        kind: kind.to_owned(),
        name: name.to_owned(),
        schema,
        rows_only_now,
        rows_only_then,
        rows_changed,
    }
}

#[test]
fn each_kind_of_difference_is_counted_once() {
    use SchemaChange::{Changed, OnlyNow, OnlyThen, Same};
    let both = "
        CREATE TABLE same(a); INSERT INTO same VALUES (1), (NULL), (x'00');
        CREATE TABLE rows(id INTEGER PRIMARY KEY, v);
        INSERT INTO rows VALUES (1, 'a'), (2, 'b'), (3, 'c'), (4, NULL);
        CREATE TABLE keys(k TEXT, n, v, PRIMARY KEY (k, n)) WITHOUT ROWID;
        INSERT INTO keys VALUES ('x', 1, 1), ('x', 2, 2);
        CREATE TABLE wider(a); INSERT INTO wider VALUES (1), (2);
        CREATE TABLE gone(a); INSERT INTO gone VALUES (1), (1);
        CREATE INDEX old_index ON rows(v);
        CREATE VIEW seen AS SELECT 1;
        CREATE TABLE rekeyed(a, b); INSERT INTO rekeyed VALUES (1, 1), (1, 1), (2, 2);
        CREATE VIRTUAL TABLE search USING fts5(text); INSERT INTO search VALUES ('tide'), ('mark');";
    let since = "
        DELETE FROM rows WHERE id = 1; INSERT INTO rows VALUES (5, 'e'), (6, 'f');
        UPDATE rows SET v = '' WHERE id = 4;
        UPDATE keys SET v = 3 WHERE n = 2; UPDATE keys SET k = 'y' WHERE n = 1;
        ALTER TABLE wider ADD COLUMN b DEFAULT 7; UPDATE wider SET a = 3 WHERE a = 2;
        DROP TABLE gone; DROP INDEX old_index; CREATE TABLE new(a); INSERT INTO new VALUES (1);
        DROP VIEW seen; CREATE VIEW seen AS SELECT 2;
        DROP TABLE rekeyed; CREATE TABLE rekeyed(a PRIMARY KEY, b) WITHOUT ROWID;
        INSERT INTO rekeyed VALUES (1, 1), (3, 3);
        DELETE FROM search WHERE text = 'tide';";
    let (now, past) = states(both, since);
    compare(&now, &past, false).unwrap_err();
    let found = compare(&now, &past, true).unwrap();
    let expected = [
        difference("index", "old_index", OnlyThen, [0; 3]),
        difference("table", "gone", OnlyThen, [0, 2, 0]),
        difference("table", "keys", Same, [1, 1, 1]),
        difference("table", "new", OnlyNow, [1, 0, 0]),
        difference("table", "rekeyed", Changed, [1, 2, 0]),
        difference("table", "rows", Same, [2, 1, 1]),
        difference("table", "search", Same, [0, 1, 0]),
        difference("table", "wider", Changed, [0, 0, 1]),
        difference("view", "seen", Changed, [0; 3]),
    ];
    assert_eq!(found, expected);
}

#[test]
fn views_that_cannot_run_are_compared_by_their_text() {
    let both = "CREATE TABLE kept(a);
        CREATE VIEW of_dropped AS SELECT * FROM gone;
        CREATE VIEW of_view AS SELECT * FROM of_dropped;
        CREATE VIEW of_column AS SELECT missing FROM kept;
        CREATE VIEW of_function AS SELECT title_sort(a) FROM kept;
        CREATE VIEW of_refused AS SELECT load_extension(a), highlight(a, 1, 2, 3) FROM kept;
        CREATE VIEW of_collation AS SELECT a FROM kept ORDER BY a COLLATE localized;
        CREATE VIEW of_itself AS SELECT * FROM of_itself;
        CREATE TRIGGER on_view INSTEAD OF INSERT ON of_dropped BEGIN SELECT 1; END;
        CREATE TRIGGER to_dropped AFTER INSERT ON kept BEGIN INSERT INTO gone VALUES(1); END;
        CREATE TRIGGER to_function AFTER INSERT ON KEPT BEGIN SELECT title_sort(new.a); END";
    let (now, past) = states(both, "DROP VIEW of_function");
    let expected = difference("view", "of_function", SchemaChange::OnlyThen, [0; 3]);
    assert_eq!(compare(&now, &past, true).unwrap(), [expected]);
}

#[test]
fn rows_that_pages_do_not_show_are_counted_too() {
    let (now, past) = states(
        "CREATE VIRTUAL TABLE boxes USING rtree(id, low, high); INSERT INTO boxes VALUES (1, 2, 3), (2, 2, 3);
         CREATE TABLE notes(text); CREATE VIRTUAL TABLE search USING fts5(text, content=notes);
         CREATE VIRTUAL TABLE words USING fts5vocab(search, row)",
        "UPDATE boxes SET high = 4 WHERE id = 1;
         INSERT INTO notes VALUES ('high tide'); INSERT INTO search(search) VALUES ('rebuild')",
    );
    let expected = [
        ("boxes", [1, 1, 0]),
        ("notes", [1, 0, 0]),
        ("search", [1, 0, 0]),
        ("words", [2, 0, 0]),
    ];
    let expected = expected.map(|(name, rows)| difference("table", name, SchemaChange::Same, rows));
    assert_eq!(compare(&now, &past, true).unwrap(), expected);
}

#[test]
fn updates_are_unknown_if_it_is_not_certain_which_column_became_which() {
    let both = "CREATE TABLE t(id INTEGER PRIMARY KEY, a INT, b INT, z TEXT);
        INSERT INTO t VALUES (1, 1, 10, 'x'), (2, 2, 20, 'y'), (3, 3, 30, 'z')";
    let rebuilt = |columns: &str, values: &str| {
        format!(
            "CREATE TABLE n(id INTEGER PRIMARY KEY, {columns}); INSERT INTO n SELECT id, {values} FROM t;
             DROP TABLE t; ALTER TABLE n RENAME TO t"
        )
    };
    let altered = |edits: &str| edits.replace("ALTER", "ALTER TABLE t");
    for (since, changed) in [
        (
            altered("ALTER RENAME b TO c; UPDATE t SET c = 0 WHERE id = 1"),
            Some(1),
        ),
        (
            altered("ALTER RENAME a TO c; ALTER RENAME b TO d; ALTER ADD e"),
            Some(0),
        ),
        (
            altered("ALTER DROP a; UPDATE t SET b = 0 WHERE id = 1"),
            Some(1),
        ),
        (altered("ALTER DROP a; ALTER RENAME b TO c"), None),
        (altered("ALTER DROP a; ALTER ADD c INT"), None),
        (
            rebuilt("aa REAL, b INT, z TEXT", "nullif(a, 1), b, z"),
            None,
        ),
        (
            rebuilt(
                "a INT, note INT, c INT NOT NULL DEFAULT 0, z TEXT",
                "a, NULL, b, z",
            ),
            None,
        ),
        (
            rebuilt("a INT, b INT AS (a * a * 10) STORED, z TEXT", "a, z"),
            Some(2),
        ),
    ] {
        // Inserted rows are counted in any case.
        let (now, past) = states(both, &format!("{since}; INSERT INTO t(id) VALUES (4)"));
        let found = restore_changes(&now, &past, true).unwrap();
        let counts = Vec::from_iter(found.differences.iter().map(|it| found.known_counts(it)));
        assert_eq!(counts, [[Some(1), Some(0), changed]], "{since}");
        assert_eq!(found.differences[0].rows_changed, changed.unwrap_or(0));
    }
}

#[test]
fn a_search_index_that_is_named_differs_if_its_content_is_gone() {
    let (now, past) = states(
        "CREATE TABLE docs(text); INSERT INTO docs VALUES ('ebb');
         CREATE VIRTUAL TABLE search USING fts5(text, content=docs); INSERT INTO search(search) VALUES ('rebuild')",
        "DROP TABLE docs",
    );
    let detail = Detail {
        table: Some("search"),
        rows: 0,
    };
    let found = changes_in(&now, &past, detail, true).unwrap();
    assert_eq!(found.uncounted, ["search"]);
}

#[test]
fn a_search_index_without_content_differs_although_its_rows_do_not() {
    // SQLite cannot even list the rows of the second.
    for (options, uncounted) in [
        ("content=''", &[][..]),
        ("content='', columnsize=0", &["search"]),
    ] {
        let (now, past) = states(
            &format!(
                "CREATE VIRTUAL TABLE search USING fts5(text, {options}); INSERT INTO search(rowid, text) VALUES (1, 'ebb')"
            ),
            "INSERT INTO search(search, rowid, text) VALUES ('delete', 1, 'ebb'); INSERT INTO search(rowid, text) VALUES (1, 'flood')",
        );
        let expected = difference("table", "search", SchemaChange::Same, [0; 3]);
        let found = restore_changes(&now, &past, true).unwrap();
        assert_eq!(found.differences, [expected]);
        assert_eq!(found.uncounted, uncounted);
    }
}

#[test]
fn a_search_index_whose_content_is_gone_has_unknown_counts_if_it_differs() {
    let both = "CREATE TABLE docs(text); INSERT INTO docs VALUES ('ebb');
        CREATE VIRTUAL TABLE search USING fts5(text, content=docs); INSERT INTO search(search) VALUES ('rebuild');
        CREATE VIRTUAL TABLE words USING fts5vocab(missing, row); DROP TABLE docs";
    let (now, past) = states(both, "CREATE VIRTUAL TABLE other USING fts5(text)");
    assert_eq!(compare(&now, &past, true).unwrap().len(), 1);
    let (now, past) = states(both, "DROP TABLE search");
    assert_eq!(
        restore_changes(&now, &past, true).unwrap().uncounted,
        ["search"]
    );
}
