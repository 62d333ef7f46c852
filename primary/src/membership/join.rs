//! Joins this node to a running cell.
//!
//! The node sends a join request every half second, and follows redirects to the leader. The leader adds it as a Raft learner, and
//! promotes it to voter once it has nearly caught up. The requests continue, even after a restart, until the node is a voter.

use std::collections::VecDeque;
use std::time::Duration;

use tidemark_protocol::cell::{JoinAnswer, JoinRequest, JoinState};
use tokio::time::{MissedTickBehavior, interval};

use super::Membership;
use super::peers::PeerError;
use crate::config::Join;
use crate::error::MembershipError;

/// The interval between two join requests.
const ASK_EVERY: Duration = Duration::from_millis(500);
/// The reason for waiting is logged again after this many join requests.
const LOG_EVERY_TRIES: u32 = 60;

impl Membership {
    /// Joins the cell, and returns once this node is a voter.
    pub(super) async fn join(&self, join: &Join) -> Result<(), MembershipError> {
        if self.is_voter() {
            return Ok(());
        }
        self.sync_clock_with(&join.url).await;
        let request = JoinRequest {
            node: self.config.node,
            incarnation: self.config.incarnation,
            url: self.config.advertise.clone(),
            replace: join.replace,
            region: Some(self.config.declared_region()),
            knows_cells: true,
        };
        let mut targets = Targets::new(&join.url);
        let mut ticks = interval(ASK_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut logged: Option<JoinAnswer> = None;
        for ask in 0_u32.. {
            ticks.tick().await;
            let url = targets.next();
            match self.peers.join(&url, &request).await {
                Ok(answer) if answer.state == JoinState::Voter => {
                    tracing::info!(cell = url, "this node votes");
                    return Ok(());
                }
                Ok(answer) => {
                    if logged != Some(answer) && (logged.is_none() || ask.is_multiple_of(4)) {
                        tracing::info!(cell = url, behind = answer.behind, "joining the cell");
                        logged = Some(answer);
                    }
                    targets.prefer(url);
                }
                Err(PeerError::Refused { refusal, .. }) if !refusal.code.retryable() => {
                    return Err(MembershipError::Refused {
                        node: self.config.node,
                        refusal,
                    });
                }
                Err(error) => {
                    if ask.is_multiple_of(LOG_EVERY_TRIES) {
                        tracing::info!(%error, "the cell does not take this node in yet; if the voter in --join is down, name another");
                    }
                    let leader = match error {
                        PeerError::Refused { leader, .. } => leader,
                        PeerError::Silent { .. } => None,
                    };
                    match leader {
                        Some(leader) => targets.prefer(leader),
                        None => targets.add(self.peer_urls().into_iter()),
                    }
                }
            }
        }
        unreachable!("it asks for ever")
    }

    /// Whether this node is a voter, according to its own Raft log.
    fn is_voter(&self) -> bool {
        let this = self.config.node;
        let members = self.consensus.members();
        let mut voters = members.members.iter().filter(|member| member.voter);
        voters.any(|member| member.node == this)
    }
}

/// The URL to ask next: the one that answered last, or else each member in order.
struct Targets {
    given: String,
    preferred: Option<String>,
    others: VecDeque<String>,
}

impl Targets {
    fn new(given: &str) -> Self {
        Self {
            given: given.to_owned(),
            preferred: None,
            others: VecDeque::new(),
        }
    }

    /// Returns the next URL to try. A preferred URL is used once; the caller prefers it again if it responds.
    fn next(&mut self) -> String {
        self.preferred
            .take()
            .or_else(|| self.others.pop_front())
            .unwrap_or_else(|| self.given.clone())
    }

    fn prefer(&mut self, url: String) {
        self.preferred = Some(url);
    }

    /// Adds the members that this node knows. The configured URL comes after each round of them.
    fn add(&mut self, urls: impl Iterator<Item = String>) {
        if self.others.is_empty() {
            self.others.extend(urls);
            self.others.push_back(self.given.clone());
        }
    }
}
