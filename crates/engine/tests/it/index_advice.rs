//! Suggested indexes. The oracle is the database itself: once they exist, it must have the promised plan.

use std::time::Instant;

use tidemark_engine::ReadError;
use tidemark_protocol::Value;

use crate::support::{Node, soon, with};

const SCHEMA: &str = r#"
    CREATE TABLE customers (id INTEGER PRIMARY KEY, name TEXT, email TEXT UNIQUE, city TEXT);
    CREATE TABLE orders (id INTEGER PRIMARY KEY, customer INTEGER REFERENCES customers, state TEXT, placed TEXT, total REAL);
    CREATE TABLE events (id INTEGER PRIMARY KEY, tenant INTEGER, kind TEXT, at INTEGER);
    CREATE INDEX idx_events_kind ON events (tenant);
    CREATE TABLE "odd ""one""" ("a b" TEXT, "select" TEXT PRIMARY KEY) WITHOUT ROWID;
    CREATE VIEW open_orders AS SELECT id, total FROM orders WHERE state = 'open';
    CREATE VIEW dead AS SELECT * FROM gone;
    CREATE VIRTUAL TABLE notes USING fts5(body);
"#;

fn real_plan(node: &mut Node, sql: &str) -> Vec<String> {
    let explain = |sql: &str| {
        let values = vec![Value::Null; sql.matches('?').count()];
        with(&format!("EXPLAIN QUERY PLAN {sql}"), values)
    };
    let statements: Vec<_> = sql.split(';').map(explain).collect();
    let (_, rows) = node.try_execute(&statements).unwrap();
    let rows = rows.statements.into_iter().flat_map(|it| it.rows);
    let line = |row: Vec<Value>| {
        let Value::Text(line) = &row[3] else {
            panic!("{row:?}")
        };
        line.clone()
    };
    rows.map(line).collect()
}

fn unindented(plan: &[String]) -> Vec<&str> {
    plan.iter().map(|line| line.trim_start()).collect()
}

#[track_caller]
fn check_on(schema: &str, sql: &str, expected: &[&str]) {
    let mut node = Node::new();
    node.commit(schema);
    let before = node.database.position();
    let advice = node.database.suggest_indexes(sql, soon().deadline).unwrap();
    assert_eq!(node.database.position(), before);
    let targets = advice.suggestions.iter();
    let targets = targets.map(|it| it.statement.split_once(" ON ").unwrap().1.replace('"', ""));
    assert_eq!(targets.collect::<Vec<_>>(), expected, "{advice:#?}");
    assert_eq!(real_plan(&mut node, sql), unindented(&advice.plan));
    for suggestion in &advice.suggestions {
        node.commit(&suggestion.statement);
    }
    for suggestion in &advice.suggestions {
        assert_eq!(real_plan(&mut node, sql), unindented(&suggestion.plan));
    }
    let again = node.database.suggest_indexes(sql, soon().deadline).unwrap();
    assert_eq!(again.suggestions, []);
}

#[track_caller]
fn check(sql: &str, expected: &[&str]) {
    check_on(SCHEMA, sql, expected);
}

#[test]
fn equalities_come_before_ranges_and_sorting() {
    check(
        "SELECT id, name FROM customers WHERE city = ?",
        &["customers (city)"],
    );
    check(
        "SELECT * FROM orders WHERE total > ? AND state = ?",
        &["orders (state, total)"],
    );
    check(
        "SELECT * FROM orders o WHERE o.customer = ? ORDER BY o.placed DESC LIMIT ?",
        &["orders (customer, placed)"],
    );
}

#[test]
fn sorting_and_grouping_get_an_index() {
    check(
        "SELECT * FROM orders ORDER BY total DESC, placed LIMIT ?",
        &["orders (total, placed DESC)"],
    );
    check(
        "SELECT state, placed, count(*) FROM orders GROUP BY state, placed",
        &["orders (state, placed)"],
    );
    check("SELECT max(total) FROM orders", &["orders (total)"]);
}

