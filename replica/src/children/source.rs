//! A parent as the source of one child's stream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidemark_engine::{Database, OpenDatabase};
use tidemark_protocol::cluster::KnownReplica;
use tidemark_protocol::node::Revocations;
use tidemark_protocol::{LocalId, NodeId, Position, Region, Term};
use tidemark_replication::stream::{Lineage, Restricted};
use tidemark_replication::{Feed, Source, Withheld};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::cell_stream::StreamUse;
use crate::config::REOPEN_TIMEOUT;
use crate::copy::{DatabaseCopy, OpenCopy};
use crate::copy_status::Condition;
use crate::demand::{self, CopyGuard};
use crate::outbox::Outbox;
use crate::sabotage;
use crate::state::ReplicaState;

/// The timeout for the leader's reply to a probe. Even a late reply bounds staleness, and shows the child progress.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the feed and the copies that a child used are kept after its stream ends, as it does at every election.
const LINGER: Duration = Duration::from_secs(15);

#[derive(derive_more::Debug)]
#[debug("ParentSource")]
pub(super) struct ParentSource {
    state: Arc<ReplicaState>,
    stream: StreamUse,
    feed: Arc<Feed>,
    term: watch::Sender<Option<Term>>,
    /// The connection to the leader.
    outbox: Arc<Outbox>,
    wanted: Mutex<BTreeMap<LocalId, ChildCopy>>,
}

/// A database that the child has asked for.
enum ChildCopy {
    LookingUp(JoinHandle<Result<CopyGuard, Withheld>>),
    CopyGuard(CopyGuard),
}

impl ParentSource {
    pub(super) fn new(
        state: &Arc<ReplicaState>,
        stream: StreamUse,
        feed: &Arc<Feed>,
        term: Term,
        outbox: Arc<Outbox>,
    ) -> Self {
        Self {
            state: Arc::clone(state),
            stream,
            feed: Arc::clone(feed),
            term: watch::Sender::new(Some(term)),
            outbox,
            wanted: Mutex::default(),
        }
    }

    /// Whether the connection to the leader has ended. If so, a probe's reply may have come on another connection.
    fn has_ended(&self) -> bool {
        self.outbox.end_token().is_cancelled()
    }

    /// Returns a database's copy if it is allowed in `region`, and keeps it for the child. Starts to fetch a missing copy.
    fn copy(&self, database: LocalId, region: &Region) -> Result<Arc<DatabaseCopy>, Withheld> {
        if database == LocalId::CATALOGUE {
            let copy = self.state.catalogue_copy.clone();
            return copy
                .filter(|_| self.stream.holds_catalogue)
                .ok_or(Withheld::Dropped);
        }
        let is_gone = |kept: &CopyGuard| {
            matches!(
                kept.copy.status().condition,
                Condition::Dropped | Condition::Closed
            )
        };
        let mut wanted = self.wanted.lock();
        let found = match wanted.remove(&database) {
            Some(ChildCopy::CopyGuard(kept)) if !is_gone(&kept) => Ok(Ok(kept)),
            Some(ChildCopy::LookingUp(mut task)) => {
                let done = (&mut task).now_or_never();
                done.map(|done| done.unwrap_or(Err(Withheld::NotYet)))
                    .ok_or(task)
            }
            Some(ChildCopy::CopyGuard(_)) | None => {
                let mut lookup = self.look_up(database);
                (&mut lookup)
                    .now_or_never()
                    .ok_or_else(|| tokio::spawn(lookup))
            }
        };
        let kept = found.unwrap_or_else(|task| {
            wanted.insert(database, ChildCopy::LookingUp(task));
            Err(Withheld::NotYet)
        })?;
        let may_leave = self
            .state
            .config
            .regions
            .allow(kept.jurisdiction.as_deref(), region);
        // Another cell's probes prove nothing about this copy.
        if !may_leave || kept.copy.stream().cell != self.stream.cell {
            return Err(Withheld::Dropped);
        }
        let copy = Arc::clone(&kept.copy);
        wanted.insert(database, ChildCopy::CopyGuard(kept));
        Ok(copy)
    }

