//! Temporary objects. All clients share the owner's connection, so nothing of them may outlast their transaction.

use tidemark_engine::{ExecuteError, ReadError};
use tidemark_protocol::{ConnectionState, Right, Rights, Rules};

use crate::support::{Node, Rows, soon, stamp, statement};

/// One object of each kind. The table hides the ordinary one, and the trigger refuses writes to that.
const OBJECTS: &str = "
    CREATE TEMP TRIGGER stop BEFORE INSERT ON main.t BEGIN SELECT raise(ABORT, 'stopped'); END;
    CREATE TEMP TABLE t(a); INSERT INTO t VALUES (100); CREATE INDEX i ON t(a);
    CREATE VIEW temp.v AS SELECT 1; CREATE VIRTUAL TABLE temp.f USING fts5(a); INSERT INTO f VALUES ('word');
    PRAGMA temp.user_version = 5";
const SUM: &str = "SELECT sum(a) FROM t";

fn with_table() -> Node {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(a); INSERT INTO t VALUES (1)");
    node
}

fn step(node: &mut Node, sql: &str) -> Result<Rows, ExecuteError> {
    let (mut rows, statements) = (Rows::default(), [statement(sql)]);
    node.owner
        .run_in_transaction(Rights::ALL, &statements, &soon(), &mut rows)?;
    Ok(rows)
}

fn run(
    node: &mut Node,
    (rules, rights): (Rules, Rights),
    sql: &str,
    rows: &mut Rows,
) -> Result<(), ExecuteError> {
    let statements = [statement(sql)];
    let owner = &mut node.owner;
    owner.execute_under(rules, rights, &statements, &stamp(), &soon(), rows)?;
    Ok(())
}

#[track_caller]
fn check_gone(node: &mut Node) {
    assert_eq!(node.execute(SUM).1.integer(), 1);
    let left = node.execute("SELECT count(*) FROM sqlite_temp_schema");
    assert_eq!(left.1.integer(), 0);
    assert_eq!(node.execute("PRAGMA temp.user_version").1.integer(), 0);
    node.commit("INSERT INTO t VALUES (0)");
}

#[test]
fn they_work_within_a_request_and_are_not_recorded() {
    let mut node = with_table();
    let (record, rows) = node.execute(&format!("{OBJECTS}; {SUM}"));
    assert_eq!((record.is_none(), rows.integer()), (true, 100));
    check_gone(&mut node);
    node.commit("CREATE TEMP TABLE w AS SELECT a + 1 AS a FROM t; DELETE FROM t; INSERT INTO t SELECT a FROM w");
    assert_eq!(node.read(SUM).1.integer(), 3);
}

#[test]
fn they_end_with_a_failure_and_with_a_script() {
    let mut node = with_table();
    let message = node.refused(&format!("{OBJECTS}; INSERT INTO main.t VALUES (2)"));
    assert!(message.starts_with("stopped"), "{message}");
    check_gone(&mut node);
    let (script, file) = (
        (Rules::Script, Rights::ALL),
        format!("BEGIN; {OBJECTS}; COMMIT; SELECT * FROM v"),
    );
    run(&mut node, script, &file, &mut Rows::default()).unwrap();
    check_gone(&mut node);
}

#[test]
fn they_last_for_an_interactive_transaction_however_it_ends() {
    let mut node = with_table();
    let ends: [fn(&mut Node); 4] = [
        |node| drop(node.owner.commit_transaction(&stamp(), &soon()).unwrap()),
        |node| node.owner.roll_back().unwrap(),
        |node| drop(step(node, "INSERT OR ROLLBACK INTO t(rowid) VALUES (1)").unwrap_err()),
        // The next request takes the connection.
        |_| (),
    ];
    for end in ends {
        node.owner.begin(&soon()).unwrap();
        assert_eq!(step(&mut node, SUM).unwrap().integer(), 1);
        step(&mut node, OBJECTS).unwrap();
        step(&mut node, "SELECT * FROM missing").unwrap_err();
        assert_eq!(step(&mut node, SUM).unwrap().integer(), 100);
        assert_eq!(node.read(SUM).1.integer(), 1);
        end(&mut node);
        check_gone(&mut node);
    }
}

