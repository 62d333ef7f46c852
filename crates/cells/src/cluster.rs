//! A voter's state for working with other cells. Other modules of this crate add the methods.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tidemark_catalogue::Catalogue;
use tidemark_catalogue::deletions::Deletion;
use tidemark_directory::{Directory, Listing};
use tidemark_host::Deadline;
use tidemark_protocol::env::Clock;
use tidemark_protocol::placement::{CellId, CellVoter, Cells};
use tidemark_protocol::{Failure, LocalId, Position, Region, Statement, Term};
use tokio::sync::{RwLock, watch};
use tokio::time::Instant;

use crate::check::ReplacementCheck;
use crate::evidence::EvidenceSet;
use crate::failures::{not_serving, refused};
use crate::voter::Voter;

/// What a [`Cluster`] needs of its own cell, beyond the catalogue.
#[async_trait]
pub trait OwnCell: Debug + Send + Sync + 'static {
    /// Returns the members by id, with those that are joining. Fails while the region of one is unknown.
    fn voters(&self) -> Result<Vec<CellVoter>, Failure>;

    /// Whether any member makes a backup. Returns `None` if none is known to and some have not reported yet.
    fn backup(&self) -> Option<bool>;

    /// Commits the statements that enable multiple cells, if all members and connected replicas support cells.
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
    /// Whether this cell was recovered with `--rehearsal`, as a test.
    pub is_rehearsal: bool,
}

/// One voter's view of the cluster. With a single cell it only answers lookups of settings and names.
pub struct Cluster {
    pub(crate) config: ClusterConfig,
    pub(crate) voter: Arc<dyn Voter>,
    pub(crate) cell: Arc<dyn OwnCell>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) progress: watch::Sender<Progress>,
    /// Held at the home while it changes the list of cells.
    pub(crate) cells_lock: tokio::sync::Mutex<()>,
    /// Read-locked while a single-cell cluster names a database. Admitting a new cell takes the write lock.
    pub(crate) naming_lock: RwLock<()>,
    /// The time when this leader last received the home cell's settings, or else began to request them.
    pub(crate) settings_at: Mutex<Option<Instant>>,
    /// The term in which this node leads a recovered cell that has yet to rejoin.
    pub(crate) rejoining: watch::Sender<Option<Term>>,
    pub(crate) check: Arc<ReplacementCheck>,
    /// The newest catalogue position of each other cell that this process has seen.
    pub(crate) seen: Mutex<BTreeMap<CellId, Position>>,
    /// The other cells' responses in the check whether this cell was replaced.
    pub(crate) collected: watch::Sender<EvidenceSet>,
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
            cells_lock: tokio::sync::Mutex::default(),
            naming_lock: RwLock::default(),
            settings_at: Mutex::default(),
            rejoining: watch::Sender::default(),
            check,
            seen: Mutex::default(),
            collected: watch::Sender::default(),
            stopping: watch::Sender::default(),
        })
    }

    /// Ends the long polls, which would delay this node's shutdown.
    pub fn retire(&self) {
        self.stopping.send_replace(true);
    }

    /// Whether names must be claimed in the home cell's registry, which is the case once the cluster has a second cell.
    pub fn uses_registry(&self) -> bool {
        let has_several = || self.cells().is_ok_and(|cells| cells.all.len() > 1);
        self.directory.has_cells() && has_several()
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
        cells.ok_or_else(|| refused("the cluster has only one cell"))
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

/// The leader's progress in sending catalogue changes to the home cell in this term.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    /// The home cell has acknowledged all catalogue changes up to this number.
    pub(crate) delivered: Option<u64>,
    /// The error of the last attempt to notify the home cell, if it failed.
    pub(crate) failure: Option<Failure>,
}
