//! Enforces data residency. A database's *jurisdiction* is the set of regions that may store it. Every member stores all databases of
//! its cell, so it must be inside all their jurisdictions.
//!
//! 1. The leader records each member's region in the catalogue, so that it is known even while the member is down.
//! 2. The leader creates, branches or undeletes a database only if all members are inside its jurisdiction.
//! 3. The leader admits a node only if it is inside the jurisdictions of all databases.
//! 4. A member that restarts in a new region makes that check itself. It asks its peers, as its catalogue may be stale. If none
//!    responds, it starts, and shuts down if a leader later reports a violation.
//! 5. A deleted database does not block a join, but its pages must not reach a node outside its jurisdiction. So the leader purges
//!    its Raft log first, followers purge theirs when they see the learner, and the node does not fetch that database's history.
//! 6. A voter with a backup needs a store for each jurisdiction, in step 2 and at its start.
//!
//! A voter that names no region declares one outside all jurisdictions, which stops steps 2 and 3.
//! It goes by its default region in step 4, so that it keeps the databases that it has.
//!
//! The lock `placement` keeps step 2 from running during step 3 or a change of the recorded regions.
//!
//! A member with no recorded region is accepted anywhere, so that a cell from the first release, or one restored elsewhere, can
//! start. The leader and `tidemark voters status` then warn of any violation.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tidemark_catalogue::members::set_region;
use tidemark_consensus::MemberStatus;
use tidemark_protocol::cell::{
    CellIntroduction, CellLocation, CellRefusal, CellRefusalCode, JoinRequest,
};
use tidemark_protocol::{Failure, LocalId, NodeId, Region, Statement, Term};
use tokio::sync::RwLockReadGuard;
use tokio::time::sleep;

use super::Membership;
use crate::error::MembershipError;

/// The interval between probes of the members. It is far shorter than the idle timeout of their connections.
const PROBE_EVERY: Duration = Duration::from_secs(2);
/// Timeout for a purge of the Raft log, which checkpoints all open databases.
const PURGE_TIMEOUT: Duration = Duration::from_secs(60);

impl Membership {
    /// Probes the members and records their regions. Returns when this node must stop, as after a forbidden change of region.
    pub(super) async fn watch_regions(self: Arc<Self>) {
        let (mut warned, mut purged_for) = (BTreeSet::new(), BTreeSet::new());
        loop {
            let answers = self.probe_members().await;
            if self.check_home().is_err() {
                return;
            }
            let serving = self.tracker.term();
            let of_leader = match serving {
                Some(_) => Some(self.location()),
                None => self.location_of_leader(&answers),
            };
            if let Some(Err(moved)) = of_leader.map(|known| self.check_region(&known)) {
                return self.fail(moved);
            }
            if let Some(term) = serving {
                if let Err(error) = self.record_regions(term).await {
                    tracing::warn!(%error, "the members' regions are not on record yet");
                }
                self.record_upgrade(term).await;
                self.warn_of_members_outside(&mut warned);
            } else {
                self.purge_log_for_learners(&mut purged_for).await;
            }
            sleep(PROBE_EVERY).await;
        }
    }

    /// The jurisdictions of the cell's databases.
    pub(super) fn jurisdictions(&self) -> BTreeSet<String> {
        let catalogue = self.catalogue.get();
        catalogue.map_or_else(BTreeSet::new, |known| {
            known.jurisdictions().cloned().collect()
        })
    }

