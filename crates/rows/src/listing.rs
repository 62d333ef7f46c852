//! Counts the rows that a comparison finds, and writes the first of them as text.

use tidemark_protocol::ValueRef;
use tidemark_protocol::difference::{ObjectDifference, RowDifference};
use tidemark_protocol::dump::{quoted, write_value};

use crate::change::{Change, Row};
use crate::record::is_identical;

/// A longer text or blob is cut.
const VALUE_BYTES_MAX: usize = 200;
/// No more rows are listed once those of all tables take this much memory.
const LISTED_BYTES_MAX: usize = 4 << 20;

pub(crate) struct Listing {
    /// How many rows of each kind to list for a table.
    rows_max: u64,
    bytes: usize,
}

impl Listing {
    pub(crate) fn new(rows_max: usize) -> Self {
        let rows_max = rows_max as u64;
        Self { rows_max, bytes: 0 }
    }

    /// Returns the memory of the rows that were listed so far.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts a changed row of `table`, and lists it if there is room. Other values in the `guessed` columns may only mean that the
    /// wrong columns were paired, so they make the number of updates unknown.
    pub(crate) fn note(
        &mut self,
        change: Change<'_>,
        guessed: &[usize],
        table: &mut ObjectDifference,
    ) {
        if let Change::Update { before, after } = change
            && !guessed.is_empty()
        {
            let mut differing = (0..before.values.len()).filter(|at| differs(before, after, *at));
            table.counts.uncounted_updates |= guessed.iter().any(|at| differs(before, after, *at));
            if differing.all(|at| guessed.contains(&at)) {
                return;
            }
        }
        let Some(count) = change.count_in(&mut table.counts) else {
            return;
        };
        if count > self.rows_max || self.bytes > LISTED_BYTES_MAX {
            return;
        }
        let (row, before, after) = if let Change::Update { before, after } = change {
            let is_listed = |at: usize| differs(before, after, at) && !guessed.contains(&at);
            (
                after,
                Some(values(before, is_listed)),
                Some(values(after, is_listed)),
            )
        } else if let Change::Create(row) = change {
            (row, None, Some(values(row, |_| true)))
        } else if let Change::Delete(row) = change {
            (row, Some(values(row, |_| true)), None)
        } else {
            return;
        };
        let key = row
            .key()
            .map(|(name, value)| format!("{} = {}", quoted(name), literal(value)));
        let key = Vec::from_iter(key).join(" AND ");
        let all = before.iter().chain(&after).flatten();
        let bytes = all.map(|pair| size_of_val(pair) + pair.0.len() + pair.1.len());
        self.bytes += key.len() + bytes.sum::<usize>();
        table.rows.push(RowDifference { key, before, after });
    }
}

fn differs(before: Row<'_>, after: Row<'_>, column: usize) -> bool {
    !is_identical(before.values[column], after.values[column])
}

fn values(row: Row<'_>, is_wanted: impl Fn(usize) -> bool) -> Vec<(String, String)> {
    let columns = row.table.layout.columns.iter().enumerate();
    let wanted = columns.filter(|(at, _)| is_wanted(*at));
    wanted
        .map(|(at, column)| (column.name.clone(), literal(row.values[at])))
        .collect()
}

/// Writes a value as an SQL literal. One that is too long is cut, and followed by `…`.
pub fn literal(value: ValueRef<'_>) -> String {
    let (shown, rest) = match value {
        ValueRef::Text(text) if text.len() > VALUE_BYTES_MAX => {
            let begins_character = |at: &usize| text[*at] & 0xc0 != 0x80;
            let end = (0..=VALUE_BYTES_MAX).rfind(begins_character);
            (ValueRef::Text(&text[..end.unwrap_or(0)]), "…")
        }
        ValueRef::Blob(blob) if blob.len() > VALUE_BYTES_MAX => {
            (ValueRef::Blob(&blob[..VALUE_BYTES_MAX]), "…")
        }
        ValueRef::Null
        | ValueRef::Integer(_)
        | ValueRef::Real(_)
        | ValueRef::Text(_)
        | ValueRef::Blob(_) => (value, ""),
    };
    let mut text = Vec::new();
    write_value(&mut text, shown);
    format!("{}{rest}", String::from_utf8_lossy(&text))
}
