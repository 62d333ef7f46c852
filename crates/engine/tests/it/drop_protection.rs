//! A database with drop protection refuses a transaction in which dropping a table costs rows of another.

use std::sync::Arc;

use tidemark_engine::{Admission, Growth, UsedPages};
use tidemark_protocol::Failure;

use crate::support::{Node, soon, stamp};

const ROOMS: &str = "CREATE TABLE room (id INTEGER PRIMARY KEY); INSERT INTO room VALUES (1), (2);
    CREATE TABLE post (room REFERENCES room ON DELETE CASCADE); INSERT INTO post VALUES (1), (2);";
const REBUILD: &str =
    "CREATE TABLE new (id INTEGER PRIMARY KEY, topic); INSERT INTO new (id) SELECT id FROM room;
    DROP TABLE room; ALTER TABLE new RENAME TO room;";
const SAVE: &str = "CREATE TABLE kept AS SELECT * FROM post;";
const COPY_BACK: &str = "INSERT INTO post SELECT * FROM kept;";
const HARM: &str = r#"drop protection refuses this transaction: dropping "room" deletes rows of "post" (2 before, 0 after)"#;

#[derive(Debug)]
struct Protection(bool);

impl Admission for Protection {
    fn has_drop_protection(&self) -> bool {
        self.0
    }

    fn is_above_limit(&self, _: u32) -> bool {
        false
    }

    fn admit(&self, _: Growth, _: Option<UsedPages>) -> Result<(), Failure> {
        Ok(())
    }
}

fn rooms(is_protected: bool) -> Node {
    let mut node = Node::new();
    node.commit(ROOMS);
    node.owner.set_admission(Arc::new(Protection(is_protected)));
    node
}

/// Runs each statement as a step of one transaction, and returns the error of its COMMIT.
fn commit_error(node: &mut Node, sql: &str) -> Option<String> {
    if !node.owner.is_interactive() {
        node.begin();
    }
    for statement in sql.split_inclusive(';') {
        node.run_in_transaction(statement);
    }
    let committed = node.owner.commit_transaction(&stamp(), &soon());
    committed.err().map(|it| it.to_string())
}

#[test]
fn a_drop_that_costs_rows_is_refused_only_with_the_setting() {
    rooms(false).commit(REBUILD);
    let mut node = rooms(true);
    assert!(node.refused(REBUILD).contains(HARM));
    node.commit("INSERT INTO room VALUES (3)");
    assert!(commit_error(&mut node, REBUILD).is_some_and(|it| it.contains(HARM)));
    assert!(commit_error(&mut node, "").is_some(), "a second COMMIT");
    node.owner.roll_back().unwrap();
    assert_eq!(
        commit_error(&mut node, "DELETE FROM room WHERE id = 3;"),
        None
    );
    assert_eq!(node.read("SELECT count(*) FROM post").1.integer(), 2);
}

#[test]
fn rows_that_are_kept_or_given_up_on_purpose_pass() {
    for sql in [
        &format!("{SAVE}{REBUILD}{COPY_BACK}"),
        "DROP TABLE post; DROP TABLE room;",
        "DROP TABLE room; DROP TABLE post;",
        "DELETE FROM post; DROP TABLE room;",
    ] {
        rooms(true).commit(sql);
        assert_eq!(commit_error(&mut rooms(true), sql), None, "{sql}");
    }
    rooms(true).commit(&format!("PRAGMA foreign_keys=OFF; {REBUILD}"));
    let mut node = rooms(true);
    assert!(commit_error(&mut node, &format!("{SAVE}{REBUILD}")).is_some());
    assert_eq!(commit_error(&mut node, COPY_BACK), None);
}

