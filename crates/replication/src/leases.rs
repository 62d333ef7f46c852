//! The read leases that a leader has granted, and the answers that wait for their holders.
//!
//! The numbers in the comments are those of the rules in `docs/internals/decisions/0015-read-leases.md`.
//!
//! These times are on Tokio's clock, which stops while the machine is suspended. The leader then only honours a lease for longer.

mod lapses;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use tidemark_protocol::lease::LeaseNote;
use tidemark_protocol::{LocalId, NodeId, Position, Region, Term};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use self::lapses::Lapses;
use crate::stream::lease::{DATABASES_MAX, HONOURED_FOR, Minimum, Update};

/// The read leases of a voter. They outlast their connections, and the voter's term.
#[derive(Debug, Default)]
pub struct Leases {
    /// Whether there ever was a lease to wait for. Every write reads this, to avoid taking the lock.
    is_used: AtomicBool,
    /// This lock is taken before that of a holder.
    state: Mutex<State>,
    /// The newest term whose leader has reported that no lease of that term or an earlier one is in use (5).
    ended: watch::Sender<Option<Term>>,
    has_doubts: Notify,
    waits: Family<[(&'static str, String); 1], Counter>,
}

#[derive(Debug, Default)]
struct State {
    holders: Vec<Arc<LeaseHolder>>,
    /// The databases that holders may read under the leases of earlier leaders, and when those are over.
    earlier: Option<(BTreeSet<LocalId>, EarlierEnd)>,
    /// The databases that cannot be registered, with one entry for each [`Revocation`]. `None` stands for all.
    revoked: Vec<Option<LocalId>>,
    /// The entries of `revoked` whose revocations have ended without a known outcome, the oldest first.
    in_doubt: Vec<Option<LocalId>>,
    lapses: Lapses,
}

/// The leases of earlier leaders are over at this time, or once the leader of this term has reported their end.
type EarlierEnd = (Instant, Term);

/// One connection of a replica that takes leases.
#[derive(Debug)]
pub(crate) struct LeaseHolder {
    node: NodeId,
    region: Region,
    /// Notified when there is a minimum to send.
    pub(crate) has_news: Notify,
    /// The number of the last update that the holder has confirmed.
    pub(crate) confirmed: watch::Sender<u64>,
    lease: Mutex<Lease>,
}

#[derive(Debug)]
struct Lease {
    ends: Instant,
    /// Each registered database's minimum, and the number of the update that carries it.
    databases: BTreeMap<LocalId, (Minimum, u64)>,
    unsent: BTreeMap<LocalId, Minimum>,
    /// The number of the next update.
    next: u64,
    /// The lease has counted as a lapse since it was last granted.
    has_lapsed: bool,
}

/// What an answer must wait for.
#[derive(Debug)]
#[must_use]
pub struct HolderWait<'a> {
    leases: &'a Leases,
    earlier_end: Option<EarlierEnd>,
    /// Each holder, the update that it must confirm, and the end of its lease.
    holders: Vec<(Arc<LeaseHolder>, u64, Instant)>,
}

/// Keeps holders from registering one database or any, until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Revocation {
    leases: Arc<Leases>,
    database: Option<LocalId>,
    is_in_doubt: AtomicBool,
}

impl Leases {
    pub(crate) fn new(registry: &mut Registry) -> Self {
        let leases = Self::default();
        let help = "Answers that waited for read leases, by the region of the slowest holder; 'earlier-leases': for those of earlier leaders";
        registry.register("tidemark_primary_holder_waits", help, leases.waits.clone());
        let help = "Read leases that a replica has neither renewed in time nor given back; each may hold writes up for 4 s";
        let counted = leases.state.lock().lapses.counted.clone();
        registry.register("tidemark_primary_holder_lapses", help, counted);
        leases
    }

    /// Starts the wait for the leases that earlier leaders may have granted for the `global` databases (5). Call it before serving.
    /// `elected` must not lie before a majority has voted.
    pub fn begin_term(&self, term: Term, elected: Instant, global: BTreeSet<LocalId>) {
        self.is_used.fetch_or(!global.is_empty(), SeqCst);
        let end = (elected + HONOURED_FOR, Term(term.0.saturating_sub(1)));
        self.state.lock().earlier = (!global.is_empty()).then_some((global, end));
    }

    /// Notes the report of the leader of `term` that [`Self::have_ended`] there, after that term.
    pub fn note_ended(&self, term: Term) {
        self.ended
            .send_modify(|ended| *ended = Some(term).max(*ended));
    }

    /// Whether no replica reads under a lease of this voter, or under one of the leaders before it.
    pub fn have_ended(&self) -> bool {
        let state = self.state.lock();
        let mut earlier = state.earlier.iter();
        earlier.all(|(_, end)| self.is_over(*end)) && !state.holders.iter().any(|it| it.may_read())
    }

