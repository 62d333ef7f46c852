//! Changes of the membership, on the leader: a join, a removal, a leadership transfer. One runs at a time.
//!
//! A change runs to its end even if its client is gone, because stopping halfway would leave Raft in joint consensus, which needs two
//! majorities. If a leader dies during a change, the client asks its successor again.
//!
//! The leader refuses a change unless more than half of the new voters answer it. An operator can override that with
//! `force`, which does not help if the majority is already lost.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tidemark_consensus::{Member, MembershipError as ChangeError};
use tidemark_protocol::cell::{
    CellMember, CellRefusal, CellRefusalCode, JoinAnswer, JoinRequest, JoinState, RemoveAnswer,
    RemoveRequest, TransferAnswer, TransferRequest,
};
use tidemark_protocol::{NodeId, Term};
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep, timeout};

use super::Membership;
use super::successor::PROBE_PAUSE;

/// The most voters of a cell.
const VOTERS_MAX: usize = 5;
/// A learner that is at most this many entries behind is promoted to voter.
const LAG_MAX: u64 = 2048;
/// A member that is silent for this long counts as down. It is several heartbeats, and longer than an election.
const SILENT_AFTER: Duration = Duration::from_secs(3);
/// How long a membership change waits for the previous one to end.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for one membership change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout for a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

impl Membership {
    /// Advances a node's join by one step: first to learner, then to voter. The node repeats its request until it is a voter.
    pub(super) async fn admit(
        self: &Arc<Self>,
        request: JoinRequest,
    ) -> Result<JoinAnswer, CellRefusal> {
        let term = self.leading_term()?;
        if request.replace == Some(request.node) {
            let text = format!("node {} cannot replace itself", request.node);
            return Err(CellRefusal::new(CellRefusalCode::BadRequest, text));
        }
        match self.cell_member(request.node) {
            Some(member) => {
                check_incarnation(&member, &request)?;
                if !member.voter {
                    self.check_joiner(&request)?;
                }
                let answer = answer(&member);
                if member.voter || !self.is_promotable(&member) {
                    return Ok(answer);
                }
            }
            None => {
                self.check_capacity(&request)?;
                self.check_joiner(&request)?;
            }
        }
        let this = Arc::clone(self);
        run_to_completion(async move { this.advance_join(&request, term).await }).await
    }

    async fn advance_join(
        self: Arc<Self>,
        request: &JoinRequest,
        term: Term,
    ) -> Result<JoinAnswer, CellRefusal> {
        let _lock = self.lock_changes().await?;
        let Some(member) = self.cell_member(request.node) else {
            fail::fail_point!("primary::before_join");
            let _placement = self.placement.write().await;
            self.record_join(request, term).await?;
            // Check again: a database with a jurisdiction may have been created since the first check.
            self.refresh_for_check().await?;
            self.check_joiner(request)?;
            self.purge_log_for(request.node, request.region.as_ref())
                .await?;
            let member = Member {
                address: request.url.trim_end_matches('/').to_owned(),
                incarnation: request.incarnation,
            };
            tracing::info!(node = %request.node, url = request.url, "a node joins the cell");
            fail::fail_point!("primary::before_learner");
            let added = self
                .consensus
                .add_learner(request.node, member, CHANGE_TIMEOUT);
            added.await.map_err(|error| refusal(&error))?;
            return Ok(JoinAnswer {
                state: JoinState::Learner,
                behind: None,
            });
        };
        check_incarnation(&member, request)?;
        if member.voter || !self.is_promotable(&member) {
            return Ok(answer(&member));
        }
        self.check_capacity(request)?;
        let replaced = request.replace.and_then(|node| self.cell_member(node));
        if let Some(replaced) = &replaced {
            self.check_majority(Some(request.node), replaced.node)?;
            self.hand_over_if_leaving(replaced.node).await?;
            self.record_leave(replaced.node, term).await?;
        }
        let replaced = replaced.map(|member| member.node);
        tracing::info!(node = %request.node, ?replaced, "a node gets its vote");
        fail::fail_point!("primary::before_voter");
        self.change(Some(request.node), replaced).await?;
        fail::fail_point!("primary::after_voter");
        Ok(JoinAnswer {
            state: JoinState::Voter,
            behind: member.behind,
        })
    }

