//! Accepts only SQL that is one query, and bounds its rows.
//!
//! The token may well have the right to write, for the agent's branches. So a query is also sent as read-only, because even a SELECT
//! can write, through `pragma_optimize`. Nodes before 0.4.0 ignore that, and there this check stands alone.

use anyhow::{bail, ensure};
use tidemark_protocol::sql::{Verb, head, only_reads, tokens};

use super::answer::own;

/// The PRAGMAs whose argument names what they describe. That of any other may be a new value.
const DESCRIBING_PRAGMAS: [&str; 10] = [
    "foreign_key_check",
    "foreign_key_list",
    "index_info",
    "index_list",
    "index_xinfo",
    "integrity_check",
    "quick_check",
    "table_info",
    "table_list",
    "table_xinfo",
];

/// Returns the one query in `sql`. A SELECT without a LIMIT gets `limit`, so that the node does not send a whole table.
pub(super) fn query(sql: &str, limit: usize) -> anyhow::Result<String> {
    let mut words = Vec::from_iter(tokens(sql));
    while words.pop_if(|it| it.is(";")).is_some() {}
    let Some(last) = words.last() else {
        bail!(own("sql has no statement"));
    };
    ensure!(
        !words.iter().any(|it| it.is(";")),
        own("query runs one statement; call it once for each")
    );
    let head = head(sql);
    let is_query = match head.pragma() {
        Some((name, _)) => {
            ensure!(
                DESCRIBING_PRAGMAS.contains(&&*name),
                own(
                    "query runs only PRAGMAs that describe or check tables. Read a setting as in SELECT * FROM pragma_user_version"
                )
            );
            true
        }
        None => only_reads(sql) || (head.is_explained && head.verb == Verb::Select),
    };
    ensure!(
        is_query,
        own(
            "query only reads. To change something, use migrate; to see a statement's plan, use plan"
        )
    );
    let ends = ["LIMIT", "VALUES", "PRAGMA", "EXPLAIN"];
    let has_own_end = words.iter().any(|it| it.depth == 0 && it.is_any(&ends));
    let sql = &sql[..last.end()];
    Ok(match has_own_end {
        true => sql.to_owned(),
        false => format!("{sql} LIMIT {limit}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_pass_and_get_a_limit_if_they_have_none() {
        for (sql, sent) in [
            (
                "select replace(a, 'delete', ';') from t; -- all",
                "select replace(a, 'delete', ';') from t LIMIT 5",
            ),
            (
                "WITH a AS (SELECT 1 LIMIT 1) SELECT \"update\" FROM a",
                "WITH a AS (SELECT 1 LIMIT 1) SELECT \"update\" FROM a LIMIT 5",
            ),
            ("SELECT 1 LIMIT 9", "SELECT 1 LIMIT 9"),
            ("VALUES (1)", "VALUES (1)"),
            ("PRAGMA table_info(t);", "PRAGMA table_info(t)"),
            ("EXPLAIN QUERY PLAN SELECT 1", "EXPLAIN QUERY PLAN SELECT 1"),
        ] {
            assert_eq!(query(sql, 5).ok().as_deref(), Some(sent));
        }
    }

    #[test]
    fn all_else_is_refused() {
        for sql in [
            "",
            ";",
            "SELECT 1; DROP TABLE t",
            "SELECT $a(') ; DELETE FROM t --')",
            "WITH a AS (SELECT 1) DELETE FROM t",
            "WITH a AS (SELECT 1) REPLACE INTO t SELECT * FROM a",
            "WITH a AS (SELECT 1)\u{a0}UPDATE t SET a = 1",
            "PRAGMA user_version = 1",
            "PRAGMA table_info.user_version = 1",
            "EXPLAIN QUERY PLAN CREATE INDEX i ON t(libsql_vector_idx(a))",
            "VACUUM",
            "ANALYZE",
        ] {
            assert!(query(sql, 5).is_err(), "{sql}");
        }
    }
}