    fn is_over(&self, (end, term): EarlierEnd) -> bool {
        end <= Instant::now() || *self.ended.borrow() >= Some(term)
    }

    /// Whether [`Self::announce`] can have an effect.
    #[inline]
    pub fn is_used(&self) -> bool {
        self.is_used.load(SeqCst)
    }

    /// Sends a committed position to the holders of its database (3). `None` revokes their registrations. Returns what to wait for,
    /// which leaves out the holder of `ticket` (7).
    pub fn announce(
        &self,
        database: LocalId,
        position: Option<Position>,
        ticket: Option<u64>,
    ) -> Option<HolderWait<'_>> {
        let mut state = self.state.lock();
        let now = Instant::now();
        state.earlier.take_if(|(_, end)| self.is_over(*end));
        let earlier = state.earlier.as_ref();
        let earlier_end =
            earlier.and_then(|(global, end)| global.contains(&database).then_some(*end));
        let mut holders = Vec::new();
        for holder in &state.holders {
            let mut lease = holder.lease.lock();
            let Some((known, mut number)) = lease.databases.get(&database).copied() else {
                continue;
            };
            let is_too_low = |old: Position| position.is_none_or(|new| !old.reached(&new));
            if known.position.is_some_and(is_too_low) {
                number = lease.set(database, Minimum { position, ..known });
                holder.has_news.notify_one();
            }
            if ticket != Some(known.ticket) && now < lease.ends && !holder.has_confirmed(number) {
                holders.push((Arc::clone(holder), number, lease.ends));
            }
        }
        (earlier_end.is_some() || !holders.is_empty()).then_some(HolderWait {
            leases: self,
            earlier_end,
            holders,
        })
    }

    /// Resolves when no replica reads the database under a lease (6). That takes one lease's time at most.
    pub async fn revoke(self: &Arc<Self>, database: LocalId) -> Revocation {
        let revocation = self.refuse(Some(database));
        if let Some(wait) = self.announce(database, None, None) {
            wait.finish().await;
        }
        revocation
    }

    /// Tells all holders to stop reading, and refuses all registrations. [`Self::have_ended`] tells when they have stopped.
    pub fn revoke_all(self: &Arc<Self>) -> Revocation {
        let revocation = self.refuse(None);
        for holder in &self.state.lock().holders {
            let mut lease = holder.lease.lock();
            for (database, (known, _)) in lease.databases.clone() {
                let position = None;
                lease.set(database, Minimum { position, ..known });
            }
            holder.has_news.notify_one();
        }
        revocation
    }

    fn refuse(self: &Arc<Self>, database: Option<LocalId>) -> Revocation {
        self.state.lock().revoked.push(database);
        Revocation {
            leases: Arc::clone(self),
            database,
            is_in_doubt: AtomicBool::new(false),
        }
    }

    /// Waits until revocations have ended without a known outcome. Returns how many there are.
    pub async fn doubts(&self) -> usize {
        loop {
            if let count @ 1.. = self.state.lock().in_doubt.len() {
                return count;
            }
            self.has_doubts.notified().await;
        }
    }

    /// Ends the oldest `count` doubts, because the catalogue in memory has their outcomes.
    pub fn end_doubts(&self, count: usize) {
        self.state.lock().in_doubt.drain(..count);
    }

    /// Adds a holder, which has no lease yet.
    pub(crate) fn add(&self, node: NodeId, region: Region) -> Arc<LeaseHolder> {
        let holder = Arc::new(LeaseHolder {
            node,
            region,
            has_news: Notify::new(),
            confirmed: watch::Sender::new(0),
            lease: Mutex::new(Lease {
                ends: Instant::now(),
                databases: BTreeMap::new(),
                unsent: BTreeMap::new(),
                next: 1,
                has_lapsed: false,
            }),
        });
        self.is_used.store(true, SeqCst);
        self.state.lock().holders.push(Arc::clone(&holder));
        holder
    }

    /// Notes that a holder is late or gone (8). That counts only if writes may have to wait for it, and once for each grant.
    pub(crate) fn note_lapse(&self, holder: &LeaseHolder) {
        let (mut state, may_read) = (self.state.lock(), holder.may_read());
        let mut lease = holder.lease.lock();
        if may_read
            && Instant::now() < lease.ends
            && !std::mem::replace(&mut lease.has_lapsed, true)
        {
            state.lapses.note(holder.node, &holder.region);
        }
    }

    /// Whether a holder may have a lease, if its requests have come in time since `steady_since`.
    pub(crate) fn has_earned(&self, holder: &LeaseHolder, steady_since: Instant) -> bool {
        let state = self.state.lock();
        state.lapses.has_earned(holder.node, steady_since)
    }

    /// Removes a holder whose connection has ended, once its lease is over or if it has released all databases.
    pub(crate) async fn remove(&self, holder: &Arc<LeaseHolder>) {
        if holder.lease.lock().databases.is_empty() {
            holder.confirmed.send_replace(u64::MAX);
        } else {
            let ends = holder.lease.lock().ends;
            sleep_until(ends).await;
        }
        self.state
            .lock()
            .holders
            .retain(|it| !Arc::ptr_eq(it, holder));
    }

    /// Registers a database, or refuses that (2). `committed` is called under the lock that [`Self::announce`] takes. Returns false
    /// if the holder has too many databases.
    pub(crate) fn register(
        &self,
        holder: &LeaseHolder,
        database: LocalId,
        ticket: u64,
        committed: impl FnOnce() -> Option<Position>,
    ) -> bool {
        let state = self.state.lock();
        let mut refused = state.revoked.iter().chain(&state.in_doubt);
        let is_revoked = refused.any(|it| it.is_none_or(|it| it == database));
        let position = committed().filter(|_| !is_revoked);
        let mut lease = holder.lease.lock();
        lease.set(database, Minimum { ticket, position });
        if position.is_none() {
            // Nothing waits for the confirmation of a refusal, because the holder reads only under a registration that was accepted.
            lease.databases.remove(&database);
        }
        holder.has_news.notify_one();
        lease.databases.len() <= DATABASES_MAX
    }
}

