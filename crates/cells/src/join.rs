//! Adds a new cell to a cluster. Before the new cell's leader writes its catalogue, it sends a join request to the home cell (the
//! cluster's first), and retries until it gets a response. The home cell does the following, skipping what is already done:
//!
//! 1. It rejects node ids and URLs that are taken.
//! 2. If it is the only cell so far, it checks that its voters and replicas support multiple cells, and creates the tables for that.
//! 3. It copies its database names into the registry, the cluster-wide list of names. Meanwhile it still works as the only cell.
//! 4. It commits the new cell's number. From now on, each new name must first be claimed in the registry.
//! 5. It waits until the registry also has the names created during step 3, and responds.

use std::sync::Arc;
use std::time::Duration;

use fail::fail_point;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use tidemark_catalogue::settings::{self, set_cell, set_revoked, set_setting};
use tidemark_catalogue::{cell_schema, databases};
use tidemark_directory::ClusterSettings;
use tidemark_host::{Deadline, timestamp};
use tidemark_protocol::placement::{CellEntry, CellId, CellState, CellVoter};
use tidemark_protocol::{BookmarkKey, Failure, FailureKind, Incarnation, Region, Statement, Term};

use crate::cluster::Cluster;
use crate::failures::refused;
use crate::waits::HOME_TIMEOUT;

pub(crate) const JOIN_PATH: &str = "/tidemark/v1/home/join";
/// The timeout of one join request. The home cell continues its work after the timeout.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Setting prefix that maps the `founder` of a join request to the assigned cell id, so that a retry gets the same id.
const FOUNDER: &str = "founder/";

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct JoinCell {
    founder: Incarnation,
    region: Region,
    voters: Vec<CellVoter>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    backup: Option<bool>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Joined {
    cell: CellId,
    settings: ClusterSettings,
}

impl Cluster {
    /// Requests that the home cell admit this cell. `founder` identifies retries, so it must be the same after a leader change.
    ///
    /// Returns the cluster's bookmark key, and the statements that complete this cell's new catalogue. A [`FailureKind::BadRequest`]
    /// is permanent: do not retry.
    pub fn join(
        &self,
        founder: Incarnation,
    ) -> BoxFuture<'_, Result<(BookmarkKey, Vec<Statement>), Failure>> {
        Box::pin(async move {
            let CellEntry {
                region,
                voters,
                backup,
                ..
            } = self.own_entry()?;
            let request = JoinCell {
                founder,
                region,
                voters,
                backup,
            };
            let deadline = Deadline::after(JOIN_TIMEOUT);
            let asked = self
                .directory
                .call(CellId::HOME, JOIN_PATH, &request, deadline);
            let Joined { cell, settings } = asked.await?;
            fail_point!("cells::after_join");
            tracing::info!(%cell, "the home has admitted this cell");
            let mut statements = cell_schema(cell);
            let cells = settings.cells.iter().flat_map(|cells| cells.all.values());
            statements.extend(cells.map(set_cell));
            statements.extend(settings.revoked.iter().map(set_revoked));
            Ok((settings.bookmark_key, statements))
        })
    }

    /// Admits a cell, at the home. Continues if the sender disconnects, since filling the registry may outlast its timeout.
    pub(crate) async fn admit(
        self: Arc<Self>,
        term: Term,
        join: JoinCell,
    ) -> Result<Joined, Failure> {
        let work = tokio::spawn(async move {
            let _changing = self.lock_cells(term).await?;
            let key = format!("{FOUNDER}{}", join.founder);
            let cell = match settings::read(&*self.voter, key).await? {
                Some(cell) => cell,
                None => self.add_cell(term, join).await?,
            };
            drop(self.naming_lock.write().await);
            self.await_writes(term).await?;
            self.flush_outbox(Deadline::after(HOME_TIMEOUT)).await?;
            let settings = self.settings()?;
            Ok(Joined { cell, settings })
        });
        let broke_off = |error| {
            Failure::new(
                FailureKind::Internal,
                format!("the join broke off: {error}"),
            )
        };
        work.await.map_err(broke_off)?
    }

    async fn add_cell(&self, term: Term, join: JoinCell) -> Result<CellId, Failure> {
        self.check_voters(&join.voters)?;
        if !self.directory.has_cells() {
            fail_point!("cells::before_begin");
            self.cell.begin_cells(term, self.home_schema()?).await?;
            fail_point!("cells::after_begin");
        }
        if !self.uses_registry() {
            tracing::info!("the home enters its databases in the registry of names");
            self.registry().create(term).await?;
            self.send_all_names(term).await?;
            self.flush_outbox(Deadline::after(HOME_TIMEOUT)).await?;
        }
        let id = CellId(self.cells()?.all.keys().last().map_or(0, |id| id.0) + 1);
        let entry = CellEntry {
            id,
            region: join.region,
            state: CellState::Open,
            voters: join.voters,
            backup: join.backup,
        };
        let statements = vec![set_cell(&entry), set_setting(FOUNDER, join.founder, id)];
        fail_point!("cells::before_admit");
        self.write_catalogue(term, statements).await?;
        fail_point!("cells::after_admit");
        tracing::info!(cell = %id, region = %entry.region, "a cell has joined");
        Ok(id)
    }

    fn check_voters(&self, voters: &[CellVoter]) -> Result<(), Failure> {
        let refuse = |text: &str| Err(refused(text));
        if self.config.is_rehearsal {
            return refuse(crate::REHEARSAL);
        }
        if self.own() != CellId::HOME || voters.is_empty() {
            return refuse("a cell needs voters, and joins at the home");
        }
        let catalogue = self.catalogue()?;
        for CellVoter { node, url, .. } in voters {
            let mut living = catalogue.cells().into_iter().flat_map(|it| it.living());
            if let Some(cell) = living.find(|cell| cell.voters.iter().any(|it| it.url == *url)) {
                return refuse(&format!(
                    "{url} is a voter of cell {}, and its data directory is new: mount its disk, recover that cell, or give it \
                     up with `tidemark cells remove --lost`",
                    cell.id
                ));
            }
            let listed = catalogue.cells().and_then(|cells| cells.with_voter(*node));
            if let Some(cell) = listed.or(catalogue.member(*node).map(|_| CellId::HOME)) {
                return refuse(&format!(
                    "node id {node} is taken in cell {cell}: begin the new cell again, with unused ids and empty directories"
                ));
            }
        }
        Ok(())
    }

    fn home_schema(&self) -> Result<Vec<Statement>, Failure> {
        let mut statements = cell_schema(CellId::HOME);
        statements.extend([self.add_registry_entry(), set_cell(&self.own_entry()?)]);
        Ok(statements)
    }

    /// Returns the statement that adds the registry to the catalogue, unless it is there.
    pub(crate) fn add_registry_entry(&self) -> Statement {
        databases::insert_registry(&timestamp(self.clock.unix_ms()))
    }
}
