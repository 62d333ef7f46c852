//! Decides from SQL text alone whether statements are read-only, and so safe to run twice.
//!
//! The check is conservative: anything other than SELECT or VALUES, optionally after a WITH clause, counts as a write.

use super::{Token, TokenKind, begins_with_any, tokens};

const READS: &[&str] = &["SELECT", "VALUES"];
const WRITES: &[&str] = &["INSERT", "REPLACE", "UPDATE", "DELETE"];

/// Whether all statements of this text certainly only read.
pub fn only_reads(sql: &str) -> bool {
    let tokens: Vec<_> = tokens(sql).collect();
    let is_closed = tokens
        .last()
        .is_none_or(|last| last.kind != TokenKind::Unclosed);
    is_closed && tokens.split(|token| token.ends_statement).all(is_read)
}

/// Whether the first word of a text shows that it writes.
pub fn begins_with_write(sql: &str) -> bool {
    begins_with_any(
        sql,
        &[
            "INSERT", "UPDATE", "DELETE", "REPLACE", "CREATE", "ALTER", "DROP",
        ],
    )
}

/// Whether one statement only reads. An empty one does.
fn is_read(statement: &[Token<'_>]) -> bool {
    let Some(first) = statement.first() else {
        return true;
    };
    if !first.is("WITH") {
        return first.is_any(READS);
    }
    // The verb follows the parentheses of the common table expressions.
    let mut depth = 0_usize;
    let verb = statement.iter().find(|token| {
        if token.is("(") {
            depth += 1;
        } else if token.is(")") {
            depth = depth.saturating_sub(1);
        }
        depth == 0 && (token.is_any(READS) || token.is_any(WRITES))
    });
    verb.is_some_and(|verb| verb.is_any(READS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_may_write_is_not_taken_for_a_read() {
        for read in [
            "SELECT 1",
            " -- a comment\n select a from t; ;",
            "VALUES (1), (2)",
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
