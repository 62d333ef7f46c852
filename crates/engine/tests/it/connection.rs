//! The state of a connection belongs to its client, though all clients share SQLite's connections.

use tidemark_engine::{ExecuteError, ReadError};
use tidemark_protocol::{ConnectionState, Rights, Rules, Value};

use crate::support::{Node, Rows, soon, stamp, statement};

const COUNTERS: &str = "SELECT last_insert_rowid() || ' ' || changes() || ' ' || total_changes()";

/// A client with a connection.
#[derive(Default)]
struct Client(ConnectionState);

impl Client {
    fn sink(&self) -> Rows {
        Rows {
            connection: Some(self.0.clone()),
            ..Rows::default()
        }
    }

    /// Runs SQL on a reader, or on the owner connection if it writes.
    fn try_run(&mut self, node: &mut Node, sql: &str) -> Result<Rows, String> {
        let (statements, mut rows) = ([statement(sql)], self.sink());
        let ran = match node.database.read(&statements, &soon(), &mut rows) {
            Ok(_) => Ok(None),
            Err(ReadError::NotReadOnly { .. }) => {
                node.owner
                    .execute(&statements, &stamp(), &soon(), &mut rows)
            }
            Err(ReadError::Sql(error)) => Err(ExecuteError::Sql(error)),
            Err(error) => panic!("{sql}: {error}"),
        };
        match ran {
            Ok(made) => {
                if let Some(made) = made {
                    node.owner.apply_pending(made.header().next.seq).unwrap();
                }
                self.0 = rows.connection.take().unwrap();
                Ok(rows)
            }
            Err(ExecuteError::Sql(error)) => {
                self.0 = *error.connection.unwrap();
                Err(error.message)
            }
            Err(error) => panic!("{sql}: {error}"),
        }
    }

    fn run(&mut self, node: &mut Node, sql: &str) -> Rows {
        self.try_run(node, sql).expect(sql)
    }
}

#[test]
fn counters_are_those_of_the_client() {
    let node = &mut Node::new();
    node.commit("CREATE TABLE t(id INTEGER PRIMARY KEY, a UNIQUE)");
    let (mut ada, mut bob) = (Client::default(), Client::default());
    ada.run(node, "INSERT INTO t(a) VALUES('a'), ('b')");
    bob.run(node, "INSERT INTO t(a) VALUES('c'), ('d'), ('e')");
    assert_eq!(ada.run(node, COUNTERS).text(), "2 2 2");
    assert_eq!(bob.run(node, COUNTERS).text(), "5 3 3");
    // A request without a connection sees no client's counters.
    assert_eq!(node.execute(COUNTERS).1.text(), "0 0 0");
    assert_eq!(node.read(COUNTERS).1.text(), "0 0 0");

    let kept = ada.run(node, &format!("INSERT INTO t(a) {COUNTERS} RETURNING a"));
    assert_eq!(kept.text(), "2 2 2");
    ada.run(node, "CREATE TABLE other(a)");
    assert_eq!(ada.run(node, COUNTERS).text(), "6 1 3");
    ada.run(node, "DELETE FROM t WHERE 0");
    assert_eq!(ada.run(node, COUNTERS).text(), "6 0 3");
    // As in SQLite, a statement that fails changed no row, and its rowid stays.
    bob.try_run(node, "INSERT INTO t(a) VALUES('f'), ('a')")
        .unwrap_err();
    assert_eq!(bob.run(node, COUNTERS).text(), "7 0 3");
}

#[test]
fn a_trigger_sees_what_its_own_statements_changed() {
    let node = &mut Node::new();
    node.commit(
        "CREATE TABLE t(a); CREATE TABLE sums(a, n);
         CREATE TRIGGER g AFTER INSERT ON t BEGIN
           UPDATE sums SET n = n + 1 WHERE a = new.a;
           INSERT INTO sums SELECT new.a, 1 WHERE changes() = 0;
         END",
    );
    let mut ada = Client::default();
    for value in [1, 2, 1] {
        ada.run(node, &format!("INSERT INTO t VALUES({value})"));
        node.execute("DELETE FROM t WHERE 0");
    }
    let sums = node.read("SELECT group_concat(a || ':' || n) FROM sums");
    assert_eq!(sums.1.text(), "1:2,2:1");
}

