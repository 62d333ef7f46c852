//! The operations that only the leader performs.
//!
//! A [`Leader`] can be obtained only while this node leads and is ready to serve, and is valid for one Raft term. So its methods
//! neither take a term nor check the role when they begin. The term can still end during a request:
//!
//! - A write carries the term, and the writer and Raft reject it in any other term.
//! - Before an answer that involves no commit, leadership is confirmed, by the lease or by a majority.
//!
//! [`start`] prepares a term, [`query`] is the path of most requests, and every answer leaves through [`exit`].

mod admin;
mod branch;
mod compare;
mod create;
mod embedded;
pub(crate) mod erase;
mod exit;
mod holders;
mod import;
mod index_advice;
mod interactive;
mod query;
mod restore;
mod retries;
mod revert;
mod start;
mod template;
mod traces;
mod undelete;
mod visible_past;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tidemark_catalogue::Catalogue;
use tidemark_cells::Cluster;
use tidemark_consensus::{ConfirmError, Consensus};
use tidemark_host::Deadline;
use tidemark_protocol::{DatabaseId, Failure, FailureKind, LocalId, RequestId, Statement, Term};
use tidemark_replication::Shipper;
use tidemark_replication::embedded::EmbeddedReplicas;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::catalogue::CatalogueView;
use crate::config::PrimaryConfig;
use crate::databases::Databases;
use crate::failures::{not_leading, timed_out};
use crate::history::PastStates;
use crate::leader_tracker::LeaderTracker;
use crate::membership::Membership;
use crate::pipeline::{DatabaseHandle, PipelineContext, WriteResult};
use crate::recovered_cell::RESTORED_FILE;

pub(crate) use self::embedded::pull_timed_out;
pub(crate) use self::exit::Pending;

/// The parts of a voter that it uses while it leads, and the leader state that outlasts a term.
#[derive(Debug)]
pub(crate) struct LeaderResources {
    config: Arc<PrimaryConfig>,
    pub(crate) consensus: Consensus,
    context: Arc<PipelineContext>,
    pub(crate) databases: Arc<Databases>,
    pub(crate) tracker: Arc<LeaderTracker>,
    pub(crate) catalogue: Arc<CatalogueView>,
    membership: Arc<Membership>,
    pub(crate) history: Arc<PastStates>,
    shipper: Arc<Shipper>,
    pub(crate) cluster: Arc<Cluster>,
    /// The databases that requests are creating now.
    pub(crate) creating: Mutex<HashSet<LocalId>>,
    /// The names of the databases that are being created from templates.
    copying_names: Mutex<HashSet<String>>,
    /// Whether this node began with restored databases, and has not served yet.
    is_restored: AtomicBool,
    /// Notified when the catalogue was read again, or this node has begun to serve.
    pub(crate) refreshed: Notify,
    embedded: EmbeddedReplicas,
}

impl LeaderResources {
    pub(crate) fn new(
        history: Arc<PastStates>,
        membership: Arc<Membership>,
        shipper: Arc<Shipper>,
        cluster: Arc<Cluster>,
    ) -> Self {
        Self {
            is_restored: history.config.directory.join(RESTORED_FILE).exists().into(),
            config: Arc::clone(&history.config),
            consensus: history.consensus.clone(),
            context: Arc::clone(&history.databases.context),
            databases: Arc::clone(&history.databases),
            tracker: Arc::clone(&history.catalogue.tracker),
            catalogue: Arc::clone(&history.catalogue),
            membership,
            history,
            shipper,
            cluster,
            creating: Mutex::default(),
            copying_names: Mutex::default(),
            refreshed: Notify::new(),
            embedded: EmbeddedReplicas::default(),
        }
    }

    /// Returns the leader if this node serves now.
    pub(crate) fn leader(&self) -> Option<Leader<'_>> {
        let (resources, term) = (self, self.tracker.term()?);
        Some(Leader { resources, term })
    }

    /// Reads the catalogue after each change. A leader then finishes or removes incomplete databases. Never returns.
    pub(crate) async fn follow_catalogue(&self) {
        loop {
            if let Err(error) = self.catalogue.refresh().await {
                tracing::error!(%error, "cannot read the catalogue");
            }
            self.refreshed.notify_one();
            if let Some(leader) = self.leader() {
                leader.remove_unfinished().await;
            }
            self.context.catalogue_changed.notified().await;
        }
    }

    /// Stores the sizes that writers note for databases above their limit. Never returns.
    pub(crate) async fn store_oversizes(&self) {
        loop {
            let (database, oversize) = self.context.oversized.next_unstored().await;
            // After a failure, the database's next write notes its size again.
            if let Some(leader) = self.leader()
                && let Err(error) = leader.store_oversize(database, oversize).await
            {
                tracing::debug!(%database, %error, "the size of a database above its limit is not stored");
            }
            self.context.oversized.forget(database, oversize);
        }
    }
}

