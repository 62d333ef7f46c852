//! A voter's part in its cluster: what it asks the home, and what its leader does in the background.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tidemark_directory::{Directory, Listing};
use tidemark_host::{Backoff, Deadline};
use tidemark_net::ClusterSecret;
use tidemark_protocol::catalogue::Deletion;
use tidemark_protocol::env::Clock;
use tidemark_protocol::placement::{CellId, CellVoter, Cells};
use tidemark_protocol::{
    Catalogue, Failure, FailureKind, LocalId, Position, Region, Statement, Term,
};
use tokio::sync::{RwLock, watch};
use tokio::time::{Instant, sleep};

use crate::home::{HOME_PATH, Message, Question};
use crate::replaced::{Answers, ReplacementCheck};
use crate::untold::Progress;
use crate::voter::Voter;

/// How long a request waits for the home. An election there usually takes less.
pub(crate) const HOME_WAIT: Duration = Duration::from_secs(4);
pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(20);
pub(crate) const PAUSE_MAX: Duration = Duration::from_millis(500);

/// What a [`Cluster`] needs of its own cell, beyond the catalogue.
#[async_trait]
pub trait OwnCell: Debug + Send + Sync + 'static {
    /// Returns the members by id, with those that are joining. Fails while the region of one is unknown.
    fn voters(&self) -> Result<Vec<CellVoter>, Failure>;

    /// Whether a member makes a backup. Returns `None` while none does and some have not said.
    fn backup(&self) -> Option<bool>;

    /// Commits the statements with which cells begin, if all members and connected replicas know cells.
    async fn begin_cells(&self, term: Term, statements: Vec<Statement>) -> Result<(), Failure>;

    /// Describes a visible database, by its local id.
    async fn listing(&self, database: LocalId) -> Result<Listing, Failure>;

    /// Reads the deletions that the catalogue records.
    async fn deletions(&self) -> Result<Vec<Deletion>, Failure>;
}

/// The settings of a [`Cluster`].
#[derive(Debug)]
pub struct ClusterConfig {
    /// This voter's region.
    pub region: Region,
    pub lead_in: Option<Region>,
    /// How long this cell can undelete a database.
    pub history: Duration,
    pub secret: ClusterSecret,
    /// Whether this cell is the rehearsal of a recovery.
    pub is_rehearsal: bool,
}

/// The cluster, as one voter takes part in it. With one cell it only answers questions about settings and names.
pub struct Cluster {
    pub(crate) config: ClusterConfig,
    pub(crate) voter: Arc<dyn Voter>,
    pub(crate) cell: Arc<dyn OwnCell>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) progress: watch::Sender<Progress>,
    /// Held at the home while it changes the list of cells.
    pub(crate) changing: tokio::sync::Mutex<()>,
    /// Shared while a cluster of one cell gives a name. A new cell waits for those names.
    pub(crate) naming: RwLock<()>,
    /// When this leader last had the home's settings, or else began to ask for them.
    pub(crate) settings_at: Mutex<Option<Instant>>,
    /// The term in which this node leads a recovered cell that has yet to rejoin.
    pub(crate) rejoining: watch::Sender<Option<Term>>,
    pub(crate) check: Arc<ReplacementCheck>,
    /// The newest state of each other cell's catalogue that this process has heard of.
    pub(crate) seen: Mutex<BTreeMap<CellId, Position>>,
    /// What the other cells have said about this one.
    pub(crate) heard: watch::Sender<Answers>,
    pub(crate) stopping: watch::Sender<bool>,
}

impl Cluster {
    pub fn new(
        config: ClusterConfig,
        voter: Arc<dyn Voter>,
        cell: Arc<dyn OwnCell>,
        directory: Arc<Directory>,
        clock: Arc<dyn Clock>,
        check: Arc<ReplacementCheck>,
    ) -> Arc<Self> {
        Arc::new(Self {
            config,
            voter,
            cell,
            directory,
            clock,
            progress: watch::Sender::default(),
            changing: tokio::sync::Mutex::default(),
            naming: RwLock::default(),
            settings_at: Mutex::default(),
            rejoining: watch::Sender::default(),
            check,
            seen: Mutex::default(),
            heard: watch::Sender::default(),
            stopping: watch::Sender::default(),
        })
    }

    /// Does this voter's background work, once the cluster has cells. Returns when the cell must never serve again.
    pub async fn run(&self) {
        let work = async {
            let mut changes = self.voter.catalogue_position();
            while !self.directory.has_cells() && changes.changed().await.is_ok() {}
            tokio::join!(
                repeat("read this cell's state", || self.watch_replaced()),
                self.keep_checking(),
                self.lead(),
            );
        };
        tokio::select! {
            biased;
            () = self.check.failed() => {}
            () = work => {}
        }
    }