#[test]
fn join_and_or_get_indexes_that_help_only_together() {
    check(
        "SELECT o.* FROM customers c JOIN orders o ON o.customer = c.id WHERE c.city = ?",
        &["customers (city)", "orders (customer)"],
    );
    check(
        "SELECT * FROM customers WHERE name = ? OR city = ?",
        &["customers (name)", "customers (city)"],
    );
}

#[test]
fn functions_and_collations_are_indexed_as_they_are_compared() {
    check(
        "SELECT * FROM customers WHERE lower(email) = ?",
        &["customers (lower(email))"],
    );
    check(
        "SELECT * FROM customers WHERE name = ? COLLATE NOCASE",
        &["customers (name COLLATE NOCASE)"],
    );
}

#[test]
fn views_and_foreign_keys_lead_to_tables_that_the_text_does_not_name() {
    check("SELECT * FROM open_orders", &["orders (state)"]);
    check("DELETE FROM customers WHERE id = ?", &["orders (customer)"]);
}

#[test]
fn statements_of_a_batch_share_an_index() {
    check(
        "UPDATE orders SET total = ? WHERE state = ?; SELECT * FROM orders WHERE state = ?",
        &["orders (state)"],
    );
}

#[test]
fn odd_and_taken_names_give_statements_that_run() {
    check(
        r#"SELECT * FROM "odd ""one""" WHERE [a b] = ?"#,
        &["odd one (a b)"],
    );
    check("SELECT * FROM events WHERE kind = ?", &["events (kind)"]);
}

#[test]
fn statistics_count_and_an_existing_index_is_extended() {
    let analysed = format!(
        "{SCHEMA} WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 500)
         INSERT INTO events SELECT i, i / 5, 'k', i FROM n; ANALYZE"
    );
    for schema in [SCHEMA, &analysed] {
        check_on(
            schema,
            "SELECT * FROM events WHERE tenant = ? ORDER BY at",
            &["events (tenant, at)"],
        );
    }
    // All rows have one tenant, so the planner scans. It would search if it lacked the statistics.
    let mut node = Node::new();
    node.commit(&analysed.replace("i / 5", "1"));
    let sql = "SELECT * FROM events WHERE tenant IN (?, ?, ?)";
    let advice = node.database.suggest_indexes(sql, soon().deadline).unwrap();
    assert_eq!(advice.plan, ["SCAN events"]);
    assert_eq!(advice.plan, real_plan(&mut node, sql));
}

#[test]
fn is_null_gets_an_index_only_if_few_rows_match() {
    let schema = "CREATE TABLE jobs (created, done, deleted);
        INSERT INTO jobs VALUES (1, 1, 1), (2, 2, NULL), (3, NULL, NULL)";
    check_on(
        schema,
        "SELECT * FROM jobs WHERE done IS NULL",
        &["jobs (done)"],
    );
    check_on(schema, "SELECT * FROM jobs WHERE deleted IS NULL", &[]);
    check_on(
        schema,
        "SELECT * FROM jobs WHERE deleted < ?",
        &["jobs (deleted)"],
    );
    let newest = "SELECT * FROM jobs j WHERE j.deleted IS NULL ORDER BY created DESC LIMIT ?";
    check_on(schema, newest, &["jobs (created)"]);
    let indexed = format!("{schema}; CREATE INDEX by_deleted ON jobs (deleted)");
    check_on(&indexed, newest, &["jobs (deleted, created)"]);
}

#[test]
fn nothing_is_suggested_where_no_index_helps() {
    for sql in [
        "SELECT * FROM customers WHERE id = ? AND city = ?",
        "SELECT * FROM customers WHERE email = ? AND city = ?",
        "SELECT name FROM customers",
        "SELECT sum(total) FROM orders",
        "SELECT * FROM customers WHERE name LIKE ?",
        "SELECT * FROM events WHERE tenant = ?",
        "SELECT * FROM orders o JOIN customers c ON c.id = o.customer",
        "SELECT * FROM notes WHERE notes MATCH ?",
        "INSERT INTO events (tenant) VALUES (?)",
    ] {
        check(sql, &[]);
    }
}

