//! Selects the node that receives the client's requests. It does no I/O: `discovery` probes the nodes and passes in the results.
//!
//! The client uses the healthy node with the lowest average round-trip time. A node is healthy if it answered its last probe, is in
//! the leader's list of nodes (the cluster map), and has not failed recently. Configured nodes start as healthy.
//!
//! - A failed node is avoided for a time that doubles with each consecutive failure.
//! - To prevent flapping, the client leaves a healthy node only for a clearly faster one.
//! - Probes run periodically, and when an avoided node may be retried. Each round probes the current node, the nearest ones, and a
//!   few others in rotation. An address that has never answered is probed only as often as the map is fetched.
//!
//! Two more rules apply in a cluster of several cells (Raft groups), where any node forwards directly to a database's leader:
//!
//! - A replica is preferred to an equally near voter, because only replicas can hold the databases of other cells.
//! - A node that returns an error is avoided only for that database, because the cause may be an outage of that database's cell.
//!
//! An address in the map may be private to another network, and lead to the wrong host from here. So it is used only while probes
//! show that it belongs to the expected node and cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidemark_protocol::cluster::ClusterMap;
use tidemark_protocol::node::Role;
use tidemark_protocol::{ClusterId, NodeId, Region};
use tokio::time::Instant;

/// The maximum number of candidates. Configured nodes are kept first, then the first nodes of the cluster map.
const CANDIDATES_MAX: usize = 64;
/// The number of nodes that one round probes, at most.
const PROBES_MAX: usize = 8;
/// This many of the probes go to the best nodes.
const NEAREST_PROBED: usize = 3;
/// A new round-trip sample has weight 1/3 in the moving average, so a slower route shows after about three rounds.
const SMOOTHING: u32 = 3;
/// The client switches only to a node whose round trip is shorter both by 1/`NEARER_DIVISOR` and by `NEARER_BY`.
const NEARER_DIVISOR: u32 = 5;
const NEARER_BY: Duration = Duration::from_millis(1);
/// The maximum number of per-database penalties on one node.
const DATABASES_AVOIDED_MAX: usize = 256;
/// Discovery rounds between two fetches of the cluster map. While the map lacks a known node, every round fetches it.
const ROUNDS_PER_MAP: u32 = 6;
/// A failed node is avoided for the discovery interval divided by this. The time doubles up to `PENALTY_MAX_ROUNDS` intervals.
const FIRST_PENALTY_DIVISOR: u32 = 10;
const PENALTY_MAX_ROUNDS: u32 = 6;
/// The minimum gap between discovery rounds is the usual interval divided by this.
const ROUND_GAP_DIVISOR: u32 = 20;

/// The base URL of a node.
pub(crate) type NodeUrl = Arc<str>;

/// The nodes of a cluster as a client sees them.
#[derive(Debug)]
pub(crate) struct NodeSelection {
    /// The interval between discovery rounds.
    every: Duration,
    /// Never empty. The configured nodes come first.
    pub(crate) candidates: Vec<Candidate>,
    /// The index of the candidate that receives requests.
    current: usize,
    cluster: Option<ClusterId>,
    has_cells: bool,
    /// The newest round of discovery began at this time.
    round_began: Option<Instant>,
    round_due: Option<Instant>,
    rounds_until_map: u32,
}

/// An address, and what is known of the node there.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Candidate {
    pub(crate) url: NodeUrl,
    /// Whether the user configured this address. Otherwise it comes from the cluster map.
    pub(crate) given: bool,
    /// The node at this address, according to the map or else to the node itself.
    pub(crate) node: Option<NodeId>,
    pub(crate) region: Option<Region>,
    pub(crate) role: Option<Role>,
    /// The smoothed round trip. It is `None` if the address never answered, or a different node did.
    pub(crate) round_trip: Option<Duration>,
    /// Whether the node answered its last probe. For a configured node, this starts as true.
    pub(crate) answers: bool,
    /// Whether the leader's cluster map lists the node. An unlisted replica is disconnected, and goes stale.
    pub(crate) listed: bool,
    probed: Option<Instant>,
    penalty: Penalty,
    /// The penalties that concern only one database, by its name or UUID.
    database_penalties: BTreeMap<String, Penalty>,
}

/// A node's consecutive failures, and the time until which it is avoided.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Penalty {
    failures: u32,
    until: Option<Instant>,
}

impl Penalty {
    /// Returns the end of the penalty, unless that has passed.
    fn end(self, now: Instant) -> Option<Instant> {
        self.until.filter(|until| now < *until)
    }

