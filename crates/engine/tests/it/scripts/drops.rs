//! `PRAGMA check_drops`: a migration that drops a table must not commit if it lost or duplicated rows of another table.

use tidemark_engine::ExecuteError;

use super::try_import;
use crate::support::Node;

const ROOMS: &str = "CREATE TABLE room (id INTEGER PRIMARY KEY); INSERT INTO room VALUES (1), (2);
    CREATE TABLE post (id INTEGER PRIMARY KEY, room REFERENCES Room ON DELETE CASCADE, text, author);
    INSERT INTO post VALUES (5, 1, 'a', 'ada'), (6, 2, 'b', 'bob');";
const PINS: &str = "CREATE TABLE pin (post REFERENCES post ON DELETE CASCADE, note);
    INSERT INTO pin VALUES (5, 'x'), (5, 'x');";
const SAVE: &str = "CREATE TABLE kept AS SELECT * FROM post;";
const REBUILD: &str =
    "CREATE TABLE new (id INTEGER PRIMARY KEY, topic); INSERT INTO new (id) SELECT id FROM room;
    DROP TABLE room; ALTER TABLE new RENAME TO room;";
const RESTORE: &str = "INSERT INTO post SELECT * FROM kept;";
const OFF: &str = "PRAGMA foreign_keys=OFF;";

/// Runs a migration on `ROOMS` and `more`. It must fail with the message `harm`, or succeed if `harm` is empty.
#[track_caller]
fn check(more: &str, migration: &[&str], harm: &str) {
    let mut node = Node::new();
    node.commit(&format!("{ROOMS}{more}"));
    let before = node.owner.tip();
    let sql = format!("PRAGMA check_drops;{}", migration.concat());
    match try_import(&mut node, &sql) {
        Ok(_) => assert_eq!(harm, "", "{sql}"),
        Err(ExecuteError::Sql(error)) => {
            let message = error.message.replace('"', "");
            assert!(
                !harm.is_empty() && message.contains(harm),
                "{sql}: {message}"
            );
            assert_eq!(node.owner.tip(), before);
        }
        Err(other) => panic!("{sql}: {other:?}"),
    }
}

#[test]
fn rows_that_a_drop_deletes_must_come_back() {
    let posts = "dropping room deletes rows of post (2 before, 0 after)";
    check("", &[REBUILD], posts);
    check("", &["DROP TABLE room;"], posts);
    let moved = "DROP TABLE room; CREATE TABLE article AS SELECT * FROM post; DROP TABLE post;";
    check("", &[moved], posts);
    let renamed =
        "ALTER TABLE room RENAME TO old; CREATE TABLE room AS SELECT * FROM old; DROP TABLE old;";
    check("", &[renamed], "dropping old deletes rows of post");
    let some = "INSERT INTO post SELECT * FROM kept LIMIT 1;";
    check("", &[SAVE, REBUILD, some], "post (2 before, 1 after)");
    check(PINS, &[SAVE, REBUILD, RESTORE], "pin (2 before, 0 after)");
    let others = "INSERT INTO pin SELECT id, 'new' FROM post;";
    check(
        PINS,
        &[SAVE, REBUILD, RESTORE, others],
        "deletes rows of pin",
    );
    let replace = "PRAGMA foreign_keys=ON; INSERT OR REPLACE INTO post SELECT * FROM kept;";
    check(PINS, &[OFF, SAVE, REBUILD, replace], "deletes rows of pin");
}

#[test]
fn references_that_a_drop_clears_must_come_back() {
    for action in ["ON DELETE SET NULL", "DEFAULT 6 ON DELETE SET DEFAULT"] {
        let (default, action) = action.split_at(action.find("ON").expect("an action"));
        let marks = format!(
            "CREATE TABLE mark (id INTEGER PRIMARY KEY, post {default} REFERENCES post {action} DEFERRABLE INITIALLY DEFERRED);
             INSERT INTO mark VALUES (1, 5);"
        );
        let harm = "clears references in mark.post (1 before, 0 after)";
        check(&marks, &[SAVE, REBUILD, RESTORE], harm);
        let rename = "ALTER TABLE mark RENAME COLUMN post TO other;";
        check(&marks, &[SAVE, REBUILD, RESTORE, rename], "mark.other");
        let save = "CREATE TABLE marks AS SELECT * FROM mark;";
        let restore = "UPDATE mark SET post = (SELECT post FROM marks WHERE id = mark.id);";
        check(&marks, &[SAVE, save, REBUILD, RESTORE, restore], "");
        let without =
            "CREATE TABLE m AS SELECT id FROM mark; DROP TABLE mark; ALTER TABLE m RENAME TO mark;";
        check(&marks, &[SAVE, REBUILD, RESTORE, without], "");
    }
}

#[test]
fn what_triggers_do_counts_too() {
    let migration = [SAVE, REBUILD, RESTORE];
    let views = |count| {
        format!(
            "CREATE TABLE seen (post, views); INSERT INTO seen VALUES (5, {count}), (6, {count});
             CREATE TRIGGER made AFTER INSERT ON post BEGIN INSERT INTO seen VALUES (new.id, 0); END;"
        )
    };
    let gone =
        "CREATE TRIGGER gone AFTER DELETE ON post BEGIN DELETE FROM seen WHERE post = old.id; END;";
    check(&(views(0) + gone), &migration, "");
    check(&(views(9) + gone), &migration, "deletes rows of seen");
    check(
        &views(0),
        &migration,
        "doubles rows of seen (2 before, 4 after)",
    );
}

