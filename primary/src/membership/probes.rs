//! Probes the other members for their regions, clocks, preferred leader regions and round-trip times.
//!
//! Every member regularly probes every other one. The probes share their connections with Raft's vote requests, so an election finds
//! these open. The answers stay in memory; [`super::jurisdictions`] records the regions in the catalogue.

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::join_all;
use tidemark_consensus::MemberStatus;
use tidemark_protocol::cell::{CellIntroduction, CellLocation, RoundTrip};
use tidemark_protocol::env::Clock as _;
use tidemark_protocol::{Feature, NodeId, Region};
use tokio::time::{Instant, timeout_at};

use super::Membership;

/// Time for a member to answer, also on a new connection with TLS.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// How many round-trip samples are kept. The shortest is reported, as others may include a handshake or a load spike.
const SAMPLES: usize = 5;
/// Number of round trips that must be measured before one is reported.
const SAMPLES_MIN: usize = 2;

/// The last answer of one member.
#[derive(Debug, Default)]
pub(crate) struct MemberReport {
    region: Option<Region>,
    lead_in: Option<Region>,
    backup: Option<bool>,
    /// The committed entries that the member had yet to apply. `None` after a failed probe.
    pub(super) unapplied: Option<u64>,
    /// Whether the member runs a release before 0.4.0.
    pub(super) is_older: bool,
    /// The round-trip times that the member measured to its peers.
    its_round_trips: Vec<RoundTrip>,
    /// The round-trip times that this node measured to the member, the newest last.
    round_trips: VecDeque<Duration>,
}

impl Membership {
    /// Asks all other members at once. Returns the answers that came in time.
    pub(crate) async fn probe_members(&self) -> Vec<CellIntroduction> {
        let mut others = self.consensus.members().members;
        others.retain(|member| member.node != self.config.node);
        let is_member = |node: &NodeId| others.iter().any(|member| member.node == *node);
        self.probed.lock().retain(|node, _| is_member(node));
        let asked_ms = self.clock.monotonic_ms();
        let asked = others.iter().map(|member| async move {
            let answer = self.probe(member, PROBE_TIMEOUT).await?;
            Some((answer, self.clock.monotonic_ms()))
        });
        let answers = Vec::from_iter(join_all(asked).await.into_iter().flatten());
        self.compare_clocks(asked_ms, &answers);
        self.note_older_members();
        answers.into_iter().map(|(answer, _)| answer).collect()
    }

    /// Asks one member, and records its answer or that none came in time.
    pub(super) async fn probe(
        &self,
        member: &MemberStatus,
        within: Duration,
    ) -> Option<CellIntroduction> {
        let peers = &self.peers;
        let way = peers.url_of(member.node, &member.address);
        let note_room = self.databases.context.disk_room.begin_probe(member.node);
        let asked = Instant::now();
        let committed = self.consensus.metrics().committed.map_or(0, |it| it.0);
        let is_padded = self.links.lock().is_stuck(member.node);
        let Ok(Ok(Ok(answer))) = timeout_at(asked + within, peers.probe(way, is_padded)).await
        else {
            self.links
                .lock()
                .note_failure(member.node, asked, Instant::now());
            self.probed.lock().get_mut(&member.node)?.unapplied = None;
            return None;
        };
        let round_trip = asked.elapsed();
        let answer =
            answer.filter(|it| (it.node, it.incarnation) == (member.node, member.incarnation));
        let its_links = answer.as_ref().map(|it| it.links.clone());
        self.links
            .lock()
            .note_answer(member.node, its_links.unwrap_or_default());
        let answer = answer?;
        note_room(answer.room);
        let location = answer.location.as_ref();
        let region = location.map(|location| location.region.clone());
        let mut all = self.probed.lock();
        let report = all.entry(member.node).or_default();
        report.region = region.or(report.region.take());
        report.lead_in = location.and_then(|location| location.lead_in.clone());
        report.backup = answer.backup;
        report.unapplied = Some(answer.applied.map_or(0, |it| committed.saturating_sub(it)));
        report.is_older = !answer.supports(Feature::CorrectedResults);
        report.its_round_trips = location.map_or_else(Vec::new, |said| said.round_trips.clone());
        if report.round_trips.len() == SAMPLES {
            report.round_trips.pop_front();
        }
        report.round_trips.push_back(round_trip);
        Some(answer)
    }

    /// What this node reports to the other members about regions.
    pub(super) fn location(&self) -> CellLocation {
        let recorded = self.catalogue.get().map(|known| known.regions().clone());
        let mut round_trips = self.round_trips();
        round_trips.retain(|trip| trip.from == self.config.node);
        CellLocation {
            region: self.config.declared_region(),
            lead_in: self.config.lead_in.clone(),
            round_trips,
            recorded: recorded.unwrap_or_default(),
            jurisdictions: self.jurisdictions(),
        }
    }

    /// A member's region: the one that it named last, or else the one on record.
    pub(super) fn region_of(&self, member: &MemberStatus) -> Option<Region> {
        let catalogue = self.catalogue.get();
        let recorded = || catalogue?.regions().get(&member.incarnation).cloned();
        self.named_region(member.node).or_else(recorded)
    }

    /// The leader's region, if this node knows it.
    pub(crate) fn region_of_leader(&self) -> Option<Region> {
        let leader = self.consensus.leadership().borrow().leader.as_ref()?.node;
        self.named_region(leader)
            .filter(|it| *it != Region::unknown())
    }

    fn named_region(&self, node: NodeId) -> Option<Region> {
        if node == self.config.node {
            return Some(self.config.declared_region());
        }
        self.probed.lock().get(&node)?.region.clone()
    }

    /// Returns a member's preferred region for the leader.
    pub(super) fn lead_in_of(&self, member: &MemberStatus) -> Option<Region> {
        if member.node == self.config.node {
            return self.config.lead_in.clone();
        }
        self.probed.lock().get(&member.node)?.lead_in.clone()
    }

    /// Whether a member makes a backup. `None` if it has not reported that.
    pub(super) fn has_backup(&self, node: NodeId) -> Option<bool> {
        if node == self.config.node {
            return Some(self.config.backup.is_some() && !self.config.history.is_zero());
        }
        self.probed.lock().get(&node)?.backup
    }

    /// The round trips that this node has measured, and those that the others reported.
    pub(super) fn round_trips(&self) -> Vec<RoundTrip> {
        let mut all = Vec::new();
        for (node, report) in self.probed.lock().iter() {
            let shortest = report.round_trips.iter().min();
            let shortest = shortest.filter(|_| report.round_trips.len() >= SAMPLES_MIN);
            all.extend(shortest.map(|shortest| RoundTrip {
                from: self.config.node,
                to: *node,
                ms: u64::try_from(shortest.as_millis()).unwrap_or(u64::MAX),
            }));
            all.extend(&report.its_round_trips);
        }
        all
    }
}
