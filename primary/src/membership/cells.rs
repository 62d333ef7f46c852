//! Membership in a cluster of several cells: the voters reported to the home cell, and checks before a cell or voter joins.

use async_trait::async_trait;
use tidemark_catalogue::deletions::Deletion;
use tidemark_cells::{Cluster, OwnCell, REHEARSAL};
use tidemark_directory::Listing;
use tidemark_protocol::cell::{CellMember, CellRefusal, CellRefusalCode, JoinRequest};
use tidemark_protocol::placement::{CellId, CellVoter};
use tidemark_protocol::{BookmarkKey, Failure, FailureKind, Feature, LocalId, Statement, Term};

use super::Membership;
use crate::catalogue::read_deletions;
use crate::error::{MembershipError, PrimaryError};
use crate::failures::not_leading;

impl Membership {
    /// Asks the home cell to admit this new cell. A permanent refusal stops this node.
    pub(crate) async fn join_home(
        &self,
        cluster: &Cluster,
    ) -> Result<(BookmarkKey, Vec<Statement>), PrimaryError> {
        let joined = async {
            // The home cell needs the region of each voter, which a probe reports.
            self.probe_members().await;
            // The first member is a stable choice of founder, because the membership cannot change before the cell serves.
            let founder = self.cell_members().first().map(|first| first.incarnation);
            cluster.join(founder.ok_or_else(not_leading)?).await
        };
        joined.await.map_err(|failure: Failure| {
            let is_final = failure.kind == FailureKind::BadRequest;
            let error = MembershipError::NotAdmitted(failure.message);
            if is_final {
                self.fail(error.clone());
            }
            PrimaryError::Members(error.into())
        })
    }

    /// Stops a node that was started with `--home`, although its cell already founded a cluster of its own.
    pub(crate) fn check_home(&self) -> Result<(), PrimaryError> {
        let (Some(home), Some(catalogue)) = (&self.config.home, self.catalogue.get()) else {
            return Ok(());
        };
        if catalogue.cells().is_some_and(|it| it.own != CellId::HOME) {
            return Ok(());
        }
        let error = MembershipError::OwnCluster { home: home.clone() };
        self.fail(error.clone());
        Err(PrimaryError::Members(error.into()))
    }

    /// With several cells, refuses a joining voter that is too old or whose id another cell uses. A rehearsal refuses all joins.
    pub(super) fn check_joiner_among_cells(&self, join: &JoinRequest) -> Result<(), CellRefusal> {
        if self.config.is_rehearsal {
            return Err(CellRefusal::new(CellRefusalCode::BadRequest, REHEARSAL));
        }
        let (Some(cells), node) = (self.catalogue.directory.cells(), join.node) else {
            return Ok(());
        };
        if !join.supports(Feature::Cells) {
            let text = format!(
                "the cluster has several cells, which node {node} does not know: upgrade it"
            );
            return Err(CellRefusal::new(CellRefusalCode::BadRequest, text));
        }
        let Some(cell) = cells.with_voter(node).filter(|cell| *cell != cells.own) else {
            return Ok(());
        };
        let text = format!("id {node} is taken in cell {cell}: take a new id");
        Err(CellRefusal::new(CellRefusalCode::IdUsed, text))
    }
}

#[async_trait]
impl OwnCell for Membership {
    fn voters(&self) -> Result<Vec<CellVoter>, Failure> {
        let mut members = self.cell_members();
        if let [alone] = members.as_mut_slice() {
            // Use the configured address: the Raft log has the one from the first start, which a lone voter is free to change.
            alone.url = self.config.this_member().1.address;
        }
        let voter = |CellMember {
                         node, url, region, ..
                     }| {
            let text = format!("node {node} has not named its region yet");
            let region = region.ok_or(Failure::unavailable(text))?;
            Ok(CellVoter { node, url, region })
        };
        members.into_iter().map(voter).collect()
    }

    fn backup(&self) -> Option<bool> {
        let members = self.consensus.members().members;
        let reported = Vec::from_iter(members.iter().map(|it| self.has_backup(it.node)));
        let is_known = reported.contains(&Some(true)) || !reported.contains(&None);
        is_known.then(|| reported.contains(&Some(true)))
    }

    async fn begin_cells(&self, term: Term, statements: Vec<Statement>) -> Result<(), Failure> {
        self.catalogue.write(statements, None, term).await?;
        self.catalogue.refresh_after_write().await
    }

    async fn listing(&self, database: LocalId) -> Result<Listing, Failure> {
        self.catalogue.listing(database).await
    }

    async fn deletions(&self) -> Result<Vec<Deletion>, Failure> {
        let handle = self.databases.handle(LocalId::CATALOGUE).await?;
        let read = move || read_deletions(handle.database(), None);
        let read = self.databases.context.on_sql_thread(read).await?;
        read.map_err(|error| Failure::internal(error.to_string()))
    }
}
