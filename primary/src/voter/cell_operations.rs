//! Gives the `tidemark cells` operations access to this voter's databases.

use std::sync::Arc;

use async_trait::async_trait;
use tidemark_catalogue::replicas::{self, ReplicaRecord};
use tidemark_cells::OwnDatabases;
use tidemark_host::Deadline;
use tidemark_protocol::cluster::{Unlisted, UnlistedCause};
use tidemark_protocol::placement::{CellEntry, CellId, MoveAction, MoveStatus};
use tidemark_protocol::{DatabaseId, Epoch, Failure, LocalId, Regions, Statement};

use super::Primary;

pub(super) struct VoterDatabases(pub(super) Arc<Primary>);

#[async_trait]
impl OwnDatabases for VoterDatabases {
    async fn act(
        &self,
        uuid: DatabaseId,
        action: MoveAction,
        deadline: Deadline,
    ) -> Result<MoveStatus, Failure> {
        self.0.moves.act(uuid, action, deadline).await
    }

    async fn record_removal(&self, local: LocalId) -> Result<Vec<Statement>, Failure> {
        self.0.history.record_removal(local).await
    }

    async fn take_over_replicas(&self, cell: CellId) -> Result<(), Failure> {
        self.0.take_over_replicas(cell).await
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
        &self.0.history.config.regions
    }
}
