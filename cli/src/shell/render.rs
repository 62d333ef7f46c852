//! Formats results: tables for people, one JSON document per result for programs.

use std::fmt::Write as _;
use std::time::Duration;

use comfy_table::{Attribute, Cell, CellAlignment, Table};
use serde::ser::SerializeMap as _;
use serde::{Serialize, Serializer};
use tidemark_client::{Answers, Error, ExactJson, Meta, UnreadResult, Value};
use tidemark_protocol::Bookmark;

use crate::output::{blank_table, counted};
use crate::terminal;

/// Bytes of a blob that a table shows. `hex(column)` shows all.
const BLOB_BYTES_SHOWN: usize = 32;

/// Statistics from reading and printing a response.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct ReadStats {
    pub(crate) rows: u64,
    /// The time spent waiting for the node.
    pub(crate) waited: Duration,
    /// Whether the user stopped reading before the end.
    pub(crate) is_partial: bool,
    /// A message for the user, printed after the rows once the pager has closed.
    pub(crate) note: Option<String>,
}

/// Rows as a table, with a header if their columns are named.
pub(crate) fn table(columns: Option<&[String]>, rows: &[Vec<Value>]) -> Table {
    let mut table = blank_table();
    if let Some(columns) = columns {
        table.set_header(columns.iter().map(|name| terminal::escape(name)));
    }
    for row in rows {
        table.add_row(row.iter().map(cell));
    }
    table
}

fn cell(value: &Value) -> Cell {
    match value {
        Value::Null => Cell::new("NULL").add_attribute(Attribute::Dim),
        Value::Integer(_) | Value::Real(_) => {
            Cell::new(literal(value)).set_alignment(CellAlignment::Right)
        }
        Value::Text(_) | Value::Blob(_) => Cell::new(literal(value)),
    }
}

/// A value as it is shown. Text is bare unless that would make it look like NULL.
pub(crate) fn literal(value: &Value) -> String {
    match value {
        Value::Null => "NULL".to_owned(),
        Value::Integer(value) => value.to_string(),
        // Spell infinity as SQLite does.
        Value::Real(value) if value.is_infinite() => {
            if *value > 0.0 { "Inf" } else { "-Inf" }.to_owned()
        }
        Value::Real(value) => format!("{value:?}"),
        Value::Text(text) if text == "NULL" => "'NULL'".to_owned(),
        Value::Text(text) => terminal::escape(text),
        Value::Blob(bytes) => {
            let mut text = String::from("x'");
            for byte in bytes.iter().take(BLOB_BYTES_SHOWN) {
                let _ = write!(text, "{byte:02x}"); // Writing to a String cannot fail.
            }
            if bytes.len() > BLOB_BYTES_SHOWN {
                let _ = write!(text, "…' ({} bytes)", bytes.len());
            } else {
                text.push('\'');
            }
            text
        }
    }
}

/// Returns the summary line below a result: row counts, time, the node that served it, and the bookmark.
pub(crate) fn summary(
    answers: &Answers<UnreadResult>,
    read: &ReadStats,
    row_id: Option<i64>,
) -> String {
    let meta = answers.results.last().map(|result| &result.meta);
    let served_by = match (&answers.served_by, meta) {
        (Some(served_by), _) => Some((served_by.region.clone(), served_by.role.clone())),
        (None, Some(meta)) => meta
            .served_by_region
            .clone()
            .map(|region| (region, role(meta).to_owned())),
        (None, None) => None,
    };
    // A result's meta follows its rows, so it is unknown if they were not all read.
    let mut counts = if read.is_partial {
        "not read to the end".to_owned()
    } else {
        counts(&answers.results, read.rows)
    };
    if let Some(id) = row_id {
        let _ = write!(counts, ", last row id {id}"); // Writing to a String cannot fail.
    }
    let mut parts = vec![counts, milliseconds(read.waited)];
    parts.extend(served_by.map(|(region, role)| terminal::escape(&format!("{region} {role}"))));
    parts.extend(answers.bookmark.as_deref().map(short_bookmark));
    if answers.repeated {
        parts.push("repeated from an earlier try".to_owned());
    }
    parts.join(" · ")
}

fn role(meta: &Meta) -> &'static str {
    if meta.served_by_primary {
        "primary"
    } else {
        "replica"
    }
}

/// Formats the numbers of statements, returned rows and changed rows, where they apply.
fn counts(results: &[UnreadResult], rows: u64) -> String {
    // Count only statements that wrote: a later SELECT repeats the previous write's `changes`.
    let writers = results.iter().filter(|result| result.meta.changed_db);
    let changes: i64 = writers.clone().map(|result| result.meta.changes).sum();
    let has_rows = results.iter().any(|result| !result.columns.is_empty());
    let mut parts = Vec::new();
    if results.len() > 1 {
        parts.push(format!("{} statements", results.len()));
    }
    if has_rows {
        parts.push(counted(rows, "row"));
    }
    if changes > 0 {
        parts.push(format!("{changes} changed"));
    } else if !has_rows {
        parts.push("done".to_owned());
    }
    parts.join(", ")
}

