//! The leader as the source of its replicas.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tidemark_consensus::Consensus;
use tidemark_engine::OpenDatabase;
use tidemark_history::Archive;
use tidemark_protocol::cluster::KnownReplica;
use tidemark_protocol::{LocalId, NodeId, Position, Region, Term};
use tidemark_replication::{Source, Withheld};
use tokio::sync::watch;

use crate::databases::Databases;
use crate::leader_tracker::LeaderTracker;
use crate::replica_record::ReplicaRecord;

/// The time for confirming that this node leads.
const CONFIRM_WAIT: Duration = Duration::from_secs(1);
const UNRECORDED_MAX: usize = 65_536;

/// The replicas that have connected, and that the catalogue has yet to record.
pub(crate) type Unrecorded = watch::Sender<BTreeMap<NodeId, ReplicaRecord>>;

/// The parts of a voter that shipping needs.
#[derive(Debug)]
pub(crate) struct VoterSource {
    pub(crate) tracker: Arc<LeaderTracker>,
    pub(crate) consensus: Consensus,
    pub(crate) databases: Arc<Databases>,
    pub(crate) archive: Option<Arc<Archive>>,
    pub(crate) unrecorded: Unrecorded,
}

#[async_trait]
impl Source for VoterSource {
    fn term(&self) -> watch::Receiver<Option<Term>> {
        self.tracker.serving.subscribe()
    }

    fn confirm(&self, term: Term, _is_urgent: bool) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            if !self.tracker.passes_check(term).await {
                return false;
            }
            let confirmed = self.consensus.confirm_by_lease(CONFIRM_WAIT).await;
            confirmed.is_ok() && self.consensus.fence().holds(term)
        })
    }

    fn voters(&self) -> Vec<(NodeId, String)> {
        let members = self.consensus.members().members;
        let voters = members.into_iter().filter(|member| member.voter);
        voters.map(|voter| (voter.node, voter.address)).collect()
    }

    fn follow(&self, database: LocalId, _: Option<Position>, _: &Region) -> Result<(), Withheld> {
        let is_here = self.databases.has(database);
        is_here.then_some(()).ok_or(Withheld::Dropped)
    }

    fn note_replica(&self, replica: KnownReplica) {
        if self.unrecorded.borrow().len() >= UNRECORDED_MAX {
            tracing::warn!(replica = %replica.node, "a replica is not recorded, because {UNRECORDED_MAX} others wait for that");
            return;
        }
        let record = ReplicaRecord::new(replica, &self.databases.context.feed);
        self.unrecorded.send_modify(|all| record.add_to(all));
    }

    async fn open(&self, database: LocalId) -> Option<Arc<dyn OpenDatabase>> {
        let open: Arc<dyn OpenDatabase> = self.databases.wake(database).await?;
        Some(open)
    }

    async fn went_through(
        &self,
        database: LocalId,
        state: Position,
        end: Option<Position>,
    ) -> Option<bool> {
        let archive = self.archive.as_ref()?;
        archive.went_through(database, state, end).await
    }
}
