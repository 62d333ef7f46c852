//! Transfers recent request ids when a database moves to another cell, so that retries are still deduplicated there.
//!
//! The ids are encoded in the `answer` field of the transaction that carries the moved pages. So ids and pages commit atomically.

use std::borrow::Cow;
use std::io;

use tidemark_protocol::{Position, RequestId, Transaction};

use super::encoding::{encode, record_bytes};
use super::{EncodedTable, Request, TableSnapshot};
use crate::entry::command::is_moved;

impl TableSnapshot {
    /// Encodes the requests that led from `base` to `next`, as a table.
    pub fn encode_between(&self, base: Position, next: Position) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        encode(&mut bytes, || self.between(base, next))?;
        Ok(bytes)
    }

    /// Returns the size of the requests that led from `base` to `next`.
    pub fn bytes_between(&self, base: Position, next: Position) -> io::Result<usize> {
        let bytes = |it: Cow<'_, Request>| record_bytes(&it);
        self.between(base, next).map(|it| it.map(bytes)).sum()
    }

    /// Returns the ids of the requests that led from `base` to `next`.
    pub fn ids_between(&self, base: Position, next: Position) -> io::Result<Vec<RequestId>> {
        self.between(base, next).map(|it| Ok(it?.0)).collect()
    }

    /// Returns the requests after `base` up to `next`, oldest first. Avoids reading older ones, since a move may be blocking writes.
    fn between(
        &self,
        base: Position,
        next: Position,
    ) -> impl Iterator<Item = io::Result<Cow<'_, Request>>> {
        let is_within = |state: Position, request: &io::Result<Cow<'_, Request>>| {
            request
                .as_ref()
                .is_ok_and(|it| state.reached(&it.1.position))
        };
        let is_needed = |position| !(self.is_sorted && base.reached(position));
        let parts = self
            .spilled
            .iter()
            .take_while(|it| !is_needed(&it.newest.1));
        let newest = self
            .order
            .iter()
            .rev()
            .take_while(|it| is_needed(&it.1.position));
        self.iter_without(parts.count(), self.order.len() - newest.count())
            .filter(move |it| it.is_err() || !is_within(base, it) && is_within(next, it))
    }
}

/// Returns the table that a record carries. The leader has checked it before it proposed the record.
pub(super) fn table_of(transaction: &Transaction) -> Option<EncodedTable> {
    is_moved(transaction).then(|| EncodedTable::check(transaction.answer()))?
}
