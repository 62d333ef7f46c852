//! Tells a missing column from a string in double quotes. SQLite takes both for strings, which gives wrong rows without an error.
//!
//! A word is a missing column if another database has that column, or if the query would be pointless with a string in its place.

use std::collections::BTreeSet;

use tidemark_client::RawResult;
use tidemark_protocol::sql::{Token, TokenKind, tokens, unquoted};

use crate::commands::matching::{Outcome, Outcomes};
use crate::output::double_quoted_string;
use crate::terminal::note;

/// An answer names at most so many of the words that were taken for strings.
const REPORTED_MAX: usize = 10;
/// These functions test their first argument or take it for a number, so a constant string is pointless there.
const TAKE_COLUMN_FIRST: [&str; 7] = ["abs", "coalesce", "if", "ifnull", "iif", "nullif", "round"];

/// Fails each database that lacks a column of the query, and warns of the other words that were taken for strings.
pub(super) fn fail_missing_columns(sql: &str, outcomes: &mut Outcomes<RawResult>) {
    let quoted = tokens(sql).filter(|it| it.text.starts_with('"'));
    let quoted = BTreeSet::from_iter(quoted.map(|it| unquoted(it.text).into_owned()));
    let reports = || {
        outcomes
            .done()
            .map(|(_, it)| &it.meta.double_quoted_strings)
    };
    let mut columns = BTreeSet::new();
    for word in BTreeSet::from_iter(reports().flatten()) {
        // A word that is not in the query is a view's.
        let is_column_elsewhere = quoted.contains(word)
            && reports().any(|it| it.len() < REPORTED_MAX && !it.contains(word));
        if is_column_elsewhere || is_used_as_column(sql, word) {
            columns.insert(word.clone());
        } else {
            note!("warning: {}", double_quoted_string(word));
        }
    }
    for (_, outcome) in outcomes.iter_mut() {
        let Outcome::Done(result) = outcome else {
            continue;
        };
        let strings = &result.meta.double_quoted_strings;
        if let Some(word) = strings.iter().find(|it| columns.contains(*it)) {
            *outcome = Outcome::Failed(no_such_column(word));
        } else if strings.len() >= REPORTED_MAX && quoted.iter().any(|it| !strings.contains(it)) {
            *outcome = Outcome::Failed(format!(
                "{REPORTED_MAX} or more words in double quotes name no column, which may hide one that is missing: put strings in \
                 single quotes"
            ));
        }
    }
}

pub(super) fn no_such_column(word: &str) -> String {
    format!("no such column: \"{word}\". If you mean a string, put it in single quotes")
}

/// Whether the query sums up, tests or sorts by this double-quoted word, or compares it with a constant.
pub(super) fn is_used_as_column(sql: &str, word: &str) -> bool {
    let tokens = Vec::from_iter(tokens(sql));
    let is_it =
        |at: &usize| tokens[*at].text.starts_with('"') && unquoted(tokens[*at].text) == word;
    let mut places = (0..tokens.len()).filter(is_it);
    // With `SELECT "pro" AS "pro" … ORDER BY "pro"`, the string is only one of the word's uses.
    let is_alias = |at: usize| tokens[..at].last().is_some_and(|it| it.is("AS"));
    let has_alias = places.clone().any(is_alias);
    places.any(|at| match (&tokens[..at], &tokens[at + 1..]) {
        ([.., function, open], [next, ..])
            if function.is_any(&TAKE_COLUMN_FIRST) && open.is("(") && next.is_any(&[",", ")"]) =>
        {
            word.parse::<f64>().is_err()
        }
        ([.., function, open], [close, ..]) if open.is("(") && close.is(")") => {
            function.is_any(&["avg", "count", "max", "min", "sum", "total"])
        }
        _ if has_alias => false,
        ([.., before], after)
            if is_arithmetic(before) || after.first().is_some_and(is_arithmetic) =>
        {
            // SQLite computes with the number that a string begins with.
            word.starts_with(char::is_alphabetic)
        }
        ([.., open, distinct], [close, ..]) if open.is("(") && distinct.is("DISTINCT") => {
            close.is(")")
        }
        ([.., before], after) if before.is("BY") => after.first().is_none_or(|it| {
            it.is_any(&[",", ")", ";", "ASC", "DESC", "HAVING", "LIMIT", "ORDER"])
        }),
        ([.., before], after) => {
            before.is_any(&["WHERE", "AND", "OR", "NOT", "WHEN", "HAVING", "("])
                && compares_with_constant(after)
        }
        ([], _) => false,
    })
}

/// The minus sign is left out, because it also begins JSON's operator `->`.
fn is_arithmetic(token: &Token<'_>) -> bool {
    token.is_any(&["+", "*", "/", "%"])
}

fn compares_with_constant(tokens: &[Token<'_>]) -> bool {
    let is_operator = |it: &&Token<'_>| it.is_any(&["<", ">", "=", "!", "IS", "NOT", "LIKE"]);
    let operator = tokens.iter().take_while(is_operator).count();
    let [value, rest @ ..] = &tokens[operator..] else {
        return false;
    };
    let is_whole = rest
        .first()
        .is_none_or(|it| it.kind != TokenKind::Sign || it.is_any(&[")", ",", ";"]));
    operator > 0 && (value.kind == TokenKind::Literal || value.is("NULL")) && is_whole
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tested_argument_is_a_column_and_a_fallback_is_not() {
        for (sql, expected) in [
            (r#"SELECT sum(coalesce("dept", 0)) FROM t"#, true),
            (r#"SELECT IFNULL("dept", 0) AS "dept" FROM t"#, true),
            (r#"SELECT sum(id * "dept") FROM t"#, true),
            (r#"SELECT count(DISTINCT "dept") FROM t"#, true),
            (r#"SELECT coalesce(a, "dept") FROM t"#, false),
            (r#"SELECT coalesce("dept" || a, '') FROM t"#, false),
        ] {
            assert_eq!(is_used_as_column(sql, "dept"), expected, "{sql}");
        }
    }
}