    /// Removes a node from the cell. A repeated request succeeds too.
    pub(super) async fn remove_member(
        self: &Arc<Self>,
        request: RemoveRequest,
    ) -> Result<RemoveAnswer, CellRefusal> {
        let term = self.leading_term()?;
        let this = Arc::clone(self);
        run_to_completion(async move { this.remove(&request, term).await }).await
    }

    async fn remove(
        self: Arc<Self>,
        request: &RemoveRequest,
        term: Term,
    ) -> Result<RemoveAnswer, CellRefusal> {
        let _lock = self.lock_changes().await?;
        let node = request.node;
        let Some(member) = self.cell_member(node) else {
            let catalogue = self.catalogue.get();
            let known = catalogue.as_ref().and_then(|known| known.member(node));
            if known.is_none_or(|entry| entry.left_at.is_none()) {
                let text = format!("node {node} is no member of this cell");
                return Err(CellRefusal::new(CellRefusalCode::NoMember, text));
            }
            return Ok(self.remaining_members());
        };
        if member.voter {
            if self.voters().len() == 1 {
                let text = format!("node {node} is the only voter of this cell");
                return Err(CellRefusal::new(CellRefusalCode::LastVoter, text));
            }
            if !request.force {
                self.check_majority(None, node)?;
            }
            self.hand_over_if_leaving(node).await?;
        }
        fail::fail_point!("primary::before_leave");
        self.record_leave(node, term).await?;
        tracing::info!(%node, "a node leaves the cell");
        fail::fail_point!("primary::before_removal");
        self.change(None, Some(node)).await?;
        fail::fail_point!("primary::after_removal");
        Ok(self.remaining_members())
    }

    /// Hands the leadership over to another voter.
    pub(super) async fn hand_over(
        self: &Arc<Self>,
        request: TransferRequest,
    ) -> Result<TransferAnswer, CellRefusal> {
        self.leading_term()?;
        if let Some(to) = request.to {
            match self.cell_member(to) {
                Some(_) if to == self.config.node => {
                    let text = format!("node {to} leads already: name another voter");
                    return Err(CellRefusal::new(CellRefusalCode::LastVoter, text));
                }
                Some(member) if member.voter => {}
                _ => {
                    let text = format!("node {to} is no voter of this cell");
                    return Err(CellRefusal::new(CellRefusalCode::NoMember, text));
                }
            }
        }
        let this = Arc::clone(self);
        run_to_completion(async move {
            let _lock = this.lock_changes().await?;
            let leader = this.transfer_to(request.to).await?;
            Ok(TransferAnswer { leader })
        })
        .await
    }

    pub(super) async fn transfer_to(&self, to: Option<NodeId>) -> Result<NodeId, CellRefusal> {
        let (begun, mut ready) = (Instant::now(), self.ready_successor(to).await);
        while ready.is_none() && self.consensus.has_other_voters() {
            if begun.elapsed() >= TRANSFER_TIMEOUT {
                let text = "the voter that would lead does not answer, or still applies the log";
                return Err(CellRefusal::new(CellRefusalCode::TimedOut, text.to_owned()));
            }
            sleep(PROBE_PAUSE).await;
            self.leading_term()?;
            ready = self.ready_successor(to).await;
        }
        let _revocation = self.revoke_leases().await;
        let transferred = self.consensus.transfer(ready, TRANSFER_TIMEOUT).await;
        let leader = transferred.map_err(|error| refusal(&error))?;
        Ok(leader.node)
    }

    /// If this leader is the node to remove, transfers leadership and fails, so that the client retries at the successor.
    async fn hand_over_if_leaving(&self, leaving: NodeId) -> Result<(), CellRefusal> {
        if leaving != self.config.node {
            return Ok(());
        }
        let leader = self.transfer_to(None).await?;
        let text = format!("node {leaving} has handed over to node {leader}: ask again");
        Err(CellRefusal::new(CellRefusalCode::NotLeader, text))
    }

    async fn change(&self, add: Option<NodeId>, remove: Option<NodeId>) -> Result<(), CellRefusal> {
        let (add, remove) = (BTreeSet::from_iter(add), BTreeSet::from_iter(remove));
        let changed = self
            .consensus
            .change_voters(add, remove, CHANGE_TIMEOUT)
            .await;
        changed.map_err(|error| refusal(&error))
    }

