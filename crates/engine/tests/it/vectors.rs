//! Vector indexes. libSQL runs statements of its own for them: while it compiles the client's, and inside of it.

use tidemark_engine::{Control, ExecuteError, ReadError};
use tidemark_protocol::render::{AnswerBounds, Renderer, RowShape, ServedBy, ValueForm};

use crate::support::{Node, Random, Rows, soon, stamp, statement};

const INDEX: &str = "CREATE INDEX near ON v(libsql_vector_idx(e, 'max_neighbors=6', 'insert_l=8'))";
const SEARCH: &str = "SELECT count(*) FROM vector_top_k('near', vector32('[5, 1]'), 3)";
const TABLES: &str = "SELECT group_concat(name) FROM sqlite_schema WHERE type = 'table'";

fn filled(rows: u32) -> Node {
    let mut node = Node::new();
    node.commit("CREATE TABLE v(e F32_BLOB(2))");
    node.commit(INDEX);
    node.commit(&format!(
        "WITH RECURSIVE n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n WHERE x < {rows})
         INSERT INTO v SELECT vector32('[' || (x * 37 % 1000) || ', ' || (x * 91 % 997 + 1) || ']') FROM n"
    ));
    node
}

/// libSQL turns the interruption of its own statements into other errors, or into a shorter answer.
#[test]
fn a_search_or_an_insert_that_runs_out_of_steps_says_so() {
    let mut node = filled(3000);
    let insert = [statement("INSERT INTO v VALUES(vector32('[1, 2]'))")];
    let mut stopped = 0;
    for steps in (0..8000).step_by(50) {
        let control = Control {
            steps_max: Some(steps),
            ..soon()
        };
        let mut rows = Rows::default();
        match node
            .database
            .read(&[statement(SEARCH)], &control, &mut rows)
        {
            Ok(_) => assert_eq!(rows.integer(), 3),
            Err(ReadError::Budget { .. }) => stopped += 1,
            Err(error) => panic!("{steps} steps: {error}"),
        }
        let inserted = node.owner.execute(&insert, &stamp(), &control, &mut rows);
        assert!(
            matches!(inserted, Ok(Some(_)) | Err(ExecuteError::Budget { .. })),
            "{steps} steps: {inserted:?}"
        );
    }
    assert!(stopped > 0);
    let unindexed = "SELECT (SELECT count(*) FROM v) - (SELECT count(*) FROM near_shadow)";
    assert_eq!(node.execute(unindexed).1.integer(), 0);
}

#[test]
fn a_reader_leaves_making_and_dropping_an_index_to_the_owner() {
    let node = filled(3);
    let other = INDEX.replace("near", "other");
    for sql in [
        &other,
        &format!("EXPLAIN {other}"),
        "DROP INDEX near",
        "DROP TABLE v",
    ] {
        let read = node.try_read(&[statement(sql)]);
        assert!(
            matches!(read, Err(ReadError::NotReadOnly { .. })),
            "{sql}: {read:?}"
        );
    }
    assert_eq!(node.read(SEARCH).1.integer(), 3);
}

#[test]
fn explaining_or_describing_a_statement_changes_nothing() {
    let mut node = filled(3);
    let before = node.read(TABLES).1.text();
    let other = INDEX.replace("near", "other");
    let served_by = ServedBy {
        region: "WEUR".to_owned(),
        primary: true,
    };
    for sql in [&other, "DROP INDEX near", "DROP TABLE v"] {
        let explained = format!("EXPLAIN {sql}");
        assert!(node.execute(&explained).0.is_none(), "{explained}");
        let (shape, bounds) = (RowShape::Descriptions, AnswerBounds::default());
        let mut sink = Renderer::new(shape, ValueForm::D1, bounds, &served_by);
        let described = node
            .owner
            .execute(&[statement(sql)], &stamp(), &soon(), &mut sink);
        assert!(described.expect(sql).is_none(), "{sql}");

        let insert = "INSERT INTO v VALUES(vector32('[1, 2]'))";
        node.commit(&format!("{insert}; {explained}; {insert}"));
        node.begin();
        node.run_in_transaction(&explained);
        node.run_in_transaction(insert);
        node.finish().expect("it wrote");
        assert_eq!(node.read(TABLES).1.text(), before, "{sql}");
        assert_eq!(node.read(SEARCH).1.integer(), 3, "{sql}");
    }
}

