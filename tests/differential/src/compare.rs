//! Compares a step's result through one of Tidemark's interfaces (a path) with libSQL's result.

use std::collections::BTreeMap;

use crate::oracle::{Answer, Expected, Failure};
use crate::paths::{Outcome, Path};
use crate::program::{Statement, Value, literal, shortened};
use crate::table::{Kind, Rule, Table, has_words};

/// A refusal needs this many words to count as an intended difference. SQLite's bare "not authorized" gives no reason.
const REFUSAL_WORDS_MIN: usize = 15;

/// How two outcomes of a step differ.
pub(crate) struct Mismatch {
    /// The kind of documented difference that could allow this mismatch, if any.
    pub(crate) kind: Option<Kind>,
    /// The statement of the step that differs, if that is known.
    pub(crate) index: Option<usize>,
    pub(crate) libsql: String,
    pub(crate) tidemark: String,
}

/// Returns the statements with their parameters as the path binds them.
pub(crate) fn as_bound(table: &Table, path: Path, statements: &[Statement]) -> Vec<Statement> {
    let mut statements = statements.to_vec();
    for value in statements.iter_mut().flat_map(|each| &mut each.values) {
        // A REAL's text has only 15 digits.
        if !matches!(value, Value::Integer(it) if it.unsigned_abs() >= 10_u64.pow(15)) {
            round(table, path, value);
        }
    }
    statements
}

/// Compares the outcomes of a step.
pub(crate) fn compare(
    table: &Table,
    path: Path,
    expected: Expected,
    outcome: &Outcome,
) -> Option<Mismatch> {
    let mismatch = |kind, libsql: &str, tidemark: &str| Mismatch {
        kind,
        index: None,
        libsql: shortened(libsql),
        tidemark: shortened(tidemark),
    };
    let refused = |text: &str| {
        let is_short = text.split_whitespace().count() < REFUSAL_WORDS_MIN;
        (!is_short || !text.contains("not authorized")).then_some(Kind::Refused)
    };
    match (expected, outcome) {
        (Ok(expected), Ok(answers)) => compare_answers(table, path, expected, answers),
        (Ok(_), Err(text)) => Some(mismatch(refused(text), "succeeds", text)),
        (Err(failure), Ok(_)) => Some(mismatch(
            Some(Kind::Works),
            &failure.to_string(),
            "succeeds",
        )),
        (Err(failure), Err(text)) => (!is_same_failure(table, path, &failure, text))
            .then(|| mismatch(refused(text), &failure.to_string(), text)),
    }
}

/// Each path wraps an error in words of its own, which must contain libSQL's message and codes.
fn is_same_failure(table: &Table, path: Path, failure: &Failure, text: &str) -> bool {
    let is_renamed = || {
        failure.code == "SQLITE_ERROR"
            && (has_words(text, "SQLITE_UNKNOWN") || has_words(text, "SQL_INPUT_ERROR"))
            && table.applies(path, Rule::Codes)
    };
    text.contains(&failure.message)
        && failure.constraint.iter().all(|code| has_words(text, code))
        && (has_words(text, &failure.code) || is_renamed())
}

fn compare_answers(
    table: &Table,
    path: Path,
    mut expected: Vec<Answer>,
    answers: &[Answer],
) -> Option<Mismatch> {
    match path {
        Path::Import => expected.clear(),
        Path::Shell => expected.retain(|answer| !answer.rows.is_empty()),
        Path::Query | Path::Raw | Path::Binding | Path::Http | Path::Socket | Path::Transaction => {
        }
    }
    let mismatch = |index: Option<usize>, (libsql, tidemark): (String, String)| Mismatch {
        kind: Some(Kind::Differs),
        index: index.filter(|_| path != Path::Shell),
        libsql: shortened(&libsql),
        tidemark: shortened(&tidemark),
    };
    if expected.len() != answers.len() {
        let count = |all: &[Answer]| format!("{} results", all.len());
        return Some(mismatch(None, (count(&expected), count(answers))));
    }
    let mut pairs = expected.into_iter().zip(answers).enumerate();
    pairs.find_map(|(index, (expected, answer))| {
        let texts = first_difference(&as_reported(table, path, expected), answer)?;
        Some(mismatch(Some(index), texts))
    })
}

/// Returns libSQL's answer in the form that the path gives it.
fn as_reported(table: &Table, path: Path, mut answer: Answer) -> Answer {
    for value in answer.rows.iter_mut().flatten() {
        round(table, path, value);
    }
    if answer.changes != answer.changes_in_all && table.applies(path, Rule::Changes) {
        answer.changes = answer.changes_in_all;
    }
    if path == Path::Shell {
        (answer.changes, answer.last_rowid) = (None, None);
    }
    if matches!(path, Path::Query | Path::Shell) {
        // Rows are JSON objects here. Their members have no order, and the last one of a name counts.
        let names = std::mem::take(&mut answer.columns);
        for row in &mut answer.rows {
            let object: BTreeMap<_, _> = names.iter().cloned().zip(row.drain(..)).collect();
            (answer.columns, *row) = object.into_iter().unzip();
        }
    }
    answer
}

/// Converts a number to a JavaScript number, on the paths for which the table of differences lists this.
/// The binding's route is asked for exact values, since it refuses large integers in D1's form.
fn round(table: &Table, path: Path, value: &mut Value) {
    let rounded = match *value {
        Value::Integer(integer) => Value::Real(integer as f64),
        Value::Real(real) if real.is_infinite() => Value::Null,
        Value::Null | Value::Real(_) | Value::Text(_) | Value::Blob(_) => return,
    };
    if path != Path::Binding && table.applies(path, Rule::Numbers) {
        *value = rounded;
    }
}

fn first_difference(expected: &Answer, answer: &Answer) -> Option<(String, String)> {
    let both = |show: &dyn Fn(&Answer) -> String| Some((show(expected), show(answer)));
    let mut rows = 0..expected.rows.len().max(answer.rows.len());
    if let Some(index) = rows.find(|&index| expected.rows.get(index) != answer.rows.get(index)) {
        return both(&|answer| match answer.rows.get(index) {
            Some(row) => {
                let values: Vec<_> = row.iter().map(literal).collect();
                let count = answer.rows.len();
                format!("row {} of {count} is ({})", index + 1, values.join(", "))
            }
            None => format!("{} rows", answer.rows.len()),
        });
    }
    if expected.columns != answer.columns {
        return both(&|answer| format!("columns {:?}", answer.columns));
    }
    if expected.changes.is_some() && expected.changes != answer.changes {
        return both(&|answer| format!("changed rows: {:?}", answer.changes));
    }
    if expected.last_rowid.is_some() && expected.last_rowid != answer.last_rowid {
        return both(&|answer| format!("last rowid: {:?}", answer.last_rowid));
    }
    None
}
