//! Detects missing columns in a query on many databases. SQLite silently treats an unknown double-quoted name as a string literal.
//!
//! Such a name is reported as a missing column if another database has the column, or if a string would make no sense in its place.

use std::collections::BTreeSet;

use tidemark_client::RawResult;
use tidemark_protocol::sql::{tokens, unquoted};

use super::word_use::{is_summed_by_alias, is_used_as_column};
use crate::commands::matching::{Outcome, Outcomes};
use crate::output::double_quoted_string;
use crate::terminal::note;

/// A node reports at most this many double-quoted words that SQLite treated as strings.
const REPORTED_MAX: usize = 10;

/// Fails each database that lacks a column of the query, and warns of the other words that were taken for strings.
pub(super) fn fail_missing_columns(sql: &str, combine: &str, outcomes: &mut Outcomes<RawResult>) {
    let quoted = tokens(sql).filter(|it| it.text.starts_with('"'));
    let quoted = BTreeSet::from_iter(quoted.map(|it| unquoted(it.text).into_owned()));
    let reports = || {
        outcomes
            .done()
            .map(|(_, it)| &it.meta.double_quoted_strings)
    };
    let mut columns = BTreeSet::new();
    for word in BTreeSet::from_iter(reports().flatten()) {
        // A reported word that is not in the query comes from a view's definition.
        let is_column_elsewhere = quoted.contains(word)
            && reports().any(|it| it.len() < REPORTED_MAX && !it.contains(word));
        if is_column_elsewhere
            || is_used_as_column(sql, word)
            || is_summed_by_alias(sql, combine, word)
        {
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
