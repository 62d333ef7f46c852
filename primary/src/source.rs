//! The leader as the source of its replicas.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tidemark_archive::{ArchiveError, History};
use tidemark_consensus::Consensus;
use tidemark_engine::Database;
use tidemark_protocol::{DatabaseId, NodeId, Position, Term, with_causes};
use tidemark_replication::{OpenDatabase, Source};
use tokio::sync::{Semaphore, watch};

use crate::archive::Archive;
use crate::databases::Databases;
use crate::pipeline::Line;

/// The most lookups of states from before a restore that read the history at one time.
pub(crate) const LOOKUPS_MAX: usize = 2;

/// The parts of a voter that shipping needs.
#[derive(Debug)]
pub(crate) struct VoterSource {
    /// The term in which this node serves as leader.
    pub(crate) serving: watch::Receiver<Option<Term>>,
    pub(crate) consensus: Consensus,
    pub(crate) databases: Arc<Databases>,
    pub(crate) archive: Option<Arc<Archive>>,
    /// Has [`LOOKUPS_MAX`] permits.
    pub(crate) lookups: Arc<Semaphore>,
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
        let Some(end) = end else {
            let look = move |history: &History| {
                let covers = history.stretches().iter().any(|stretch| {
                    let first = stretch.restorable;
                    first.is_some_and(|first| state.reached(&first)) && stretch.last.reached(&state)
                });
                Ok(match history.page_count(state) {
                    Ok(_) => Some(true),
                    Err(ArchiveError::Unknown { .. }) if covers => Some(false),
                    Err(_) => None,
                })
            };
            return archive.read(database, look).await.ok()?;
        };
        let permit = Arc::clone(&self.lookups).acquire_owned().await;
        let look = move |history: &History| {
            // The thread goes on if the caller gives up, so it holds the permit.
            let _permit = permit;
            history.went_through(state, end)
        };
        archive.read(database, look).await.unwrap_or_else(|error| {
            let error = with_causes(&error);
            tracing::warn!(%database, error, "cannot look up a state from before a restore");
            None
        })
    }
}

impl OpenDatabase for Line {
    fn database(&self) -> &Arc<Database> {
        Self::database(self)
    }

    fn is_damaged(&self) -> bool {
        Self::is_damaged(self)
    }

    fn is_leaving(&self) -> bool {
        Self::is_leaving(self)
    }
}
