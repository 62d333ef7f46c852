//! The requests of a database that moves from another cell.
//!
//! They travel in the record that brings their pages, as a table in place of an answer. So a voter has both or neither,
//! whichever entries a new leader keeps and wherever a manifest cuts the log.

use bytes::Bytes;
use tidemark_protocol::{Position, RequestId, Transaction};

use super::{CommittedRequest, RECORD_BYTES, RequestTable, TableSnapshot, decode, encode};
use crate::entry::command::is_moved;

impl TableSnapshot {
    /// Encodes the requests that led from `base` to `next`, as a table.
    pub fn encode_between(&self, base: Position, next: Position) -> Vec<u8> {
        let between = Vec::from_iter(self.between(base, next));
        encode(|| between.iter().rev().copied())
    }

    /// Returns the size of the requests that led from `base` to `next`.
    pub fn bytes_between(&self, base: Position, next: Position) -> usize {
        let bytes = |it: &CommittedRequest| RECORD_BYTES + it.answer.as_ref().map_or(0, Bytes::len);
        self.between(base, next).map(|(_, it)| bytes(it)).sum()
    }

    /// Returns their ids, newest first.
    pub fn ids_between(&self, base: Position, next: Position) -> Vec<RequestId> {
        self.between(base, next)
            .map(|(request, _)| *request)
            .collect()
    }

    /// Newest first. It does not read older requests, because writers wait for the last round.
    fn between(
        &self,
        base: Position,
        next: Position,
    ) -> impl Iterator<Item = &(RequestId, CommittedRequest)> {
        self.order
            .iter()
            .rev()
            .take_while(move |(_, it)| !(self.is_sorted && base.reached(&it.position)))
            .filter(move |(_, it)| !base.reached(&it.position) && next.reached(&it.position))
    }
}

/// Returns the table that a record carries. The leader has checked it before it proposed the record.
pub(super) fn table_of(transaction: &Transaction) -> Option<RequestTable> {
    // A copy: its answers would keep the whole record, pages and all.
    is_moved(transaction).then(|| decode(&transaction.answer().to_vec().into()))?
}