impl LeaseHolder {
    pub(crate) fn release(&self, database: LocalId) {
        self.lease.lock().databases.remove(&database);
    }

    /// Extends the lease. The reply must be taken after this, so that it has the minimums that waited only for the old end (4).
    pub(crate) fn grant(&self) {
        let mut lease = self.lease.lock();
        (lease.ends, lease.has_lapsed) = (Instant::now() + HONOURED_FOR, false);
    }

    /// Takes the next message for the holder.
    pub(crate) fn take_update(&self, is_reply: bool) -> Update {
        let mut lease = self.lease.lock();
        let number = lease.next;
        lease.next += 1;
        Update {
            number,
            minimums: std::mem::take(&mut lease.unsent),
            is_reply,
            is_refused: false,
        }
    }

    /// Whether the holder has a registration whose end it has not confirmed.
    fn may_read(&self) -> bool {
        let lease = self.lease.lock();
        let mut all = lease.databases.values();
        all.any(|(minimum, number)| minimum.position.is_some() || !self.has_confirmed(*number))
    }

    fn has_confirmed(&self, number: u64) -> bool {
        *self.confirmed.borrow() >= number
    }
}

impl Lease {
    /// Sets a minimum, and returns the number of the update that will carry it.
    fn set(&mut self, database: LocalId, minimum: Minimum) -> u64 {
        self.databases.insert(database, (minimum, self.next));
        self.unsent.insert(database, minimum);
        self.next
    }
}

impl HolderWait<'_> {
    /// Waits, and returns what took longest.
    pub async fn finish(self) -> Option<LeaseNote> {
        let mut slowest = None;
        if let Some((end, term)) = self.earlier_end {
            let mut ended = self.leases.ended.subscribe();
            // A timeout is the end of those leases, which is as good as the report.
            let _ = timeout_at(end, ended.wait_for(|it| *it >= Some(term))).await;
            slowest = Some((LeaseNote::WaitedForEarlierLeases, "earlier-leases"));
        }
        for (holder, number, ends) in &self.holders {
            if slowest.is_none() || !holder.has_confirmed(*number) {
                let mut confirmed = holder.confirmed.subscribe();
                // A timeout is the end of the lease, which is as good as a confirmation.
                let _ = timeout_at(*ends, confirmed.wait_for(|it| it >= number)).await;
                slowest = Some((LeaseNote::WaitedFor(holder.node), holder.region.as_str()));
            }
        }
        let (note, region) = slowest?;
        let labels = [("region", region.to_owned())];
        self.leases.waits.get_or_create(&labels).inc();
        Some(note)
    }
}

impl Revocation {
    /// Marks that a change may be committed which the catalogue in memory lacks. If the guard is dropped in that state, the database
    /// cannot be registered until [`Leases::end_doubts`].
    pub fn set_in_doubt(&self, is_in_doubt: bool) {
        self.is_in_doubt.store(is_in_doubt, SeqCst);
    }
}

impl Drop for Revocation {
    fn drop(&mut self) {
        let mut state = self.leases.state.lock();
        if let Some(at) = state.revoked.iter().position(|it| *it == self.database) {
            state.revoked.swap_remove(at);
        }
        if self.is_in_doubt.load(SeqCst) {
            state.in_doubt.push(self.database);
            self.leases.has_doubts.notify_one();
        }
    }
}

#[cfg(test)]
mod tests;
