//! The guard against writes under `PRAGMA case_sensitive_like` to a table whose indexes or generated columns use LIKE. They would
//! store results that no other client computes, which damages the table.

use std::ffi::CStr;

use tidemark_protocol::sql::{Token, tokens};

use crate::ffi::{Code, Connection, Step};

const CANDIDATES: &CStr = c"SELECT type, name, tbl_name, sql FROM sqlite_schema
    WHERE type IN ('table', 'index') AND instr(lower(sql), 'like')";

/// Returns an index or a table that depends on how LIKE treats case, if it or its table is among those that are `written`.
pub(super) fn depends_on_case(
    connection: &Connection,
    written: &[String],
) -> Result<Option<String>, Code> {
    let mut rows = connection.prepare_internal(CANDIDATES)?;
    while rows.step()? == Step::Row {
        let [kind, name, table, sql] =
            [0, 1, 2, 3].map(|column| rows.text(column).unwrap_or_default());
        let words: Vec<Token<'_>> = tokens(&sql).collect();
        let generates = words
            .windows(2)
            .any(|two| two[0].is("AS") && two[1].is("("));
        let is_written = written
            .iter()
            .any(|it| *it == name || it.eq_ignore_ascii_case(&table));
        if is_written && (kind == "index" || generates) && words.windows(2).any(compares_letters) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

fn compares_letters(two: &[Token<'_>]) -> bool {
    let pattern = two[1].text;
    let has_no_letter =
        pattern.starts_with('\'') && !pattern.contains(|it: char| it.is_ascii_alphabetic());
    two[0].is("LIKE") && !has_no_letter
}
