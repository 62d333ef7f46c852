//! Cursors count changes. So their order and number must be the same in every version that accepts the cursor.

use super::*;

const TRANSACTIONS: [&str; 5] = [
    "CREATE TABLE b(id INTEGER PRIMARY KEY, v, r REAL); CREATE TABLE a(name TEXT PRIMARY KEY, n);
     CREATE TABLE Z(x, y, PRIMARY KEY(y DESC)) WITHOUT ROWID; CREATE TABLE log(line);
     INSERT INTO b VALUES (2, x'00ff', 1), (-1, 'é\"' || char(10), 9e999), (9223372036854775807, NULL, 0.5);
     INSERT INTO a VALUES ('y', 1), ('x', 2), (NULL, 3); INSERT INTO Z VALUES (1, 1), (2, 2); INSERT INTO log VALUES (1)",
    "UPDATE b SET v = 7 WHERE id = -1; UPDATE b SET id = 1 WHERE id = 2; REPLACE INTO a VALUES ('y', 4); UPDATE Z SET x = x",
    "ALTER TABLE b ADD COLUMN w REAL DEFAULT 3; ALTER TABLE Z DROP COLUMN x; ALTER TABLE a RENAME TO c; DROP TABLE log",
    "CREATE VIRTUAL TABLE words USING fts5(body); CREATE VIRTUAL TABLE boxes USING rtree(id, low, high);
     INSERT INTO words VALUES ('tide'); CREATE INDEX by_v ON b(v)",
    "INSERT INTO boxes VALUES (1, 2, 3); DELETE FROM Z",
];

#[tokio::test(start_paused = true)]
async fn order_and_cursors_are_those_of_version_1() {
    let fixture = Fixture::new();
    let server = fixture.voter(|config| config.part_bytes = 1);
    let empty = fixture.node.bookmark();
    let [first, .., last] = TRANSACTIONS.map(|sql| fixture.write(sql));
    let mut text = String::new();
    for request in [
        json!({"since": empty}),
        json!({"since": "snapshot", "tables": "c,words"}),
        json!({"since": first, "until": last, "net": true, "tables": "b"}),
        json!({"since": first, "format": "debezium", "tables": "b,log"}),
        json!({"since": "snapshot", "format": "debezium", "tables": "words"}),
    ] {
        text += &server.open(request).await.read_to(last).await.join("\n");
        text += "\n";
    }
    let golden = include_str!("../../../testdata/changes-1.jsonl");
    for (line, golden) in text.lines().zip(golden.lines()) {
        assert_eq!(line, golden);
    }
    assert_eq!(text.len(), golden.len());
}

#[tokio::test(start_paused = true)]
async fn debezium_has_booleans_where_a_column_is_declared_so() {
    let fixture = Fixture::new();
    let server = fixture.voter(|_| ());
    let written = fixture.write(
        "CREATE TABLE t(a BOOLEAN, b bool, c BOOL, d INT); INSERT INTO t VALUES (1, 0, 2, 1)",
    );
    for (format, row) in [
        ("debezium", r#"{"a":true,"b":false,"c":2,"d":1}"#),
        ("tidemark", r#"{"a":1,"b":0,"c":2,"d":1}"#),
    ] {
        let mut client = server
            .open(json!({"since": "snapshot", "format": format}))
            .await;
        let text = client.read_to(written).await.concat();
        assert!(text.contains(row), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_row_of_debezium_has_a_time() {
    let fixture = Fixture::with_table();
    let server = fixture.voter(|_| ());
    let (first, end) = (fixture.insert(1), fixture.insert(1));
    for (mut request, ts_ms) in [
        (json!({"since": "snapshot"}), NOW_MS),
        (json!({"since": first, "until": end, "net": true}), NOW_MS),
        (json!({"since": first}), 1_797_000_000_000),
    ] {
        request["format"] = "debezium".into();
        let rows = changes(&server.open(request).await.read_to(end).await);
        assert_eq!([&rows[0]["ts_ms"], &rows[0]["source"]["ts_ms"]], [ts_ms; 2]);
    }
}
