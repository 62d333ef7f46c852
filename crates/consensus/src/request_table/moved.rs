//! The requests of a database that moves from another cell.
//!
//! They travel in the record that brings their pages, as a table in place of an answer. So a voter has both or neither,
//! whichever entries a new leader keeps and wherever a manifest cuts the log.

use tidemark_protocol::{Position, Transaction};

use super::{RequestTable, TableSnapshot, decode, encode};
use crate::entry::command::is_moved;

impl TableSnapshot {
    /// Encodes the requests that led from `base` to `next`, as a table.
    pub fn encode_between(&self, base: Position, next: Position) -> Vec<u8> {
        let is_between = |at: &Position| !base.reached(at) && next.reached(at);
        let between = self.0.iter().filter(|(_, it)| is_between(&it.position));
        let between: Vec<_> = between.collect();
        encode(|| between.iter().copied())
    }
}

/// Returns the table that a record carries. The leader has checked it before it proposed the record.
pub(super) fn table_of(transaction: &Transaction) -> Option<RequestTable> {
    // A copy: its answers would keep the whole record, pages and all.
    is_moved(transaction).then(|| decode(&transaction.answer().to_vec().into()))?
}
