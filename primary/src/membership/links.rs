//! Judges the links between the members by their probes, and decides whether the leader should resign. No I/O.
//!
//! Heartbeats are small, and use connections that the leader has opened. So they pass links that carry no entries, or no forwarded
//! requests. Probes reveal both: every member sends them, and the leader pads those to a follower whose log does not advance. A probe
//! needs no flush, so a slow or full disk is not taken for a broken link.
//!
//! Load makes probes fail too. So failed probes count against the leader only if nothing else explained them for all of
//! [`BROKEN_AFTER`]: a follower's probes while the leader was not overloaded, and the leader's while the follower's log stood still.

use std::collections::BTreeMap;
use std::time::Duration;

use tidemark_consensus::{LogIndex, MemberStatus};
use tidemark_protocol::NodeId;
use tidemark_protocol::cell::{FailingLink, LinkReport};
use tokio::time::Instant;

/// A link is broken once all its probes have failed for this long.
const BROKEN_AFTER: Duration = Duration::from_secs(3);
/// The most time that one failed probe counts for, because this process may have been paused.
const FAILURE_MAX: Duration = Duration::from_secs(2);
/// A follower that is silent for this long does not answer heartbeats.
const SILENT_AFTER: Duration = Duration::from_secs(1);
/// For this long after a resignation, no automatic transfer picks a node. Nor does the node resign again: if it is elected that soon, no
/// other voter does better.
const RESIGNED_FOR: Duration = Duration::from_secs(30);

/// This node's view of the links in its cell.
#[derive(Debug)]
pub(super) struct Links {
    node: NodeId,
    /// The multiplier of the election timeouts.
    factor: u32,
    others: BTreeMap<NodeId, Link>,
    /// The leader's last entry at the previous check.
    appended: Option<LogIndex>,
    resigned_at: Option<Instant>,
    /// When this node was last too busy to accept a connection in time.
    overloaded_at: Option<Instant>,
}

/// The link to one other member.
#[derive(Debug, Default)]
struct Link {
    is_voter: bool,
    /// When the last probe failed, and for how long all probes have failed. `None` after an answer.
    failing: Option<(Instant, Duration)>,
    /// The member's answer to the last probe.
    report: LinkReport,
    /// Since when the member answers this leader's heartbeats.
    follows_since: Option<Instant>,
    matched: Option<LogIndex>,
    /// Since when the member lacks entries and acknowledges none.
    stuck_since: Option<Instant>,
}

impl Links {
    pub(super) fn new(node: NodeId, factor: u32) -> Self {
        Self {
            node,
            factor,
            others: BTreeMap::new(),
            appended: None,
            resigned_at: None,
            overloaded_at: None,
        }
    }

    /// Records the members' progress. `appended` is this node's last entry if it leads, and otherwise `None`.
    pub(super) fn note_progress(
        &mut self,
        members: &[MemberStatus],
        appended: Option<LogIndex>,
        now: Instant,
    ) {
        self.others
            .retain(|node, _| members.iter().any(|it| it.node == *node));
        let had = std::mem::replace(&mut self.appended, appended);
        let (node, silent_after) = (self.node, SILENT_AFTER * self.factor);
        for member in members.iter().filter(|it| it.node != node) {
            let link = self.others.entry(member.node).or_default();
            let follows = appended.is_some() && member.silent.is_some_and(|it| it < silent_after);
            link.is_voter = member.voter;
            link.follows_since = follows.then_some(link.follows_since.unwrap_or(now));
            let is_stuck = follows && member.matched < had && member.matched == link.matched;
            link.stuck_since = is_stuck.then_some(link.stuck_since.unwrap_or(now));
            link.matched = member.matched;
        }
    }

    pub(super) fn note_answer(&mut self, node: NodeId, report: LinkReport) {
        let link = self.others.entry(node).or_default();
        link.failing = None;
        link.report = report;
    }

    /// Records that a probe got no answer in the time from `asked` to `now`.
    pub(super) fn note_failure(&mut self, node: NodeId, asked: Instant, now: Instant) {
        let link = self.others.entry(node).or_default();
        let (last, so_far) = link.failing.unwrap_or((asked, Duration::ZERO));
        link.failing = Some((now, so_far + now.duration_since(last).min(FAILURE_MAX)));
        link.report.failing.clear();
    }

    pub(super) fn note_overload(&mut self, now: Instant) {
        self.overloaded_at = Some(now);
    }

