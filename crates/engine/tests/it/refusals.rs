//! The statements that are rejected, and their error messages.

use tidemark_engine::{Limits, Options, ReadError};

use crate::support::{Node, statement};

/// Statements that could escape the transaction or the file, each with a word that its refusal must have.
const ALWAYS: [(&str, &str); 8] = [
    ("PRAGMA max_page_count=9", "max_page_count"),
    ("ATTACH '/tmp/other.db' AS other", "ATTACH"),
    ("DETACH main", "DETACH"),
    ("CREATE VIRTUAL TABLE x USING fts3(a)", "fts3"),
    ("CREATE VIRTUAL TABLE x USING dbstat(main)", "dbstat"),
    ("PRAGMA writable_schema=1", "writable_schema"),
    ("PRAGMA schema_version=5", "user_version"),
    ("PRAGMA temp_store_directory='/tmp'", "temp_store_directory"),
];

const TEMPORARY: [&str; 8] = [
    "PRAGMA temp.user_version=5",
    "CREATE TEMP TABLE x(a)",
    "CREATE TEMP VIEW x AS SELECT 1",
    "CREATE TEMP TRIGGER x AFTER INSERT ON t BEGIN SELECT 1; END",
    "CREATE TABLE temp.t(a)",
    "CREATE VIEW temp.x AS SELECT 1",
    "CREATE TRIGGER temp.x AFTER INSERT ON t BEGIN SELECT 1; END",
    "CREATE VIRTUAL TABLE temp.x USING fts5(a)",
];

const IN_D1: [&str; 21] = [
    "PRAGMA foreign_keys=maybe",
    "PRAGMA database_list",
    "PRAGMA journal_mode",
    "PRAGMA journal_mode=DELETE",
    "PRAGMA locking_mode=EXCLUSIVE",
    "PRAGMA wal_checkpoint(TRUNCATE)",
    "PRAGMA wal_autocheckpoint=1",
    "PRAGMA synchronous=OFF",
    "PRAGMA page_size=512",
    "PRAGMA cache_size=1000000",
    "PRAGMA cache_spill=1",
    "PRAGMA mmap_size=1000000000",
    "PRAGMA auto_vacuum=1",
    "PRAGMA encoding='UTF-16'",
    "PRAGMA user_version=5",
    "PRAGMA main.journal_mode=DELETE",
    "PRAGMA query_only=0",
    "PRAGMA temp_store=2",
    "PRAGMA incremental_vacuum",
    "PRAGMA trusted_schema=0",
    "PRAGMA soft_heap_limit=1",
];

const OF_TRANSACTIONS: [&str; 8] = [
    "BEGIN",
    "BEGIN IMMEDIATE",
    "COMMIT",
    "END",
    "ROLLBACK",
    "SAVEPOINT s",
    "RELEASE s",
    "ROLLBACK TO s",
];

/// Returns the owner connection's error message for `sql`, and checks that a reader gives the same.
fn refused(node: &mut Node, sql: &str) -> String {
    let message = node.refused(sql);
    match node.try_read(&[statement(sql)]) {
        Err(ReadError::Sql(error)) => assert_eq!(error.message, message),
        other => panic!("{sql}: {other:?}"),
    }
    message
}

#[test]
fn a_refusal_names_what_was_refused_and_what_to_do() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a)");
    let others = [
        ("SELECT load_extension('x')", "load_extension"),
        ("SELECT * FROM pragma_busy_timeout", "busy_timeout"),
    ];
    let transactions = OF_TRANSACTIONS.map(|sql| (sql, "batch"));
    for (sql, word) in ALWAYS.into_iter().chain(others).chain(transactions) {
        let message = refused(&mut node, sql);
        assert!(message.starts_with("not authorized"), "{sql}: {message}");
        for part in [word, ", because ", "; "] {
            assert!(message.contains(part), "{sql}: {message}");
        }
    }
    for (sql, words) in [
        ("VACUUM INTO '/tmp/x'", "export the database"),
        ("SELECT 1; VACUUM", "send VACUUM by itself"),
        (
            "CREATE VIRTUAL TABLE x USING vec0(a)",
            "no such module: vec0",
        ),
    ] {
        let message = node.refused(sql);
        assert!(message.contains(words), "{sql}: {message}");
    }
}

#[test]
fn no_pragma_changes_how_the_file_is_written() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a)");
    for sql in IN_D1 {
        node.commit(&format!("{sql}; INSERT INTO t VALUES(1)"));
    }
    node.commit("PRAGMA page_size=512; PRAGMA auto_vacuum=1; DELETE FROM t");
    node.commit("VACUUM");
    let file = node.bytes();
    // Pages of 4096 bytes, a WAL, no auto-vacuum, UTF-8.
    assert_eq!(file[16..20], [16, 0, 2, 2]);
    assert_eq!(file[52..60], [0, 0, 0, 0, 0, 0, 0, 1]);
}

#[test]
fn with_d1s_limits_refusals_are_d1s_in_its_words() {
    let mut node = Node::with(&Options {
        limits: Limits::strict_d1(),
        ..Options::default()
    });
    node.commit("CREATE TABLE t(a)");
    for sql in ALWAYS
        .map(|(sql, _)| sql)
        .into_iter()
        .chain(IN_D1)
        .chain(TEMPORARY)
    {
        let message = refused(&mut node, sql);
        assert_eq!(message, "not authorized: SQLITE_AUTH", "{sql}");
    }
    for sql in OF_TRANSACTIONS {
        let message = refused(&mut node, sql);
        let begins = "To execute a transaction, please use the state.storage.transaction()";
        assert!(message.starts_with(begins), "{sql}: {message}");
        // D1 adds neither an error code nor an offset to this message.
        assert!(message.ends_with("write coalescing."), "{sql}: {message}");
    }
    for sql in ["VACUUM", "VACUUM INTO '/tmp/x'"] {
        let message = "cannot VACUUM from within a transaction: SQLITE_ERROR";
        assert_eq!(node.refused(sql), message);
    }
    let message = node.refused("ALTER TABLE t ALTER COLUMN a TO a TEXT");
    assert!(message.starts_with("not authorized to use"), "{message}");
    let message = node.refused("SELECT uuid4()");
    assert_eq!(message, "no such function: uuid4 at offset 7: SQLITE_ERROR");
}

#[test]
fn a_text_that_is_a_part_of_an_export_is_refused() {
    use tidemark_protocol::dump::{FIRST_LINE, LAST_LINE, SECOND_LINE};

    let mut node = Node::new();
    let part = [FIRST_LINE, SECOND_LINE, "CREATE TABLE t(a);\n"].concat();
    for start in ["", "\u{feff}", "-- of Monday\n"] {
        let message = node.refused(&format!("{start}{part}"));
        assert!(message.starts_with("the export is cut off"), "{message}");
    }
    node.commit(&format!("{part}{LAST_LINE}"));
    // A tool may send each line by itself, and a value may be any text.
    node.execute(FIRST_LINE);
    node.execute(SECOND_LINE);
    node.commit(&format!("INSERT INTO t VALUES ('{part}')"));
}
