//! Transfers leadership to the region that the operator has set with `--lead-in`.
//!
//! The target must be [preferred](is_preferred), and must have kept up for some time: at each check, it must have the log entries
//! that the leader had at the previous check. That allows for the normal lag of a distant voter.
//!
//! Conflicting settings cannot cause a loop: a target never prefers another region, and a leader that prefers its own region keeps
//! the leadership. The delay doubles if a transfer fails, or if leadership returns at once.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidemark_host::Backoff;
use tidemark_protocol::cell::{CellMember, CellRefusal};
use tidemark_protocol::{NodeId, Term};
use tokio::time::{Instant, sleep};

use super::Membership;
use super::links::Links;

/// The time between two checks of the voters. A voter that is silent for as long does not keep up.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The backoff between handovers grows to at most this multiple of `lead_in_wait`.
const WAIT_FACTOR_MAX: u32 = 16;

impl Membership {
    /// Transfers leadership whenever this node leads and a voter in the preferred region has kept up.
    pub(super) async fn enforce_leader_region(self: Arc<Self>) {
        let mut serving = self.tracker.serving.subscribe();
        let wait = self.config.lead_in_wait;
        let mut backoff = Backoff::new(wait, wait * WAIT_FACTOR_MAX);
        let mut tried: Option<Instant> = None;
        loop {
            let leads = *serving.borrow_and_update();
            let Some(term) = leads else {
                if serving.changed().await.is_err() {
                    return;
                }
                continue;
            };
            let is_back_at_once = tried.take().is_some_and(|tried| tried.elapsed() < wait);
            if !is_back_at_once {
                backoff.reset();
            }
            let Some(to) = self.preferred_successor(term, backoff.pause()).await else {
                continue;
            };
            tracing::info!(%to, "a voter in the region of lead-in has kept up");
            match self.hand_over_to(to).await {
                // Wait until the leader tracker, which lags behind consensus, shows that the term has ended.
                Ok(_) => drop(serving.wait_for(|now| *now != Some(term)).await),
                Err(error) => tracing::warn!(%error, %to, "leadership was not handed over"),
            }
            tried = Some(Instant::now());
        }
    }

    pub(super) async fn hand_over_to(&self, to: NodeId) -> Result<NodeId, CellRefusal> {
        let _lock = self.lock_changes().await?;
        self.transfer_to(Some(to)).await
    }

    /// Waits until a voter in the preferred region has kept up for `wait`. Returns `None` if the term ends first.
    async fn preferred_successor(&self, term: Term, wait: Duration) -> Option<NodeId> {
        let mut kept_up_since = BTreeMap::new();
        loop {
            let had = self.consensus.metrics().appended.map(|index| index.0);
            sleep(CHECK_EVERY).await;
            if self.tracker.term() != Some(term) {
                return None;
            }
            let members = self.cell_members();
            let leader = members
                .iter()
                .find(|member| member.node == self.config.node)?;
            let fit = members
                .iter()
                .filter(|member| is_fit(leader, member, had, &self.links.lock()));
            let since = |node: NodeId| {
                kept_up_since
                    .get(&node)
                    .copied()
                    .unwrap_or_else(Instant::now)
            };
            let now: BTreeMap<NodeId, Instant> = fit
                .map(|member| (member.node, since(member.node)))
                .collect();
            for (node, since) in &now {
                if since.elapsed() >= wait && self.ready_successor(Some(*node)).await.is_some() {
                    return Some(*node);
                }
            }
            kept_up_since = now;
        }
    }
}

/// Whether `voter` is preferred to `leader`, has the entry `had`, and may lead.
fn is_fit(leader: &CellMember, voter: &CellMember, had: Option<u64>, links: &Links) -> bool {
    is_preferred(leader, voter) && keeps_up(voter, had) && links.may_lead(voter.node)
}

/// Whether `voter` should lead instead of `leader`: the `leader_region_line` of one names the voter's region, and neither names another.
fn is_preferred(leader: &CellMember, voter: &CellMember) -> bool {
    let wishes = [&leader.lead_in, &voter.lead_in];
    voter.voter
        && voter.region != leader.region
        && wishes.iter().any(|wish| wish.is_some())
        && wishes
            .iter()
            .all(|wish| wish.is_none() || **wish == voter.region)
}

fn keeps_up(voter: &CellMember, had: Option<u64>) -> bool {
    let answers = voter
        .silent_ms
        .is_some_and(|silent| Duration::from_millis(silent) < CHECK_EVERY);
    answers && voter.matched >= had
}

#[cfg(test)]
mod tests {

    use tidemark_protocol::Incarnation;

    use super::*;

    fn voter(region: &str, lead_in: Option<&str>) -> CellMember {
        CellMember {
            node: NodeId(1),
            incarnation: Incarnation(1),
            url: String::new(),
            voter: true,
            matched: Some(7),
            behind: Some(3),
            silent_ms: Some(90),
            region: region.parse().ok(),
            lead_in: lead_in.and_then(|region| region.parse().ok()),
            outside: Vec::new(),
        }
    }

    #[test]
    fn leadership_goes_where_either_wants_it_unless_the_other_objects() {
        let moves = |leader, other| is_preferred(&voter("WNAM", leader), &voter("ENAM", other));
        assert!(moves(Some("ENAM"), Some("ENAM")));
        assert!(moves(Some("ENAM"), None));
        assert!(moves(None, Some("ENAM")));
        assert!(!moves(None, None));
        assert!(!moves(Some("ENAM"), Some("WNAM")));
        assert!(!moves(Some("WNAM"), Some("ENAM")));
    }

    #[test]
    fn no_mix_of_settings_hands_over_three_times_in_a_row() {
        let regions = ["ENAM", "WNAM", "WEUR"];
        let wishes = [None, Some("ENAM"), Some("WNAM"), Some("WEUR"), Some("OC")];
        let kinds = regions
            .map(|region| wishes.map(|wish| voter(region, wish)))
            .concat();
        let mut leaders = kinds.clone();
        for _ in 0..3 {
            let is_next = |next: &&CellMember| leaders.iter().any(|now| is_preferred(now, next));
            leaders = kinds.iter().filter(is_next).cloned().collect();
        }
        assert!(leaders.is_empty(), "{leaders:?}");
    }

    #[test]
    fn voter_keeps_up_if_it_answers_and_has_what_the_leader_had() {
        let voter = voter("ENAM", None);
        assert!(keeps_up(&voter, Some(7)));
        assert!(!keeps_up(&voter, Some(8)));
        let silent = CellMember {
            silent_ms: Some(5_000),
            ..voter
        };
        assert!(!keeps_up(&silent, Some(7)));
    }

    #[test]
    fn leadership_does_not_return_to_a_preferred_voter_that_has_just_resigned() {
        let (leader, other) = (voter("WNAM", Some("ENAM")), voter("ENAM", None));
        let (mut links, mut its_links) = (Links::new(NodeId(2), 1), Links::new(other.node, 1));
        assert!(is_fit(&leader, &other, Some(7), &links));
        let now = Instant::now();
        its_links.note_resignation(now);
        links.note_answer(other.node, its_links.report(now));
        assert!(!is_fit(&leader, &other, Some(7), &links));
    }
}