    pub(super) fn note_resignation(&mut self, now: Instant) {
        self.resigned_at = Some(now);
    }

    /// Whether the member answers this leader's heartbeats, but acknowledges none of the entries that it lacks.
    pub(super) fn is_stuck(&self, node: NodeId) -> bool {
        self.others
            .get(&node)
            .is_some_and(|link| link.stuck_since.is_some())
    }

    /// Whether the link to this member may be broken, in either direction.
    pub(super) fn is_suspect(&self, node: NodeId) -> bool {
        let ends = [(self.node, node), (node, self.node)];
        self.is_stuck(node) || self.failing().any(|it| ends.contains(&(it.from, it.to)))
    }

    /// What this node reports to the other members.
    pub(super) fn report(&self, now: Instant) -> LinkReport {
        LinkReport {
            failing: self.failing().filter(|it| it.from == self.node).collect(),
            resigned: self.has_resigned(now),
        }
    }

    /// The broken links that this node knows of, each from the member that probes to the member that it does not reach.
    pub(super) fn broken(&self) -> Vec<(NodeId, NodeId)> {
        let is_broken =
            |it: &FailingLink| Duration::from_millis(it.ms) >= BROKEN_AFTER * self.factor;
        self.failing()
            .filter(is_broken)
            .map(|it| (it.from, it.to))
            .collect()
    }

    /// Whether the others reach this member, and it has not resigned lately.
    pub(super) fn may_lead(&self, node: NodeId) -> bool {
        let has_resigned = self.others.get(&node).is_some_and(|it| it.report.resigned);
        !has_resigned && self.broken().iter().all(|(_, to)| *to != node)
    }

    /// Returns the most advanced voter that follows and may lead. Returns `None`, which leaves the choice to consensus, if there is
    /// none or if all voters may lead.
    pub(super) fn successor(&self, members: &[MemberStatus]) -> Option<NodeId> {
        let voters = || members.iter().filter(|it| it.voter && it.node != self.node);
        if voters().all(|it| self.may_lead(it.node)) {
            return None;
        }
        voters()
            .filter(|it| it.silent.is_some_and(|it| it < SILENT_AFTER * self.factor))
            .filter(|it| self.may_lead(it.node) && !self.is_stuck(it.node))
            .max_by_key(|it| it.matched)
            .map(|it| it.node)
    }

    /// Whether broken links leave this leader without a majority, while enough voters are alive to elect another.
    pub(super) fn should_resign(&self, now: Instant) -> bool {
        let voters = Vec::from_iter(self.others.iter().filter(|(_, link)| link.is_voter));
        let is_majority = |count: usize| count * 2 > voters.len() + 1;
        let broken = self.broken();
        let reaches = |from: NodeId, to: NodeId| !broken.contains(&(from, to));
        let has_lasted = |since: Instant| now.duration_since(since) >= BROKEN_AFTER * self.factor;
        let accepts = self.overloaded_at.is_none_or(has_lasted);
        let (mut alive, mut sound) = (0, 1);
        for &(&node, link) in &voters {
            let Some(since) = link.follows_since else {
                continue;
            };
            let gets_no_entries =
                link.stuck_since.is_some_and(has_lasted) && !reaches(self.node, node);
            // A voter that reaches no majority would do no better with another leader.
            let reached = voters.iter().filter(|it| reaches(node, *it.0)).count();
            let cannot_forward = accepts && !reaches(node, self.node) && is_majority(reached);
            // Probes that failed while heartbeats failed too, as in a partition that has just healed, prove nothing.
            let is_lost = has_lasted(since) && (gets_no_entries || cannot_forward);
            alive += 1;
            sound += usize::from(!is_lost);
        }
        is_majority(alive) && !is_majority(sound) && !self.has_resigned(now)
    }

    fn has_resigned(&self, now: Instant) -> bool {
        self.resigned_at
            .is_some_and(|at| now.duration_since(at) < RESIGNED_FOR)
    }

    /// The links whose last probe failed: this node's, and those that the others have reported.
    fn failing(&self) -> impl Iterator<Item = FailingLink> + '_ {
        self.others.iter().flat_map(move |(node, link)| {
            let own = link.failing.map(|(_, time)| FailingLink {
                from: self.node,
                to: *node,
                ms: u64::try_from(time.as_millis()).unwrap_or(u64::MAX),
            });
            own.into_iter().chain(link.report.failing.iter().copied())
        })
    }
}

#[cfg(test)]
mod tests;
