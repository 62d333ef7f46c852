//! A transaction may continue on a later state only if it would have read the same there.

use tidemark_engine::{Conflict, PinnedRead};
use tidemark_protocol::Value;

use crate::support::{Node, Random, Rows, soon, statement};

const SCHEMA: &str = "CREATE TABLE author (id INTEGER PRIMARY KEY, name); CREATE INDEX names ON author (name);
    CREATE TABLE visit (page); CREATE TABLE empty (a); CREATE VIRTUAL TABLE words USING fts5(body);
    CREATE VIRTUAL TABLE box USING rtree(id, low, high); CREATE VIEW size AS SELECT * FROM pragma_page_count;
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000)
    INSERT INTO author SELECT 2 * i, printf('%050d', i) FROM n;
    INSERT INTO words VALUES ('bread'); INSERT INTO box VALUES (1, 0, 1);";
/// Grows the file, and so changes page 1.
const UNRELATED: &str = "INSERT INTO visit VALUES (zeroblob(9000))";

fn filled() -> Node {
    let mut node = Node::new();
    node.commit(SCHEMA);
    node
}

/// Begins a transaction, and returns it with the answers to `queries`. `None` stands for an error.
fn reading(node: &Node, queries: &[&str]) -> (PinnedRead, Vec<Option<Vec<Vec<Value>>>>) {
    let mut pinned = PinnedRead::begin(&node.database).unwrap();
    pinned.track();
    let answer = |sql: &&str| {
        let mut rows = Rows::default();
        pinned.read(&[statement(sql)], &soon(), &mut rows).ok()?;
        Some(rows.statements.remove(0).rows)
    };
    let answers = queries.iter().map(answer).collect();
    (pinned, answers)
}

fn conflict(node: &mut Node, query: &str, write: &str) -> Option<Conflict> {
    // The connection's caches are warm.
    drop(reading(node, &[query]));
    let (pinned, _) = reading(node, &[query, "SELECT 1"]);
    let mut read = pinned.read_set().unwrap();
    assert_eq!(read.check(&node.database), Ok(()), "{query}");
    node.commit(write);
    read.check(&node.database).err()
}

#[test]
fn only_a_change_of_what_was_read_is_a_conflict() {
    let mut node = filled();
    for (query, write) in [
        (
            "SELECT name FROM author WHERE id = 2",
            "UPDATE author SET name = 'x' WHERE id = 2",
        ),
        (
            "SELECT name FROM author WHERE id = 3",
            "INSERT INTO author VALUES (3, 'y')",
        ),
        (
            "SELECT id FROM author WHERE name = 'z'",
            "UPDATE author SET name = 'z' WHERE id = 900",
        ),
        (
            "SELECT count(*) FROM author",
            "DELETE FROM author WHERE id = 1000",
        ),
        ("SELECT random() FROM empty", "INSERT INTO empty VALUES (1)"),
        (
            "SELECT json(name) FROM author WHERE id = 2",
            "UPDATE author SET name = '[]' WHERE id = 2",
        ),
        (
            "SELECT * FROM words('cheese')",
            "INSERT INTO words VALUES ('cheese')",
        ),
        (
            "SELECT rank FROM words('bread')",
            "INSERT INTO words (words, rank) VALUES ('rank', 'bm25(9.0)')",
        ),
        (
            "SELECT * FROM box WHERE low > 5",
            "INSERT INTO box VALUES (2, 7, 8)",
        ),
    ] {
        assert_eq!(conflict(&mut node, query, UNRELATED), None, "{query}");
        assert_eq!(
            conflict(&mut node, query, write),
            Some(Conflict::Page),
            "{query}"
        );
    }
    let (query, far) = (
        "SELECT name FROM author WHERE id = 2",
        "UPDATE author SET name = 'w' WHERE id = 3000",
    );
    assert_eq!(conflict(&mut node, query, far), None);
}

#[test]
fn a_new_schema_is_a_conflict() {
    let mut node = filled();
    for (query, write) in [
        ("SELECT * FROM missing", "CREATE TABLE missing (a)"),
        ("PRAGMA table_info(empty)", "ALTER TABLE empty ADD b"),
        (
            "SELECT * FROM empty",
            "CREATE TRIGGER g AFTER INSERT ON visit BEGIN SELECT 1; END",
        ),
    ] {
        assert_eq!(conflict(&mut node, query, UNRELATED), None, "{query}");
        assert_eq!(
            conflict(&mut node, query, write),
            Some(Conflict::Schema),
            "{query}"
        );
    }
}

#[test]
fn any_commit_is_a_conflict_after_a_read_of_the_header_or_of_too_much() {
    let mut node = filled();
    for query in [
        "PRAGMA user_version",
        "PRAGMA page_count",
        "PRAGMA freelist_count",
        "PRAGMA data_version",
        "SELECT * FROM pragma_user_version",
        "SELECT count(*) FROM size",
    ] {
        let found = conflict(&mut node, query, UNRELATED);
        assert_eq!(found, Some(Conflict::Header), "{query}");
    }
    // The next transaction on that connection has not read it.
    assert_eq!(conflict(&mut node, "SELECT * FROM empty", UNRELATED), None);
    node.commit("INSERT INTO empty SELECT zeroblob(1000000) FROM author LIMIT 35");
    let found = conflict(
        &mut node,
        "SELECT sum(instr(a, x'01')) FROM empty",
        UNRELATED,
    );
    assert_eq!(found, Some(Conflict::TooLarge));
}

#[test]
fn without_a_conflict_the_later_state_gives_the_same_answers() {
    let (mut node, mut random, mut passed) = (filled(), Random(7), 0);
    for _ in 0..300 {
        let [a, b, c] = [(); 3].map(|()| random.below(4100));
        let queries = [
            format!("SELECT * FROM author WHERE id BETWEEN {a} AND {a} + 60"),
            format!("SELECT min(id) FROM author WHERE name >= printf('%050d', {b} / 2)"),
            format!("SELECT count(*) FROM words('w{}')", b % 5),
        ];
        let queries = Vec::from_iter(
            queries
                .iter()
                .filter(|_| random.below(2) == 0)
                .map(String::as_str),
        );
        let (pinned, before) = reading(&node, &queries);
        let write = match random.below(4) {
            0 => format!("DELETE FROM author WHERE id BETWEEN {c} AND {c} + 150"),
            1 => format!("INSERT INTO words VALUES ('w{}')", c % 5),
            _ => format!(
                "REPLACE INTO author VALUES ({c}, printf('%0{}d', {c} / 2))",
                50 + c % 2 * 5000
            ),
        };
        node.commit(&format!("{write}; {UNRELATED}"));
        if pinned
            .read_set()
            .is_some_and(|mut it| it.check(&node.database).is_ok())
        {
            assert_eq!(
                reading(&node, &queries).1,
                before,
                "{queries:?} beside {write}"
            );
            passed += 1;
        }
    }
    assert!((100..260).contains(&passed), "{passed}");
}