    fn look_up(&self, database: LocalId) -> BoxFuture<'static, Result<CopyGuard, Withheld>> {
        // The child may have read of a new database in the catalogue before this node has.
        let received = self.feed.newest(LocalId::CATALOGUE);
        let is_read = received.is_none() || received == *self.state.catalogue_read_at.borrow();
        let (state, cell) = (Arc::clone(&self.state), self.state.cell_of(&self.stream));
        Box::pin(async move {
            match demand::keep(&state, cell, database).await {
                Ok(Some(kept)) => Ok(kept),
                Ok(None) if is_read => Err(Withheld::Dropped),
                Ok(None) | Err(_) => Err(Withheld::NotYet),
            }
        })
    }
}

#[async_trait]
impl Source for ParentSource {
    fn term(&self) -> watch::Receiver<Option<Term>> {
        self.term.subscribe()
    }

    fn confirm(&self, _: Term, is_urgent: bool) -> BoxFuture<'_, bool> {
        let answer = self.stream.probes.wait_for_new_probe(is_urgent);
        Box::pin(async move {
            sabotage::answers_probes_itself()
                || (timeout(PROBE_TIMEOUT, answer).await.is_ok() && !self.has_ended())
        })
    }

    fn voters(&self) -> Vec<(NodeId, String)> {
        self.stream.sources.voters()
    }

    fn restrictions(&self, database: LocalId) -> (Revocations, Option<Restricted>) {
        let copy = self.state.copy(database);
        let restricted = copy.and_then(|copy| {
            let mut named = copy.restricted.get()?;
            // No source names the end of a restriction, but the catalogue here shows it.
            if copy.stream().holds_catalogue && self.state.newer_restrictions(&copy).is_none() {
                named.restrictions = self
                    .state
                    .catalogue()?
                    .get(database)?
                    .attributes
                    .restrictions;
            }
            Some(named)
        });
        (self.stream.revoked.all(), restricted)
    }

    fn follow(
        &self,
        database: LocalId,
        position: Option<Position>,
        region: &Region,
    ) -> Result<(), Withheld> {
        let is_complete = self.copy(database, region)?.relay_to(&self.feed);
        let is_ahead = position.is_some_and(|at| self.feed.lineage(database, at) == Lineage::Lacks);
        if !is_complete || (is_ahead && !sabotage::takes_older_images()) {
            return Err(Withheld::NotYet);
        }
        Ok(())
    }

    /// Reports the child to the leader. If that connection ends meanwhile, so does the child's stream, before any page is sent.
    async fn record_replica(&self, _: KnownReplica) {
        if self.outbox.takes_children {
            let children = &self.state.resources.children;
            children.report(&self.stream, &self.outbox);
            let answer = self.stream.probes.wait_for_new_probe(true);
            self.outbox.end_token().run_until_cancelled(answer).await;
        }
    }

    fn unfollow(&self, database: LocalId) {
        self.wanted.lock().remove(&database);
    }

    async fn open(&self, database: LocalId) -> Option<Arc<dyn OpenDatabase>> {
        let copy = self.state.copy(database)?;
        let open = copy.ensure_open(Instant::now() + REOPEN_TIMEOUT).await?;
        Some(Arc::new(ImageSource { copy, open }))
    }

    async fn went_through(&self, _: LocalId, _: Position, _: Option<Position>) -> Option<bool> {
        None
    }
}

impl Drop for ParentSource {
    fn drop(&mut self) {
        let wanted = std::mem::take(self.wanted.get_mut());
        linger(
            &self.state,
            (wanted, self.stream.begin_use(), Arc::clone(&self.feed)),
        );
    }
}

/// Keeps `held` alive for `LINGER`, because the child is likely to reconnect.
pub(super) fn linger(state: &ReplicaState, held: impl Send + 'static) {
    let stop = state.stop.clone();
    state.resources.runtime.spawn(async move {
        let _ = timeout(LINGER, stop.cancelled()).await;
        drop(held);
    });
}

/// The files from which an image is read.
struct ImageSource {
    copy: Arc<DatabaseCopy>,
    open: Arc<OpenCopy>,
}

impl OpenDatabase for ImageSource {
    fn database(&self) -> &Arc<Database> {
        &self.open.database
    }

    fn is_leaving(&self) -> bool {
        self.copy
            .peek()
            .is_none_or(|open| !Arc::ptr_eq(&open, &self.open))
    }
}

impl Drop for ImageSource {
    fn drop(&mut self) {
        self.copy.report_damage(&self.open.database);
    }
}
