//! Refuses writes under `PRAGMA case_sensitive_like` to tables that use LIKE in an index or a generated column.
//!
//! Such a write would store case-sensitive results where all other clients expect case-insensitive ones, which corrupts the table.
//! LIKE in a CHECK constraint is allowed, because its result is not stored.

use std::ffi::CStr;

use tidemark_protocol::sql::{Token, tokens, unquoted};

use super::alter_table::expressions;
use super::table_drops::texts;
use crate::ffi::{Code, Connection, Step};

const CANDIDATES: &CStr = c"SELECT type, name, tbl_name, sql FROM sqlite_schema
    WHERE type IN ('table', 'index') AND instr(lower(sql), 'like')";
/// Lists a table and its indexes. Writing any of them may store the value of a generated column.
const PARTS: &CStr =
    c"SELECT name FROM sqlite_schema WHERE tbl_name = ?1 COLLATE NOCASE AND type <> 'trigger'";

/// Returns an index or a table that depends on how LIKE treats case, if any part of that table is `written`.
pub(super) fn depends_on_case(
    connection: &Connection,
    written: &[String],
) -> Result<Option<String>, Code> {
    let mut rows = connection.prepare_internal(CANDIDATES)?;
    while rows.step()? == Step::Row {
        let [kind, name, table, sql] =
            [0, 1, 2, 3].map(|column| rows.text(column).unwrap_or_default());
        let words: Vec<Token<'_>> = match kind.as_str() {
            "index" => tokens(&sql).collect(),
            _ => expressions(&sql, &["AS"]).collect(),
        };
        if (0..words.len()).any(|at| compares_letters(&words[at..]))
            && texts(connection, PARTS, &table)?
                .iter()
                .any(|part| written.contains(part))
        {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Whether the words begin with a LIKE whose pattern may have a letter.
fn compares_letters(words: &[Token<'_>]) -> bool {
    let [like, pattern, rest @ ..] = words else {
        return false;
    };
    let continues = |next: &Token<'_>| next.is_any(&["|", "-", "COLLATE"]);
    let has_no_letter = pattern.text.starts_with('\'')
        && !pattern.text.contains(|it: char| it.is_ascii_alphabetic())
        && !rest.first().is_some_and(continues);
    let is_call = pattern.is("(") && unquoted(like.text).eq_ignore_ascii_case("like");
    is_call || (like.is("LIKE") && !has_no_letter)
}
