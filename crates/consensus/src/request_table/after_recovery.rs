//! Rebuilds a restored database's request table, which deduplicates retries, from histories, Raft logs and voters' tables.

use std::collections::{BTreeMap, HashSet};
use std::io;

use tidemark_host::DiskPath;
use tidemark_protocol::{Epoch, Position, RequestId, Seq, Transaction};

use super::{AGE_MAX_MS, CommittedRequest, RequestTable, moved};

/// The last requests that led to the state of a restored database. They may be added in any order, and more than once.
#[derive(Debug, Default)]
pub struct RestoredRequests(BTreeMap<(Epoch, Seq, RequestId), CommittedRequest>);

impl RestoredRequests {
    /// The age up to which requests are needed, in milliseconds.
    pub const AGE_MS: u64 = AGE_MAX_MS;

    /// Adds a request whose answer is lost. `at_ms` is the time of its transaction, in milliseconds since 1970.
    pub fn add(&mut self, request: RequestId, position: Position, at_ms: u64) {
        let outcome = CommittedRequest {
            position,
            answer: None,
            at_ms,
        };
        self.insert(request, outcome);
    }

    /// Adds the `requests` that are not present yet. They committed at or before `position`.
    pub fn add_missing(&mut self, requests: &[RequestId], position: Position, at_ms: u64) {
        let known: HashSet<_> = self.0.keys().map(|(_, _, request)| *request).collect();
        for request in requests.iter().filter(|it| !known.contains(it)) {
            self.add(*request, position, at_ms);
        }
    }

    /// Adds the request of a transaction, with its answer.
    pub fn add_transaction(&mut self, transaction: &Transaction) {
        if let Some(request) = transaction.header().request {
            self.insert(request, CommittedRequest::of(transaction));
        } else if let Some(table) = moved::table_of(transaction) {
            table.for_each(|request, outcome| self.insert(request, outcome));
        }
    }

    /// Adds the request table in a voter's directory of a database.
    pub fn add_table(&mut self, directory: &DiskPath) -> io::Result<()> {
        for (request, outcome) in RequestTable::load(directory)?.order.iter() {
            self.insert(*request, outcome.clone());
        }
        Ok(())
    }

    fn insert(&mut self, request: RequestId, outcome: CommittedRequest) {
        let key = (outcome.position.epoch, outcome.position.seq, request);
        // A history has neither answers nor digests, so keep those of another source.
        let (key, outcome) = match self.0.remove_entry(&key) {
            Some(known) if outcome.answer.is_none() && request.digest() == 0 => known,
            Some((_, known)) if outcome.answer.is_none() => (key, known),
            Some(_) | None => (key, outcome),
        };
        self.0.insert(key, outcome);
    }

    /// Keeps only the requests whose position satisfies `keep`.
    pub fn retain(&mut self, keep: impl Fn(Position) -> bool) {
        self.0.retain(|_, outcome| keep(outcome.position));
    }

    /// Saves the requests as the request table of the database in this directory.
    pub fn save(self, directory: &DiskPath) -> io::Result<()> {
        let mut table = RequestTable::default();
        for ((_, _, request), outcome) in self.0 {
            table.add(request, outcome);
        }
        table.save(directory)
    }
}