    /// Does the leader's work in each term that this node serves.
    async fn lead(&self) {
        let mut terms = self.voter.term();
        loop {
            let term = *terms.borrow_and_update();
            let lead = async {
                if let Some(term) = term
                    && self.check.ended(Some(term)).await
                {
                    tokio::join!(
                        repeat("copy the home's settings", || self.follow_home(term)),
                        repeat("report this cell's voters", || self.keep_reported(term)),
                        repeat("tell the home of names", || self.keep_told(term)),
                    );
                }
                std::future::pending().await
            };
            tokio::select! {
                biased;
                changed = terms.changed() => if changed.is_err() { return },
                () = lead => {}
            }
            *self.settings_at.lock() = None;
            self.progress.send_replace(Progress::default());
        }
    }

    /// Ends the long polls, which would delay this node's stop.
    pub fn retire(&self) {
        self.stopping.send_replace(true);
    }

    /// Whether the registry decides on names. It is complete before the home admits the second cell.
    pub fn uses_registry(&self) -> bool {
        let has_several = || self.cells().is_ok_and(|cells| cells.all.len() > 1);
        self.directory.has_cells() && has_several()
    }

    /// Asks the home's leader, which may be this node.
    pub(crate) async fn ask_home<A: DeserializeOwned>(
        &self,
        term: Term,
        question: Question,
        deadline: Deadline,
    ) -> Result<A, Failure> {
        self.check_in_cluster()?;
        let message = Message {
            cluster: self.catalogue()?.cluster(),
            cell: self.cells()?.own,
            epoch: self.position()?.epoch,
            question,
        };
        self.confirm(term, deadline).await?;
        if message.cell == CellId::HOME {
            let answer = Box::pin(self.answer(term, message)).await?;
            return serde_json::from_value(answer).map_err(malformed);
        }
        let directory = &self.directory;
        directory
            .call(CellId::HOME, HOME_PATH, &message, deadline)
            .await
    }

    pub(crate) async fn confirm(&self, term: Term, deadline: Deadline) -> Result<(), Failure> {
        let leads = self.voter.confirm(term, deadline).await;
        leads.then_some(()).ok_or_else(not_serving)
    }

    pub(crate) async fn write_catalogue(
        &self,
        term: Term,
        statements: Vec<Statement>,
    ) -> Result<(), Failure> {
        let written = self.voter.write(term, LocalId::CATALOGUE, statements, None);
        written.await.map(drop)
    }

    pub(crate) fn catalogue(&self) -> Result<Arc<Catalogue>, Failure> {
        self.voter.catalogue().ok_or_else(not_serving)
    }

    /// Returns a position that the catalogue in memory has reached.
    pub(crate) fn position(&self) -> Result<Position, Failure> {
        let position = *self.voter.catalogue_position().borrow();
        position.ok_or_else(not_serving)
    }

    /// Returns the number of the newest change to the list of databases.
    pub(crate) fn change(&self) -> Result<u64, Failure> {
        Ok(self.catalogue()?.changes().unwrap_or(0))
    }

    pub(crate) fn cells(&self) -> Result<Arc<Cells>, Failure> {
        let cells = self.catalogue()?.cells().cloned();
        cells.ok_or_else(|| Failure::new(FailureKind::BadRequest, "the cluster has only one cell"))
    }

    pub(crate) fn own(&self) -> CellId {
        self.directory
            .cells()
            .map_or(CellId::HOME, |cells| cells.own)
    }
}

impl Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Cluster")
    }
}

/// Runs `step` for ever. It pauses after a failure, and logs the first of each series.
pub(crate) async fn repeat<F: Future<Output = Result<(), Failure>>>(
    work: &str,
    step: impl Fn() -> F,
) {
    let mut failing = None;
    loop {
        let Err(error) = step().await else {
            failing = None;
            continue;
        };
        let backoff = failing.get_or_insert_with(|| {
            tracing::warn!(%error, "cannot {work}; trying again");
            Backoff::new(PAUSE_MIN, PAUSE_MAX)
        });
        sleep(backoff.pause()).await;
    }
}

pub(crate) fn not_serving() -> Failure {
    Failure::new(
        FailureKind::Unavailable,
        "this node does not lead its cell, or not yet",
    )
}

pub(crate) fn malformed(reason: impl std::fmt::Display) -> Failure {
    Failure::new(
        FailureKind::Internal,
        format!("a record of names is malformed: {reason}"),
    )
}
