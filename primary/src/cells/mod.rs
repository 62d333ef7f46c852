//! Implements the traits through which the `cells` and `moves` crates use this voter.

pub(crate) mod moves;

use std::sync::Arc;

use async_trait::async_trait;
use prometheus_client::registry::Registry;
use tidemark_catalogue::{Catalogue, Tables, WriteOutcome};
use tidemark_cells::{Cluster, ClusterConfig, OwnCell, ReplacementCheck, Voter};
use tidemark_host::Deadline;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{Failure, LocalId, NodeId, Position, RequestId, Statement, Term, Value};
use tokio::sync::watch;

use crate::catalogue::{CATALOGUE_DEADLINE, CatalogueView, read_rows};
use crate::failures::read_failure;

/// Creates the `Cluster` through which this voter works with other cells.
pub(crate) fn cluster(
    catalogue: &Arc<CatalogueView>,
    cell: Arc<dyn OwnCell>,
    registry: &mut Registry,
) -> Arc<Cluster> {
    let (config, directory) = (&catalogue.tracker.config, Arc::clone(&catalogue.directory));
    directory.seed(CellId::HOME, Vec::from_iter(config.home.clone()));
    if config.is_rehearsal {
        directory.isolate(config.advertise.clone());
    }
    let config = ClusterConfig {
        region: config.region.clone(),
        lead_in: config.lead_in.clone(),
        history: config.history,
        is_rehearsal: config.is_rehearsal,
    };
    let clock = Arc::clone(&catalogue.databases.context.environment.clock);
    let check = Arc::clone(&catalogue.tracker.check);
    let cluster = Cluster::new(config, catalogue.clone(), cell, directory, clock, check);
    cluster.register_metrics(registry);
    cluster
}

#[async_trait]
impl Tables for CatalogueView {
    fn catalogue(&self) -> Option<Arc<Catalogue>> {
        self.get()
    }

    async fn read(&self, database: LocalId, query: Statement) -> Result<Vec<Vec<Value>>, Failure> {
        let handle = self.databases.handle(database).await?;
        let read = move || read_rows(handle.database(), query);
        let rows = self.databases.context.on_sql_thread(read).await?;
        rows.map_err(|error| read_failure(error, database.uuid_if_first(), CATALOGUE_DEADLINE))
    }

    async fn write(
        &self,
        term: Term,
        database: LocalId,
        statements: Vec<Statement>,
        request: Option<RequestId>,
    ) -> Result<WriteOutcome, Failure> {
        let written = self.write_to(database, statements, request, term).await?;
        if database == LocalId::CATALOGUE {
            self.refresh_after_write().await?;
        }
        Ok(WriteOutcome {
            wrote: written.wrote,
            repeated: written.repeated,
        })
    }
}

#[async_trait]
impl Voter for CatalogueView {
    fn term(&self) -> watch::Receiver<Option<Term>> {
        self.tracker.serving.subscribe()
    }

    fn other_leader(&self) -> Option<(NodeId, String)> {
        let leader = self.tracker.other_leader()?;
        Some((leader.node, leader.address))
    }

    async fn confirm(&self, term: Term, deadline: Deadline) -> bool {
        let consensus = &self.tracker.consensus;
        let confirmed = consensus.confirm_by_lease(deadline.remaining()).await;
        confirmed.is_ok() && consensus.fence().holds(term)
    }

    fn replacement_check(&self) -> &ReplacementCheck {
        &self.tracker.check
    }

    async fn write_for_check(&self, term: Term, statements: Vec<Statement>) -> Result<(), Failure> {
        self.write_unchecked(LocalId::CATALOGUE, statements, None, term)
            .await?;
        self.refresh_after_write().await
    }

    fn catalogue_position(&self) -> watch::Receiver<Option<Position>> {
        self.position.subscribe()
    }
}
