//! Detects that this node was removed from its cell.
//!
//! The leader stops contacting a removed node, which would then start elections for ever. So each follower periodically asks the
//! leader whether it is still a member, and at once if its own Raft log no longer lists it. That log alone is no proof: while
//! catching up, it passes through old memberships.

use std::time::Duration;

use tidemark_consensus::MemberStatus;
use tidemark_protocol::cell::CellIntroduction;
use tokio::time::{MissedTickBehavior, interval};

use super::Membership;
use crate::error::MembershipError;

/// The time between two checks of this node's own Raft membership.
const CHECK_EVERY: Duration = Duration::from_secs(2);
/// While its own Raft log lists it as a member, the node queries the leader once per this many checks: every 10 s.
const CHECKS_PER_QUERY: u32 = 5;

impl Membership {
    /// Runs until this node is no longer a member.
    pub(super) async fn watch_for_removal(&self) {
        let mut checks = interval(CHECK_EVERY);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for check in 0_u32.. {
            checks.tick().await;
            if self.tracker.serves() {
                continue;
            }
            let members = self.consensus.members().members;
            let listed = members.iter().any(|member| member.node == self.config.node);
            if listed && !check.is_multiple_of(CHECKS_PER_QUERY) {
                continue;
            }
            if let Err(error) = self.ask_whether_listed().await {
                return self.fail(error);
            }
        }
    }

    async fn ask_whether_listed(&self) -> Result<(), MembershipError> {
        for url in self.peer_urls() {
            let Ok(answer) = self.peers.introduction(&url).await else {
                continue;
            };
            if answer.leading && answer.term >= self.consensus.leadership().borrow().term {
                return self.check_listed_by(&answer);
            }
        }
        Ok(())
    }

    fn check_listed_by(&self, leader: &CellIntroduction) -> Result<(), MembershipError> {
        let (node, ours) = (self.config.node, self.config.incarnation);
        let known = leader.members.iter().find(|member| member.node == node);
        match known {
            Some(member) if member.incarnation == ours => Ok(()),
            Some(member) => Err(MembershipError::OtherDisk {
                node,
                known: member.incarnation,
                ours,
            }),
            None => Err(MembershipError::Removed { node }),
        }
    }

    /// The URLs of the other members, the leader first.
    pub(super) fn peer_urls(&self) -> Vec<String> {
        let leader = self.consensus.leadership().borrow().leader.clone();
        let leader = leader.map(|leader| leader.node);
        let mut others = self.consensus.members().members;
        others.retain(|member| member.node != self.config.node);
        others.sort_by_key(|member| Some(member.node) != leader);
        let url =
            |member: &MemberStatus| self.peers.url_of(member.node, &member.address).to_owned();
        others.iter().map(url).collect()
    }
}
