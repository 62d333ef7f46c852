//! A statement ends soon after its deadline, whichever function or virtual table it uses.
//!
//! The values have about a megabyte. What is worse than linear then takes many seconds, unless it looks at the deadline.

use std::collections::BTreeMap;
use std::slice;
use std::time::{Duration, Instant};

use tidemark_engine::{Control, ExecuteError, ReadError};
use tidemark_protocol::{Statement, Value};

use crate::support::{Node, Rows, stamp, statement, with};
use crate::tries::processor_time;

const LONG: usize = 1 << 20;
/// The processor time that a statement may take after its deadline.
const OVERRUN_MAX: Duration = Duration::from_millis(500);
const EARLY: Duration = Duration::from_millis(5);
/// By this time a search has got past its first stages.
const LATE: Duration = Duration::from_millis(100);
/// Calls that compile only in a search of the table `f`.
const SEARCH_CALLS: [&str; 4] = [
    "bm25(f)",
    "fts5_get_locale(f, 0)",
    "highlight(f, 0, '[', ']')",
    "snippet(f, 0, '[', ']', '', 64)",
];

fn text(start: &str, (part, count): (&str, usize), end: &str) -> Value {
    Value::Text([start, &part.repeat(count), end].concat())
}

fn run_of(part: &str) -> Value {
    text("", (part, LONG / part.len()), "")
}

fn near_miss() -> Vec<Value> {
    vec![run_of("a"), text("", ("a", LONG / 2), "b")]
}

fn array() -> Value {
    text("[", ("0,", LONG / 2), "0]")
}

/// Returns pairs of a first argument and a value for all others. Each is the worst case of some function.
fn hard_arguments() -> Vec<Vec<Value>> {
    let object = |key: &str| {
        let members = String::from_iter((0..80_000).map(|it| format!("\"{key}{it}\":0,")));
        Value::Text(format!("{{{members}\"\":0}}"))
    };
    vec![
        vec![text("%", ("a", 10_000), "b"), run_of("a")],
        vec![text("*", ("a", 10_000), "b"), run_of("a")],
        near_miss(),
        vec![run_of("x"), text("", ("b", LONG / 2), "x")],
        vec![object("a"), object("b")],
        vec![array(), Value::Text("$[#-1]".into())],
        vec![run_of("%.999999g"), Value::Integer(1)],
        vec![run_of("%J"), Value::Integer(1)],
        vec![Value::Integer(1 << 20); 2],
    ]
}

/// Runs `work` with a deadline that is `limit` away, and checks the processor time that it took.
fn timed<R>(sql: &str, limit: Duration, work: impl FnOnce(&Control) -> R) -> R {
    let begun = processor_time();
    let outcome = work(&Control::until(Instant::now() + limit));
    let took = processor_time() - begun;
    assert!(took < limit + OVERRUN_MAX, "{sql:.100}: {took:?}");
    outcome
}

fn read_within(node: &Node, read: &Statement, limit: Duration) -> Result<(), ReadError> {
    timed(&read.sql, limit, |control| {
        let read = slice::from_ref(read);
        (node.database.read(read, control, &mut Rows::default())).map(|_| ())
    })
}

/// Checks a statement that has no error of its own.
fn check_ends(node: &Node, sql: &str, params: Vec<Value>) {
    let read = with(sql, params);
    for limit in [EARLY, LATE] {
        let ended = read_within(node, &read, limit);
        assert!(
            matches!(ended, Ok(()) | Err(ReadError::Deadline)),
            "{sql:.100}: {ended:?}"
        );
    }
}

fn rows_of(node: &Node, sql: &str) -> Vec<Vec<Value>> {
    node.read(sql).1.statements.remove(0).rows
}

