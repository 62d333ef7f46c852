//! Implements `Source`, through which the leader streams transactions to read replicas.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tidemark_catalogue::replicas::ReplicaRecord;
use tidemark_consensus::Consensus;
use tidemark_engine::OpenDatabase;
use tidemark_history::Archive;
use tidemark_protocol::attributes::Restrictions;
use tidemark_protocol::cluster::KnownReplica;
use tidemark_protocol::node::Revocations;
use tidemark_protocol::{LocalId, NodeId, Position, Reads, Region, Term};
use tidemark_replication::stream::Restricted;
use tidemark_replication::{Source, Withheld};
use tokio::sync::{RwLock, watch};

use crate::catalogue::has_replica;
use crate::databases::Databases;
use crate::leader_tracker::LeaderTracker;
use crate::replica_record::record_of_connected;

/// Timeout for confirming that this node leads.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
const UNRECORDED_MAX: usize = 65_536;

/// The state that replica streams share with the task that records new replicas in the catalogue.
#[derive(Debug, Default)]
pub(crate) struct NewReplicas {
    /// The replicas that have connected, and that the catalogue has yet to record.
    pub(crate) unrecorded: watch::Sender<BTreeMap<NodeId, ReplicaRecord>>,
    /// Write-locked while a replica's record is removed, so that no new stream relies on that record.
    pub(crate) removal_lock: RwLock<()>,
}

/// The parts of a voter that are needed to stream transactions to replicas.
#[derive(Debug)]
pub(crate) struct VoterSource {
    pub(crate) tracker: Arc<LeaderTracker>,
    pub(crate) consensus: Consensus,
    pub(crate) databases: Arc<Databases>,
    pub(crate) archive: Option<Arc<Archive>>,
    pub(crate) new_replicas: Arc<NewReplicas>,
}

impl VoterSource {
    /// Queues the record of a replica. Returns whether the queue had room.
    fn queue(&self, replica: KnownReplica) -> bool {
        let unrecorded = &self.new_replicas.unrecorded;
        if unrecorded.borrow().len() >= UNRECORDED_MAX {
            tracing::warn!(replica = %replica.node, "a replica is not recorded, because {UNRECORDED_MAX} others wait for that");
            return false;
        }
        let record = record_of_connected(replica, &self.databases.context.feed);
        unrecorded.send_modify(|all| record.add_to(all));
        true
    }
}

#[async_trait]
impl Source for VoterSource {
    fn term(&self) -> watch::Receiver<Option<Term>> {
        self.tracker.serving.subscribe()
    }

    fn confirm(&self, term: Term, _is_urgent: bool) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            if !self.tracker.wait_replacement_check(term).await {
                return false;
            }
            let confirmed = self.consensus.confirm_by_lease(CONFIRM_TIMEOUT).await;
            confirmed.is_ok() && self.consensus.fence().holds(term)
        })
    }

    fn may_grant_leases(&self) -> bool {
        // The release that corrected the results of functions also brought read leases.
        let engine = &self.tracker.config.databases.engine;
        !engine.has_older_writers.load(Ordering::Relaxed)
    }

    fn position_if_global(&self, database: LocalId, term: Term) -> Option<Position> {
        let catalogue = self.databases.context.catalogue.read().clone()?;
        let entry = catalogue.owned(database)?;
        let is_global = entry.attributes.reads == Some(Reads::Global);
        let position = self.databases.newest_committed(database)?;
        // Check the term last: a later leader does not wait for a database that became global in its own term.
        (is_global && self.consensus.fence().holds(term)).then_some(position)
    }

    fn voters(&self) -> Vec<(NodeId, String)> {
        let members = self.consensus.members().members;
        let voters = members.into_iter().filter(|member| member.voter);
        voters.map(|voter| (voter.node, voter.address)).collect()
    }

    fn restrictions(&self, database: LocalId) -> (Revocations, Option<Restricted>) {
        let (revoked, restrictions) = match &*self.databases.context.catalogue.read() {
            Some(catalogue) => (
                catalogue.revocations(),
                catalogue.get(database).map(|it| it.attributes.restrictions),
            ),
            None => Default::default(),
        };
        // The position is read afterwards, so the catalogue at it has these restrictions or newer ones.
        let restricted = |restrictions| {
            Some(Restricted {
                catalogue: self.databases.position(LocalId::CATALOGUE)?,
                restrictions,
            })
        };
        let restrictions = restrictions.filter(|it| *it != Restrictions::default());
        (revoked, restrictions.and_then(restricted))
    }

    fn follow(&self, database: LocalId, _: Option<Position>, _: &Region) -> Result<(), Withheld> {
        let is_here = self.databases.has(database);
        is_here.then_some(()).ok_or(Withheld::Dropped)
    }

    async fn record_replica(&self, replica: KnownReplica) {
        let node = replica.node;
        let kept = self.new_replicas.removal_lock.read().await;
        let is_queued = self.queue(replica);
        if has_replica(&self.databases, node).await {
            return;
        }
        drop(kept);
        let mut unrecorded = self.new_replicas.unrecorded.subscribe();
        let written = unrecorded.wait_for(|all| is_queued && !all.contains_key(&node));
        // This source holds the sender, so the wait cannot fail.
        drop(written.await);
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
