//! What the members know of each other: regions, the region in which each wants the leader, and round trips.
//!
//! Every member asks every other one for its introduction, again and again. The questions share their connections with the
//! votes, so an election finds these open. Answers stay in memory only; [`super::placement`] puts the regions on record.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use tidemark_consensus::MemberStatus;
use tidemark_protocol::cell::{CellIntroduction, CellLocation, RoundTrip};
use tidemark_protocol::{NodeId, Region};
use tokio::time::{Instant, timeout};

use crate::cell::Primary;

/// Time for a member to answer, also on a new connection with TLS.
const ANSWER_WAIT: Duration = Duration::from_secs(1);
/// Number of round trips of which the shortest counts. The others may include a handshake or a busy moment.
const SAMPLES: usize = 5;
/// Number of round trips that must be measured before one is reported.
const SAMPLES_MIN: usize = 2;

/// The last answers of the other members.
#[derive(Debug, Default)]
pub(super) struct Survey(Mutex<BTreeMap<NodeId, Heard>>);

/// What one member said.
#[derive(Debug, Default)]
struct Heard {
    region: Option<Region>,
    lead_in: Option<Region>,
    /// What that member measured.
    its_round_trips: Vec<RoundTrip>,
    /// What this node measured, the newest last.
    round_trips: VecDeque<Duration>,
}

impl Survey {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Heard>> {
        self.0.lock()
    }
}

impl Primary {
    /// Asks all other members at once. Returns the answers that came in time.
    pub(crate) async fn survey(&self) -> Vec<CellIntroduction> {
        let mut others = self.consensus.members().members;
        others.retain(|member| member.node != self.config.node);
        let is_member = |node: &NodeId| others.iter().any(|member| member.node == *node);
        self.members.survey.lock().retain(|node, _| is_member(node));
        let asked = others
            .iter()
            .map(|member| timeout(ANSWER_WAIT, self.hear(member)));
        let answers = join_all(asked).await.into_iter();
        answers.filter_map(|answer| answer.ok().flatten()).collect()
    }

    async fn hear(&self, member: &MemberStatus) -> Option<CellIntroduction> {
        let peers = &self.members.peers;
        let way = peers.way(member.node, &member.address);
        let asked = Instant::now();
        let answer = peers.introduction_again(way).await.ok()?;
        let round_trip = asked.elapsed();
        if (answer.node, answer.incarnation) != (member.node, member.incarnation) {
            return None;
        }
        let location = answer.location.as_ref();
        let region = match location {
            Some(location) => Some(location.region.clone()),
            None => peers.signed_region(member.node, way).await,
        };
        let mut all = self.members.survey.lock();
        let heard = all.entry(member.node).or_default();
        heard.region = region.or(heard.region.take());
        heard.lead_in = location.and_then(|location| location.lead_in.clone());
        heard.its_round_trips = location.map_or_else(Vec::new, |said| said.round_trips.clone());
        if heard.round_trips.len() == SAMPLES {
            heard.round_trips.pop_front();
        }
        heard.round_trips.push_back(round_trip);
        Some(answer)
    }

    /// What this node tells the other members about regions.
    pub(super) fn location(&self) -> CellLocation {
        let recorded = self.catalogue().map(|known| known.regions().clone());
        let mut round_trips = self.round_trips();
        round_trips.retain(|trip| trip.from == self.config.node);
        CellLocation {
            region: self.config.region.clone(),
            lead_in: self.config.lead_in.clone(),
            round_trips,
            recorded: recorded.unwrap_or_default(),
            jurisdictions: self.jurisdictions(),
        }
    }

    /// A member's region: the one that it named last, or else the one on record.
    pub(super) fn region_of(&self, member: &MemberStatus) -> Option<Region> {
        let recorded = || {
            self.catalogue()?
                .regions()
                .get(&member.incarnation)
                .cloned()
        };
        self.named_region(member.node).or_else(recorded)
    }

    /// The leader's region, if this node knows it.
    pub(crate) fn region_of_leader(&self) -> Option<Region> {
        let leader = self.consensus.leadership().borrow().leader.as_ref()?.node;
        self.named_region(leader)
    }

    fn named_region(&self, node: NodeId) -> Option<Region> {
        if node == self.config.node {
            return Some(self.config.region.clone());
        }
        self.members.survey.lock().get(&node)?.region.clone()
    }

    /// The region in which a member wants the leader.
    pub(super) fn lead_in_of(&self, member: &MemberStatus) -> Option<Region> {
        if member.node == self.config.node {
            return self.config.lead_in.clone();
        }
        self.members
            .survey
            .lock()
            .get(&member.node)?
            .lead_in
            .clone()
    }

    /// The round trips that this node has measured, and those that the others reported.
    pub(super) fn round_trips(&self) -> Vec<RoundTrip> {
        let mut all = Vec::new();
        for (node, heard) in self.members.survey.lock().iter() {
            let shortest = heard.round_trips.iter().min();
            let shortest = shortest.filter(|_| heard.round_trips.len() >= SAMPLES_MIN);
            all.extend(shortest.map(|shortest| RoundTrip {
                from: self.config.node,
                to: *node,
                ms: u64::try_from(shortest.as_millis()).unwrap_or(u64::MAX),
            }));
            all.extend(&heard.its_round_trips);
        }
        all
    }
}