#[test]
fn every_function_ends_soon_after_the_deadline() {
    let (node, arguments) = (Node::new(), hard_arguments());
    let mut is_covered = BTreeMap::<String, bool>::new();
    let listed = "SELECT DISTINCT name, narg, type = 'w' FROM pragma_function_list";
    for row in rows_of(&node, listed) {
        let [Value::Text(name), Value::Integer(count), is_window] = &row[..] else {
            panic!("{row:?}")
        };
        let is_covered = is_covered.entry(name.clone()).or_default();
        *is_covered |= (SEARCH_CALLS.iter()).any(|it| it.starts_with(&format!("{name}(")));
        for count in usize::try_from(*count).map_or_else(|_| vec![1, 2, 3, 33], |it| vec![it]) {
            let (other, bound) = match name.as_str() {
                "likelihood" => ("0.5", 1),
                _ => ("?2", count.min(2)),
            };
            let list = Vec::from_iter((0..count).map(|at| if at == 0 { "?1" } else { other }));
            let over = (*is_window == Value::Integer(1)).then_some(" OVER ()");
            let (list, over) = (list.join(", "), over.unwrap_or_default());
            let sql = format!("SELECT \"{name}\"({list}){over}");
            if let Err(error) = node.try_read(&[statement(&format!("EXPLAIN {sql}"))]) {
                *is_covered |= error.to_string().contains("not authorized to use function");
                continue;
            }
            *is_covered = true;
            // The first two are patterns of LIKE and GLOB. A debug build takes long to compile them as regular expressions.
            let skipped = if name.starts_with("regexp") { 2 } else { 0 };
            for pair in &arguments[skipped..] {
                let ended = read_within(&node, &with(&sql, pair[..bound].to_vec()), EARLY);
                assert!(
                    matches!(
                        ended,
                        Ok(())
                            | Err(ReadError::Deadline | ReadError::Sql(_) | ReadError::Answer(_))
                    ),
                    "{sql}: {ended:?}"
                );
            }
        }
    }
    assert!(is_covered.contains_key("instr") && is_covered.contains_key("levenshtein"));
    is_covered.retain(|_, it| !*it);
    assert!(is_covered.is_empty(), "not called: {is_covered:?}");
}

#[test]
fn every_virtual_table_ends_soon_after_the_deadline() {
    let mut node = Node::new();
    node.commit(
        "CREATE VIRTUAL TABLE f USING fts5(x);
         INSERT INTO f VALUES (repeat('a b ', 50000));
         CREATE VIRTUAL TABLE words USING fts5vocab(f, instance);
         CREATE VIRTUAL TABLE rtree_boxes USING rtree(id, low, high);
         CREATE VIRTUAL TABLE rtree_i32_boxes USING rtree_i32(id, low, high);
         INSERT INTO rtree_boxes SELECT value, 0, value FROM generate_series(1, 2000);
         INSERT INTO rtree_i32_boxes SELECT * FROM rtree_boxes;
         CREATE TABLE v(e F32_BLOB(2))",
    );
    node.commit("CREATE INDEX near ON v(libsql_vector_idx(e, 'max_neighbors=6', 'insert_l=8'))");
    node.commit("INSERT INTO v SELECT vector32(json_array(value, 1)) FROM generate_series(1, 200)");
    // SQLite lists these two only once they have been used.
    let modules = "SELECT name FROM pragma_module_list UNION VALUES ('json_each'), ('json_tree')";
    for row in rows_of(&node, modules) {
        let [Value::Text(name)] = &row[..] else {
            panic!("{row:?}")
        };
        let (source, params) = match name.as_str() {
            "fts5" => {
                check_searches(&node);
                continue;
            }
            "fts3" | "fts3tokenize" | "fts4" | "fts4aux" => {
                let refusal = node.refused(&format!("CREATE VIRTUAL TABLE t USING {name}"));
                assert!(refusal.contains("not authorized"), "{refusal}");
                continue;
            }
            "fts5vocab" => ("words".to_owned(), vec![]),
            "rtree" | "rtree_i32" => (format!("{name}_boxes"), vec![]),
            "json_each" | "json_tree" => (format!("{name}(?1)"), vec![array()]),
            "generate_series" => (format!("{name}(1)"), vec![]),
            "vector_top_k" => (format!("{name}('near', '[1, 1]', 1000000)"), vec![]),
            // Any other must work without arguments.
            _ => (name.clone(), vec![]),
        };
        let joined = Vec::from_iter((0..8).map(|it| format!("{source} AS t{it}")));
        let sql = format!("SELECT count(*) FROM {}", joined.join(" CROSS JOIN "));
        check_ends(&node, &sql, params);
    }
}

fn check_searches(node: &Node) {
    for query in [
        text("a", ("", 0), ""),
        text("", ("a ", 200), ""),
        text("", ("a OR ", LONG / 5), "a"),
        text("\"", ("a b ", 200), "\""),
        text("\"", ("z ", LONG / 2), "\""),
        text("NEAR(", ("a b ", 200), ")"),
    ] {
        for call in SEARCH_CALLS {
            check_ends(
                node,
                &format!("SELECT {call} FROM f(?1)"),
                vec![query.clone()],
            );
        }
    }
}

