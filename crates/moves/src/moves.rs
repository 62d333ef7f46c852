//! The moves of one voter. While it leads, it works on each attempt that its catalogue shows as unfinished.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use prometheus_client::registry::Registry;
use tidemark_catalogue::moves::{self, MoveRow, RowState, steps};
use tidemark_catalogue::{deletions, no_op};
use tidemark_cells::Voter;
use tidemark_directory::Directory;
use tidemark_host::{Backoff, Deadline, Environment, on_thread};
use tidemark_protocol::placement::{CellState, Cells};
use tidemark_protocol::{
    CatalogueEntry, CellId, Failure, LocalId, Position, Regions, Statement, Term,
};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::copies::MovableCopies;
use crate::link::Link;
use crate::metrics::Metrics;
use crate::target::IncomingMove;

const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// How often a waiting cell polls the other cell for the state of a move.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(2);
const EXPIRE_INTERVAL: Duration = Duration::from_secs(3600);

/// One voter's part in the moves from and to its cell.
#[derive(Debug)]
pub struct Moves {
    pub(crate) voter: Arc<dyn Voter>,
    pub(crate) copies: Arc<dyn MovableCopies>,
    pub(crate) link: Arc<dyn Link>,
    pub(crate) environment: Environment,
    pub(crate) regions: Regions,
    pub(crate) metrics: Metrics,
    /// The attempts on which this node works now.
    pub(crate) progress: watch::Sender<BTreeMap<LocalId, Progress>>,
}

/// A leader's in-memory progress of a move attempt. No decision depends on it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    pub(crate) stage: Stage,
    /// At the source: the bytes of pages that the target has, or was sent.
    pub(crate) bytes: u64,
    /// The reason why the last step failed.
    pub(crate) problem: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) enum Stage {
    #[default]
    New,
    /// At the source: the target has accepted the offer.
    Accepted,
    Copying,
    /// At the target: the source may hand the database over at any moment.
    Finishing,
    /// At the target: the source has handed the database over.
    Given,
}

impl Moves {
    pub fn new(
        voter: Arc<dyn Voter>,
        copies: Arc<dyn MovableCopies>,
        directory: Arc<Directory>,
        environment: Environment,
        regions: Regions,
        registry: &mut Registry,
    ) -> Arc<Self> {
        Self::with_link(directory, voter, copies, environment, regions, registry)
    }

    pub(crate) fn with_link(
        link: Arc<dyn Link>,
        voter: Arc<dyn Voter>,
        copies: Arc<dyn MovableCopies>,
        environment: Environment,
        regions: Regions,
        registry: &mut Registry,
    ) -> Arc<Self> {
        Arc::new(Self {
            voter,
            copies,
            link,
            environment,
            regions,
            metrics: Metrics::new(registry),
            progress: watch::Sender::default(),
        })
    }

    /// Works on the moves whenever this node leads one of several cells. It runs as long as the voter.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let (mut term, mut catalogue) = (self.voter.term(), self.voter.catalogue_position());
            while self.cells().is_err() && catalogue.changed().await.is_ok() {}
            while term.wait_for(Option::is_some).await.is_ok() {
                if let Some(leader) = self.leader() {
                    leader.while_leading(leader.work()).await;
                }
                self.progress.send_modify(BTreeMap::clear);
                self.metrics.unfinished.set(0);
            }
        })
    }

    pub(crate) fn leader(self: &Arc<Self>) -> Option<Leader> {
        let (moves, term) = (Arc::clone(self), (*self.voter.term().borrow())?);
        Some(Leader { moves, term })
    }

    pub(crate) fn cells(&self) -> Result<Arc<Cells>, Failure> {
        let catalogue = self.voter.catalogue().ok_or_else(not_leading)?;
        let text = "no database can move, because the cluster has one cell: add another";
        let cells = catalogue.cells().cloned();
        cells.ok_or_else(|| Failure::bad_request(text))
    }

    pub(crate) fn catalogue_position(&self) -> Result<Position, Failure> {
        (*self.voter.catalogue_position().borrow()).ok_or_else(not_leading)
    }

    pub(crate) fn state_of(&self, cell: CellId) -> Option<CellState> {
        Some(self.cells().ok()?.all.get(&cell)?.state)
    }

    /// Returns the row of `databases` for a local id, hidden or not.
    pub(crate) fn entry(&self, local: LocalId) -> Option<CatalogueEntry> {
        self.voter.catalogue()?.get(local).cloned()
    }

    pub(crate) async fn row(&self, attempt: LocalId) -> Result<Option<MoveRow>, Failure> {
        moves::attempt(&*self.voter, attempt).await
    }

    pub(crate) fn progress_of(&self, attempt: LocalId) -> Progress {
        self.progress
            .borrow()
            .get(&attempt)
            .cloned()
            .unwrap_or_default()
    }

    pub(crate) fn update_progress(&self, attempt: LocalId, change: impl FnOnce(&mut Progress)) {
        self.progress
            .send_if_modified(|all| all.get_mut(&attempt).map(change).is_some());
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.environment.clock.unix_ms()
    }

    /// Runs a blocking job on a SQL thread.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let done = on_thread(&*self.environment.threads, job).await;
        done.ok_or_else(|| unavailable("this node is shutting down"))
    }
}

