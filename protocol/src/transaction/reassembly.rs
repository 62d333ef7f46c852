//! A record that arrives in pieces.

use std::io;

use super::{Backing, CRC_FROM, Envelope, PageOrder, Transaction, TransactionError};

/// Reassembles a record from pieces that arrive in order. It checks each piece on arrival, so nothing is read twice.
#[derive(Debug)]
pub struct RecordAssembler {
    to: Box<dyn Backing>,
    crc: crc32fast::Hasher,
    order: PageOrder,
}

impl RecordAssembler {
    /// Keeps the record in `to`, which must be empty.
    pub fn new(to: Box<dyn Backing>) -> Self {
        Self {
            to,
            crc: crc32fast::Hasher::new(),
            order: PageOrder::default(),
        }
    }

    /// Appends the next piece.
    pub fn push(&mut self, piece: &[u8]) -> io::Result<()> {
        let before = self.to.bytes().len();
        self.to.extend(piece)?;
        let covered = CRC_FROM.saturating_sub(before).min(piece.len());
        self.crc.update(&piece[covered..]);
        self.order.scan_pages(self.to.bytes());
        Ok(())
    }

    /// Validates the complete record.
    pub fn finish(self) -> Result<Transaction, TransactionError> {
        let envelope = Envelope::read(self.to.bytes())?;
        envelope.check_crc(self.crc.finalize())?;
        Transaction::read(self.to.freeze(), &self.order, false)
    }
}
