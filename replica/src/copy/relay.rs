//! Relays the transactions that a parent replica receives into the feed (the in-memory buffer) for its child replicas.
//!
//! While a child is subscribed to a database, the feed must miss none of the leader's commits. Code that may cause a gap must call
//! [`Relay::interrupt`] before another message is read from or sent to the leader. All calls hold the copy's inbox lock.

use std::sync::{Arc, Weak};

use tidemark_protocol::{LocalId, Transaction};
use tidemark_replication::{Feed, Withheld};

use super::DatabaseCopy;

/// The feed of the children, if one of them has asked for this database.
#[derive(Debug, Default)]
pub(super) struct Relay(Weak<Feed>);

impl Relay {
    pub(super) fn push(&self, transaction: &Transaction) {
        let Some(feed) = self.0.upgrade() else { return };
        let header = transaction.header();
        if feed.newest(header.database) != Some(header.base) {
            feed.withhold(header.database, Withheld::NotYet);
        }
        feed.push(transaction.clone());
    }

    /// Ends the children's subscriptions to the database with `NotYet`, so that they subscribe again.
    pub(super) fn interrupt(&self, database: LocalId) {
        if let Some(feed) = self.0.upgrade() {
            feed.withhold(database, Withheld::NotYet);
        }
    }

    /// Like [`Self::interrupt`], and takes the database out of the feed.
    pub(super) fn end(&mut self, database: LocalId) {
        self.interrupt(database);
        if let Some(feed) = std::mem::take(&mut self.0).upgrade() {
            feed.forget(database);
        }
    }
}

impl DatabaseCopy {
    /// Relays all further transactions into `feed`. Returns whether a child may subscribe now: the copy is intact, and a freshness
    /// probe has shown that the leader streams this database without a gap.
    pub(crate) fn relay_to(&self, feed: &Arc<Feed>) -> bool {
        let proof = self.stream.probes.proof();
        let mut inbox = self.inbox.lock();
        inbox.relay = Relay(Arc::downgrade(feed));
        let newest = self.with_status(|status| inbox.tracker.newest_without_gap(status, proof));
        newest
            .inspect(|newest| feed.begin(self.id, *newest))
            .is_some()
    }
}