/// What the last answer cost, for `.timing`.
pub(crate) fn costs(answers: &Answers<UnreadResult>, took: Duration) -> String {
    let sum = |of: fn(&Meta) -> u64| answers.results.iter().map(|r| of(&r.meta)).sum::<u64>();
    let in_sqlite: Duration = answers.results.iter().map(|r| r.meta.duration).sum();
    format!(
        "{} in all, {} of it in SQLite; {} read, {} written; {}; request {}",
        milliseconds(took),
        milliseconds(in_sqlite),
        counted(sum(|meta| meta.rows_read), "row"),
        sum(|meta| meta.rows_written),
        match answers.attempts {
            1 => "1 try".to_owned(),
            tries => format!("{tries} tries"),
        },
        answers.request
    )
}

fn milliseconds(time: Duration) -> String {
    format!("{:.1} ms", time.as_secs_f64() * 1000.0)
}

/// Epoch and sequence number of a bookmark: enough to see whether a state is newer than another.
pub(crate) fn short_bookmark(text: &str) -> String {
    match text.parse::<Bookmark>() {
        Ok(bookmark) => format!("at {}", crate::moment::short(bookmark)),
        Err(_) => terminal::escape(text),
    }
}

/// A row as a JSON object: in the order of the columns, values exact.
pub(crate) struct Row<'a> {
    pub(crate) columns: &'a [String],
    pub(crate) values: &'a [Value],
}

impl Serialize for Row<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        for (index, (name, value)) in self.columns.iter().zip(self.values).enumerate() {
            // Of columns with equal names the last wins, as in D1.
            if !self.columns[index + 1..].contains(name) {
                map.serialize_entry(name, &ExactJson(value))?;
            }
        }
        map.end()
    }
}

/// A failure as a JSON document.
pub(crate) fn json_failure(error: &Error) -> String {
    let (code, request) = match error {
        Error::Failed { code, .. } => (Some(*code), None),
        Error::Unknown { request, .. } => (None, Some(request.to_string())),
        Error::Decode { .. } | Error::Config { .. } | _ => (None, None),
    };
    serde_json::json!({
        "success": false,
        "error": {
            "kind": error.kind(),
            "code": code,
            "message": error.to_string(),
            "may_have_happened": error.may_have_happened(),
            "request": request,
        },
    })
    .to_string()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn names(columns: &[&str]) -> Vec<String> {
        columns.iter().map(|name| (*name).to_owned()).collect()
    }

    /// The user must be able to distinguish SQLite's storage classes.
    #[test]
    fn values_of_different_classes_look_different() {
        assert_eq!(literal(&Value::Null), "NULL");
        assert_eq!(literal(&Value::from("NULL")), "'NULL'");
        assert_eq!(literal(&Value::Integer(1)), "1");
        assert_eq!(literal(&Value::Real(1.0)), "1.0");
        assert_eq!(literal(&Value::Real(f64::NEG_INFINITY)), "-Inf");
        assert_eq!(literal(&Value::Blob(vec![0, 255])), "x'00ff'");
        assert_eq!(literal(&Value::Blob(Vec::new())), "x''");
        let long = literal(&Value::Blob(vec![7; 33]));
        assert!(long.ends_with("07…' (33 bytes)"), "{long}");
    }

    /// Untrusted data in a row must not move the cursor or recolour the screen.
    #[test]
    fn control_characters_are_spelt_out() {
        assert_eq!(
            literal(&Value::from("a\u{1b}[2Jb\tc\nd")),
            "a\\u{1b}[2Jb\\tc\nd"
        );
    }

    #[test]
    fn table_has_a_line_per_row() {
        let rows = [
            vec![Value::Integer(1), Value::Null],
            vec![Value::from("x"), Value::Null],
        ];
        let text = table(Some(&names(&["a", "b"])), &rows).to_string();
        assert_eq!(
            text.lines().filter(|line| line.contains("NULL")).count(),
            2,
            "{text}"
        );
    }

    #[test]
    fn json_keeps_column_order_and_every_bit() {
        let values = [
            Value::Integer(i64::MAX),
            Value::Real(2.0),
            Value::Blob(vec![1]),
            Value::Null,
            Value::from("last"),
        ];
        let columns = names(&["z", "a", "b", "n", "a"]);
        let row = Row {
            columns: &columns,
            values: &values,
        };
        let expected = r#"{"z":9223372036854775807,"b":{"base64":"AQ=="},"n":null,"a":"last"}"#;
        assert_eq!(serde_json::to_string(&row).unwrap(), expected);
    }

    #[test]
    fn bookmark_is_shown_by_epoch_and_sequence_number() {
        let text = format!("00000002-00000001-00000003-{:032x}", 5);
        assert_eq!(short_bookmark(&text), format!("at 2.{}", (1_u64 << 32) + 3));
        assert_eq!(short_bookmark("odd\u{7}"), "odd\\u{7}");
    }
}
