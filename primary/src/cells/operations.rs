//! Gives the `tidemark cells` operations access to this voter's databases.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tidemark_catalogue::replicas::{self, ReplicaRecord};
use tidemark_cells::OwnDatabases;
use tidemark_host::Deadline;
use tidemark_moves::Moves;
use tidemark_protocol::cluster::{Unlisted, UnlistedCause};
use tidemark_protocol::placement::{CellEntry, MoveAction, MoveStatus};
use tidemark_protocol::{DatabaseId, Epoch, Failure, LocalId, Regions, Statement};

use crate::history::PastStates;

type Work = BoxFuture<'static, Result<(), Failure>>;

pub(crate) struct VoterDatabases {
    pub(crate) history: Arc<PastStates>,
    pub(crate) moves: Arc<Moves>,
    pub(crate) take_over_replicas: Box<dyn Fn(CellEntry) -> Work + Send + Sync>,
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

    async fn take_over_replicas(&self, cell: CellEntry) -> Result<(), Failure> {
        (self.take_over_replicas)(cell).await
    }

    fn record_lost_replicas(&self, cell: &CellEntry) -> Vec<Statement> {
        let unlisted = Unlisted {
            cell: cell.id,
            cause: UnlistedCause::Lost,
        };
        replicas::record(&[ReplicaRecord::of_unlisted(
            unlisted,
            Epoch(0),
            cell.region.clone(),
        )])
    }

    fn regions(&self) -> &Regions {
        &self.history.config.regions
    }
}
