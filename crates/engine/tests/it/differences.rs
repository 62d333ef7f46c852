//! What is different between two states, row by row and word by word.

use std::time::{Duration, Instant};

use tidemark_protocol::node::{Difference, SchemaChange};

use crate::support::Node;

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
    let (mut past, mut now) = (Node::new(), Node::new());
    past.commit(both);
    now.commit(both);
    now.commit(since);
    let deadline = Instant::now() + Duration::from_secs(60);
    let compare = |goes_on| {
        now.database
            .differences(&past.database, deadline, &|| goes_on)
    };
    compare(false).unwrap_err();
    let (position, found) = compare(true).unwrap();
    assert_eq!(Some(position), now.database.position());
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