#[test]
fn an_index_that_fails_in_an_open_transaction_leaves_no_tables() {
    let mut node = Node::new();
    node.commit("CREATE TABLE v(e F32_BLOB(2)); INSERT INTO v VALUES(vector32('[1, 2, 3]'))");
    node.begin();
    node.try_step(INDEX).unwrap_err();
    assert_eq!(node.run_in_transaction(TABLES).text(), "v");
    node.run_in_transaction("UPDATE v SET e = vector32('[1, 2]')");
    node.run_in_transaction(INDEX);
    assert_eq!(node.run_in_transaction(SEARCH).integer(), 1);
}

#[test]
fn an_index_works_after_it_is_made_again_and_after_a_vacuum() {
    let mut node = filled(700);
    for sql in [
        "DROP INDEX near",
        INDEX,
        "DROP INDEX near",
        INDEX,
        "VACUUM",
        "REINDEX",
    ] {
        node.commit(sql);
    }
    assert_eq!(node.read(SEARCH).1.integer(), 3);
    assert_eq!(
        node.read("SELECT count(*) FROM near_shadow").1.integer(),
        700
    );
    assert_eq!(
        node.read("PRAGMA integrity_check(libsql_vector_meta_shadow)")
            .1
            .text(),
        "ok"
    );
}

#[test]
fn a_vector_is_found_after_equal_ones_were_deleted() {
    for (key, options) in [
        ("id INTEGER PRIMARY KEY", ""),
        (
            "id INTEGER PRIMARY KEY",
            ", 'metric=l2', 'compress_neighbors=float8'",
        ),
        ("id INT PRIMARY KEY", ", 'metric=l2'"),
    ] {
        let mut node = Node::new();
        let without = if key.contains("INTEGER") {
            ""
        } else {
            "WITHOUT ROWID"
        };
        node.commit(&format!(
            "CREATE TABLE v({key}, e F32_BLOB(32)) {without}; CREATE INDEX near ON v(libsql_vector_idx(e{options}))"
        ));
        let mut random = Random(1);
        for id in 0..100 {
            let numbers: Vec<u64> = (0..32).map(|_| random.below(100)).collect();
            node.commit(&format!(
                "INSERT INTO v VALUES({id}, vector32('{numbers:?}'))"
            ));
        }
        node.commit("INSERT INTO v SELECT id + 100, e FROM v WHERE id < 20");
        node.commit("DELETE FROM v WHERE id < 20");
        let found = "SELECT count(*) FROM v WHERE v.id >= 100
                     AND v.id IN (SELECT k.id FROM vector_top_k('near', v.e, 3) k)";
        assert_eq!(node.read(found).1.integer(), 20, "{key} {options}");
    }
}

#[test]
fn the_padding_of_a_vector_shows_no_old_memory() {
    let node = Node::new();
    let dirty = "hex(zeroblob(1)) || replace(printf('%.12c', 'x'), 'x', 'y')";
    let sql = format!("SELECT {dirty}; SELECT hex(substr(vector8('[1]'), 2, 3))");
    for _ in 0..100 {
        assert_eq!(node.read(&sql).1.text(), "000000");
    }
}

#[test]
fn tables_and_indexes_with_similar_names_are_the_clients_own() {
    let mut node = filled(3);
    node.commit(
        "CREATE TABLE a_shadow(libsql_vector_idx); CREATE TABLE b_shadow(a);
         CREATE INDEX b ON a_shadow(libsql_vector_idx);
         CREATE TRIGGER g AFTER INSERT ON a_shadow BEGIN INSERT INTO b_shadow VALUES(1); END;",
    );
    node.commit("INSERT INTO a_shadow VALUES(1)");
    // A cached statement is checked again once its table has a trigger.
    node.commit("CREATE TRIGGER h AFTER INSERT ON a_shadow BEGIN DELETE FROM near_shadow; END");
    let message = node.refused("INSERT INTO a_shadow VALUES(1)");
    assert!(message.starts_with("only libSQL changes"), "{message}");
}