/// Why the leader gives no answer to a request.
#[derive(Debug, PartialEq, Eq, derive_more::From)]
pub(crate) enum LeaderError {
    /// This node may no longer lead. The request has had no effect, so another node can run it.
    NotLeading,
    #[from]
    Failed(Failure),
}

impl From<LeaderError> for Failure {
    fn from(error: LeaderError) -> Self {
        match error {
            LeaderError::NotLeading => not_leading(),
            LeaderError::Failed(failure) => failure,
        }
    }
}

/// This node as the leader of one term.
#[derive(Clone, Copy, derive_more::Deref)]
pub(crate) struct Leader<'a> {
    #[deref(forward)]
    resources: &'a LeaderResources,
    pub(crate) term: Term,
}

impl Leader<'_> {
    /// Whether this node still serves the term, as far as it knows.
    pub(crate) fn is_current(&self) -> bool {
        self.tracker.term() == Some(self.term)
    }

    /// Waits for the check that no recovered cell has replaced this one. Uses at most 3/4 of the remaining time.
    pub(crate) async fn wait_replacement_check(&self, deadline: Option<Deadline>) -> bool {
        if self.tracker.check.has_passed(Some(self.term)) {
            return true;
        }
        let limit = deadline.map_or(Duration::MAX, |deadline| deadline.remaining() / 4 * 3);
        Box::pin(timeout(
            limit,
            self.tracker.wait_replacement_check(self.term),
        ))
        .await
            == Ok(true)
    }

    /// Asks a majority whether this term still lasts. If it does, no other node has committed anything newer.
    async fn confirm_by_quorum(&self, deadline: Deadline) -> bool {
        let confirmed = self.consensus.confirm(deadline.remaining());
        self.is_confirmed(Box::pin(confirmed).await)
    }

    /// Like [`Self::confirm_by_quorum`], but relies on the lease while that is valid.
    async fn confirm_by_lease(&self, deadline: Deadline) -> bool {
        if self.consensus.leased_term() == Some(self.term) {
            return true;
        }
        let confirmed = self.consensus.confirm_by_lease(deadline.remaining());
        self.is_confirmed(Box::pin(confirmed).await)
    }

    /// Like [`Self::confirm_by_quorum`], but a lone voter does not ask, and a passed deadline is a failure.
    pub(crate) async fn confirm_or_time_out(&self, deadline: Deadline) -> Result<bool, Failure> {
        let leads = match self.consensus.has_other_voters() {
            true => self.confirm_by_quorum(deadline).await,
            false => self.consensus.fence().holds(self.term),
        };
        or_timed_out(leads, deadline)
    }

    fn is_confirmed(&self, confirmed: Result<(), ConfirmError>) -> bool {
        if let Err(error) = confirmed {
            tracing::debug!(%error, "leadership is not confirmed");
            return false;
        }
        // This node may have lost this term and won a later one, in which it does not serve yet.
        self.consensus.fence().holds(self.term)
    }

    /// Returns the catalogue and a database that it lists. Waits for the content of a pending branch.
    async fn open(
        &self,
        database: DatabaseId,
        deadline: Deadline,
    ) -> Result<(Arc<Catalogue>, Arc<DatabaseHandle>), Failure> {
        let catalogue = self.catalogue.require()?;
        let handle = self.catalogue.open_listed(&catalogue, database, deadline);
        let handle = handle.await?;
        Ok((catalogue, handle))
    }

    /// Sends a request that needs version 0.3.0 or later to the leaders of all other cells. Fails unless all respond.
    pub(crate) async fn ask_other_cells<A: DeserializeOwned>(
        &self,
        path: &str,
        message: &(impl Serialize + Sync),
        deadline: Deadline,
    ) -> Result<Vec<A>, Failure> {
        let directory = &self.catalogue.directory;
        let cells = directory.cells();
        let others = cells.iter().flat_map(|it| it.living()).map(|it| it.id);
        let others = Vec::from_iter(others.filter(|cell| *cell != directory.own()));
        let soon = Deadline::after(deadline.remaining() / 4 * 3);
        let ask = |cell| async move {
            let answer = directory.call(cell, path, message, soon).await;
            answer.map_err(|failure| match failure.kind == FailureKind::BadRequest {
                true => failure,
                false => Failure::unavailable(format!(
                    "this needs every cell, and cell {cell} is away or runs a version before 0.3.0: {failure}"
                )),
            })
        };
        try_join_all(others.into_iter().map(ask)).await
    }

    pub(crate) async fn write_catalogue(
        &self,
        statements: Vec<Statement>,
        request: Option<RequestId>,
    ) -> Result<WriteResult, Failure> {
        self.catalogue.write(statements, request, self.term).await
    }

    fn now_ms(&self) -> u64 {
        self.context.environment.clock.unix_ms()
    }
}

/// Turns a failed leadership confirmation into a timeout if the deadline has passed, since this node may still lead.
fn or_timed_out(leads: bool, deadline: Deadline) -> Result<bool, Failure> {
    if !leads && deadline.has_passed() {
        return Err(timed_out(deadline.limit));
    }
    Ok(leads)
}