#[test]
fn a_temporary_table_is_not_taken_for_the_stored_one_of_its_name() {
    let hide = "CREATE TEMP TABLE post AS SELECT * FROM main.post;";
    for sql in [
        &format!("{hide} DROP TABLE room; DROP TABLE post;"),
        &format!("{hide} DROP TABLE room; DELETE FROM post;"),
        &format!(
            "{hide} DROP TABLE room; ALTER TABLE post RENAME TO other; CREATE TABLE other (a); DROP TABLE main.other;"
        ),
        // The copy was made too late, so the stored table is not given up on purpose.
        &format!("DROP TABLE room; {hide} DROP TABLE main.post;"),
    ] {
        assert!(
            rooms(true).refused(sql).contains("drop protection"),
            "{sql}"
        );
    }
    for sql in [
        &format!("{hide}{REBUILD} INSERT INTO main.post SELECT * FROM temp.post; DROP TABLE post;"),
        &format!("{hide} DROP TABLE room; DROP TABLE main.post;"),
        "CREATE TEMP TABLE room (id); DROP TABLE room; INSERT INTO room VALUES (3);",
    ] {
        rooms(true).commit(sql);
    }
}

#[test]
fn the_check_follows_temporary_triggers() {
    let sql = "CREATE TABLE note AS SELECT 1 AS id; CREATE TEMP TRIGGER sweep AFTER DELETE ON post BEGIN DELETE FROM note; END;
        DROP TABLE room; DROP TABLE post;";
    assert!(
        rooms(true)
            .refused(sql)
            .contains(r#"deletes rows of "note""#)
    );
}

#[test]
fn the_check_follows_the_keys_of_temporary_tables() {
    let sql = "CREATE TABLE note AS SELECT 1 AS id;
        CREATE TEMP TABLE a (id PRIMARY KEY); CREATE TEMP TABLE b (a REFERENCES a ON DELETE CASCADE);
        INSERT INTO a VALUES (1); INSERT INTO b VALUES (1);
        CREATE TEMP TRIGGER first AFTER DELETE ON post BEGIN DELETE FROM a; END;
        CREATE TEMP TRIGGER second AFTER DELETE ON b BEGIN DELETE FROM note; END;";
    for drops in ["DROP TABLE room; DROP TABLE post;", "DROP TABLE a;"] {
        let refusal = rooms(true).refused(&format!("{sql}{drops}"));
        assert!(refusal.contains(r#"deletes rows of "note""#), "{refusal}");
    }
}

#[test]
fn the_check_follows_savepoints() {
    for (sql, is_refused) in [
        (
            "SAVEPOINT a; DROP TABLE room; ROLLBACK TO a; DELETE FROM post WHERE room = 1;",
            false,
        ),
        ("SAVEPOINT a; DROP TABLE room; RELEASE a;", true),
        (
            "DROP TABLE room; SAVEPOINT a; DROP TABLE post; SAVEPOINT b; ROLLBACK TO SAVEPOINT \"A\";",
            true,
        ),
        (
            "DROP TABLE room; SAVEPOINT a; DROP TABLE post; SAVEPOINT a; ROLLBACK TO a;",
            false,
        ),
        (
            "DROP TABLE room; SAVEPOINT a; DROP TABLE post; SAVEPOINT a; RELEASE a; ROLLBACK TO a;",
            true,
        ),
    ] {
        assert_eq!(
            commit_error(&mut rooms(true), sql).is_some(),
            is_refused,
            "{sql}"
        );
    }
}

#[test]
fn cleared_references_are_not_hidden_by_other_rows_or_a_new_name() {
    const MARKS: &str = "DROP TABLE post; CREATE TABLE mark (id INTEGER PRIMARY KEY, room REFERENCES room ON DELETE SET NULL, v);
        INSERT INTO mark VALUES (1, 1, 'x'), (2, 2, 'y'), (4, NULL, 'x'), (5, NULL, 'y');";
    let rebuilt = |columns: &str, values: &str| {
        format!(
            "CREATE TABLE m ({columns}); INSERT INTO m SELECT {values}; DROP TABLE mark; ALTER TABLE m RENAME TO mark;"
        )
    };
    let renamed = "id INTEGER PRIMARY KEY, place REFERENCES room ON DELETE SET NULL, v";
    let moved = "id INTEGER PRIMARY KEY, added, place REFERENCES room ON DELETE SET NULL, v";
    let mended = "UPDATE mark SET room = id WHERE id < 3; INSERT INTO mark VALUES (3, NULL, 'z');";
    for (rest, is_refused) in [
        (
            "INSERT INTO mark VALUES (7, 1, 1), (8, 1, 1);".to_owned(),
            true,
        ),
        (rebuilt(renamed, "* FROM mark"), true),
        (
            rebuilt(renamed, "id, iif(id < 3, id, NULL), v FROM mark"),
            false,
        ),
        (
            "UPDATE mark SET room = id - 3 WHERE id > 3;".to_owned(),
            true,
        ),
        (
            "UPDATE mark SET v = upper(v), room = nullif(max(id - 3, 0), 0);".to_owned(),
            true,
        ),
        (
            rebuilt(renamed, "id + 10, iif(id > 3, 1, NULL), upper(v) FROM mark"),
            true,
        ),
        (rebuilt(renamed, "id + 10, 1, upper(v) FROM mark"), true),
        (rebuilt(renamed, "id + 10, iif(id < 3, id, 1), upper(v) FROM mark"), false),
        (rebuilt(renamed, "id + 10, iif(id < 3, '' || id, NULL), v FROM mark"), false),
        ("UPDATE mark SET room = 1 WHERE room IS NULL;".to_owned(), true),
        ("UPDATE room SET id = id + 10; UPDATE mark SET room = id + 10 WHERE id < 3;".to_owned(), false),
        (rebuilt("id INTEGER PRIMARY KEY, room NOT NULL, v", "id, coalesce(room, 0), v FROM mark"), true),
        (rebuilt(moved, "id, 1, room, v FROM mark"), true),
        (rebuilt(moved, "id, NULL, iif(id < 3, id, NULL), v FROM mark"), false),
        (
            "ALTER TABLE mark ADD place REFERENCES room; UPDATE mark SET place = room; ALTER TABLE mark DROP room;".to_owned(),
            true,
        ),
        (mended.to_owned(), false),
        ("UPDATE mark SET room = 1; INSERT INTO mark VALUES (3, 2, 'z');".to_owned(), true),
        (
            "UPDATE room SET id = id + 10; UPDATE mark SET room = 11; INSERT INTO mark VALUES (3, 12, 'z');".to_owned(),
            true,
        ),
        (
            "UPDATE mark SET room = 1 WHERE id = 1; INSERT INTO mark VALUES (3, 2, 'z'); DELETE FROM mark WHERE id = 4;".to_owned(),
            true,
        ),
        (rebuilt(renamed, "id + 1, iif(id < 3, id, NULL), v FROM mark"), false),
        ("UPDATE room SET id = id + 10; UPDATE mark SET room = 11;".to_owned(), true),
        ("UPDATE mark SET room = 3 - id WHERE id < 3;".to_owned(), false),
        ("DELETE FROM room WHERE id = 2; UPDATE mark SET room = 1 WHERE id < 3;".to_owned(), false),
        ("UPDATE room SET id = 9 WHERE id = 2; UPDATE mark SET room = 9 WHERE room IS NULL;".to_owned(), true),
        ("ALTER TABLE mark ADD place; UPDATE mark SET place = room; ALTER TABLE mark DROP room;".to_owned(), true),
        (
            "CREATE TABLE hall (id INTEGER PRIMARY KEY); DROP TABLE room; ALTER TABLE mark ADD hall REFERENCES hall; ALTER TABLE mark DROP room;".to_owned(),
            true,
        ),
        (format!("UPDATE mark SET v = upper(v); {mended}"), false),
    ] {
        let mut node = rooms(true);
        node.commit(MARKS);
        let error = commit_error(&mut node, &format!("{REBUILD}{rest}"));
        assert_eq!(error.is_some(), is_refused, "{rest}: {error:?}");
    }
}

#[test]
fn a_backfill_hides_no_cleared_reference_in_a_large_table_or_one_without_a_key() {
    const BACKFILL: &str = "UPDATE mark SET v = -v, room = iif(id > 2, 1, NULL);";
    const COPY_BACK: &str = "UPDATE mark SET room = id, v = -v WHERE id <= 2;";
    for (key, rows) in [("INTEGER PRIMARY KEY", 300_000), ("", 4)] {
        let mut node = rooms(true);
        node.commit(&format!(
            "DROP TABLE post; CREATE TABLE mark (id {key}, room REFERENCES room ON DELETE SET NULL, v);
             WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c LIMIT {rows})
             INSERT INTO mark SELECT n, iif(n <= 2, n, NULL), n FROM c;"
        ));
        let error = node.refused(&format!("{REBUILD}{BACKFILL}"));
        assert!(
            error.contains(r#""mark"."room" (2 before, 0 after)"#),
            "{error}"
        );
        node.commit(&format!("{REBUILD}{COPY_BACK}"));
    }
}

#[test]
fn rows_with_and_without_references_may_come_back_under_new_keys() {
    let mut node = rooms(true);
    node.commit(
        "DROP TABLE post; CREATE TABLE author (id INTEGER PRIMARY KEY); INSERT INTO author VALUES (1);
         CREATE TABLE post (id INTEGER PRIMARY KEY, room REFERENCES room ON DELETE CASCADE, author REFERENCES author ON DELETE SET NULL);
         INSERT INTO post VALUES (2, 1, 1), (7, 2, NULL);",
    );
    node.commit(&format!(
        "{SAVE}{REBUILD} INSERT INTO post (room, author) SELECT room, author FROM kept;"
    ));
}

#[test]
fn a_parent_and_the_column_that_refers_to_it_may_go_together() {
    const MARKS: &str = "DROP TABLE post; CREATE TABLE mark (id INTEGER PRIMARY KEY, room REFERENCES room ON DELETE SET NULL);
        INSERT INTO mark VALUES (1, 1);";
    for added in ["note", "hall REFERENCES hall"] {
        let mut node = rooms(true);
        node.commit(MARKS);
        node.commit(&format!(
            "DROP TABLE room; ALTER TABLE mark DROP room; CREATE TABLE hall (id INTEGER PRIMARY KEY); ALTER TABLE mark ADD {added};"
        ));
    }
    // This saves the references only after they were cleared.
    let mut node = rooms(true);
    node.commit(MARKS);
    let error = node.refused(&format!(
        "{REBUILD} CREATE TABLE kept AS SELECT * FROM mark; ALTER TABLE mark DROP room; ALTER TABLE mark ADD room REFERENCES room;
         UPDATE mark SET room = (SELECT room FROM kept WHERE kept.id = mark.id);"
    ));
    assert!(error.contains("clears references"), "{error}");
}

#[test]
fn a_backfill_hides_no_cleared_reference_beside_deleted_rows() {
    let mut node = rooms(true);
    node.commit(
        "DROP TABLE post;
         CREATE TABLE post (id INTEGER PRIMARY KEY, room REFERENCES room ON DELETE CASCADE, moved_from REFERENCES room ON DELETE SET NULL, v);
         INSERT INTO post VALUES (1, 1, 1, 'x'), (2, NULL, 2, 'y'), (3, NULL, 1, 'z');",
    );
    let error = node.refused(&format!(
        "{SAVE}{REBUILD} UPDATE post SET moved_from = 1; INSERT OR IGNORE INTO post SELECT * FROM kept;"
    ));
    assert!(error.contains(r#""post"."moved_from""#), "{error}");
    node.commit(&format!(
        "{SAVE}{REBUILD} REPLACE INTO post SELECT * FROM kept;"
    ));
}
