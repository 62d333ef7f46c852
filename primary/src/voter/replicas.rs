//! Keeps a list in the catalogue of every replica that has connected, directly or through a parent replica.
//!
//! No replica may hold data without being listed. So the leader commits a new replica's row before it accepts the stream, and commits
//! the rows of a parent's children before it answers that parent's next probe. A listed replica does not wait, so it can connect even
//! while the leader's disk is full. A change of its URL or region is written later.
//!
//! Each cell has its own list. When a cell is removed, the home cell takes its list over.
//!
//! After the loss of a cell, a recovery or an upgrade, a list may be incomplete. It then has a warning entry until an operator removes it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use serde::{Deserialize, Serialize};
use tidemark_catalogue::replicas::{self, ReplicaRecord};
use tidemark_cells::Voter as _;
use tidemark_directory::VoterError;
use tidemark_host::Deadline;
use tidemark_protocol::cluster::{KnownReplica, Unlisted, UnlistedCause};
use tidemark_protocol::contract::DEADLINE_DEFAULT;
use tidemark_protocol::{CellId, Epoch, Failure, NodeId};
use tokio::time::sleep;

use super::Primary;
use super::routes::answer_as_leader;
use crate::leader::Leader;
use crate::replica_record::connections;

/// The path at which a leader accepts a [`ReplicasRequest`] from another voter.
pub(super) const REPLICAS_PATH: &str = "/tidemark/v1/cell/replicas";
/// The most replicas in one transaction.
const BATCH_MAX: usize = 64;
/// The pause after a failed attempt to record replicas.
const FAILED_PAUSE: Duration = Duration::from_secs(2);

/// A request to a leader about its cell's replica records. The response is the resulting list of records.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ReplicasRequest {
    List,
    Record(Vec<ReplicaRecord>),
    /// Removes the record of the replica with this id, unless it is connected.
    Forget(String),
}

impl Primary {
    /// Records replicas as they connect, until this voter stops.
    pub(super) async fn record_replicas(self: Arc<Self>) {
        let mut unrecorded = self.new_replicas.unrecorded.subscribe();
        let rounds = async {
            // The wait cannot fail, because the voter holds the sender.
            while unrecorded.wait_for(|all| !all.is_empty()).await.is_ok() {
                let records = unrecorded.borrow().clone();
                match self
                    .record_at_leader(records.values().cloned().collect())
                    .await
                {
                    Ok(()) => self.new_replicas.unrecorded.send_modify(|all| {
                        all.retain(|node, record| records.get(node) != Some(record));
                    }),
                    Err(error) => {
                        tracing::debug!(?error, "a replica is not recorded yet; trying again");
                        sleep(FAILED_PAUSE).await;
                    }
                }
            }
        };
        self.stop.run_until_cancelled(rounds).await;
    }

    /// Records replicas at the current leader, which may no longer be the voter that they connected to.
    async fn record_at_leader(&self, replicas: Vec<ReplicaRecord>) -> Result<(), VoterError> {
        match self.tracker.upstream() {
            Some(url) => {
                let own = self.catalogue.directory.own();
                let sent = self.ask_voter(own, &url, ReplicasRequest::Record(replicas));
                sent.await.map(drop)
            }
            None => Ok(record(&self.require_leader().await?, &replicas).await?),
        }
    }

    async fn ask_voter(
        &self,
        cell: CellId,
        url: &str,
        message: ReplicasRequest,
    ) -> Result<Vec<ReplicaRecord>, VoterError> {
        let (directory, message) = (&self.catalogue.directory, Some(&message));
        let asked = directory.call_voter(cell, url, REPLICAS_PATH, message, DEADLINE_DEFAULT);
        asked.await
    }

