//! Sinks for internal queries, whose rows no client gets.

use super::{AnswerLimit, ResultSink};
use crate::value::{Value, ValueRef};

/// Collects all rows in memory. The query must bound their number.
#[derive(Debug, Default)]
pub struct RowCollector {
    /// The complete rows, of all statements.
    pub rows: Vec<Vec<Value>>,
    row: Vec<Value>,
}

impl ResultSink for RowCollector {
    fn cell(&mut self, _index: usize, value: ValueRef<'_>) {
        self.row.push(value.to_owned());
    }

    fn end_row(&mut self) -> Result<(), AnswerLimit> {
        self.rows.push(std::mem::take(&mut self.row));
        Ok(())
    }

    fn reset(&mut self) {
        *self = Self::default();
    }
}

/// Drops all rows.
#[derive(Debug)]
pub struct Discard;

impl ResultSink for Discard {
    fn cell(&mut self, _index: usize, _value: ValueRef<'_>) {}

    fn reset(&mut self) {}
}