    pub(super) async fn lock_changes(&self) -> Result<MutexGuard<'_, ()>, CellRefusal> {
        let locked = timeout(LOCK_TIMEOUT, self.change.lock()).await;
        locked.map_err(|_| {
            let text = format!("another change of the members took longer than {LOCK_TIMEOUT:?}");
            CellRefusal::new(CellRefusalCode::Changing, text)
        })
    }

    fn leading_term(&self) -> Result<Term, CellRefusal> {
        self.tracker.term().ok_or_else(|| {
            let text = format!("node {} does not lead its cell", self.config.node);
            CellRefusal::new(CellRefusalCode::NotLeader, text)
        })
    }

    fn voters(&self) -> Vec<CellMember> {
        let mut members = self.cell_members();
        members.retain(|member| member.voter);
        members
    }

    fn remaining_members(&self) -> RemoveAnswer {
        RemoveAnswer {
            members: self.cell_members(),
        }
    }

    /// Refuses a voter beyond [`VOTERS_MAX`].
    fn check_capacity(&self, request: &JoinRequest) -> Result<(), CellRefusal> {
        let mut stay = self.voters();
        stay.retain(|voter| Some(voter.node) != request.replace);
        if stay.len() < VOTERS_MAX {
            return Ok(());
        }
        let text = format!(
            "the cell has {} voters, at most {VOTERS_MAX}: replace one of them",
            stay.len()
        );
        Err(CellRefusal::new(CellRefusalCode::Full, text))
    }

    /// Whether a learner is alive and has nearly caught up.
    fn is_promotable(&self, learner: &CellMember) -> bool {
        self.is_alive(learner) && learner.behind.is_some_and(|behind| behind <= LAG_MAX)
    }

    fn is_alive(&self, member: &CellMember) -> bool {
        member.node == self.config.node
            || member
                .silent_ms
                .is_some_and(|silent| Duration::from_millis(silent) < SILENT_AFTER)
    }

    /// Refuses to remove a voter unless a majority of the voters after the change is alive.
    fn check_majority(&self, comes: Option<NodeId>, goes: NodeId) -> Result<(), CellRefusal> {
        let members = self.cell_members().into_iter();
        let after: Vec<_> = members
            .filter(|member| member.node != goes && (member.voter || Some(member.node) == comes))
            .collect();
        let alive = after.iter().filter(|member| self.is_alive(member)).count();
        if alive * 2 > after.len() {
            return Ok(());
        }
        let silent = after.iter().filter(|member| !self.is_alive(member));
        let silent: Vec<_> = silent.map(|member| member.node.to_string()).collect();
        let text = format!(
            "without node {goes} only {alive} of {} voters are alive: {} does not answer",
            after.len(),
            silent.join(" "),
        );
        Err(CellRefusal::new(CellRefusalCode::NoQuorum, text))
    }
}

fn check_incarnation(member: &CellMember, request: &JoinRequest) -> Result<(), CellRefusal> {
    if member.incarnation == request.incarnation {
        return Ok(());
    }
    let text = format!(
        "id {} is incarnation {} in this cell, this node is {}: take a new id",
        member.node, member.incarnation, request.incarnation
    );
    Err(CellRefusal::new(CellRefusalCode::IdUsed, text))
}

fn answer(member: &CellMember) -> JoinAnswer {
    JoinAnswer {
        state: if member.voter {
            JoinState::Voter
        } else {
            JoinState::Learner
        },
        behind: member.behind,
    }
}

/// Runs a change in its own task, so that it continues if the client leaves.
async fn run_to_completion<A: Send + 'static>(
    change: impl Future<Output = Result<A, CellRefusal>> + Send + 'static,
) -> Result<A, CellRefusal> {
    let ended = tokio::spawn(change).await;
    ended.unwrap_or_else(|panicked| {
        tracing::error!(%panicked, "a change of the members broke off");
        Err(CellRefusal::new(
            CellRefusalCode::Internal,
            "the change broke off",
        ))
    })
}

fn refusal(error: &ChangeError) -> CellRefusal {
    let code = match error {
        ChangeError::NotLeader { .. } => CellRefusalCode::NotLeader,
        ChangeError::UnderWay => CellRefusalCode::Changing,
        ChangeError::UnknownNode { .. } => CellRefusalCode::NoMember,
        ChangeError::OtherMember { .. } => CellRefusalCode::IdUsed,
        ChangeError::NobodyElse => CellRefusalCode::LastVoter,
        ChangeError::NoQuorum { .. } | ChangeError::Unknown | ChangeError::Stopped => {
            CellRefusalCode::TimedOut
        }
    };
    CellRefusal::new(code, error.to_string())
}
