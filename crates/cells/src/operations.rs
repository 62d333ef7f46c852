//! The requests of `tidemark cells`. Any voter accepts them. The home cell's leader executes them by sending [`Step`]s to the cells'
//! leaders. Only listing works without the home. Every request and step is idempotent.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::post;
use futures_util::future::{BoxFuture, join_all};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tidemark_catalogue::settings::{set_cell, set_revoked};
use tidemark_catalogue::{malformed, moves};
use tidemark_directory::{ClusterSettings, reply};
use tidemark_host::Deadline;
use tidemark_protocol::placement::{CellEntry, CellId, CellState, MoveAction, MoveStatus};
use tidemark_protocol::{ClusterId, DatabaseId, Failure, LocalId, Regions, Statement, Term};

use crate::cluster::Cluster;
use crate::failures::{REHEARSAL, not_rejoined, refused, unavailable};
use crate::routes::read_request;
use crate::steps::{Description, Drain, STEP_PATH, Step};
use crate::waits::HOME_TIMEOUT;

/// The path to which an [`Operation`] is posted, with the cluster secret.
pub const OPERATIONS_PATH: &str = "/tidemark/v1/cells";
/// The timeout of an ordinary `Step` request to a cell that is known to be reachable.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of a `Step` request whose work grows with the number of databases.
const LONG_STEP_TIMEOUT: Duration = Duration::from_secs(3600);

/// A request of the `tidemark cells` command.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    /// Returns a [`CellSummary`] of each cell.
    List,
    /// Runs one round of a drain. Returns a [`DrainProgress`](crate::DrainProgress).
    Drain(Drain),
    /// Opens a cell again, and cancels the moves from it.
    Reopen {
        cell: CellId,
    },
    Remove {
        cell: CellId,
        forget_history: bool,
    },
    /// Removes a lost cell together with its databases. Returns the lines of a report.
    RemoveLost {
        cell: CellId,
    },
    /// Rejoins the recovered cell of the voter that receives the request. Returns the lines of a report.
    Rejoin {
        /// A voter's URL for each cell whose recorded URLs are stale.
        peers: BTreeMap<CellId, String>,
    },
}

/// One line of the list of cells.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CellSummary {
    #[serde(flatten)]
    pub entry: CellEntry,
    /// This is `None` if the cell did not answer, or was removed.
    pub databases: Option<usize>,
    /// The number of unfinished moves from and to the cell.
    pub moves: Option<usize>,
    /// The reason why the cell does not serve.
    pub problem: Option<String>,
}

/// What [`Operations`] need of their voter's databases.
#[async_trait]
pub trait OwnDatabases: Send + Sync + 'static {
    /// Starts, reports on or cancels the move of the database with this UUID.
    async fn act(
        &self,
        uuid: DatabaseId,
        action: MoveAction,
        deadline: Deadline,
    ) -> Result<MoveStatus, Failure>;

    /// Makes the history of a hidden copy durable, and returns the statements that record its deletion.
    async fn record_removal(&self, local: LocalId) -> Result<Vec<Statement>, Failure>;

    /// Records a cell's replicas at the home cell. Offline replicas may still have copies of its former databases.
    async fn take_over_replicas(&self, cell: CellId) -> Result<(), Failure>;

    /// Returns the statements which record that the replicas of a lost cell are unknown.
    fn record_lost_replicas(&self, cell: &CellEntry) -> Vec<Statement>;

    fn regions(&self) -> &Regions;
}

/// One voter's part in listing, draining, removing and rejoining cells.
pub struct Operations {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) databases: Box<dyn OwnDatabases>,
    /// Held at the home during a rejoin, a removal, or another change of a cell's state.
    running: tokio::sync::Mutex<()>,
}