#[test]
fn the_rows_of_virtual_tables_count_too() {
    // A REPLACE fires the triggers here, because SQLite fails most drops whose cascade writes to a virtual table.
    let replace = "PRAGMA recursive_triggers=ON; REPLACE INTO post SELECT id, room, text || ' more', author FROM kept;";
    for (module, add, remove) in [
        (
            "fts5(text)",
            "INSERT INTO found (rowid, text) SELECT id, text",
            "DELETE FROM found WHERE rowid = old.id",
        ),
        (
            "fts5(text, content = post, content_rowid = id)",
            "INSERT INTO found (rowid, text) SELECT id, text",
            "INSERT INTO found (found, rowid, text) VALUES ('delete', old.id, old.text)",
        ),
        (
            "rtree(id, low, high)",
            "INSERT INTO found SELECT id, 0, 1",
            "DELETE FROM found WHERE id = old.id",
        ),
    ] {
        let index = format!(
            "CREATE VIRTUAL TABLE found USING {module}; {add} FROM post;
             CREATE TRIGGER gone AFTER DELETE ON post BEGIN {remove}; END;"
        );
        let harm = "dropping room deletes rows of found (2 before, 0 after)";
        check(&index, &[OFF, SAVE, REBUILD, replace], harm);
        let made = format!(
            "CREATE TRIGGER made AFTER INSERT ON post BEGIN {add} FROM post WHERE id = new.id; END;"
        );
        check(&(index + &made), &[OFF, SAVE, REBUILD, replace], "");
    }
    let index =
        "CREATE VIRTUAL TABLE found USING fts5(text); INSERT INTO found SELECT text FROM post;
        CREATE TRIGGER made AFTER INSERT ON post BEGIN INSERT INTO found VALUES (new.text); END;";
    let harm = "doubles rows of found (2 before, 4 after)";
    check(index, &[SAVE, REBUILD, RESTORE], harm);
}

/// The one row that a trigger replaces with a blank one is outside of the sample.
#[test]
fn one_lost_row_of_a_large_table_is_found() {
    let seen = "CREATE TABLE seen (post, views); INSERT INTO seen VALUES (5, 4), (6, 0);
        WITH RECURSIVE c(n) AS (SELECT 10 UNION ALL SELECT n + 1 FROM c LIMIT 131072) INSERT INTO seen SELECT n, 0 FROM c;
        CREATE TRIGGER made AFTER INSERT ON post BEGIN INSERT INTO seen VALUES (new.id, 0); END;
        CREATE TRIGGER gone AFTER DELETE ON post BEGIN DELETE FROM seen WHERE post = old.id; END;";
    let harm = "seen (131074 before, 131074 after, but other ones)";
    check(seen, &[SAVE, REBUILD, RESTORE], harm);
}

#[test]
fn rows_are_not_copied_back_beside_themselves() {
    let harm = "after dropping room doubles rows of post (2 before, 4 after)";
    for values in ["room, text, author", "room, upper(text), author"] {
        let restore = format!("INSERT INTO post (room, text, author) SELECT {values} FROM kept;");
        check("", &[OFF, SAVE, REBUILD, &restore], harm);
        let tidy = "DELETE FROM post WHERE id > 6;";
        check("", &[OFF, SAVE, REBUILD, &restore, tidy], "");
    }
    // The cascade spares the row that refers to no room.
    let stray = "INSERT INTO post VALUES (7, NULL, 'c', 'cy');";
    let restore = "INSERT INTO post (room, text, author) SELECT room, text, author FROM kept;";
    check(stray, &[SAVE, REBUILD, restore], "post (3 before, 4 after)");
}

#[test]
fn what_a_migration_does_on_purpose_is_allowed() {
    let pins = "CREATE TABLE pins AS SELECT * FROM pin;";
    let restore = "INSERT INTO pin SELECT * FROM pins; DROP TABLE pins; DROP TABLE kept;";
    for then in [
        "",
        "DELETE FROM room WHERE id = 1;",
        "INSERT INTO pin VALUES (5, 'x');",
        "INSERT INTO pin SELECT * FROM pin;",
        "INSERT INTO post (room, text) SELECT id, 'welcome' FROM room;",
        "INSERT INTO pin SELECT id, 'new' FROM post;",
    ] {
        check(PINS, &[OFF, REBUILD, "PRAGMA foreign_keys=ON;", then], "");
        check(PINS, &[SAVE, pins, REBUILD, RESTORE, restore, then], "");
    }
    let converted = "INSERT INTO post SELECT id, room, upper(text), author FROM kept;";
    check("", &[SAVE, REBUILD, converted], "");
    check(
        PINS,
        &["DROP TABLE room; DROP TABLE post; DROP TABLE pin;"],
        "",
    );
    check("", &[REBUILD, "DELETE FROM post;"], "");
    check("", &["DELETE FROM room; DROP TABLE room;"], "");
    check(
        "",
        &[
            SAVE,
            REBUILD,
            "DROP TABLE post; ALTER TABLE kept RENAME TO post;",
        ],
        "",
    );
}
