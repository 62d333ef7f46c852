//! Bootstraps a cell of several voters.
//!
//! Every voter has the same list of first voters, and polls all others. The voter with the lowest id initializes the cell when, in
//! one round, all others answer with an empty Raft log and the same list. The first membership records each voter's incarnation, the
//! random id of its data directory. The others wait until it contacts them.
//!
//! A majority is not enough for this, because a new voter looks like one that has lost its disk. A majority of empty logs could be
//! two nodes that voted, acknowledged entries and lost them. A node stops if it finds that the cell has begun with its id and another
//! incarnation.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use tidemark_consensus::Member;
use tidemark_protocol::cell::{CellIntroduction, CellVoter};
use tidemark_protocol::{Incarnation, NodeId};
use tokio::time::{MissedTickBehavior, interval};

use super::Membership;
use crate::error::MembershipError;

/// The interval between two rounds of polling the other voters.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Log messages about missing voters repeat after this many rounds.
const LOG_EVERY_ROUNDS: u32 = 120;

/// This node, as the others should see it.
struct ThisNode<'a> {
    node: NodeId,
    incarnation: Incarnation,
    voters: &'a [CellVoter],
}

/// The decision after a round.
#[derive(PartialEq, Eq, Debug)]
enum Verdict {
    /// A voter has not answered, or another voter must initialize the cell.
    Wait,
    /// The cell is already initialized with this node as a member. The leader will contact it.
    Begun,
    /// This node initializes the cell with these members.
    Begin(Vec<(NodeId, Member)>),
}

impl Membership {
    /// Returns once the cell is initialized with this node as a member.
    pub(super) async fn bootstrap(&self) -> Result<(), MembershipError> {
        let voters = self.first_voters();
        let here = ThisNode {
            node: self.config.node,
            incarnation: self.config.incarnation,
            voters: &voters,
        };
        let mut rounds = interval(POLL_INTERVAL);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut waited_for = Vec::new();
        for round in 0_u32.. {
            rounds.tick().await;
            if self.is_bootstrapped().await? {
                return Ok(());
            }
            let answers = self.ask_all(&voters, round).await;
            match decide(&here, &answers)? {
                Verdict::Begun => return Ok(()),
                Verdict::Begin(members) => return self.begin(members).await,
                Verdict::Wait => {}
            }
            let others = voters.iter().map(|voter| voter.node);
            let missing: Vec<_> = others
                .filter(|node| *node != here.node && !answers.contains_key(node))
                .collect();
            if missing != waited_for || round.is_multiple_of(LOG_EVERY_ROUNDS) {
                let names = missing.iter().map(ToString::to_string);
                let missing = names.collect::<Vec<_>>().join(" ");
                tracing::info!(%missing, "the cell has yet to begin: all first voters are needed once");
            }
            waited_for = missing;
        }
        unreachable!("it asks for ever")
    }

    /// Whether this node's Raft log has a membership.
    pub(super) async fn is_bootstrapped(&self) -> Result<bool, MembershipError> {
        self.consensus.is_initialized().await.map_err(cannot_begin)
    }

    async fn begin(&self, members: Vec<(NodeId, Member)>) -> Result<(), MembershipError> {
        tracing::info!(voters = members.len(), "the cell begins");

        fail::fail_point!("primary::before_begin");
        let begun = self.consensus.initialize(members).await;
        fail::fail_point!("primary::after_begin");
        begun.map_err(cannot_begin)
    }

    async fn ask_all(
        &self,
        voters: &[CellVoter],
        round: u32,
    ) -> BTreeMap<NodeId, CellIntroduction> {
        let others = voters.iter().filter(|voter| voter.node != self.config.node);
        let asked = others.map(async |voter| {
            let url = self.peers.url_of(voter.node, &voter.url);
            match self.peers.introduction(url).await {
                Ok(answer) if answer.node == voter.node => Some((voter.node, answer)),
                Ok(answer) => {
                    if round.is_multiple_of(LOG_EVERY_ROUNDS) {
                        let (expected, got) = (voter.node, answer.node);
                        tracing::warn!(url, %expected, %got, "another node answers for a voter");
                    }
                    None
                }
                Err(error) => {
                    if error.is_unauthenticated() && round.is_multiple_of(LOG_EVERY_ROUNDS) {
                        tracing::warn!(%error, "a voter does not let this node in");
                    }
                    None
                }
            }
        });
        join_all(asked).await.into_iter().flatten().collect()
    }
}

/// Decides from the answers of the other voters in one round.
fn decide(
    here: &ThisNode<'_>,
    answers: &BTreeMap<NodeId, CellIntroduction>,
) -> Result<Verdict, MembershipError> {
    for answer in answers.values().filter(|answer| answer.initialized) {
        let known = answer
            .members
            .iter()
            .find(|member| member.node == here.node);
        match known {
            Some(member) if member.incarnation == here.incarnation => return Ok(Verdict::Begun),
            Some(member) => {
                return Err(MembershipError::OtherDisk {
                    node: here.node,
                    known: member.incarnation,
                    ours: here.incarnation,
                });
            }
            // The responding voter may not have received the first membership yet.
            None if answer.members.is_empty() => {}
            None => {
                let url = here.voters.iter().find(|voter| voter.node == answer.node);
                return Err(MembershipError::NoMember {
                    node: here.node,
                    url: url.map(|voter| voter.url.clone()).unwrap_or_default(),
                });
            }
        }
    }
    for (peer, answer) in answers {
        if answer.voters != here.voters {
            return Err(MembershipError::Lists {
                ours: here.voters.to_vec(),
                theirs: answer.voters.clone(),
                peer: *peer,
            });
        }
    }
    let first = here.voters.first();
    let all_empty = answers.len() + 1 == here.voters.len()
        && answers.values().all(|answer| !answer.initialized);
    if !all_empty || first.is_none_or(|voter| voter.node != here.node) {
        return Ok(Verdict::Wait);
    }
    let members = here.voters.iter().map(|voter| {
        let answer = answers.get(&voter.node);
        let incarnation = answer.map_or(here.incarnation, |answer| answer.incarnation);
        let address = voter.url.clone();
        (
            voter.node,
            Member {
                address,
                incarnation,
            },
        )
    });
    Ok(Verdict::Begin(members.collect()))
}

