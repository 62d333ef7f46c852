//! The leader as the source of its replicas.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tidemark_consensus::Consensus;
use tidemark_engine::Database;
use tidemark_history::Archive;
use tidemark_protocol::{DatabaseId, NodeId, Position, Term};
use tidemark_replication::{OpenDatabase, Source};
use tokio::sync::watch;

use crate::databases::Databases;
use crate::pipeline::DatabaseHandle;

/// The parts of a voter that shipping needs.
#[derive(Debug)]
pub(crate) struct VoterSource {
    /// The term in which this node serves as leader.
    pub(crate) serving: watch::Receiver<Option<Term>>,
    pub(crate) consensus: Consensus,
    pub(crate) databases: Arc<Databases>,
    pub(crate) archive: Option<Arc<Archive>>,
}

#[async_trait]
impl Source for VoterSource {
    fn term(&self) -> watch::Receiver<Option<Term>> {
        self.serving.clone()
    }

    async fn confirm(&self, term: Term, within: Duration) -> bool {
        let confirmed = self.consensus.confirm_by_lease(within).await;
        confirmed.is_ok() && self.consensus.fence().holds(term)
    }

    fn voters(&self) -> Vec<(NodeId, String)> {
        let members = self.consensus.members().members;
        let voters = members.into_iter().filter(|member| member.voter);
        voters.map(|voter| (voter.node, voter.address)).collect()
    }

    fn has(&self, database: DatabaseId) -> bool {
        self.databases.has(database)
    }

    async fn open(&self, database: DatabaseId) -> Option<Arc<dyn OpenDatabase>> {
        let open: Arc<dyn OpenDatabase> = self.databases.wake(database).await?;
        Some(open)
    }

    async fn went_through(
        &self,
        database: DatabaseId,
        state: Position,
        end: Option<Position>,
    ) -> Option<bool> {
        let archive = self.archive.as_ref()?;
        archive.went_through(database, state, end).await
    }
}

impl OpenDatabase for DatabaseHandle {
    fn database(&self) -> &Arc<Database> {
        Self::database(self)
    }

    fn is_damaged(&self) -> bool {
        Self::is_damaged(self)
    }

    fn is_leaving(&self) -> bool {
        Self::is_closing(self)
    }
}