/// This node as the leader of one term.
#[derive(Debug, derive_more::Deref)]
pub(crate) struct Leader {
    #[deref(forward)]
    moves: Arc<Moves>,
    pub(crate) term: Term,
}

impl Leader {
    /// Runs `work`, and cancels it when the term ends.
    pub(crate) async fn while_leading<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut term = self.voter.term();
        tokio::select! {
            biased;
            _ = term.wait_for(|term| *term != Some(self.term)) => None,
            done = work => Some(done),
        }
    }

    async fn work(&self) {
        let (mut catalogue, mut running) =
            (self.voter.catalogue_position(), FuturesUnordered::new());
        let mut expiry = Instant::now();
        loop {
            catalogue.mark_unchanged();
            let expires = Instant::now() >= expiry;
            let mut read = std::pin::pin!(self.unfinished(expires));
            // Keep polling the running attempts during the read: writers may be waiting for one.
            let rows = loop {
                tokio::select! {
                    biased;
                    Some(()) = running.next() => {}
                    rows = &mut read => break rows,
                }
            };
            if expires {
                expiry = Instant::now() + EXPIRE_INTERVAL;
            }
            for row in rows.iter().filter(|row| row.state != RowState::Given) {
                if !self.progress.borrow().contains_key(&row.target) {
                    self.progress
                        .send_modify(|all| drop(all.insert(row.target, Progress::default())));
                    running.push(self.drive(row.target));
                }
            }
            tokio::select! {
                biased;
                Some(()) = running.next() => {}
                Ok(()) = catalogue.changed() => {}
                () = sleep_until(expiry) => {}
            }
        }
    }

    /// Reads the unfinished attempts, retrying until it succeeds. With `expires`, first deletes expired rows.
    async fn unfinished(&self, expires: bool) -> Vec<MoveRow> {
        if expires && let Err(error) = self.expire().await {
            tracing::warn!(%error, "old moves stay on record for now");
        }
        loop {
            match moves::unfinished(&*self.voter).await {
                Ok(rows) => {
                    self.metrics
                        .unfinished
                        .set(rows.len().try_into().unwrap_or(i64::MAX));
                    return rows;
                }
                Err(error) => tracing::warn!(%error, "the moves cannot be read"),
            }
            sleep(PAUSE_MAX).await;
        }
    }

    async fn expire(&self) -> Result<(), Failure> {
        let has_deletions = deletions::table_exists(&*self.voter).await?;
        self.write(steps::expire(
            has_deletions,
            self.environment.clock.expiry_ms(),
        ))
        .await
    }

    /// Runs the next step for the state of an attempt's row, until no step is left.
    async fn drive(&self, attempt: LocalId) {
        let (mut arrival, mut backoff) = (IncomingMove::new(self), new_backoff());
        loop {
            let stepped = match self.row(attempt).await {
                Ok(Some(row)) if row.state == RowState::Leaving => self.offer(&row).await,
                Ok(Some(row)) if row.state == RowState::Copying => arrival.step(&row).await,
                Ok(Some(row)) if row.state == RowState::Open => {
                    // Release the permit, so that the next move need not wait for this move's source.
                    arrival = IncomingMove::new(self);
                    self.send_done(&row).await
                }
                Ok(_) => break,
                Err(failure) => Err(failure),
            };
            let Err(error) = stepped else {
                backoff.reset();
                continue;
            };
            if self.progress_of(attempt).problem.is_none() {
                tracing::warn!(%attempt, %error, "a move makes no progress");
            }
            self.update_progress(attempt, |progress| {
                progress.problem = Some(error.message);
                if progress.stage == Stage::Finishing {
                    progress.stage = Stage::Copying;
                }
            });
            sleep(backoff.pause()).await;
        }
        self.progress.send_modify(|all| drop(all.remove(&attempt)));
    }

    /// Commits statements to the catalogue, and waits until the catalogue in memory shows them.
    pub(crate) async fn write(&self, statements: Vec<Statement>) -> Result<(), Failure> {
        let written = self
            .voter
            .write(self.term, LocalId::CATALOGUE, statements, None);
        written.await.map(drop)
    }

    /// Brings the catalogue in memory up to date with all committed writes.
    pub(crate) async fn refresh(&self) -> Result<(), Failure> {
        self.write(vec![no_op()]).await
    }

    /// Fails unless this node still leads, and its cell was not replaced. Success shows that no other leader has changed what this
    /// node read earlier.
    pub(crate) async fn confirm(&self) -> Result<(), Failure> {
        let leads = self
            .voter
            .confirm(self.term, Deadline::after(CONFIRM_TIMEOUT));
        let decides = leads.await && self.voter.replacement_check().passes(None).await;
        decides.then_some(()).ok_or_else(not_leading)
    }
}

pub(crate) fn new_backoff() -> Backoff {
    Backoff::new(PAUSE_MIN, PAUSE_MAX)
}

pub(crate) fn unavailable(text: impl Into<String>) -> Failure {
    Failure::unavailable(text).retry_after(PAUSE_MAX)
}

pub(crate) fn not_leading() -> Failure {
    unavailable("this node does not lead its cell, or not yet")
}
