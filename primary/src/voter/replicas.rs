//! Has the home record every replica that connects to this voter, or to one of its replicas.
//!
//! The stream does not wait for that, so that a replica can follow while the home is away or its disk is full. Until the home has
//! committed the record, it is only in this voter's memory. If the voter dies by then, the replica's next connection brings it again.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use tidemark_directory::VoterError;
use tidemark_host::Deadline;
use tidemark_protocol::cluster::KnownReplica;
use tidemark_protocol::contract::DEADLINE_DEFAULT;
use tidemark_protocol::{CellId, Failure, Statement};
use tokio::time::sleep;

use super::Primary;
use super::routes::answer_as_leader;
use crate::catalogue::replicas;
use crate::failures::not_leading;
use crate::leader::Leader;

/// The home's leader takes a list of replicas here.
pub(super) const RECORD_PATH: &str = "/tidemark/v1/cell/replicas";
/// The most replicas in one transaction.
const BATCH_MAX: usize = 64;
/// The time after a try that has failed.
const FAILED_PAUSE: Duration = Duration::from_secs(2);

impl Primary {
    /// Tells the home of replicas as they connect, until this voter stops.
    pub(super) async fn record_replicas(self: Arc<Self>) {
        let mut unrecorded = self.unrecorded.subscribe();
        let rounds = async {
            // The voter holds the sender.
            while unrecorded.wait_for(|all| !all.is_empty()).await.is_ok() {
                let replicas =
                    Vec::from_iter(unrecorded.borrow().values().take(BATCH_MAX).cloned());
                match self.tell_home(&replicas).await {
                    Ok(()) => (self.unrecorded)
                        .send_modify(|all| all.retain(|_, it| !replicas.contains(it))),
                    Err(failure) => {
                        tracing::debug!(%failure, "the home has not recorded a replica; trying again");
                        sleep(FAILED_PAUSE).await;
                    }
                }
            }
        };
        self.stop.run_until_cancelled(rounds).await;
    }

    async fn tell_home(&self, replicas: &[KnownReplica]) -> Result<(), Failure> {
        let (directory, deadline) = (&self.catalogue.directory, Deadline::after(DEADLINE_DEFAULT));
        if directory.own() != CellId::HOME {
            let told = directory.call(CellId::HOME, RECORD_PATH, &replicas, deadline);
            return told.await;
        }
        let Some(url) = self.tracker.upstream() else {
            let leader = self.require_leader().await?;
            return commit(&leader, replicas::record(replicas)).await;
        };
        let told = directory.call_voter(
            CellId::HOME,
            &url,
            RECORD_PATH,
            Some(&replicas),
            deadline.limit,
        );
        told.await.map_err(|error| match error {
            VoterError::Failed(failure) => failure,
            VoterError::NotLeader | VoterError::UnknownRoute => not_leading(),
        })
    }

    /// Returns the replicas on record, after it has removed the one to `forget`.
    pub(super) async fn known_replicas(
        &self,
        forget: Option<String>,
        deadline: Deadline,
    ) -> Result<Vec<KnownReplica>, Failure> {
        let leader = self.confirmed_leader(deadline).await?;
        if let Some(node) = forget {
            commit(&leader, replicas::forget(&node)).await?;
        }
        replicas::list(&self.catalogue).await
    }
}

/// Records the replicas of which another voter tells.
pub(super) async fn record(State(primary): State<Arc<Primary>>, request: Request) -> Response {
    let work = |leader, told: Vec<KnownReplica>| async move {
        commit(&leader, replicas::record(&told)).await
    };
    answer_as_leader(&primary, request, work).await
}

async fn commit(leader: &Leader<'_>, statements: Vec<Statement>) -> Result<(), Failure> {
    leader.write_catalogue(statements, None).await.map(drop)
}
