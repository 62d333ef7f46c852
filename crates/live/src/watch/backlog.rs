//! Bounds the memory of the large messages that subscribers have not received yet.
//!
//! A connection sends such a message in small pieces, so its own buffers stay small. Meanwhile the message stays in the backlog,
//! which all connections share. A full backlog evicts its oldest messages and closes their connections, so slow clients cannot block
//! others. Those clients reconnect and resume.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tidemark_host::budget::{Holder, Pool, Reservation};

/// A message up to this size is one piece, and does not enter the backlog.
pub(super) const PIECE_BYTES: usize = 16 << 10;

/// The large messages of all subscribers of a node.
#[derive(Clone)]
pub(crate) struct Backlog(Arc<Mutex<Table>>);

struct Table {
    messages: BTreeMap<u64, (Bytes, Reservation)>,
    last_number: u64,
    memory: Pool,
}

/// The pieces of one message that are still to be sent.
pub(super) struct Pieces {
    backlog: Backlog,
    number: u64,
    sent: usize,
    size: usize,
}

/// The rest of a message was dropped, so its connection must end.
#[derive(Debug, thiserror::Error)]
#[error("the subscriber was too slow, and the node needed the memory of its message")]
pub(super) struct Dropped;

impl Backlog {
    pub(crate) fn new(memory: Pool) -> Self {
        Self(Arc::new(Mutex::new(Table {
            messages: BTreeMap::new(),
            last_number: 0,
            memory,
        })))
    }

    /// Stores a message until the returned `Pieces` is dropped, or newer messages evict it.
    pub(super) fn keep(&self, message: Bytes) -> Pieces {
        let (mut table, size) = (self.0.lock(), message.len());
        let reserved = table.memory.reserve_anyway(Holder::NODE, size);
        while table.memory.used() > table.memory.size() && table.messages.pop_first().is_some() {}
        table.last_number += 1;
        let number = table.last_number;
        table.messages.insert(number, (message, reserved));
        Pieces {
            backlog: self.clone(),
            number,
            sent: 0,
            size,
        }
    }
}

impl Pieces {
    pub(super) fn is_empty(&self) -> bool {
        self.sent == self.size
    }

    /// Returns a copy of the next piece. A slice would keep the whole message alive.
    pub(super) fn take(&mut self) -> Result<Bytes, Dropped> {
        let message = self
            .backlog
            .0
            .lock()
            .messages
            .get(&self.number)
            .map(|(message, _)| message.clone())
            .ok_or(Dropped)?;
        let start = self.sent;
        self.sent = self.size.min(start + PIECE_BYTES);
        Ok(Bytes::copy_from_slice(&message[start..self.sent]))
    }
}

impl Drop for Pieces {
    fn drop(&mut self) {
        self.backlog.0.lock().messages.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_unfinished_message_gives_way() {
        let backlog = Backlog::new(Pool::new(20));
        let keep = || backlog.keep(vec![0; 10].into());
        let mut oldest = keep();
        (0..3).for_each(|_| drop(keep()));
        assert!(oldest.take().is_ok());
        let mut newer = [keep(), keep()];
        assert!(oldest.take().is_err());
        assert!(newer.iter_mut().all(|it| it.take().is_ok()));
        drop((oldest, newer));
        assert_eq!(backlog.0.lock().memory.used(), 0);
    }
}
