//! This voter's databases, as `tidemark cells` sees them.

use std::sync::Arc;

use async_trait::async_trait;
use tidemark_cells::OwnDatabases;
use tidemark_host::Deadline;
use tidemark_moves::Moves;
use tidemark_protocol::placement::{MoveAction, MoveStatus};
use tidemark_protocol::{DatabaseId, Failure, LocalId, Regions, Statement};

use crate::history::PastStates;

pub(crate) struct VoterDatabases {
    pub(crate) history: Arc<PastStates>,
    pub(crate) moves: Arc<Moves>,
}

#[async_trait]
impl OwnDatabases for VoterDatabases {
    async fn act(
        &self,
        uuid: DatabaseId,
        action: MoveAction,
        deadline: Deadline,
    ) -> Result<MoveStatus, Failure> {
        self.moves.act(uuid, action, deadline).await
    }

    async fn record_removal(&self, local: LocalId) -> Result<Vec<Statement>, Failure> {
        self.history.record_removal(local).await
    }

    fn regions(&self) -> &Regions {
        &self.history.config.regions
    }
}