#[test]
fn settings_are_read_back_by_their_client_alone() {
    let node = &mut Node::new();
    let mut ada = Client::default();
    for (name, value, set, default) in [
        ("busy_timeout", "5000", 5000, 0),
        ("synchronous", "NORMAL", 1, 2),
        ("cache_size", "-64000", -64000, -2000),
        ("temp_store", "MEMORY", 2, 0),
        ("foreign_keys", "OFF", 0, 1),
        ("recursive_triggers", "2", 1, 0),
        ("secure_delete", "fast", 2, 0),
    ] {
        let ask = format!("PRAGMA {name}");
        ada.run(node, &format!("{ask} = {value}"));
        assert_eq!(ada.run(node, &ask).integer(), set, "{name}");
        assert_eq!(node.read(&ask).1.integer(), default, "{name}");
        assert_eq!(node.execute(&ask).1.integer(), default, "{name}");
        let both = format!("{ask} = {value}; {ask}");
        assert_eq!(node.read(&both).1.integer(), set, "{name}");
    }
}

#[test]
fn switches_hold_on_readers_and_at_the_owner() {
    let node = &mut Node::new();
    node.commit(
        "CREATE TABLE p(id INTEGER PRIMARY KEY); CREATE TABLE c(p REFERENCES p ON DELETE CASCADE);
         INSERT INTO p VALUES(1); INSERT INTO c VALUES(1)",
    );
    let mut ada = Client::default();
    ada.run(node, "PRAGMA case_sensitive_like = on");
    assert_eq!(ada.run(node, "SELECT 'a' LIKE 'A'").integer(), 0);
    assert_eq!(node.read("SELECT 'a' LIKE 'A'").1.integer(), 1);

    ada.run(node, "PRAGMA query_only = on");
    let message = ada.try_run(node, "DELETE FROM p").unwrap_err();
    assert!(message.ends_with("SQLITE_READONLY"), "{message}");
    ada.run(node, "PRAGMA query_only = off");

    // On a connection a row may lack its parent between two statements.
    ada.run(node, "PRAGMA foreign_keys = off");
    ada.run(node, "DROP TABLE p");
    assert_eq!(node.read("SELECT count(*) FROM c").1.integer(), 1);
}

/// The owner connection resets a client's settings after SQLite has committed, when the database cannot be read yet.
#[test]
fn every_setting_is_turned_back_behind_a_change_of_the_schema() {
    let node = &mut Node::new();
    let listed = node.read("PRAGMA pragma_list").1.statements.remove(0).rows;
    for (number, row) in listed.into_iter().enumerate() {
        let Value::Text(name) = &row[0] else {
            panic!("{row:?}")
        };
        for value in [0, 1, 1_000_000] {
            let mut ada = Client::default();
            if name != "query_only"
                && ada
                    .try_run(node, &format!("PRAGMA {name} = {value}"))
                    .is_ok()
            {
                ada.run(node, &format!("CREATE TABLE t{number}_{value}(a)"));
            }
        }
    }
    assert_eq!(node.owner.failure(), None);
}

#[test]
fn case_sensitive_like_leaves_nothing_for_other_clients() {
    let mut node = Node::new();
    let all = r"SELECT json_array('a' LIKE 'A', 'ä' LIKE '_', 'a%' LIKE 'a!%' ESCAPE '!', 'ab' LIKE 'a%%' ESCAPE '%',
                'a\_' LIKE '%\__' ESCAPE '_', NULL LIKE 'a', 'a' LIKE 'a' ESCAPE NULL, 12 LIKE '1%', x'61' LIKE 'a')";
    let before = node.execute(all).1.text();
    node.commit(
        "PRAGMA case_sensitive_like = on; CREATE TABLE t(a TEXT COLLATE NOCASE PRIMARY KEY)",
    );
    node.read("PRAGMA case_sensitive_like = on");
    node.commit("CREATE TABLE liked(a, g AS (a LIKE 'X%')); INSERT INTO liked VALUES('x')");
    assert_eq!(node.read("SELECT g FROM liked").1.integer(), 1);
    assert_eq!(node.execute(all).1.text(), before);
    let explain = "EXPLAIN QUERY PLAN SELECT * FROM t WHERE a LIKE 'x%'";
    for plan in [node.read(explain).1, node.execute(explain).1] {
        assert!(format!("{plan:?}").contains("SEARCH t"), "{plan:?}");
    }
    let sensitive = "PRAGMA case_sensitive_like = on; SELECT count(*) FROM liked WHERE a LIKE 'X'";
    assert_eq!(node.read(sensitive).1.integer(), 0);
}