#[test]
fn wrong_sql_and_the_deadline_are_errors() {
    let mut node = Node::new();
    node.commit(SCHEMA);
    let suggest = |sql, deadline| node.database.suggest_indexes(sql, deadline);
    let error = suggest("SELECT * FROM missing", soon().deadline).unwrap_err();
    assert!(
        error.to_string().contains("no such table: missing"),
        "{error}"
    );
    let late = suggest("SELECT 1", Instant::now());
    assert!(matches!(late, Err(ReadError::Deadline)), "{late:?}");
    let others = suggest(
        "DROP TABLE orders; ATTACH 'x' AS x; PRAGMA optimize",
        soon().deadline,
    );
    assert_eq!(others.unwrap().plan, [""; 0]);
}

#[test]
fn explain_at_a_reader_follows_new_and_dropped_indexes() {
    let mut node = Node::new();
    let sql = "EXPLAIN QUERY PLAN SELECT * FROM t WHERE a = 1";
    for (change, plan) in [
        ("CREATE TABLE t (a, b)", "SCAN t"),
        ("CREATE INDEX i ON t (a)", "SEARCH t USING INDEX i (a=?)"),
        ("DROP INDEX i", "SCAN t"),
    ] {
        node.commit(change);
        let (_, rows) = node.read(sql);
        assert_eq!(rows.statements[0].rows[0][3], Value::Text(plan.into()));
    }
}

#[test]
fn no_index_is_suggested_that_an_embedded_replica_cannot_load() {
    check("SELECT * FROM customers WHERE Reverse(name) = ?", &[]);
    check("SELECT * FROM orders WHERE floor(total) = ?", &[]);
}

#[test]
fn a_definition_that_an_embedded_replica_cannot_load_is_named() {
    let trigger = |message| {
        format!("CREATE TRIGGER g AFTER INSERT ON log BEGIN SELECT raise(ABORT, {message}); END")
    };
    #[rustfmt::skip]
    let cases = [
        ("CREATE INDEX i ON log(a, 1 + \"sqrt\"(b))", Some("the index i calls \"sqrt\"()")),
        ("CREATE INDEX i ON log(date(a))", Some("the index i calls date()")),
        ("CREATE INDEX i ON log(concat_ws(' ', a, b))", Some("the index i calls concat_ws()")),
        ("CREATE INDEX i ON log(json_extract(a, '$.b'), substr(b, 1, 10))", None),
        ("CREATE INDEX i ON log(a) WHERE sign(b)", Some("the index i calls sign()")),
        ("CREATE TABLE t(a DECIMAL(5, 2), b AS (max(a, floor(a))))", Some("the table t calls floor() in its generated column b")),
        ("CREATE TABLE t(a CHECK (log(2, a)))", Some("the table t calls log() with two arguments in a CHECK")),
        ("CREATE VIEW v AS SELECT 1_000", Some("the view v has an underscore in the number 1_000")),
        (&trigger("'no ' || new.a"), Some("the trigger g computes the message of RAISE()")),
        (&trigger("'1_000'"), None),
        ("CREATE INDEX i ON log(pow(a, 2), text_reverse(b))", None),
        ("CREATE TABLE t(a AS (1), b DEFAULT (pi()) CHECK (log(max(a, b))), FOREIGN KEY (a, b) REFERENCES log(a, b))", None),
        ("CREATE VIEW v(a) AS SELECT (floor(a)) FROM log", None),
    ];
    for (sql, expected) in cases {
        let mut node = Node::new();
        node.commit(&format!("CREATE TABLE log(a, b, UNIQUE (a, b)); {sql}"));
        let found = node.database.snapshot().unwrap().unreadable_in_clients();
        assert_eq!(found.unwrap().as_deref(), expected, "{sql}");
    }
}