fn cannot_begin(error: impl std::fmt::Display) -> MembershipError {
    let reason = error.to_string();
    MembershipError::Consensus { reason }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tidemark_protocol::Term;
    use tidemark_protocol::cell::CellMember;

    use super::*;

    fn voters(ids: &[u64]) -> Vec<CellVoter> {
        let voter = |id: &u64| CellVoter {
            node: NodeId(*id),
            url: format!("http://voter-{id}"),
        };
        ids.iter().map(voter).collect()
    }

    /// The answer of node `id`, of incarnation `id * 10`, on an empty log.
    fn empty(id: u64, list: &[u64]) -> CellIntroduction {
        CellIntroduction {
            node: NodeId(id),
            incarnation: Incarnation(u128::from(id) * 10),
            voters: voters(list),
            initialized: false,
            term: Term(0),
            leading: false,
            leader_url: None,
            members: Vec::new(),
            location: None,
            backup: None,
            knows_cells: true,
            honours_leases: true,
            room: None,
            clock: None,
            applied: None,
            links: Default::default(),
        }
    }

    /// The answer of node `id` in an initialized cell whose members have these ids and incarnations.
    fn begun(id: u64, list: &[u64], members: &[(u64, u128)]) -> CellIntroduction {
        let member = |(id, incarnation): &(u64, u128)| CellMember {
            node: NodeId(*id),
            incarnation: Incarnation(*incarnation),
            url: format!("http://voter-{id}"),
            voter: true,
            matched: None,
            behind: None,
            silent_ms: None,
            region: None,
            lead_in: None,
            outside: Vec::new(),
        };
        CellIntroduction {
            initialized: true,
            members: members.iter().map(member).collect(),
            ..empty(id, list)
        }
    }

    /// The verdict of node `id`, of incarnation `id * 10`, whose first voters are 1, 2 and 3.
    fn check(id: u64, answers: Vec<CellIntroduction>) -> Result<Verdict, MembershipError> {
        let list = voters(&[1, 2, 3]);
        let here = ThisNode {
            node: NodeId(id),
            incarnation: Incarnation(u128::from(id) * 10),
            voters: &list,
        };
        let answers = answers.into_iter().map(|answer| (answer.node, answer));
        decide(&here, &answers.collect())
    }

    const ALL: &[u64] = &[1, 2, 3];

    #[test]
    fn lowest_begins_with_the_incarnations_of_all() {
        let verdict = check(1, vec![empty(2, ALL), empty(3, ALL)]).unwrap();
        let member = |id: u64| {
            (
                NodeId(id),
                Member {
                    address: format!("http://voter-{id}"),
                    incarnation: Incarnation(u128::from(id) * 10),
                },
            )
        };
        assert_eq!(
            verdict,
            Verdict::Begin(vec![member(1), member(2), member(3)])
        );
    }

    #[test]
    fn majority_is_not_enough_and_others_do_not_begin() {
        assert_eq!(check(1, vec![empty(2, ALL)]).unwrap(), Verdict::Wait);
        let both = vec![empty(1, ALL), empty(3, ALL)];
        assert_eq!(check(2, both).unwrap(), Verdict::Wait);
    }

    #[test]
    fn wiped_voter_of_a_begun_cell_is_refused() {
        let cell = [(1, 7), (2, 20), (3, 30)];
        // Even the voter with the lowest id is refused, which could otherwise initialize the cell again.
        let error = check(1, vec![begun(2, ALL, &cell), empty(3, ALL)]).unwrap_err();
        assert_eq!(
            error,
            MembershipError::OtherDisk {
                node: NodeId(1),
                known: Incarnation(7),
                ours: Incarnation(10),
            }
        );
        assert_eq!(
            check(2, vec![begun(3, ALL, &cell)]).unwrap(),
            Verdict::Begun
        );
    }

    #[test]
    fn node_that_a_begun_cell_does_not_know_is_refused() {
        let error = check(1, vec![begun(2, ALL, &[(2, 20), (3, 30)])]).unwrap_err();
        assert!(matches!(error, MembershipError::NoMember { .. }), "{error}");
    }

    #[test]
    fn different_lists_are_named() {
        let error = check(1, vec![empty(2, &[1, 2, 4])])
            .unwrap_err()
            .to_string();
        for list in [
            "1=http://voter-1,2=http://voter-2,3=http://voter-3 here",
            "1=http://voter-1,2=http://voter-2,4=http://voter-4 at voter 0000000000000002",
        ] {
            assert!(error.contains(list), "{error}");
        }
    }
}
