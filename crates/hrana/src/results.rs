//! Splits the node's results into one for each statement. [`tidemark_protocol::render`] wrote them.

use std::io::Write as _;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tidemark_protocol::connection_state::Counters;

/// One result, with its parts unparsed.
#[derive(Deserialize, Serialize)]
pub(super) struct Parts<'r> {
    #[serde(borrow)]
    pub(super) cols: &'r RawValue,
    #[serde(borrow)]
    pub(super) rows: Vec<&'r RawValue>,
    #[serde(borrow)]
    pub(super) affected_row_count: &'r RawValue,
    #[serde(borrow)]
    pub(super) last_insert_rowid: &'r RawValue,
    #[serde(borrow)]
    replication_index: &'r RawValue,
    #[serde(borrow)]
    rows_read: &'r RawValue,
    #[serde(borrow)]
    rows_written: &'r RawValue,
    #[serde(borrow)]
    query_duration_ms: &'r RawValue,
}

/// Splits the node's array of `count` results, without copying.
pub(super) fn split_results(array: &Bytes, count: usize) -> Vec<Bytes> {
    if count == 1 && array.len() > 2 {
        // The only element is everything between the brackets.
        return vec![array.slice(1..array.len() - 1)];
    }
    let elements: Vec<&RawValue> =
        serde_json::from_slice(array).expect("a node's results are an array");
    let whole = |element: &RawValue| array.slice_ref(element.get().as_bytes());
    elements.into_iter().map(whole).collect()
}

pub(super) fn parts(result: &Bytes) -> Parts<'_> {
    serde_json::from_slice(result).expect("a result has these parts")
}

/// Updates `changes()` and similar counters from the stored results that a retry got. These omit changes by triggers and foreign keys.
pub(super) fn replay_counters(counters: &mut Counters, results: &Bytes) {
    /// A statement's result, or the totals of a script.
    #[derive(Deserialize)]
    struct Counted {
        #[serde(default)]
        affected_row_count: i64,
        last_insert_rowid: Option<String>,
        meta: Option<Meta>,
    }
    #[derive(Deserialize)]
    struct Meta {
        changes: i64,
        last_row_id: i64,
    }
    let all: Vec<Counted> = serde_json::from_slice(results).unwrap_or_default();
    // The results were too large to store, so the rowid is unknown. 0 is better than the rowid of an older row.
    if all.is_empty() {
        counters.last_insert_rowid = 0;
    }
    counters.changes = 0;
    for counted in all {
        let rowid = counted.last_insert_rowid.and_then(|text| text.parse().ok());
        let (changes, rowid) = match counted.meta {
            Some(meta) => (meta.changes, Some(meta.last_row_id)),
            None => (counted.affected_row_count, rowid),
        };
        counters.last_insert_rowid = rowid.unwrap_or(counters.last_insert_rowid);
        if changes > 0 {
            counters.changes = changes;
            counters.total_changes = counters.total_changes.saturating_add(changes);
        }
    }
}

/// Returns a result without its rows.
pub(super) fn without_rows(result: &Bytes) -> Bytes {
    let parts = Parts {
        rows: Vec::new(),
        ..parts(result)
    };
    Bytes::from(serde_json::to_vec(&parts).expect("plain data"))
}

/// Writes the lines of a cursor for a statement that ran.
pub(super) fn lines(out: &mut Vec<u8>, step: usize, result: &Bytes) {
    let parts = parts(result);
    let (cols, changes, rowid) = (
        parts.cols,
        parts.affected_row_count,
        parts.last_insert_rowid,
    );
    let mut line = |text: std::fmt::Arguments<'_>| {
        out.write_fmt(text).expect("a Vec takes every write");
        out.push(b'\n');
    };
    line(format_args!(
        r#"{{"type":"step_begin","step":{step},"cols":{cols}}}"#
    ));
    for row in parts.rows {
        line(format_args!(r#"{{"type":"row","row":{row}}}"#));
    }
    line(format_args!(
        r#"{{"type":"step_end","affected_row_count":{changes},"last_insert_rowid":{rowid}}}"#
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESULT: &str = r#"{"cols":[{"name":"a]","decltype":null}],"rows":[[{"type":"null"}],[{"type":"float","value":1e999}]],"affected_row_count":0,"last_insert_rowid":"7","replication_index":null,"rows_read":1,"rows_written":2,"query_duration_ms":0.5}"#;

    #[test]
    fn results_come_apart_at_the_right_places() {
        let array = Bytes::from(format!("[{RESULT},{RESULT}]"));
        assert_eq!(split_results(&array, 2), [RESULT, RESULT]);
        assert_eq!(
            split_results(&Bytes::from(format!("[{RESULT}]")), 1),
            [RESULT]
        );
        assert_eq!(split_results(&Bytes::from_static(b"[]"), 1), [""; 0]);
    }

    #[test]
    fn rows_can_be_left_out() {
        let left = without_rows(&Bytes::from_static(RESULT.as_bytes()));
        let want = r#"{"cols":[{"name":"a]","decltype":null}],"rows":[],"affected_row_count":0,"last_insert_rowid":"7","replication_index":null,"rows_read":1,"rows_written":2,"query_duration_ms":0.5}"#;
        assert_eq!(left, want);
    }

    #[test]
    fn a_cursor_has_a_line_for_each_row() {
        let mut out = Vec::new();
        lines(&mut out, 2, &Bytes::from_static(RESULT.as_bytes()));
        let want = concat!(
            r#"{"type":"step_begin","step":2,"cols":[{"name":"a]","decltype":null}]}"#,
            "\n",
            r#"{"type":"row","row":[{"type":"null"}]}"#,
            "\n",
            r#"{"type":"row","row":[{"type":"float","value":1e999}]}"#,
            "\n",
            r#"{"type":"step_end","affected_row_count":0,"last_insert_rowid":"7"}"#,
            "\n",
        );
        assert_eq!(String::from_utf8_lossy(&out), want);
    }
}