    /// Records the replicas of a cell that is about to be removed. Its leader has just answered.
    pub(crate) async fn take_over_replicas(&self, cell: CellId) -> Result<(), Failure> {
        let no_leader =
            || Failure::unavailable(format!("cell {cell} has lost its leader: try again"));
        let url = self
            .catalogue
            .directory
            .leader(cell)
            .ok_or_else(no_leader)?;
        let replicas = match self.ask_voter(cell, &url, ReplicasRequest::List).await {
            Ok(replicas) => replicas,
            Err(VoterError::NotLeader | VoterError::UnknownRoute) => return Err(no_leader()),
            Err(VoterError::Failed(failure)) => return Err(failure),
        };
        record(&self.require_leader().await?, &replicas).await
    }

    /// Sends a request about replicas from the home cell to every cell, and merges the lists. Fails unless all respond.
    pub(super) async fn query_replica_lists(
        &self,
        leader: Leader<'_>,
        message: ReplicasRequest,
        deadline: Deadline,
    ) -> Result<Vec<KnownReplica>, Failure> {
        let mut lists = leader
            .ask_other_cells(REPLICAS_PATH, &message, deadline)
            .await?;
        lists.push(self.handle_replicas_request(&leader, message).await?);
        let mut all = BTreeMap::new();
        for record in lists.into_iter().flatten() {
            record.add_to(&mut all);
        }
        Ok(all
            .into_values()
            .flat_map(ReplicaRecord::into_replicas)
            .collect())
    }

    async fn handle_replicas_request(
        &self,
        leader: &Leader<'_>,
        message: ReplicasRequest,
    ) -> Result<Vec<ReplicaRecord>, Failure> {
        let position = *self.catalogue.catalogue_position().borrow();
        let epoch = position
            .ok_or_else(|| Failure::unavailable("the node is still starting"))?
            .epoch;
        let cause = match epoch {
            Epoch::FIRST => UnlistedCause::Upgraded,
            _ => UnlistedCause::Recovered,
        };
        let cell = self.catalogue.directory.own();
        let unlisted =
            ReplicaRecord::of_unlisted(Unlisted { cell, cause }, epoch, self.config.region.clone());
        match message {
            ReplicasRequest::List => {}
            ReplicasRequest::Record(replicas) => record(leader, &replicas).await?,
            ReplicasRequest::Forget(id) => {
                let node = NodeId::from_text(&id)
                    .ok_or_else(|| Failure::bad_request(format!("'{id}' is not a node's id")))?;
                let _removal = self.new_replicas.removal_lock.write().await;
                if !connections(&self.context.feed, node).is_empty() {
                    let text =
                        format!("replica {id} is connected: stop it, and wait half a minute");
                    return Err(Failure::bad_request(text));
                }
                self.new_replicas
                    .unrecorded
                    .send_modify(|all| _ = all.remove(&node));
                let statements = match node == unlisted.replica.node {
                    true => vec![replicas::declare_complete(epoch)],
                    false => replicas::forget(node),
                };
                leader.write_catalogue(statements, None).await?;
            }
        }
        // Read the queue of unrecorded replicas before the table, so that one that is recorded meanwhile is not missed.
        let unrecorded = Vec::from_iter(self.new_replicas.unrecorded.borrow().values().cloned());
        let mut all = [replicas::list(&*self.catalogue).await?, unrecorded].concat();
        if !replicas::is_complete(&*self.catalogue, epoch).await? {
            all.push(unlisted);
        }
        Ok(all)
    }
}

pub(super) async fn answer_voter(
    State(primary): State<Arc<Primary>>,
    request: Request,
) -> Response {
    let primary = &*primary;
    let work =
        |leader, message| async move { primary.handle_replicas_request(&leader, message).await };
    answer_as_leader(primary, request, work).await
}

async fn record(leader: &Leader<'_>, all: &[ReplicaRecord]) -> Result<(), Failure> {
    fail::fail_point!("primary::record_replicas", |_| Err(Failure::unavailable(
        "a test keeps the replicas from being recorded"
    )));
    for batch in all.chunks(BATCH_MAX) {
        leader
            .write_catalogue(replicas::record(batch), None)
            .await?;
    }
    Ok(())
}
