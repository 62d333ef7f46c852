//! The table of requests that a restored database begins with, put together from histories, logs and the tables of voters.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use tidemark_protocol::{Epoch, Position, RequestId, Seq, Transaction};

use super::{AGE_MAX_MS, Outcome, Remembered};

/// The last requests that led to the state of a restored database. They may be added in any order, and more than once.
#[derive(Debug, Default)]
pub struct RestoredRequests(BTreeMap<(Epoch, Seq, RequestId), Outcome>);

impl RestoredRequests {
    /// How far back they are wanted, in milliseconds.
    pub const AGE_MS: u64 = AGE_MAX_MS;

    /// Adds a request whose answer is lost: the state that it led to, and when that was, in milliseconds since 1970.
    pub fn add(&mut self, request: RequestId, position: Position, at_ms: u64) {
        let outcome = Outcome {
            position,
            answer: None,
            at_ms,
        };
        self.insert(request, outcome);
    }

    /// Adds the request of a transaction, with its answer.
    pub fn add_transaction(&mut self, transaction: &Transaction) {
        if let Some(request) = transaction.header().request {
            self.insert(request, Outcome::of(transaction));
        }
    }

    /// Adds the requests that a voter remembers in the directory of a database.
    pub fn add_table(&mut self, directory: &Path) -> io::Result<()> {
        for (request, outcome) in Remembered::load(directory)?.order.iter() {
            self.insert(*request, outcome.clone());
        }
        Ok(())
    }

    fn insert(&mut self, request: RequestId, outcome: Outcome) {
        let key = (outcome.position.epoch, outcome.position.seq, request);
        if outcome.answer.is_some() || !self.0.contains_key(&key) {
            self.0.insert(key, outcome);
        }
    }

    /// Keeps the requests that led to these positions.
    pub fn retain(&mut self, keep: impl Fn(Position) -> bool) {
        self.0.retain(|_, outcome| keep(outcome.position));
    }

    /// Makes them the durable table of the database in this directory.
    pub fn save(self, directory: &Path) -> io::Result<()> {
        let mut table = Remembered::default();
        for ((_, _, request), outcome) in self.0 {
            table.add(request, outcome);
        }
        table.save(directory)
    }
}