    /// Checks that all members lie in a jurisdiction. No node joins or moves while the caller holds the guard.
    pub(crate) async fn check_jurisdiction(
        &self,
        jurisdiction: &str,
        term: Term,
    ) -> Result<RwLockReadGuard<'_, ()>, Failure> {
        let backed_up = self.check_store(jurisdiction);
        backed_up.map_err(|error| Failure::bad_request(error.to_string()))?;
        // A member may have restarted in another region since the last probe.
        self.probe_members().await;
        let recorded = self.record_regions(term).await;
        recorded.map_err(|refusal| Failure::unavailable(refusal.message))?;
        let placement = self.placement.read().await;
        let mut unknown = None;
        for member in self.consensus.members().members {
            let node = member.node;
            match self.region_of(&member) {
                Some(region) if self.config.regions.allow(Some(jurisdiction), &region) => {}
                Some(region) => {
                    let text = format!(
                        "Invalid property: jurisdiction => region {} of this cell is not in jurisdiction \
                         '{jurisdiction}': node {node} is there, and would hold the database",
                        region.as_str().to_ascii_lowercase()
                    );
                    return Err(Failure::bad_request(text));
                }
                None => unknown = Some(node),
            }
        }
        let Some(node) = unknown else {
            return Ok(placement);
        };
        let text = format!(
            "node {node} of this cell has not named its region yet, and may be outside jurisdiction '{jurisdiction}': start \
             it, upgrade it or remove it"
        );
        Err(Failure::unavailable(text).retry_after(PROBE_EVERY))
    }

    /// Fails if this voter has a backup, which would have to leave out this jurisdiction.
    fn check_store(&self, jurisdiction: &str) -> Result<(), MembershipError> {
        let backup = self.config.backup.as_ref();
        if backup.is_some_and(|store| !store.has_store_for(jurisdiction)) {
            return Err(MembershipError::NoStore(jurisdiction.to_owned()));
        }
        Ok(())
    }

    /// Refuses a joining node unless it is allowed to hold every database of the cell.
    pub(super) fn check_joiner(&self, request: &JoinRequest) -> Result<(), CellRefusal> {
        self.check_joiner_among_cells(request)?;
        let (node, jurisdictions) = (request.node, self.jurisdictions());
        let Some(region) = &request.region else {
            let Some(jurisdiction) = jurisdictions.first() else {
                return Ok(());
            };
            let text = format!(
                "node {node} does not name its region, and the cell has databases of jurisdiction '{jurisdiction}': \
                 upgrade the node"
            );
            return Err(CellRefusal::new(CellRefusalCode::TimedOut, text));
        };
        let outside = self.config.regions.outside(region, &jurisdictions);
        let Some(jurisdiction) = outside.first() else {
            return Ok(());
        };
        let text = format!(
            "node {node} is in region {region}, but the cell has databases of jurisdiction '{jurisdiction}', which does not \
             include {region}: join from a region within that jurisdiction"
        );
        // Reuse `BadRequest`: a node of the first release would not understand a new error code, and would retry for ever.
        Err(CellRefusal::new(CellRefusalCode::BadRequest, text))
    }

    /// Purges the Raft log if it may have pages of a deleted database that must not reach a new node in `region`.
    pub(super) async fn purge_log_for(
        &self,
        node: NodeId,
        region: Option<&Region>,
    ) -> Result<(), CellRefusal> {
        let regions = &self.config.regions;
        let mut others = self.consensus.members().members;
        others.retain(|member| member.node != node);
        let others: Vec<_> = others.iter().filter_map(|it| self.region_of(it)).collect();
        let is_first_outside = |jurisdiction| {
            let lies_within = |region: &Region| regions.allow(Some(jurisdiction), region);
            others.iter().all(lies_within) && !region.is_some_and(lies_within)
        };
        if !regions.jurisdictions().into_iter().any(is_first_outside) {
            return Ok(());
        }
        let purged = self.consensus.purge_applied(PURGE_TIMEOUT).await;
        purged.map_err(|error| {
            let text = format!("the log must be purged before node {node} joins: {error}");
            CellRefusal::new(CellRefusalCode::TimedOut, text)
        })
    }

    /// Calls [`Self::purge_log_for`] once for each learner whose region is known.
    async fn purge_log_for_learners(&self, done: &mut BTreeSet<NodeId>) {
        for member in self.consensus.members().members {
            let node = member.node;
            if member.voter || node == self.config.node || done.contains(&node) {
                continue;
            }
            let Some(region) = self.region_of(&member) else {
                continue;
            };
            match self.purge_log_for(node, Some(&region)).await {
                Ok(()) => drop(done.insert(node)),
                Err(error) => tracing::warn!(%error, "trying again"),
            }
        }
    }

    /// Reads the catalogue again, once its writer has applied all that it was given.
    pub(super) async fn refresh_for_check(&self) -> Result<(), CellRefusal> {
        let internal = |reason: String| CellRefusal::new(CellRefusalCode::Internal, reason);
        let handle = self.databases.handle(LocalId::CATALOGUE).await;
        let handle = handle.map_err(|failure| internal(failure.message))?;
        handle.wait_drained().await;
        let refreshed = self.catalogue.refresh().await;
        refreshed.map_err(|error| internal(error.to_string()))
    }

    /// Refuses to start in a new region where some databases of the cell must not be, or without their store.
    pub(super) async fn check_region_at_start(&self) -> Result<(), MembershipError> {
        if let Err(error) = self.refresh_for_check().await {
            // A damaged catalogue is repaired later. Until then the region is checked against the leader's catalogue.
            tracing::debug!(%error, "the catalogue does not say where this node was");
            return Ok(());
        }
        let mut known = self.location();
        known
            .jurisdictions
            .iter()
            .try_for_each(|it| self.check_store(it))?;
        let recorded = known.recorded.get(&self.config.incarnation);
        if recorded.is_none_or(|recorded| *recorded == self.config.region) {
            return Ok(());
        }
        let answers = self.probe_members().await;
        if let Some(of_leader) = self.location_of_leader(&answers) {
            return self.check_region(&of_leader);
        }
        let others = answers.into_iter().filter_map(|answer| answer.location);
        known
            .jurisdictions
            .extend(others.flat_map(|other| other.jurisdictions));
        self.check_region(&known)
    }

    fn location_of_leader(&self, answers: &[CellIntroduction]) -> Option<CellLocation> {
        let term = self.consensus.leadership().borrow().term;
        let leads = |answer: &&CellIntroduction| answer.leading && answer.term >= term;
        answers.iter().find(leads)?.location.clone()
    }

    /// Fails if this node's region differs from the one recorded in `known`, and is outside one of its jurisdictions.
    fn check_region(&self, known: &CellLocation) -> Result<(), MembershipError> {
        let region = &self.config.region;
        let recorded = known.recorded.get(&self.config.incarnation);
        let recorded = recorded.filter(|it| **it != self.config.declared_region());
        let outside = self.config.regions.outside(region, &known.jurisdictions);
        match (recorded, outside.into_iter().next()) {
            (Some(recorded), Some(jurisdiction)) if recorded != region => {
                Err(MembershipError::Moved {
                    node: self.config.node,
                    recorded: recorded.clone(),
                    region: region.clone(),
                    jurisdiction,
                })
            }
            _ => Ok(()),
        }
    }

    async fn record_regions(&self, term: Term) -> Result<(), CellRefusal> {
        if self.regions_to_record().is_empty() {
            return Ok(());
        }
        let _placement = self.placement.write().await;
        self.refresh_for_check().await?;
        let statements = self.regions_to_record();
        if statements.is_empty() {
            return Ok(());
        }
        self.write_catalogue(statements, term).await
    }

    /// Returns the statements that update the members' recorded regions. Skips a member whose new region violates a jurisdiction,
    /// because that member will shut down.
    pub(crate) fn regions_to_record(&self) -> Vec<Statement> {
        let known = self.location();
        let update = |member: &MemberStatus| {
            let region = self.region_of(member)?;
            let outside = self.config.regions.outside(&region, &known.jurisdictions);
            let recorded = known.recorded.get(&member.incarnation);
            let is_due = recorded.is_none_or(|recorded| *recorded != region && outside.is_empty());
            is_due.then(|| set_region(member.incarnation, &region))
        };
        let members = self.consensus.members().members;
        members.iter().filter_map(update).collect()
    }

    /// Logs a warning for each member outside a jurisdiction, once per member and jurisdiction.
    fn warn_of_members_outside(&self, warned: &mut BTreeSet<(NodeId, String)>) {
        for member in self.cell_members() {
            for jurisdiction in member.outside {
                if warned.insert((member.node, jurisdiction.clone())) {
                    tracing::warn!(
                        node = %member.node,
                        region = member.region.as_ref().map(|region| region.as_str()),
                        jurisdiction,
                        "a member holds databases outside their jurisdiction: replace it by a node within it"
                    );
                }
            }
        }
    }
}
