//! One connected replica: the databases that it follows, which of them changed, and how far it is behind.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_protocol::cluster::KnownReplica;
use tidemark_protocol::node::{DatabaseReplica, ReplicaStatus};
use tidemark_protocol::{LocalId, NodeId, Position, Region};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::source::Withheld;

/// The most unacknowledged transactions per replica whose send time is kept to measure lag. Further ones are not timed.
const UNCONFIRMED_MAX: usize = 65_536;

/// One connected replica.
#[derive(Debug)]
pub(crate) struct Subscriber {
    pub(crate) node: NodeId,
    pub(crate) region: Region,
    url: Option<String>,
    wake: Notify,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    followed: HashSet<LocalId>,
    /// The databases that changed since the last `take_changes`.
    changed: HashSet<LocalId>,
    /// The subscriptions that ended since the last `take_changes`, each with its reason.
    withheld: BTreeMap<LocalId, Withheld>,
    unconfirmed: HashMap<LocalId, VecDeque<(Position, Instant)>>,
    unconfirmed_count: usize,
    /// The position that the replica last reported as visible to its readers, per database.
    applied: HashMap<LocalId, Position>,
    /// The round-trip time of the last message that the replica acknowledged.
    round_trip: Option<Duration>,
    children: Vec<ReplicaStatus>,
}

impl Subscriber {
    pub(super) fn new(node: NodeId, region: Region, url: Option<String>) -> Self {
        Self {
            node,
            region,
            url,
            wake: Notify::new(),
            state: Mutex::default(),
        }
    }

    /// Ends the subscription to a database, if there is one.
    pub(super) fn withhold(&self, database: LocalId, why: Withheld) {
        let mut state = self.state.lock();
        if state.followed.remove(&database) {
            state.forget(database);
            state.withheld.insert(database, why);
            drop(state);
            self.wake.notify_one();
        }
    }

    pub(super) fn has_catalogue(&self) -> bool {
        self.state.lock().followed.contains(&LocalId::CATALOGUE)
    }

    /// Resolves when there may be something to send.
    pub(crate) async fn wait_for_changes(&self) {
        self.wake.notified().await;
    }

    /// Subscribes to a database. `applied` is the position of the replica's copy, if it has one.
    pub(crate) fn follow(&self, database: LocalId, applied: Option<Position>) {
        let mut state = self.state.lock();
        state.followed.insert(database);
        state.withheld.remove(&database);
        match applied {
            Some(position) => state.applied.insert(database, position),
            None => state.applied.remove(&database),
        };
        drop(state);
        self.mark_changed(database);
    }

    pub(crate) fn unfollow(&self, database: LocalId) {
        let mut state = self.state.lock();
        state.followed.remove(&database);
        state.forget(database);
    }

    /// Takes the databases that changed and the subscriptions that ended since the last call.
    pub(crate) fn take_changes(&self) -> (HashSet<LocalId>, BTreeMap<LocalId, Withheld>) {
        let mut state = self.state.lock();
        (
            std::mem::take(&mut state.changed),
            std::mem::take(&mut state.withheld),
        )
    }

    pub(crate) fn changed(&self) -> Vec<LocalId> {
        self.state.lock().changed.iter().copied().collect()
    }

    /// Marks a database as changed, if the replica follows it.
    pub(crate) fn mark_changed(&self, database: LocalId) {
        let mut state = self.state.lock();
        if state.followed.contains(&database) && state.changed.insert(database) {
            drop(state);
            self.wake.notify_one();
        }
    }

    /// Records that a transaction was sent.
    pub(crate) fn record_sent(&self, database: LocalId, position: Position) {
        let mut state = self.state.lock();
        if state.unconfirmed_count < UNCONFIRMED_MAX {
            state.unconfirmed_count += 1;
            let queue = state.unconfirmed.entry(database).or_default();
            queue.push_back((position, Instant::now()));
        }
    }

    /// Records that the replica's readers see this state.
    pub(crate) fn confirmed(&self, database: LocalId, position: Position) {
        let mut state = self.state.lock();
        if !state.followed.contains(&database) {
            return;
        }
        state.applied.insert(database, position);
        let Some(queue) = state.unconfirmed.get_mut(&database) else {
            return;
        };
        let before = queue.len();
        let mut newest = None;
        while queue
            .front()
            .is_some_and(|(sent, _)| position.reached(sent))
        {
            newest = queue.pop_front().map(|(_, since)| since);
        }
        let confirmed = before - queue.len();
        if queue.is_empty() {
            state.unconfirmed.remove(&database);
        }
        state.unconfirmed_count -= confirmed;
        if let Some(since) = newest {
            state.round_trip = Some(since.elapsed());
        }
    }

    /// Records the round trip of a heartbeat.
    pub(crate) fn set_round_trip(&self, round_trip: Duration) {
        self.state.lock().round_trip = Some(round_trip);
    }

    /// Records the children that the replica reports. Returns those that its last report did not have.
    pub(crate) fn set_children(&self, children: Vec<ReplicaStatus>) -> Vec<KnownReplica> {
        let known = &mut self.state.lock().children;
        let is_new = |child: &&ReplicaStatus| {
            (known.iter()).all(|it| it.node != child.node || it.url != child.url)
        };
        let new = children.iter().filter(is_new).map(Into::into).collect();
        *known = children;
        new
    }

    pub(super) fn children(&self) -> Vec<(NodeId, ReplicaStatus)> {
        let children = self.state.lock().children.clone().into_iter();
        children.map(|child| (self.node, child)).collect()
    }

    pub(super) fn status_of(
        &self,
        database: LocalId,
        newest: Position,
        now: Instant,
    ) -> Option<DatabaseReplica> {
        let state = self.state.lock();
        if !state.followed.contains(&database) {
            return None;
        }
        let applied = state.applied.get(&database).copied();
        // A sequence number of an earlier epoch cannot be used to count the missing transactions.
        let from = applied.filter(|at| at.epoch == newest.epoch);
        let from = from.map_or(0, |at| at.seq.0);
        let queue = state.unconfirmed.get(&database);
        let oldest = queue.and_then(|queue| queue.front());

        Some(DatabaseReplica {
            node: self.node,
            region: self.region.clone(),
            url: self.url.clone(),
            applied,
            behind: newest.seq.0.saturating_sub(from),
            lag_ms: lag_ms(oldest, now),
        })
    }

    pub(super) fn status(&self, now: Instant) -> ReplicaStatus {
        let state = self.state.lock();
        let fronts = state.unconfirmed.values().filter_map(VecDeque::front);
        let oldest = fronts.min_by_key(|(_, since)| *since);
        ReplicaStatus {
            node: self.node,
            region: self.region.clone(),
            databases: state.followed.len() as u64,
            behind: state.unconfirmed_count as u64,
            confirm_lag_ms: lag_ms(oldest, now),
            url: self.url.clone(),
            round_trip_us: state
                .round_trip
                .map(|time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX)),
        }
    }
}

impl State {
    fn forget(&mut self, database: LocalId) {
        self.changed.remove(&database);
        self.applied.remove(&database);
        let forgotten = self
            .unconfirmed
            .remove(&database)
            .map_or(0, |queue| queue.len());
        self.unconfirmed_count -= forgotten;
    }
}

/// Returns the age of the oldest unconfirmed transaction, or zero if there is none.
fn lag_ms(oldest: Option<&(Position, Instant)>, now: Instant) -> u64 {
    let lag = oldest.map(|(_, since)| now.saturating_duration_since(*since));
    u64::try_from(lag.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}