    /// Counts a failure, and returns the end of the penalty. `every` is the time between two rounds.
    fn add_failure(&mut self, now: Instant, every: Duration, jitter: f64) -> Instant {
        // Concurrent requests fail together, and count as one failure.
        if let Some(end) = self.end(now) {
            return end;
        }
        let doubled = (every / FIRST_PENALTY_DIVISOR)
            .saturating_mul(1_u32.checked_shl(self.failures).unwrap_or(u32::MAX));
        let time = jittered(doubled.min(every * PENALTY_MAX_ROUNDS), jitter);
        self.failures += 1;
        *self.until.insert(now + time)
    }
}

/// What a probe found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ProbeResult {
    pub(crate) node: Option<NodeId>,
    pub(crate) region: Option<Region>,
    pub(crate) role: Option<Role>,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) round_trip: Duration,
}

impl Candidate {
    fn new(url: NodeUrl, given: bool) -> Self {
        Self {
            url,
            given,
            node: None,
            region: None,
            role: None,
            round_trip: None,
            answers: given,
            listed: true,
            probed: None,
            penalty: Penalty::default(),
            database_penalties: BTreeMap::new(),
        }
    }

    fn is_avoided(&self, now: Instant) -> bool {
        self.penalty.end(now).is_some()
    }

    fn is_avoided_for(&self, database: &str, now: Instant) -> bool {
        let penalty = self.database_penalties.get(database);
        penalty.is_some_and(|penalty| penalty.end(now).is_some())
    }

    fn is_replica(&self) -> bool {
        self.role == Some(Role::Replica)
    }

    /// Whether the address was configured, or a probe has verified that it belongs to the node in the cluster map.
    fn is_verified(&self) -> bool {
        self.given || self.round_trip.is_some()
    }

    pub(crate) fn is_healthy(&self, now: Instant) -> bool {
        self.answers && self.listed && !self.is_avoided(now)
    }

    /// Whether this address from the map has never answered, and was probed recently.
    fn should_skip_probe(&self, now: Instant, pause: Duration) -> bool {
        let never = !self.given && self.round_trip.is_none();
        never && self.probed.is_some_and(|probed| now < probed + pause)
    }

    /// Ranks the node; lower is better. Healthy nodes come first, then those whose penalty ends soonest. Ties go to the shorter round
    /// trip, with unmeasured nodes last.
    fn rank(&self, now: Instant) -> impl Ord + use<> {
        let left = self.penalty.end(now);
        let far = self.round_trip.unwrap_or(Duration::MAX);
        (!self.answers, left, !self.listed, far)
    }
}

impl NodeSelection {
    /// Starts with only the given nodes. The first round is due at once.
    pub(crate) fn new(given: impl IntoIterator<Item = NodeUrl>, every: Duration) -> Self {
        let candidates: Vec<_> = given
            .into_iter()
            .map(|url| Candidate::new(url, true))
            .collect();
        assert!(!candidates.is_empty(), "no node was given");
        Self {
            every,
            candidates,
            current: 0,
            cluster: None,
            has_cells: false,
            round_began: None,
            round_due: None,
            rounds_until_map: 0,
        }
    }

    /// The node that currently receives requests.
    pub(crate) fn current(&self) -> &NodeUrl {
        &self.candidates[self.current].url
    }

    /// Returns the node to use for `database`: the current node, or the best healthy other if that one just failed for it.
    pub(crate) fn current_for(&self, database: &str, now: Instant) -> &NodeUrl {
        let current = &self.candidates[self.current];
        if !current.is_avoided_for(database, now) {
            return &current.url;
        }
        let others = self.candidates.iter();
        let others =
            others.filter(|other| other.is_healthy(now) && !other.is_avoided_for(database, now));
        &others
            .min_by_key(|other| other.rank(now))
            .unwrap_or(current)
            .url
    }

    /// Counts the nodes that answered their last probe, but returns at least one.
    pub(crate) fn reachable_count(&self) -> usize {
        let reachable_count = self.candidates.iter().filter(|candidate| candidate.answers);
        reachable_count.count().max(1)
    }

    /// Records that a node answered a request about a database.
    pub(crate) fn record_success(&mut self, url: &NodeUrl, database: &str) {
        if let Some(candidate) = self.candidate(url) {
            candidate.penalty = Penalty::default();
            candidate.database_penalties.remove(database);
        }
    }

    /// Records that a node answered a request about a database with a failure. `jitter` is from 0 to 1.
    pub(crate) fn record_refusal(
        &mut self,
        url: &NodeUrl,
        database: &str,
        now: Instant,
        jitter: f64,
    ) {
        if !self.has_cells {
            return self.record_failure(url, now, jitter);
        }
        let every = self.every;
        let Some(candidate) = self.candidate(url) else {
            return;
        };
        let penalties = &mut candidate.database_penalties;
        let mut penalty = penalties.remove(database).unwrap_or_default();
        let until = penalty.add_failure(now, every, jitter);
        if penalties.len() >= DATABASES_AVOIDED_MAX {
            let first_end = penalties.values().map(|other| other.until).min();
            penalties.retain(|_, other| Some(other.until) != first_end);
        }
        penalties.insert(database.to_owned(), penalty);
        // Probe sooner, to find out whether the node itself failed or only the database's cell.
        self.round_due = self.round_due.map(|due| due.min(until));
    }

