//! SQL scripts. They run like requests, but may have the BEGIN, COMMIT and PRAGMAs that surround a dump.

mod drops;
mod virtual_tables;

use tidemark_engine::{ExecuteError, Options};
use tidemark_protocol::render::{ScriptRenderer, ServedBy};
use tidemark_protocol::{Rights, Rules, Transaction};

use crate::support::{Node, Random, TRANSACTION, soon, stamp, statement};

fn sink() -> ScriptRenderer {
    let served_by = ServedBy {
        region: "ENAM".to_owned(),
        primary: true,
    };
    ScriptRenderer::new(&served_by)
}

pub(crate) fn try_import(
    node: &mut Node,
    text: &str,
) -> Result<(Option<Transaction>, serde_json::Value), ExecuteError> {
    let mut sink = sink();
    let text = [statement(text)];
    let rules = Rules::Script;
    let made = node
        .owner
        .execute_under(rules, Rights::ALL, &text, &stamp(), &soon(), &mut sink)?;
    let results = serde_json::from_slice(&sink.finish().results).expect("JSON");
    Ok((made, results))
}

pub(crate) fn import(node: &mut Node, text: &str) -> serde_json::Value {
    let (made, results) = try_import(node, text).expect("a valid file");
    let made = made.expect("it writes").header().next;
    node.owner.apply_pending(made.seq).expect("flushed");
    results
}

#[test]
fn the_shells_dump_is_taken_as_it_is() {
    let mut node = Node::new();
    let results = import(
        &mut node,
        "PRAGMA foreign_keys=OFF;
         BEGIN TRANSACTION;
         CREATE TABLE c(id INTEGER PRIMARY KEY AUTOINCREMENT, p REFERENCES p(id));
         INSERT INTO c VALUES(1,7);
         INSERT INTO c VALUES(5,8);
         CREATE TABLE p(id INTEGER PRIMARY KEY);
         INSERT INTO p VALUES(7);
         INSERT INTO p VALUES(8);
         DELETE FROM sqlite_sequence;
         INSERT INTO sqlite_sequence VALUES('c',40);
         SELECT * FROM c;
         COMMIT;
        ",
    );
    let element = &results[0];
    assert_eq!(results.as_array().map(Vec::len), Some(1), "{results}");
    assert_eq!(element["num_queries"], 12, "{results}");
    assert_eq!(element["results"], serde_json::json!([]));
    assert_eq!(element["success"], true);
    assert_eq!(element["meta"]["changed_db"], true);
    assert_eq!(element["meta"]["changes"], 6, "{results}");
    node.commit("INSERT INTO c(p) VALUES(7)");
    assert_eq!(node.read("SELECT max(id) FROM c").1.integer(), 41);
    node.refused("INSERT INTO c(p) VALUES(9)");
}

/// Since 3.51 SQLite's shell names `sqlite_sequence` in dumps, even if the last AUTOINCREMENT table was dropped.
#[test]
fn the_table_of_autoincrements_numbers_may_be_named_in_a_dump() {
    let with = |made: &str, numbers: &str| {
        format!(
            "PRAGMA foreign_keys=OFF;
             BEGIN TRANSACTION;
             CREATE TABLE plain(a);
             {made}PRAGMA writable_schema=ON;
             CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq);
             DELETE FROM sqlite_sequence;
             {numbers}PRAGMA writable_schema=OFF;
             COMMIT;"
        )
    };
    let mut node = Node::new();
    let table =
        "CREATE TABLE c(id INTEGER PRIMARY KEY AUTOINCREMENT, a);\nINSERT INTO c VALUES(1, 2);\n";
    import(
        &mut node,
        &with(table, "INSERT INTO sqlite_sequence VALUES('c',40);\n"),
    );
    node.commit("INSERT INTO c(a) VALUES(7)");
    assert_eq!(node.read("SELECT max(id) FROM c").1.integer(), 41);

    let mut node = Node::new();
    import(&mut node, &with("", ""));
    node.commit(table);
    let tables = "SELECT group_concat(name) FROM (SELECT name FROM sqlite_schema ORDER BY name)";
    assert_eq!(node.read(tables).1.text(), "c,plain,sqlite_sequence");
    assert_eq!(node.read("SELECT seq FROM sqlite_sequence").1.integer(), 1);
}

