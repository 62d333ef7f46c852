//! The catalogue's table `members`, which lists all past and present members, so that no node id is ever reused.
//!
//! Raft's own membership has only the present ones. A row is written before its node joins that membership, and its `left_at` before
//! the node leaves. The first rows are written with the catalogue. Regions are stored separately ([`super::jurisdictions`]).

use tidemark_catalogue::Catalogue;
use tidemark_catalogue::members::{self, set_region};
use tidemark_host::timestamp;
use tidemark_protocol::cell::{CellRefusal, CellRefusalCode, JoinRequest};
use tidemark_protocol::{Failure, NodeId, Statement, Term};

use super::Membership;

impl Membership {
    /// The statements that record the members of a new cell, and their regions.
    pub(crate) async fn record_first_members(&self) -> Vec<Statement> {
        let (now, mut statements) = (self.timestamp(), Vec::new());
        for member in self.consensus.members().members {
            let (node, url) = (member.node, &member.address);
            statements.push(members::join(node, member.incarnation, url, &now));
        }
        self.probe_members().await;
        statements.extend(self.regions_to_record());
        statements
    }

    /// Whether `catalogue` lists this node, with its current data directory, as a member. If so, any restore is already recorded.
    pub(crate) fn is_member_in(&self, catalogue: &Catalogue) -> bool {
        let member = catalogue.member(self.config.node);
        member.is_some_and(|member| member.incarnation == self.config.incarnation)
    }

    /// Records a joining node and its region. Refuses the node if its id was used before.
    pub(super) async fn record_join(
        &self,
        request: &JoinRequest,
        term: Term,
    ) -> Result<(), CellRefusal> {
        let refused = |why: String| Err(CellRefusal::new(CellRefusalCode::IdUsed, why));
        let node = request.node;
        let region = request.region.iter();
        let region = region.map(|region| set_region(request.incarnation, region));
        let mut statements: Vec<_> = region.collect();
        let catalogue = self.catalogue.get();
        match catalogue.as_ref().and_then(|known| known.member(node)) {
            Some(entry) if entry.incarnation != request.incarnation => refused(format!(
                "id {node} is incarnation {}, this node is {}: take a new id",
                entry.incarnation, request.incarnation
            )),
            Some(entry) => match &entry.left_at {
                Some(when) => refused(format!(
                    "node {node} was removed at {when}: ids are not used again, take a new one and an \
                     empty directory"
                )),
                None if statements.is_empty() => Ok(()),
                None => self.write_catalogue(statements, term).await,
            },
            None => {
                let now = self.timestamp();
                let row = members::join(node, request.incarnation, &request.url, &now);
                statements.push(row);
                self.write_catalogue(statements, term).await
            }
        }
    }

    /// The statements that record this node as the only member.
    pub(crate) fn record_sole_member(&self) -> Vec<Statement> {
        let (now, (node, member)) = (self.timestamp(), self.config.this_member());
        let mut statements = members::replace_all(node, member.incarnation, &member.address, &now);
        statements.push(set_region(
            member.incarnation,
            &self.config.declared_region(),
        ));
        statements
    }

    pub(super) async fn record_leave(&self, node: NodeId, term: Term) -> Result<(), CellRefusal> {
        let leave = members::leave(node, &self.timestamp());
        self.write_catalogue(vec![leave], term).await
    }

    pub(super) async fn write_catalogue(
        &self,
        statements: Vec<Statement>,
        term: Term,
    ) -> Result<(), CellRefusal> {
        let written = self.catalogue.write(statements, None, term).await;
        written.map_err(|failure| not_recorded(&failure))?;
        let refreshed = self.catalogue.refresh().await;
        refreshed.map_err(|error| CellRefusal::new(CellRefusalCode::Internal, error.to_string()))
    }

    fn timestamp(&self) -> String {
        timestamp(self.databases.context.environment.clock.unix_ms())
    }
}

fn not_recorded(failure: &Failure) -> CellRefusal {
    // A retry finds out whether the write was committed.
    let code = if failure.kind.retryable() {
        CellRefusalCode::TimedOut
    } else {
        CellRefusalCode::Internal
    };
    CellRefusal::new(code, format!("the members' record: {failure}"))
}