    /// Records that a node failed, and avoids it for a time. `jitter` is from 0 to 1.
    pub(crate) fn record_failure(&mut self, url: &NodeUrl, now: Instant, jitter: f64) {
        let every = self.every;
        let Some(candidate) = self.candidate(url) else {
            return;
        };
        let until = candidate.penalty.add_failure(now, every, jitter);
        self.round_due = self.round_due.map(|due| due.min(until));
        if self.current() == url {
            self.current = self.best(now).unwrap_or(self.current);
        }
    }

    /// Begins a round if one is due.
    pub(crate) fn begin_round_if_due(&mut self, now: Instant) -> bool {
        let due = self.round_due.is_none_or(|due| due <= now);
        let close = self
            .round_began
            .is_some_and(|round_began| now < round_began + self.every / ROUND_GAP_DIVISOR);
        let begins = due && !close;
        if begins {
            self.begin_round(now);
        }
        begins
    }

    pub(crate) fn begin_round(&mut self, now: Instant) {
        self.round_began = Some(now);
        self.rounds_until_map = self.rounds_until_map.saturating_sub(1);
    }

    /// Returns the node to ask for the map, if this round fetches it.
    pub(crate) fn map_source(&self) -> Option<NodeUrl> {
        let missing = self.candidates.iter().any(|candidate| !candidate.listed);
        (self.rounds_until_map == 0 || missing).then(|| Arc::clone(self.current()))
    }

    /// Whether a round began after `moment`.
    pub(crate) fn round_began_after(&self, moment: Instant) -> bool {
        self.round_began
            .is_some_and(|round_began| round_began > moment)
    }

    /// Returns the nodes to probe in this round, the current one first.
    pub(crate) fn probes(&mut self, now: Instant) -> Vec<NodeUrl> {
        let pause = self.every * ROUNDS_PER_MAP;
        let order = (0..self.candidates.len())
            .filter(|at| !self.candidates[*at].should_skip_probe(now, pause));
        let mut order: Vec<usize> = order.collect();
        order.sort_by_key(|at| (*at != self.current, self.candidates[*at].rank(now)));
        let (first, rest) = order.split_at(order.len().min(NEAREST_PROBED));
        let mut rest = rest.to_vec();
        rest.sort_by_key(|at| self.candidates[*at].probed);
        let chosen = first.iter().copied().chain(rest).take(PROBES_MAX);
        let chosen: Vec<usize> = chosen.collect();
        let probed = chosen.into_iter().map(|at| {
            let candidate = &mut self.candidates[at];
            candidate.probed = Some(now);
            Arc::clone(&candidate.url)
        });
        probed.collect()
    }

    /// Adds the nodes of a cluster map, and returns whether any is new. `url_of` returns a base URL if it may be used.
    pub(crate) fn apply_map(
        &mut self,
        map: &ClusterMap,
        url_of: impl Fn(&str) -> Option<NodeUrl>,
    ) -> bool {
        self.cluster = map.cluster.or(self.cluster);
        self.has_cells = map.cells.len() > 1;
        self.rounds_until_map = ROUNDS_PER_MAP;
        let mut has_new = false;
        for known in map.nodes.iter().take(CANDIDATES_MAX) {
            let Some(url) = known.url.as_deref().and_then(&url_of) else {
                continue;
            };
            let candidate = match self
                .candidates
                .iter()
                .position(|candidate| candidate.url == url)
            {
                Some(at) => &mut self.candidates[at],
                None => {
                    self.make_room(map);
                    if self.candidates.len() >= CANDIDATES_MAX {
                        continue;
                    }
                    self.candidates.push(Candidate::new(url, false));
                    has_new = true;
                    self.candidates.last_mut().expect("just pushed")
                }
            };
            if !candidate.given && candidate.node.is_some_and(|was| was != known.node) {
                // Another node has taken the address over.
                *candidate = Candidate::new(Arc::clone(&candidate.url), false);
                has_new = true;
            }
            candidate.node = Some(known.node);
            candidate.region = Some(known.region.clone());
            candidate.role = Some(known.role);
        }
        // Only the leader's map lists all nodes.
        if map.complete {
            for candidate in &mut self.candidates {
                let is_match = |node: NodeId| map.nodes.iter().any(|known| known.node == node);
                candidate.listed = candidate.node.is_none_or(is_match);
            }
        }
        self.leave_unverified();
        has_new
    }