#[test]
fn every_spelling_of_begin_and_commit_does_nothing() {
    let mut node = Node::new();
    for (begin, commit) in [
        ("BEGIN", "COMMIT"),
        ("BEGIN TRANSACTION", "COMMIT TRANSACTION"),
        ("BEGIN DEFERRED", "END"),
        ("BEGIN IMMEDIATE TRANSACTION", "END TRANSACTION"),
        ("BEGIN EXCLUSIVE", "END"),
    ] {
        import(
            &mut node,
            &format!(
                "{begin}; CREATE TABLE t(a); {commit}; {begin}; INSERT INTO t VALUES(1); {commit}"
            ),
        );
        let failed = try_import(
            &mut node,
            &format!("{begin}; DELETE FROM t; {commit}; SELECT nope"),
        );
        assert!(matches!(failed, Err(ExecuteError::Sql(_))), "{failed:?}");
        assert_eq!(
            node.execute("SELECT count(*) FROM t").1.integer(),
            1,
            "{commit}"
        );
        node.commit("DROP TABLE t");
    }
}

#[test]
fn what_undoes_is_refused() {
    let mut node = Node::new();
    for sql in ["BEGIN; CREATE TABLE t(a); ROLLBACK", "ROLLBACK"] {
        match try_import(&mut node, sql) {
            Err(ExecuteError::Sql(error)) => {
                let words = "not authorized: the file has a ROLLBACK";
                assert!(error.message.starts_with(words), "{error}");
            }
            other => panic!("{sql}: {other:?}"),
        }
    }
    // ROLLBACK TO is allowed, because it undoes only a part of the script.
    import(
        &mut node,
        "CREATE TABLE u(a); SAVEPOINT s; INSERT INTO u VALUES(zeroblob(9000000)); INSERT INTO u VALUES(2); ROLLBACK TO s; RELEASE s",
    );
    assert_eq!(node.read("SELECT count(*) FROM u").1.integer(), 0);
    // A request that follows a script does not inherit the script's rules.
    import(&mut node, "BEGIN; CREATE TABLE t(a); COMMIT");
    let message = node.refused("BEGIN; INSERT INTO t VALUES(1); COMMIT");
    assert!(message.starts_with(TRANSACTION), "{message}");
}

/// Scripts from conversion tools begin with PRAGMAs that configure a local SQLite file.
#[test]
fn settings_of_a_file_do_nothing_and_foreign_keys_are_heeded_among_them() {
    let mut node = Node::new();
    import(
        &mut node,
        "-- Made by a converter
         PRAGMA journal_mode = MEMORY; PRAGMA synchronous = OFF; PRAGMA encoding='UTF-16'; PRAGMA page_size(512);
         PRAGMA foreign_keys = OFF; PRAGMA locking_mode=EXCLUSIVE; PRAGMA cache_size=99999; PRAGMA temp_store=2;
         BEGIN TRANSACTION;
         CREATE TABLE c(p REFERENCES p(id));
         INSERT INTO c VALUES(7);
         CREATE TABLE p(id INTEGER PRIMARY KEY);
         INSERT INTO p VALUES(7);
         COMMIT;",
    );
    assert_eq!(node.read("PRAGMA encoding").1.text(), "UTF-8");
    assert_eq!(node.read("PRAGMA page_size").1.integer(), 4096);
    assert_eq!(
        std::fs::read(node.path.join("main.db")).unwrap()[18],
        2,
        "WAL"
    );
    for sql in [
        "PRAGMA query_only=1; DELETE FROM c",
        "PRAGMA temp_store_directory='/tmp'",
    ] {
        let refused = try_import(&mut node, sql);
        assert!(
            matches!(refused, Err(ExecuteError::Sql(_))),
            "{sql}: {refused:?}"
        );
    }
}

#[test]
fn a_failure_says_in_which_statement_and_on_which_line() {
    let mut node = Node::new();
    let mut refused = |text: &str| match try_import(&mut node, text) {
        Err(ExecuteError::Sql(error)) => error.message,
        other => panic!("{text}: {other:?}"),
    };
    let mut text = "CREATE TABLE member(email UNIQUE);\n".to_owned();
    for number in 1..2000 {
        let email = if number == 1500 { 7 } else { number };
        text.push_str(&format!("INSERT INTO member VALUES ({email});\n"));
    }
    assert_eq!(
        refused(&text),
        "UNIQUE constraint failed: member.email: SQLITE_CONSTRAINT (extended: SQLITE_CONSTRAINT_UNIQUE), \
         in statement 1501 on line 1501: INSERT INTO member VALUES (7)"
    );
    let trigger = "CREATE TRIGGER g AFTER INSERT ON t BEGIN\n  SELECT 1;\n  SELECT 2;\nEND;\n";
    assert_eq!(
        refused(&format!(
            "BEGIN; CREATE TABLE t(a);\n{trigger}\n/* x\n*/ SELEC 3;"
        )),
        "near \"SELEC\": syntax error at offset 105: SQLITE_ERROR, in statement 4 on line 8: SELEC 3"
    );
    let long = format!("SELECT\n{} FROM nope", "1,".repeat(100) + "2");
    let message = refused(&long);
    assert!(message.ends_with("1,1,1…"), "{message}");
}