#[test]
fn they_end_with_a_request_that_sqlite_rolls_back_while_a_search_index_is_open() {
    let mut node = with_table();
    node.refused(&format!(
        "{OBJECTS}; INSERT OR ROLLBACK INTO t(rowid) VALUES (1)"
    ));
    check_gone(&mut node);
}

#[test]
fn making_one_is_a_change_of_the_schema() {
    let mut node = with_table();
    for sql in [
        "CREATE TEMP TABLE x(a)",
        "CREATE VIEW temp.x AS SELECT 1",
        "CREATE TEMP TRIGGER x AFTER INSERT ON t BEGIN SELECT 1; END",
        "PRAGMA temp.user_version = 5",
        "ANALYZE temp",
    ] {
        let read = node.try_read(&[statement(sql)]);
        assert!(matches!(read, Err(ReadError::NotReadOnly { .. })), "{sql}");
        let rights = (
            Rules::Request,
            Rights::from(Right::Read).and(Right::Write.into()),
        );
        let ran = run(&mut node, rights, sql, &mut Rows::default());
        assert!(matches!(ran, Err(ExecuteError::Forbidden { .. })), "{sql}");
        node.execute(sql);
        check_gone(&mut node);
    }
}

#[test]
fn a_client_with_a_connection_learns_that_they_end() {
    let mut node = with_table();
    let mut rows = Rows {
        connection: Some(ConnectionState::default()),
        ..Rows::default()
    };
    let mut send = |sql| run(&mut node, (Rules::Request, Rights::ALL), sql, &mut rows);
    let message = send("CREATE TEMP TABLE x(a)").unwrap_err().to_string();
    assert!(message.contains("no other statement"), "{message}");
    send("CREATE TEMP TABLE x(a); INSERT INTO x VALUES (1)").unwrap();
    send(SUM).unwrap();
    let message = send("SELECT * FROM x").unwrap_err().to_string();
    assert!(
        message.contains("no such table: x; if it was temporary"),
        "{message}"
    );
    assert_eq!(
        node.refused("SELECT * FROM x"),
        "no such table: x: SQLITE_ERROR"
    );
}

#[test]
fn they_take_no_more_than_a_transaction_may_write() {
    let mut node = with_table();
    let message = node.refused(
        "CREATE TEMP TABLE big AS SELECT zeroblob(60000000) FROM (VALUES (1), (2), (3), (4), (5))",
    );
    assert!(
        message.contains("temporary tables may take 256 MiB"),
        "{message}"
    );
    check_gone(&mut node);
}

#[test]
fn they_get_around_no_guard() {
    let mut node = with_table();
    node.commit(
        "CREATE VIRTUAL TABLE search USING fts5(a);
         CREATE TABLE parent(id INTEGER PRIMARY KEY); CREATE TABLE child(id REFERENCES parent)",
    );
    let views = (1..=2000).map(|n| format!("CREATE TEMP VIEW v{n} AS SELECT * FROM v{};", n - 1));
    let chain = format!("CREATE VIEW v0 AS SELECT 1; {}", String::from_iter(views));
    for (sql, words) in [
        (
            "CREATE TEMP TABLE Search(a)",
            "may not hide the virtual table search",
        ),
        (
            "CREATE TEMP TABLE x(a); CREATE VIRTUAL TABLE main.x USING fts5(a)",
            "may not hide the virtual table x",
        ),
        (
            "CREATE VIRTUAL TABLE temp.x USING fts5(a); DELETE FROM x_data",
            "may not be modified",
        ),
        (
            "CREATE TEMP TABLE x(e F32_BLOB(2)); CREATE INDEX i ON x(libsql_vector_idx(e))",
            "a vector index of a temporary table",
        ),
        (
            "PRAGMA foreign_keys = OFF; INSERT INTO child VALUES (1); CREATE TEMP TABLE child(id)",
            "FOREIGN KEY constraint failed",
        ),
        (&chain, "views would read from each other"),
    ] {
        let message = node.refused(sql);
        assert!(message.contains(words), "{words}: {message}");
    }
}