    /// Returns to the first given node if the current address is no longer verified.
    fn leave_unverified(&mut self) {
        if !self.candidates[self.current].is_verified() {
            self.current = 0;
        }
    }

    /// If the list is full, evicts an unreachable or else the slowest node. The map's first `CANDIDATES_MAX` nodes are kept.
    fn make_room(&mut self, map: &ClusterMap) {
        if self.candidates.len() < CANDIDATES_MAX {
            return;
        }
        let is_first = |node: NodeId| {
            map.nodes
                .iter()
                .take(CANDIDATES_MAX)
                .any(|known| known.node == node)
        };
        let spare = self
            .candidates
            .iter()
            .enumerate()
            .filter(|(at, candidate)| {
                *at != self.current && !candidate.given && !candidate.node.is_some_and(is_first)
            });
        let worst = spare.max_by_key(|(_, candidate)| (!candidate.answers, candidate.round_trip));
        if let Some((at, _)) = worst {
            self.candidates.remove(at);
            self.current -= usize::from(at < self.current);
        }
    }

    /// Records the result of a probe. `None` means that it failed.
    pub(crate) fn record_probe(&mut self, url: &NodeUrl, result: Option<ProbeResult>) {
        let cluster = self.cluster;
        let Some(candidate) = self.candidate(url) else {
            return;
        };
        let is_match = |seen: &ProbeResult| {
            candidate.given
                || (seen.node == candidate.node && cluster.is_some() && seen.cluster == cluster)
        };
        let seen = match result {
            Some(seen) if is_match(&seen) => seen,
            mismatch => {
                candidate.answers = false;
                if mismatch.is_some() {
                    candidate.round_trip = None;
                    self.leave_unverified();
                }
                return;
            }
        };
        candidate.answers = true;
        candidate.node = seen.node.or(candidate.node);
        candidate.region = seen.region.or(candidate.region.take());
        candidate.role = seen.role.or(candidate.role);
        candidate.round_trip = Some(match candidate.round_trip {
            None => seen.round_trip,
            Some(before) => (before * (SMOOTHING - 1) + seen.round_trip) / SMOOTHING,
        });
    }

    /// Ends a round: selects the best node, and schedules the next round. `jitter` is from 0 to 1.
    pub(crate) fn end_round(&mut self, now: Instant, jitter: f64) {
        let next = now + jittered(self.every, jitter);
        let back = self
            .candidates
            .iter()
            .filter_map(|candidate| candidate.penalty.end(now))
            .min();
        self.round_due = Some(back.map_or(next, |back| back.min(next)));
        let Some(best) = self.best(now) else {
            return;
        };
        let (held, found) = (&self.candidates[self.current], &self.candidates[best]);
        if !found.is_healthy(now) {
            return;
        }
        let far = held.round_trip.unwrap_or(Duration::MAX);
        let near = found.round_trip.unwrap_or(Duration::MAX);
        if !held.is_healthy(now)
            || (self.has_cells && found.is_replica() && !held.is_replica())
            || (near.saturating_add(NEARER_BY) <= far && near <= far - far / NEARER_DIVISOR)
        {
            self.current = best;
        }
    }

    /// Returns the index of the best candidate.
    fn best(&self, now: Instant) -> Option<usize> {
        let known = (0..self.candidates.len()).filter(|at| self.candidates[*at].is_verified());
        let rank = |at: &usize| self.candidates[*at].rank(now);
        let nearest = known.clone().min_by_key(rank)?;
        let Some(near) = self.candidates[nearest]
            .round_trip
            .filter(|_| self.has_cells)
        else {
            return Some(nearest);
        };
        // Prefer a replica that is nearly as fast. The margin is half that for switching nodes, to prevent flapping.
        let as_near = near + NEARER_BY.max(near / NEARER_DIVISOR) / 2;
        let replicas = known.filter(|at| {
            let other = &self.candidates[*at];
            other.is_replica()
                && other.is_healthy(now)
                && other.round_trip.is_some_and(|far| far <= as_near)
        });
        replicas.min_by_key(rank).or(Some(nearest))
    }

    fn candidate(&mut self, url: &NodeUrl) -> Option<&mut Candidate> {
        self.candidates
            .iter_mut()
            .find(|candidate| candidate.url == *url)
    }
}

/// Scales `time` by a factor from 0.75 to 1.25.
fn jittered(time: Duration, jitter: f64) -> Duration {
    time.mul_f64(0.75 + jitter.clamp(0.0, 1.0) / 2.0)
}

#[cfg(test)]
mod tests;
