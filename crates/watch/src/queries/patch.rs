//! Finds the splices that turn one answer into the next.

use std::collections::HashMap;

use serde_json::value::RawValue;
use tidemark_protocol::live::{Body, ETag, Splice};

pub(crate) struct Patch {
    /// The ETag of the result that the patch applies to.
    pub(super) base: ETag,
    /// The array of splices.
    pub(super) json: String,
    /// The number of rows that the patch inserts.
    pub(super) rows: u64,
}

impl Patch {
    /// Diffs two results. Returns `None` unless they have the same columns, and the patch is shorter than the new body.
    pub(super) fn between(old: &Body, new: &Body) -> Option<Self> {
        let ((old_columns, old_rows), (columns, rows)) = (parse(old)?, parse(new)?);
        if old_columns != columns {
            return None;
        }
        let mut splices = Vec::new();
        let (mut old_at, mut at) = (0, 0);
        let end = (old_rows.len(), rows.len());
        for (old_index, index) in common_rows(&old_rows, &rows).into_iter().chain([end]) {
            if (old_index, index) != (old_at, at) {
                let (delete, insert) = (old_index - old_at, rows[at..index].to_vec());
                splices.push(Splice { at, delete, insert });
            }
            (old_at, at) = (old_index + 1, index + 1);
        }
        let json = serde_json::to_string(&splices).ok()?;
        (json.len() < new.json.len()).then(|| Self {
            base: old.etag,
            json,
            rows: splices.iter().map(|it| it.insert.len() as u64).sum(),
        })
    }
}

/// Returns the columns and the rows.
fn parse(body: &Body) -> Option<(&str, Vec<&RawValue>)> {
    let fields: HashMap<&str, &RawValue> = serde_json::from_slice(&body.json).ok()?;
    let rows = serde_json::from_str(fields.get("rows")?.get()).ok()?;
    Some((fields.get("columns")?.get(), rows))
}

/// Pairs equal rows, and returns the old and new indexes of the most pairs that keep their order.
///
/// This is a longest increasing subsequence, so it takes n log n steps however much has changed.
fn common_rows(old: &[&RawValue], new: &[&RawValue]) -> Vec<(usize, usize)> {
    let mut places: HashMap<&str, Vec<usize>> = HashMap::new();
    for (index, row) in old.iter().enumerate().rev() {
        places.entry(row.get()).or_default().push(index);
    }
    // `ends[n]` is the best last pair of a subsequence of length n + 1. `before` has each new row's predecessor pair.
    let mut ends: Vec<(usize, usize)> = Vec::new();
    let mut before = vec![None; new.len()];
    for (index, row) in new.iter().enumerate() {
        let Some(old_index) = places.get_mut(row.get()).and_then(Vec::pop) else {
            continue;
        };
        let length = ends.partition_point(|end| end.0 < old_index);
        before[index] = ends[..length].last().copied();
        match ends.get_mut(length) {
            Some(end) => *end = (old_index, index),
            None => ends.push((old_index, index)),
        }
    }
    let mut kept: Vec<_> = std::iter::successors(ends.pop(), |pair| before[pair.1]).collect();
    kept.reverse();
    kept
}