/// Migrations have `PRAGMA foreign_keys=off` in the middle. If it were ignored, DROP TABLE would cascade to child rows.
#[test]
fn a_file_turns_foreign_keys_off_outside_of_its_own_transactions() {
    for (before, children) in [("SELECT 1;", 1), ("BEGIN; COMMIT;", 1), ("BEGIN;", 0)] {
        let mut node = Node::new();
        node.commit(
            "CREATE TABLE p(id INTEGER PRIMARY KEY); CREATE TABLE c(p REFERENCES p ON DELETE CASCADE);
             INSERT INTO p VALUES(1); INSERT INTO c VALUES(1)",
        );
        let file = [statement(&format!(
            "{before} PRAGMA foreign_keys=OFF; CREATE TABLE new(id INTEGER PRIMARY KEY); INSERT INTO new SELECT * FROM p;
             DROP TABLE p; ALTER TABLE new RENAME TO p; PRAGMA foreign_keys=ON; VACUUM; COMMIT; SELECT count(*) FROM c"
        ))];
        let mut rows = Rows::default();
        let (rules, rights) = (Rules::Script, Rights::ALL);
        let ran = node
            .owner
            .execute_under(rules, rights, &file, &stamp(), &soon(), &mut rows);
        ran.expect(before);
        assert_eq!(rows.integer(), children, "{before}");
    }
}

#[test]
fn a_request_turns_foreign_keys_off_among_its_first_pragmas() {
    let mut node = Node::new();
    for (before, enforced) in [("PRAGMA busy_timeout = 1", 0), ("SELECT 1", 1)] {
        let sql = format!("{before}; PRAGMA foreign_keys = off; PRAGMA foreign_keys");
        assert_eq!(node.execute(&sql).1.integer(), enforced, "{before}");
    }
}

#[test]
fn a_key_that_cannot_be_checked_neither_fails_the_check_nor_hides_another_table() {
    let mut node = Node::new();
    let off = "PRAGMA foreign_keys = off";
    node.commit(&format!(
        "{off}; CREATE TABLE p(id INTEGER PRIMARY KEY); CREATE TABLE odd(x REFERENCES p(nope)); CREATE TABLE c(p REFERENCES p)"
    ));
    let message = node.refused(&format!("{off}; INSERT INTO c VALUES(1)"));
    assert!(message.contains("row 1 of table \"c\""), "{message}");
}

#[test]
fn the_list_of_databases_has_no_path() {
    let node = Node::new();
    let text = |text: &str| Value::Text(text.to_owned());
    let listed = node.read("PRAGMA database_list").1;
    let main = [Value::Integer(0), text("main"), text("")];
    assert_eq!(listed.statements[0].rows, [main]);
    let listed = node.read("SELECT * FROM Pragma_Database_List").1;
    let main = [Value::Integer(0), text("main"), Value::Null];
    assert_eq!(listed.statements[0].rows, [main]);
}

#[test]
fn the_data_version_changes_with_the_content_and_not_with_the_connection() {
    let mut node = Node::new();
    let version = |node: &Node| node.read("PRAGMA data_version").1.integer();
    let first = version(&node);
    node.commit("CREATE TABLE t(a)");
    let second = version(&node);
    assert_ne!(first, second);
    assert_eq!(node.execute("PRAGMA data_version").1.integer(), second);
    assert_eq!(version(&node.reopen()), second);
}

#[test]
fn a_statement_that_fails_in_an_open_transaction_keeps_none_of_its_changes() {
    let mut node = Node::new();
    node.commit(
        "CREATE TABLE typed(n INT) STRICT; CREATE TABLE plain(n); CREATE TABLE p(id INTEGER PRIMARY KEY);
         CREATE TABLE c(now REFERENCES p, later REFERENCES p DEFERRABLE INITIALLY DEFERRED);
         CREATE TABLE docs(k, doc); INSERT INTO docs VALUES(1, '[]');
         CREATE INDEX by_a ON docs(doc ->> 'a'); CREATE UNIQUE INDEX by_k ON docs(k);
         CREATE TABLE v(n, e F32_BLOB(2)); CREATE INDEX near ON v(libsql_vector_idx(e)); CREATE INDEX by_n ON v(n)",
    );
    node.begin();
    for sql in [
        "INSERT INTO typed VALUES(1), ('two')",
        "REPLACE INTO plain(rowid) VALUES(1), ('two')",
        "INSERT INTO c VALUES(1, 1)",
        "REPLACE INTO docs VALUES(1, 'no JSON')",
        "INSERT INTO v VALUES(1, vector32('[1, 2, 3]'))",
    ] {
        node.try_step(sql).expect_err(sql);
    }
    node.run_in_transaction("INSERT INTO p VALUES(7)");
    node.finish().expect("it wrote");
    for (table, rows) in [("typed", 0), ("plain", 0), ("docs", 1), ("p", 1)] {
        let count = node.read(&format!("SELECT count(*) FROM {table}")).1;
        assert_eq!(count.integer(), rows, "{table}");
    }
    assert_eq!(node.read("PRAGMA integrity_check").1.text(), "ok");
}
