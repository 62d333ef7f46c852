//! Charges long rows to the memory budget. A row can be 64 MiB, its JSON six times that, and each consumer copies the JSON.

use tidemark_host::budget::{Holder, Pool, Reservation};
use tidemark_protocol::render::json;
use tidemark_protocol::{Failure, ValueRef};
use tidemark_rows::{LONG_RECORD_BYTES, Row};

use super::context::overloaded;

/// The memory needed by the long rows of one change.
#[derive(Clone, Copy, Default)]
pub(super) struct LongRows {
    /// The size of the rows' SQLite records, which is already charged to the memory budget.
    pub(super) record_bytes: usize,
    pub(super) json_bytes: usize,
}

impl LongRows {
    pub(super) fn of(rows: [Option<Row<'_>>; 2]) -> Self {
        let length = |value: &ValueRef<'_>| match value {
            ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.len(),
            ValueRef::Null | ValueRef::Integer(_) | ValueRef::Real(_) => 0,
        };
        let as_json = |value: &ValueRef<'_>| match value {
            ValueRef::Text(text) => json::text_bytes(text),
            ValueRef::Blob(blob) => blob.len() / 3 * 4,
            ValueRef::Null | ValueRef::Integer(_) | ValueRef::Real(_) => 0,
        };
        let mut long = Self::default();
        for row in rows.into_iter().flatten() {
            let record_bytes: usize = row.values.iter().map(length).sum();
            if record_bytes > LONG_RECORD_BYTES {
                // The key's values appear a second time in the JSON.
                let key = row.key().map(|(_, value)| as_json(&value));
                long.json_bytes += row.values.iter().map(as_json).chain(key).sum::<usize>();
                long.record_bytes += record_bytes;
            }
        }
        long
    }
}

/// Charges `more` bytes to `pool` for a row that holds `held`. Fails with 429 if the pool is full, or 413 if the row can never fit.
pub(super) fn reserve(pool: &Pool, held: usize, more: usize) -> Result<Reservation, Failure> {
    let bytes = held + more;
    pool.try_reserve(Holder::NODE, more).ok_or_else(|| match bytes > pool.size() {
        true => Failure::too_large(format!(
            "a row takes {bytes} bytes in a stream of changes, and this node has {} for it: leave its table out, or give the node more memory",
            pool.size()
        )),
        false => overloaded(format!("this node has no memory now for a row of {bytes} bytes in a stream of changes: try again, or another node")),
    })
}

#[cfg(test)]
mod tests {
    use tidemark_protocol::FailureKind;

    use super::*;

    #[test]
    fn only_a_row_that_could_fit_is_told_to_try_again() {
        let pool = Pool::new(100);
        let _record_and_others = pool.try_reserve(Holder::NODE, 60);
        let refusal = |more| reserve(&pool, 30, more).err().map(|it| it.kind);
        assert_eq!(refusal(40), None);
        assert_eq!(refusal(70), Some(FailureKind::Overloaded));
        assert_eq!(refusal(71), Some(FailureKind::TooLarge));
    }
}