/// libSQL does not validate the shadow tables of a vector index: one wrong number crashes the process.
#[test]
fn tables_of_a_vector_index_are_changed_by_libsql_alone() {
    let mut node = Node::new();
    node.commit(
        "CREATE TABLE movie(id INTEGER PRIMARY KEY, mood F32_BLOB(2));
         INSERT INTO movie VALUES(3, vector32('[1, 0]')), (7, vector32('[0, 1]'));
         CREATE TABLE my_shadow(a); CREATE TABLE log(a);
         CREATE TRIGGER g AFTER INSERT ON log BEGIN DELETE FROM near_shadow; END;
         CREATE INDEX near ON movie(libsql_vector_idx(mood));",
    );
    for sql in [
        "UPDATE near_shadow SET data = substr(data, 1, 8) || x'ffff' || substr(data, 11)",
        "INSERT INTO near_shadow VALUES(9, x'')",
        "DELETE FROM Near_Shadow",
        "INSERT INTO log VALUES(1)",
        "UPDATE libsql_vector_meta_shadow SET metadata = x''",
        "DROP TABLE near_shadow",
        "ALTER TABLE near_shadow RENAME TO x",
    ] {
        let message = node.refused(sql);
        let expected = "only libSQL changes the tables of the vector index near;";
        assert!(message.starts_with(expected), "{sql}: {message}");
    }
    let nearest = "SELECT id FROM vector_top_k('near', vector32('[0.1, 1]'), 1)";
    node.commit("INSERT INTO my_shadow VALUES(1); DELETE FROM my_shadow; DROP TABLE my_shadow");
    node.commit("INSERT INTO movie VALUES(9, vector32('[0.1, 1]'))");
    assert_eq!(node.read(nearest).1.integer(), 9);
    node.commit("DELETE FROM movie WHERE id = 9");
    node.commit("DROP INDEX near");
    node.commit("CREATE INDEX near ON movie(libsql_vector_idx(mood))");
    assert_eq!(node.read(nearest).1.integer(), 7);
    node.commit("DROP TABLE movie");
}

/// A dump creates a vector index over shadow tables that already exist.
#[test]
fn a_vector_index_over_damaged_tables_is_refused() {
    let made = |neighbours: &str, parameters: &str| {
        let block = format!("0100000000000000{neighbours}{}", "00".repeat(246));
        let mut node = Node::new();
        node.commit(&format!(
            "CREATE TABLE movie(id INTEGER PRIMARY KEY, mood F32_BLOB(2));
             INSERT INTO movie VALUES(1, vector32('[1, 0]'));
             CREATE TABLE libsql_vector_meta_shadow(name TEXT PRIMARY KEY, metadata BLOB) WITHOUT ROWID;
             INSERT INTO libsql_vector_meta_shadow VALUES('near', x'{parameters}');
             CREATE TABLE near_shadow(index_key INTEGER, data BLOB, PRIMARY KEY(index_key));
             INSERT INTO near_shadow VALUES(1, x'{block}');"
        ));
        let sql = "CREATE INDEX near ON movie(libsql_vector_idx(mood))";
        node.try_execute(&[statement(sql)]).map(drop)
    };
    // Format 3, 2 dimensions of 32 bits, blocks of 256 bytes: 9 neighbours.
    let good = "010300000000000000030100000000000000040200000000000000050100000000000000060001000000000000";
    made("0900", good).expect("as libSQL makes it");
    for (neighbours, parameters) in [
        ("0a00", good),
        ("ffff", good),
        ("0000", &good.replace("060001", "060002")),
        ("0000", &good.replace("0402", "04ff")),
        ("0000", "00"),
    ] {
        let refused = made(neighbours, parameters);
        let Err(ExecuteError::Sql(error)) = refused else {
            panic!("{neighbours} {parameters}: {refused:?}")
        };
        assert!(
            error
                .message
                .starts_with("the vector index near is damaged"),
            "{error}"
        );
    }
}

/// With the default options, each row takes some 80 pages of the index.
#[test]
fn the_insert_that_makes_a_transaction_too_large_fails_and_names_the_options() {
    let mut node = Node::new();
    node.commit(
        "CREATE TABLE ballast(a); CREATE TABLE v(e F32_BLOB(1536));
         CREATE INDEX wide ON v(libsql_vector_idx(e, 'insert_l=1'))",
    );
    let ballast = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 255)
        INSERT INTO ballast SELECT zeroblob(1000000) FROM n";
    let insert = format!(
        "INSERT INTO v VALUES (vector32('[{}1]'))",
        "2, ".repeat(1535)
    );
    node.begin();
    node.run_in_transaction(ballast);
    let fail = |fitting| Some((fitting, node.try_step(&insert).err()?.to_string()));
    let (fitting, error) = (0..100).find_map(fail).unwrap();
    assert!(
        error.contains("index wide") && error.contains("max_neighbors"),
        "{error}"
    );
    assert!(!node.owner.is_interactive());

    // One request fails at the same statement, and can commit all before it.
    let mut statements = vec![statement(&insert); fitting + 3];
    statements[0] = statement(ballast);
    let refused = node.try_execute(&statements).unwrap_err();
    let is_at_insert =
        matches!(refused, ExecuteError::TooLarge { text, .. } if text == Some(fitting + 1));
    assert!(is_at_insert, "{refused:?}");
    assert!(
        node.try_execute(&statements[..=fitting])
            .unwrap()
            .0
            .is_some()
    );
}
