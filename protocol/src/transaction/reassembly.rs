//! A record that arrives in pieces.

use std::io;

use super::{Backing, CRC_FROM, Envelope, PageOrder, Transaction, TransactionError};

/// A record that arrives in pieces, in order. Each is checked as it comes: with the last one all is known, and nothing
/// is read again.
#[derive(Debug)]
pub struct Arriving {
    to: Box<dyn Backing>,
    crc: crc32fast::Hasher,
    order: PageOrder,
}

impl Arriving {
    /// To be kept in `to`, which is empty.
    pub fn new(to: Box<dyn Backing>) -> Self {
        Self {
            to,
            crc: crc32fast::Hasher::new(),
            order: PageOrder::default(),
        }
    }

    /// The next piece.
    pub fn push(&mut self, piece: &[u8]) -> io::Result<()> {
        let before = self.to.bytes().len();
        self.to.extend(piece)?;
        let covered = CRC_FROM.saturating_sub(before).min(piece.len());
        self.crc.update(&piece[covered..]);
        self.order.follow(self.to.bytes());
        Ok(())
    }

    /// All of it is there.
    pub fn finish(self) -> Result<Transaction, TransactionError> {
        let envelope = Envelope::read(self.to.bytes())?;
        envelope.check_crc(self.crc.finalize())?;
        Transaction::read(self.to.freeze(), &self.order, false)
    }
}