#[test]
fn a_file_of_many_megabytes_is_read_to_its_end() {
    let mut node = Node::new();
    let mut text = "CREATE TABLE t(id INTEGER PRIMARY KEY, b TEXT);\n".to_owned();
    let row = "\u{e9}".repeat(700);
    for id in 0..4000 {
        text.push_str(&format!("INSERT INTO t VALUES({id},'{row}');\n"));
        if id % 500 == 0 {
            text.push_str(&format!("/* {} */ -- ;\n", "x".repeat(300_000)));
        }
    }
    let results = import(&mut node, &text);
    assert_eq!(results[0]["num_queries"], 4001);
    let count = node
        .read("SELECT sum(length(b)) + max(id) FROM t")
        .1
        .integer();
    assert_eq!(count, 4000 * 700 + 3999);
    text.push_str("INSERT INTO t VALUES(0, '')");
    let Err(ExecuteError::Sql(error)) = try_import(&mut node, &text) else {
        panic!("the table exists");
    };
    assert!(
        error.message.starts_with("table t already exists"),
        "{error}"
    );

    // A script may have statements as long as those of an export. A request may not.
    let long = format!(
        "INSERT INTO t VALUES(9999, '{}'); SELECT 1",
        "x".repeat(20 << 20)
    );
    import(&mut node, &long);
    let length = "SELECT length(b) FROM t WHERE id = 9999";
    assert_eq!(node.read(length).1.integer(), 20 << 20);
    assert_eq!(node.refused(&long), "statement too long: SQLITE_TOOBIG");
    let cut = &long[..10 << 20];
    let Err(ExecuteError::Sql(error)) = try_import(&mut node, cut) else {
        panic!("the text ends within a literal");
    };
    assert!(
        error.message.starts_with("unrecognized token"),
        "{:.100}",
        error.message
    );
}

/// Each statement writes index pages that were mostly evicted before. The size limit must count distinct pages, not page writes.
#[test]
fn a_file_that_fills_an_index_in_no_order_is_no_larger_than_its_pages() {
    let mut node = Node::with(&Options {
        cache_kib: 64,
        ..Options::default()
    });
    import(&mut node, "CREATE TABLE t(a); CREATE INDEX i ON t(a)");
    let mut random = Random(5);
    let mut text = String::new();
    for _ in 0..9000 {
        text.push_str("INSERT INTO t VALUES");
        for row in 0..25 {
            let comma = if row > 0 { "," } else { "" };
            text.push_str(&format!("{comma}('{:064x}')", random.next()));
        }
        text.push_str(";\n");
    }
    import(&mut node, &text);
    let count = "SELECT count(*) FROM t INDEXED BY i WHERE a > ''";
    assert_eq!(node.read(count).1.integer(), 225_000);
    assert_eq!(node.read("PRAGMA integrity_check").1.text(), "ok");
}

#[test]
fn a_file_that_ends_before_its_commit_leaves_nothing() {
    let mut node = Node::new();
    let cut = "BEGIN; CREATE TABLE t(a); COMMIT; BEGIN; INSERT INTO t VALUES(1);";
    let message = try_import(&mut node, cut).unwrap_err().to_string();
    assert!(message.contains("BEGIN without a COMMIT"), "{message}");
    import(&mut node, &format!("{cut} COMMIT"));
}

#[test]
fn frame_of_a_script_is_refused_in_a_request_also_after_the_script() {
    let mut node = Node::new();
    for frame in ["COMMIT;", "BEGIN TRANSACTION;"] {
        let imported = try_import(&mut node, frame);
        assert_eq!(imported.is_ok(), frame == "COMMIT;", "{imported:?}");
        let text = [statement(frame)];
        let made = node.owner.execute(&text, &stamp(), &soon(), &mut sink());
        assert!(matches!(made, Err(ExecuteError::Sql(_))), "{made:?}");
    }
}
