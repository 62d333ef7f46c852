//! Decides from SQL text alone whether statements are read-only, and so safe to run twice.
//!
//! The check is conservative: anything other than SELECT or VALUES, optionally after a WITH clause, counts as a write.

use super::{Token, TokenKind, tokens};

const READS: &[&str] = &["SELECT", "VALUES"];
const WRITES: &[&str] = &[
    "INSERT", "REPLACE", "UPDATE", "DELETE", "CREATE", "ALTER", "DROP",
];

/// Whether all statements of this text certainly only read.
pub fn only_reads(sql: &str) -> bool {
    let tokens: Vec<_> = tokens(sql).collect();
    let is_closed = tokens
        .last()
        .is_none_or(|last| last.kind != TokenKind::Unclosed);
    is_closed && tokens.split(|token| token.ends_statement).all(is_read)
}

/// Whether the verb of a text's first statement shows that it writes.
pub fn begins_with_write(sql: &str) -> bool {
    verb(tokens(sql)).is_some_and(|verb| verb.is_any(WRITES))
}

/// Whether one statement only reads. An empty one does.
fn is_read(statement: &[Token<'_>]) -> bool {
    statement.is_empty() || verb(statement.iter().copied()).is_some_and(|verb| verb.is_any(READS))
}

/// Returns a statement's first word, or the word behind its `WITH` clause.
fn verb<'t>(mut rest: impl Iterator<Item = Token<'t>>) -> Option<Token<'t>> {
    let first = rest.next()?;
    if !first.is("WITH") {
        return Some(first);
    }
    // A list of columns is followed by AS, and a table's definition by a comma or the verb. A table may be named `replace`.
    let (mut depth, mut has_closed) = (0_usize, false);
    rest.find(|token| {
        let is_verb = has_closed && !token.is_any(&["AS", ","]);
        depth = (depth + usize::from(token.is("("))).saturating_sub(usize::from(token.is(")")));
        has_closed = depth == 0 && token.is(")");
        is_verb
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_known_by_its_verb() {
        for sql in [
            "/* new */ create TABLE t (a)",
            "WITH q(a) AS (SELECT 1) INSERT INTO t SELECT * FROM q",
        ] {
            assert!(begins_with_write(sql), "{sql}");
        }
        for sql in [
            "",
            "PRAGMA optimize",
            "WITH replace AS (SELECT 1) SELECT * FROM replace",
        ] {
            assert!(!begins_with_write(sql), "{sql}");
        }
    }

    #[test]
    fn what_may_write_is_not_taken_for_a_read() {
        for read in [
            "SELECT 1",
            " -- a comment\n select a from t; ;",
            "VALUES (1), (2)",
            "WITH a AS (SELECT 1), replace(x) AS NOT MATERIALIZED (SELECT 2) SELECT * FROM replace",
            "SELECT 'a; DELETE FROM t', \"b;\" FROM t /* ; DROP TABLE t */; SELECT 2",
            "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT replace(i, 1, 2) FROM n",
            "",
        ] {
            assert!(only_reads(read), "{read}");
        }
        for other in [
            "INSERT INTO t SELECT 1",
            "SELECT 1; DELETE FROM t",
            "SELECT 1 /* /* */; DELETE FROM t -- */ */",
            "SELECT '\\'; DELETE FROM t -- '",
            "WITH a AS (SELECT 1) INSERT INTO t SELECT * FROM a",
            "WITH a AS (SELECT 1), b AS (SELECT 2) DELETE FROM t WHERE a IN b",
            "PRAGMA user_version = 5",
            "EXPLAIN SELECT 1",
            "\"SELECT\" 1",
            "SELECT 'open",
        ] {
            assert!(!only_reads(other), "{other}");
        }
    }
}
