//! A replica's read lease from one cell, and the `global` databases that it has registered. This module does no I/O.
//!
//! `docs/internals/decisions/0015-read-leases.md` has the rules. All times are milliseconds on the monotonic clock, which runs through
//! a suspension.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use parking_lot::Mutex;
use tidemark_protocol::{LocalId, Position};
use tidemark_replication::stream::lease::{DATABASES_MAX, HolderMessage, USED_FOR_MS, Update};
use tokio::sync::Notify;

/// After a reply that took longer than this, the replica asks for no lease. Writes would wait about as long for it.
const SLOW_MS: u64 = 1250;
/// The time between two searches for databases that were not read since the last search.
const SWEEP_EVERY_MS: u64 = 30_000;

#[derive(Debug, Default)]
pub(crate) struct ReadLease {
    state: Mutex<State>,
    /// Notified when there is a message to send.
    pub(crate) has_news: Notify,
    is_given_back: AtomicBool,
}

/// The state of one connection to the leader.
#[derive(Debug, Default)]
struct State {
    ends_ms: u64,
    databases: BTreeMap<LocalId, Registration>,
    unsent: Vec<HolderMessage>,
    /// The number of the last update.
    received: u64,
    /// The time of the request that is under way.
    asked_ms: Option<u64>,
    /// Whether the last reply was slow, so that the request after it is only a ping.
    is_slow: bool,
    swept_ms: u64,
}

#[derive(Debug)]
struct Registration {
    ticket: u64,
    is_accepted: bool,
    /// The newest position that the leader has sent, or that the answer to a forwarded request had.
    minimum: Option<Position>,
    was_read: bool,
}

impl ReadLease {
    /// Returns a position that includes every write which was acknowledged before `now_ms`, if the lease proves one. Registers the
    /// database at its first read.
    pub(crate) fn minimum(
        &self,
        database: LocalId,
        now_ms: u64,
        new_ticket: impl FnOnce() -> u64,
    ) -> Option<Position> {
        let mut state = self.state.lock();
        let has_lease = now_ms < state.ends_ms;
        if let Some(known) = state.databases.get_mut(&database) {
            known.was_read = true;
            return known.minimum.filter(|_| has_lease && known.is_accepted);
        }
        if state.databases.len().max(state.unsent.len()) < DATABASES_MAX && !self.is_given_back() {
            let ticket = new_ticket();
            let registration = Registration {
                ticket,
                is_accepted: false,
                minimum: None,
                was_read: true,
            };
            state.databases.insert(database, registration);
            state
                .unsent
                .push(HolderMessage::Register { database, ticket });
            self.has_news.notify_one();
        }
        None
    }

    pub(crate) fn ticket(&self, database: LocalId) -> Option<u64> {
        Some(self.state.lock().databases.get(&database)?.ticket)
    }

    /// Notes the position in the answer to a request that had a ticket. If it is not known, the registration ends.
    pub(crate) fn on_answer(&self, database: LocalId, position: Option<Position>) {
        self.state.lock().raise(database, position);
        if position.is_none() {
            self.has_news.notify_one();
        }
    }

    /// Queues the next request, and releases the databases that are no longer read. The last request must have its reply.
    pub(crate) fn renew(&self, now_ms: u64) {
        let state = &mut *self.state.lock();
        if now_ms >= state.swept_ms + SWEEP_EVERY_MS {
            state.swept_ms = now_ms;
            state.databases.retain(|&database, known| {
                if !known.was_read {
                    state.unsent.push(HolderMessage::Release { database });
                }
                std::mem::take(&mut known.was_read)
            });
        }
        state.asked_ms = Some(now_ms);
        state.unsent.push(match state.is_slow {
            true => HolderMessage::Ping,
            false => HolderMessage::Renew,
        });
    }

    /// Applies an update, and queues its confirmation. Returns false, and does neither, if it is not the next one.
    pub(crate) fn on_update(&self, update: &Update, now_ms: u64) -> bool {
        let mut state = self.state.lock();
        let number = update.number;
        if number != state.received + 1 {
            return false;
        }
        state.received = number;
        for (database, minimum) in &update.minimums {
            let known = state.databases.get_mut(database);
            if let Some(known) = known.filter(|it| it.ticket == minimum.ticket) {
                known.is_accepted = true;
                state.raise(*database, minimum.position);
            }
        }
        if !update.minimums.is_empty() {
            state.unsent.push(HolderMessage::Confirm { number });
        }
        if let Some(asked_ms) = state.asked_ms.take_if(|_| update.is_reply) {
            if !state.is_slow && !update.is_refused {
                state.ends_ms = asked_ms + USED_FOR_MS;
            }
            state.is_slow = now_ms > asked_ms + SLOW_MS;
        }
        true
    }

    pub(crate) fn take_unsent(&self) -> Vec<HolderMessage> {
        std::mem::take(&mut self.state.lock().unsent)
    }

    /// Whether there is no database, and nothing to tell the leader.
    pub(crate) fn is_idle(&self) -> bool {
        let state = self.state.lock();
        state.databases.is_empty() && state.unsent.is_empty()
    }

    /// Releases all databases for good, because the replica stops (9).
    pub(crate) fn give_back(&self) {
        let mut state = self.state.lock();
        self.is_given_back.store(true, SeqCst);
        for database in Vec::from_iter(state.databases.keys().copied()) {
            state.raise(database, None);
        }
        self.has_news.notify_one();
    }

    pub(crate) fn is_given_back(&self) -> bool {
        self.is_given_back.load(SeqCst)
    }

    /// Whether the leader may have granted a lease on the present connection.
    pub(crate) fn was_requested(&self) -> bool {
        let state = self.state.lock();
        state.asked_ms.is_some() || state.received > 0
    }

    /// Ends the lease and all registrations, because their connection has ended.
    pub(crate) fn end(&self) {
        *self.state.lock() = State::default();
    }
}

impl State {
    /// Raises the minimum of a registered database. `None` releases the database.
    fn raise(&mut self, database: LocalId, position: Option<Position>) {
        let Some(known) = self.databases.get_mut(&database) else {
            return;
        };
        known.minimum = known
            .minimum
            .into_iter()
            .chain(position)
            .max_by(Position::age);
        if position.is_none() {
            self.databases.remove(&database);
            self.unsent.push(HolderMessage::Release { database });
        }
    }
}

#[cfg(test)]
mod tests;