impl Operations {
    pub fn new(cluster: Arc<Cluster>, databases: Box<dyn OwnDatabases>) -> Arc<Self> {
        Arc::new(Self {
            cluster,
            databases,
            running: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the route for `tidemark cells`.
    pub fn operator_routes(self: &Arc<Self>) -> Router {
        Router::new()
            .route(OPERATIONS_PATH, post(operation))
            .with_state(Arc::clone(self))
    }

    /// Returns the route for other voters.
    pub fn node_routes(self: &Arc<Self>) -> Router {
        Router::new()
            .route(STEP_PATH, post(step))
            .with_state(Arc::clone(self))
    }

    async fn operate(&self, operation: Operation) -> Result<serde_json::Value, Failure> {
        if self.cluster.config.is_rehearsal && operation != Operation::List {
            return Err(refused(REHEARSAL));
        }
        let step = match operation {
            Operation::List => return Ok(json!(self.list().await?)),
            Operation::Drain(drain) => Step::Drain(drain),
            Operation::Reopen { cell } => Step::Reopen(cell),
            Operation::Remove {
                cell,
                forget_history,
            } => Step::Remove {
                cell,
                forget_history,
            },
            Operation::RemoveLost { cell } => Step::RemoveLost(cell),
            Operation::Rejoin { peers } => Step::Rejoin(self.rejoin_request(peers)?),
        };
        self.cluster.cells()?;
        self.describe(CellId::HOME).await?;
        self.call_cell_within(CellId::HOME, step, LONG_STEP_TIMEOUT)
            .await
    }

    async fn list(&self) -> Result<Vec<CellSummary>, Failure> {
        let rehearsal = self.cluster.config.is_rehearsal.then_some(REHEARSAL);
        let summary = |it: Description| CellSummary {
            problem: rehearsal
                .map(str::to_owned)
                .or(it.awaits_rejoin.then(|| not_rejoined(it.entry.id).message)),
            entry: it.entry,
            databases: Some(it.databases),
            moves: Some(it.moves),
        };
        let Some(cells) = self.cluster.directory.cells() else {
            return Ok(vec![summary(self.description().await?)]);
        };
        let lines = cells.all.values().cloned().map(|entry| async move {
            let problem = match entry.state {
                CellState::Removed => None,
                CellState::Open | CellState::Draining => match self.describe(entry.id).await {
                    Ok(description) => return summary(description),
                    Err(failure) => Some(failure.message),
                },
            };
            CellSummary {
                entry,
                databases: None,
                moves: None,
                problem,
            }
        });
        Ok(join_all(lines).await)
    }

    /// Requests a cell's description. The timeout is short, so this also works as a reachability check.
    pub(crate) async fn describe(&self, cell: CellId) -> Result<Description, Failure> {
        self.call_cell_within(cell, Step::Describe, HOME_TIMEOUT)
            .await
    }

    /// Pushes the home cell's settings to a cell without waiting for its next poll.
    pub(crate) async fn send_settings(&self, cell: CellId) -> Result<(), Failure> {
        if cell == CellId::HOME {
            return Ok(());
        }
        self.call_cell_within(cell, Step::Adopt(self.cluster.settings()?), HOME_TIMEOUT)
            .await
    }

    /// Makes a cell resend all its database names to the home cell. Returns some of the duplicate names.
    pub(crate) async fn resync_names(&self, cell: CellId) -> Result<Vec<String>, Failure> {
        self.call_cell_within(cell, Step::TellAgain, LONG_STEP_TIMEOUT)
            .await
    }

    pub(crate) async fn ask<A: DeserializeOwned>(
        &self,
        cell: CellId,
        step: Step,
    ) -> Result<A, Failure> {
        self.call_cell_within(cell, step, STEP_TIMEOUT).await
    }

    async fn call_cell_within<A: DeserializeOwned>(
        &self,
        cell: CellId,
        step: Step,
        limit: Duration,
    ) -> Result<A, Failure> {
        let cluster = &self.cluster;
        let Some(term) = cluster.leader_term().filter(|_| cell == cluster.own()) else {
            return self.send(cell, step, limit).await;
        };
        cluster.confirm(term, Deadline::after(HOME_TIMEOUT)).await?;
        let result = self.run_step(term, step).await;
        serde_json::from_value(cluster.ok_unless_replaced(result).await?).map_err(malformed)
    }

    /// Sends a `Step` request over the network to a cell's recorded voters, even if this node belongs to that cell.
    pub(crate) async fn send<A: DeserializeOwned>(
        &self,
        cell: CellId,
        step: Step,
        limit: Duration,
    ) -> Result<A, Failure> {
        let message = (self.cluster.catalogue()?.cluster(), step);
        let directory = &self.cluster.directory;
        directory
            .call(cell, STEP_PATH, &message, Deadline::after(limit))
            .await
    }

    fn run_step(
        &self,
        term: Term,
        step: Step,
    ) -> BoxFuture<'_, Result<serde_json::Value, Failure>> {
        Box::pin(async move {
            Ok(match step {
                Step::Drain(drain) => json!(self.drain(term, drain).await?),
                Step::Reopen(cell) => json!(self.reopen(term, cell).await?),
                Step::Remove {
                    cell,
                    forget_history,
                } => json!(self.remove(term, cell, forget_history).await?),
                Step::RemoveLost(cell) => json!(self.remove_lost(term, cell).await?),
                Step::Rejoin(rejoin) => json!(self.rejoin(term, rejoin).await?),
                Step::Describe => json!(self.description().await?),
                Step::Adopt(settings) => json!(self.adopt(term, &settings).await?),
                Step::MoveAway(drain) => json!(self.move_away(&drain).await?),
                Step::CancelMoves => json!(self.cancel_moves(term).await?),
                Step::Obstacles {
                    cell,
                    forget_history,
                } => json!(self.obstacles(term, cell, forget_history).await?),
                Step::Fence { cell, epoch } => json!(self.fence(term, cell, epoch).await?),
                Step::Stays(uuids) => json!(self.stays(term, &uuids).await?),
                Step::Apply(change) => json!(self.apply(term, change).await?),
                Step::TellAgain => {
                    self.cluster.report(term).await?;
                    json!(self.cluster.resend_all_names(term).await?)
                }
                Step::Serve(epoch) => json!(self.begin_to_serve(epoch).await?),
            })
        })
    }

    async fn description(&self) -> Result<Description, Failure> {
        let cluster = &self.cluster;
        let moves = moves::unfinished(&*cluster.voter).await?.len();
        let catalogue = cluster.catalogue()?;
        Ok(Description {
            entry: cluster.own_entry()?,
            settings: cluster.settings()?,
            awaits_rejoin: cluster.awaits_rejoin(),
            databases: catalogue.len() - catalogue.invisible().count(),
            moves,
        })
    }

    /// Stores settings that the home cell pushed. If they are stale, the next poll of the home corrects them.
    async fn adopt(&self, term: Term, settings: &ClusterSettings) -> Result<(), Failure> {
        let (cluster, known) = (&self.cluster, self.cluster.cells()?);
        let cells = || settings.cells.iter().flat_map(|cells| cells.all.values());
        let statements = cells()
            .map(set_cell)
            .chain(settings.revoked.iter().map(set_revoked))
            .collect();
        cluster.write_catalogue(term, statements).await?;
        for cell in cells() {
            // Reset the cached leader if the voters changed: a request to a lost machine could use up its timeout.
            if known
                .all
                .get(&cell.id)
                .is_some_and(|it| it.voters != cell.voters)
                && let Some(url) = cluster.directory.urls(cell.id).into_iter().next()
            {
                cluster.directory.note_leader(cell.id, url);
            }
        }
        Ok(())
    }

    pub(crate) async fn lock_operations(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, Failure> {
        let turn = tokio::time::timeout(STEP_TIMEOUT, self.running.lock()).await;
        turn.map_err(|_| unavailable("the home is busy with another `tidemark cells` command"))
    }

    pub(crate) fn entry_of(&self, cell: CellId) -> Result<CellEntry, Failure> {
        let entry = self.cluster.cells()?.all.get(&cell).cloned();
        entry.ok_or_else(|| refused(format!("cell {cell} does not exist")))
    }

    pub(crate) fn check_rejoined(&self) -> Result<(), Failure> {
        match self.cluster.awaits_rejoin() {
            true => Err(not_rejoined(self.cluster.own())),
            false => Ok(()),
        }
    }
}

impl std::fmt::Debug for Operations {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Operations")
    }
}

async fn operation(State(this): State<Arc<Operations>>, body: Body) -> Response {
    match read_request(body).await {
        Ok(operation) => reply(this.operate(operation).await),
        Err(response) => *response,
    }
}

async fn step(State(this): State<Arc<Operations>>, request: Request) -> Response {
    let this = &*this;
    let take = |term, (wanted, step): (ClusterId, Step)| async move {
        let own = this.cluster.catalogue()?.cluster();
        if own != wanted {
            return Err(refused(format!(
                "a voter of cluster {own} was asked in place of one of cluster {wanted}"
            )));
        }
        this.run_step(term, step).await
    };
    this.cluster
        .serve(Cluster::leader_term, request, take)
        .await
}