#[test]
fn long_work_without_a_loop_ends_soon_after_the_deadline() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(x); CREATE INDEX by_x ON t(x); INSERT INTO t VALUES (1), (2), (3)");
    node.commit("ANALYZE");
    for term in ["length(upper(x))", "x || x = x", "x + 1"] {
        let terms = [term; 1900].join(", ");
        let sql = format!("WITH v(x) AS MATERIALIZED (SELECT ?1) SELECT {terms} FROM v");
        check_ends(&node, &sql, vec![text("", ("1", 4 * LONG), "")]);
    }
    // The planner makes this call itself, to look the result up in its statistics.
    check_ends(
        &node,
        "SELECT * FROM t WHERE x = instr(?1, ?2)",
        near_miss(),
    );
    for call in [
        r"printf('%.40cbc', 'a') REGEXP '^(a|aa|a)+\1c'",
        "regexp_replace(repeat('a', 100000), 'a*c|a', 'b')",
    ] {
        check_ends(&node, &format!("SELECT {call}"), vec![]);
    }
}

#[test]
fn a_statement_that_is_slow_to_compile_ends_soon_after_the_deadline() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(x)");
    let many = |count, part: fn(usize) -> String| String::from_iter((1..count).map(part));
    let doubling = many(23, |it| {
        format!(", c{it}(x) AS (SELECT x + x FROM c{})", it - 1)
    });
    let doubling = format!("WITH c0(x) AS (SELECT random()){doubling} SELECT x FROM c22");
    let branches = |parts: String| format!("SELECT CASE x{parts} END FROM t");
    for sql in [
        doubling.clone(),
        branches(many(30_000, |it| format!(" WHEN 0 THEN sum(x+{it})"))),
        branches(many(30_000, |it| format!(" WHEN x={it} THEN 0"))),
        format!(
            "SELECT 0{} FROM t",
            many(900, |it| format!(", sum(x) OVER (ORDER BY x+{it})"))
        ),
    ] {
        check_ends(&node, &sql, vec![]);
    }
    let keys = many(1900, |it| format!(", c{it}"))
        + &many(39_000, |it| {
            format!(", UNIQUE(c{}, c{})", it % 1800 + 1, it / 1800 + 1)
        });
    let list = ", y".repeat(100_000);
    node.commit(&format!(
        "CREATE TABLE u(y); CREATE VIEW v AS SELECT 1 IN (y{list}) FROM u"
    ));
    for sql in [
        "ALTER TABLE u RENAME COLUMN y TO z".to_owned(),
        format!("CREATE TABLE wide(x{keys})"),
        format!("INSERT INTO t {doubling}"),
    ] {
        let ended = timed(&sql, LATE, |control| {
            (node.owner).execute(&[statement(&sql)], &stamp(), control, &mut Rows::default())
        });
        assert!(matches!(ended, Err(ExecuteError::Deadline)), "{ended:?}");
    }
    node.commit("INSERT INTO t VALUES (2)");
    assert_eq!(node.read("SELECT sum(x) FROM t").1.integer(), 2);
}

#[test]
fn a_search_that_could_not_be_interrupted_for_minutes_is_refused() {
    let mut node = Node::new();
    let search = |bytes| format!("SELECT repeat('x', {bytes}) REGEXP '[ab]*a[ab]{{1000}}c'");
    assert_eq!(node.read(&search(500_000)).1.integer(), 0);
    let refusal = node.refused(&search(600_000));
    assert!(refusal.contains("may search at most"), "{refusal}");
}

#[test]
fn a_write_that_is_stopped_within_a_function_changes_nothing() {
    let mut node = Node::new();
    node.commit("CREATE TABLE t(x)");
    let insert = [with(
        "INSERT INTO t VALUES (1), (instr(?1, ?2))",
        near_miss(),
    )];
    let ended = timed("INSERT", LATE, |control| {
        (node.owner).execute(&insert, &stamp(), control, &mut Rows::default())
    });
    assert!(matches!(ended, Err(ExecuteError::Deadline)), "{ended:?}");
    node.commit("INSERT INTO t VALUES (2)");
    assert_eq!(node.read("SELECT sum(x) FROM t").1.integer(), 2);
}
