//! Finds definitions that libSQL's clients cannot load. A single one makes every table of an embedded
//! replica unreadable. It also finds indexes in which they would miss rows.
//!
//! Those clients have SQLite 3.45 with other functions than ours, so our own SQLite cannot be asked.

use tidemark_protocol::sql::{Token, TokenKind, tokens, unquoted};

use crate::ffi::Connection;
use crate::read::snapshot::Snapshot;

/// The functions that npm's and PyPI's `libsql` replace with ones that are not marked deterministic.
const NOT_DETERMINISTIC: [&str; 27] = [
    "acos", "acosh", "asin", "asinh", "atan", "atan2", "atanh", "ceil", "ceiling", "cos", "cosh",
    "degrees", "exp", "floor", "ln", "log", "log10", "pi", "power", "radians", "reverse", "sign",
    "sin", "sinh", "sqrt", "tan", "tanh",
];

/// The groups of corrected functions that those clients compute otherwise for ordinary values: dates and `concat_ws`.
const COMPUTED_OTHERWISE: u16 = 1 | 64;

impl Snapshot {
    /// Says which definition libSQL's clients cannot load, if there is one, and why.
    pub fn unreadable_in_clients(&self) -> Result<Option<String>, tidemark_rows::Error> {
        let corrected = self
            .corrected_results()
            .map_err(|error| tidemark_rows::Error::Read {
                page: tidemark_protocol::PageNo(1),
                source: std::io::Error::other(error),
            })?[1]
            .into();
        let mut found = None;
        self.read_schema(usize::MAX, &mut |row| {
            if found.is_none() && !row.is_virtual_table {
                let [kind, name, sql] = [row.kind, row.name, row.sql].map(String::from_utf8_lossy);
                found =
                    obstacle(&kind, &sql, corrected).map(|it| format!("the {kind} {name} {it}"));
            }
        })?;
        Ok(found)
    }
}

/// Whether libSQL's clients can use an index or a generated column that calls this function, if the groups `corrected` have
/// corrected results.
pub(super) fn clients_can_index(function: &str, corrected: u16) -> bool {
    let name = unquoted(function).to_ascii_lowercase();
    !NOT_DETERMINISTIC.contains(&name.as_str())
        && Connection::function_group(&name) & corrected & COMPUTED_OTHERWISE == 0
}

fn obstacle(kind: &str, sql: &str, corrected: u16) -> Option<String> {
    let words = Vec::from_iter(tokens(sql));
    // The present column of a table, and the word before the parenthesis that is open in it.
    let (mut column, mut clause) = ("", "");
    let mut has_begun = false;
    for at in 0..words.len() {
        let (word, rest) = (&words[at], &words[at + 1..]);
        let (next, text) = (rest.first(), word.text);
        if word.kind == TokenKind::Literal && !text.ends_with('\'') && text.contains('_') {
            return Some(format!("has an underscore in the number {text}"));
        }
        has_begun |= word.is("(");
        if word.depth == 1 && word.is_any(&["(", ","]) {
            column = next?.text;
        }
        if !next.is_some_and(|it| it.is("(")) {
            continue;
        }
        if word.depth == 1 {
            clause = text;
        }
        let is_in =
            |keyword| kind == "table" && word.depth > 1 && clause.eq_ignore_ascii_case(keyword);
        if kind == "index" && has_begun && !clients_can_index(text, corrected) {
            return Some(format!("calls {text}()"));
        } else if is_in("AS") && !clients_can_index(text, corrected) {
            return Some(format!("calls {text}() in its generated column {column}"));
        } else if is_in("CHECK") && word.is("log") && second_argument(rest).is_some() {
            return Some("calls log() with two arguments in a CHECK".to_owned());
        } else if kind == "trigger"
            && word.is("RAISE")
            && let Some([_, after, ..]) = second_argument(rest)
            && !after.is(")")
            && rest[1].is_any(&["ABORT", "FAIL", "ROLLBACK"])
        {
            return Some("computes the message of RAISE()".to_owned());
        }
    }
    None
}

/// Returns the tokens from a call's second argument on. `call` begins with the parenthesis.
fn second_argument<'c, 't>(call: &'c [Token<'t>]) -> Option<&'c [Token<'t>]> {
    let depth = call.first()?.depth;
    let mut inside = call.iter().take_while(|it| it.depth >= depth);
    let comma = inside.position(|it| it.depth == depth && it.is(","))?;
    Some(&call[comma + 1..])
}
