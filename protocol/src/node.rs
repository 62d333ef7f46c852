//! The interface between the gateway and a node. Voters and replicas implement [`Node`]; only voters implement
//! [`Leader`].

mod first_answer;
mod history;
mod leader;
mod status;

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::first_answer::{FirstAnswer, Outcome};
pub use self::history::{DeletedDatabase, HistoryEntry, HistoryQuery, SchemaEdit, SchemaEditKind};
pub use self::leader::{
    Branch, CreateDatabase, Difference, EditDatabase, Import, Leader, Preview, Restore, Restored,
    SchemaChange, Undelete,
};
pub use self::status::{
    DatabaseReplica, DatabaseReplicas, DatabaseStatus, NodeStatus, RefusedSource, ReplicaStatus,
    Role, Verification,
};
use crate::bookmark::Bookmark;
use crate::cluster::Counted;
use crate::connection_state::ConnectionState;
use crate::contract::{Delivered, Freshness, OnMiss, ReadContract, Why};
use crate::d1::parsed;
use crate::dump::{DumpOptions, DumpOutput};
use crate::error::{Failure, FailureKind};
use crate::id::{ClusterId, DatabaseId, NodeId, Region, RequestId};
pub use crate::moment::Moment;
use crate::placement::CellId;
use crate::render::{AnswerBounds, AnswerShape, Renderer, ServedBy, Tally, ValueForm};
use crate::rights::Rights;
use crate::value::Statement;

/// What every node does for its gateway.
///
/// Here and in [`Leader`], a [`DatabaseId`] is the UUID that clients know, and never a local id.
///
/// The gateway's handlers call a node only through a wrapper that checks the request's rights. A new method here or in
/// [`Leader`] needs its check there (`crates/gateway/src/access/`).
#[async_trait]
pub trait Node: Send + Sync + 'static {
    /// Runs statements, or says that the leader must run them.
    async fn execute(&self, request: Execute) -> Result<Executed, Failure>;

    /// Returns the operations that need the leader. A replica has none. A voter always has them, and refuses each call
    /// unless it leads: it may win an election while the call waits.
    fn leader(&self) -> Option<&dyn Leader>;

    /// Finds a database by UUID or name. Returns `None` if this node knows of none.
    async fn database(&self, name_or_id: &str) -> Result<Option<DatabaseInfo>, Failure>;

    /// Looks up the identifier of a database by UUID or name, in memory.
    fn resolve(&self, name_or_id: &str) -> Option<DatabaseId>;

    /// Notes that a read is forwarded because [`Node::resolve`] did not find its database. A replica may then fetch a copy.
    fn missed(&self, name_or_id: &str) {
        let _ = name_or_id;
    }

    /// Looks up the name of a database, in memory. If there is none, a token that names databases has no right to it.
    fn name(&self, database: DatabaseId) -> Option<String> {
        let _ = database;
        None
    }

    /// Looks up in memory which cell a replica has a database from. `None` means the node's own cell.
    fn cell_of(&self, database: DatabaseId) -> Option<CellId> {
        let _ = database;
        None
    }

    /// Returns the cell in which a voter's own records place a database: its own, or the other cell of a move. If a move to
    /// this cell is about to end, it waits for that.
    async fn locate(
        &self,
        name_or_id: &str,
        deadline: Duration,
    ) -> Result<Option<CellId>, Failure> {
        let _ = (name_or_id, deadline);
        Ok(None)
    }

    /// Lists databases by name. It reads only the catalogue, so the sizes are those of an empty database.
    async fn databases(&self, list: ListDatabases) -> Result<DatabaseList, Failure>;

    /// Recomputes the checksum of a database from its pages.
    async fn verify(&self, database: DatabaseId) -> Result<Verification, Failure>;

    /// Writes one state of a database as SQL text to `output`. Reads and writes continue meanwhile.
    async fn export(
        &self,
        database: DatabaseId,
        options: DumpOptions,
        deadline: Duration,
        output: DumpOutput,
    ) -> Result<Exported, Failure>;

    /// Looks up in memory whether the signed token with this identifier was revoked.
    fn is_revoked(&self, token: &str) -> bool {
        let _ = token;
        false
    }

    /// Returns the revoked tokens that this node knows of. Some of them may have expired since.
    fn revoked(&self) -> Vec<RevokedToken> {
        Vec::new()
    }

    /// Returns the status of this node. It visits every database.
    async fn status(&self) -> NodeStatus;

    /// Returns the status with an empty list of databases. Voters and replicas visit none for it.
    async fn summary(&self) -> NodeStatus {
        NodeStatus {
            databases: Vec::new(),
            ..self.status().await
        }
    }

    /// Returns the number of transactions that these databases have had. Voters and replicas keep a running total.
    async fn commits(&self, counted: Counted<'_>) -> u64 {
        let databases = self.status().await.databases.into_iter();
        let databases = databases.filter(|database| match counted {
            Counted::All => true,
            Counted::Listed(listed) => listed.contains(&database.uuid),
            Counted::Matching(matches) => matches(database.uuid, &database.name),
        });
        databases.map(|database| database.position.seq.0).sum()
    }

    /// Returns the node's cluster, once it is known.
    fn cluster(&self) -> Option<ClusterId> {
        None
    }

    /// Returns the base URL of the leader. It is `None` if this node leads or knows of no leader.
    fn upstream(&self) -> Option<String>;

    /// Returns the base URL of the parent that feeds this replica now.
    fn parent(&self) -> Option<String> {
        None
    }

    /// Returns the children that a leader's replicas report, each with its parent.
    fn children(&self) -> Vec<(NodeId, ReplicaStatus)> {
        Vec::new()
    }

    /// Returns the nodes that a replica refuses. There are none while it follows a source.
    fn refused(&self) -> Vec<RefusedSource> {
        Vec::new()
    }

    /// Returns how much longer a request should wait for an election. It is zero if no leader is expected soon.
    fn election_wait(&self) -> Duration {
        Duration::ZERO
    }

    /// Whether a voter has caught up with its cell since it started, so that another voter may stop. A replica always has.
    fn has_caught_up(&self) -> bool {
        true
    }

    /// Fails if a replica is so far behind that clients should go elsewhere. It still serves.
    fn keeps_up(&self) -> Result<(), Failure> {
        Ok(())
    }

    /// Succeeds if the node can serve: it has recovered and, if it is a replica, has a catalogue.
    fn ready(&self) -> Result<(), Failure>;
}

/// A request to run statements as one transaction.
#[derive(Clone, PartialEq, Debug)]
pub struct Execute {
    /// The statements run on this database.
    pub database: DatabaseId,
    /// The statements, in order. Each text may hold several.
    pub statements: Vec<Statement>,
    /// The client's id for this request, if it gave one. A retry with the same id counts once.
    pub request: Option<RequestId>,
    /// The state must not be older than what the client's session has seen.
    pub read: ReadContract,
    /// Bounds the age of the state, or names a past state.
    pub freshness: Freshness,
    /// The time that the request has left.
    pub deadline: Duration,
    /// Decides what happens if this node does not reach such a state in time.
    pub on_miss: OnMiss,
    /// Shape of the answer.
    pub shape: AnswerShape,
    /// Form of the values in the answer.
    pub form: ValueForm,
    /// Says whether the statements are a request or a script.
    pub rules: Rules,
    /// The client's rights on this database. Without the right to write, a request is refused before it reaches the
    /// writer's SQLite, whatever its SQL says. The gateway fills this in from the token, and overrides its handlers.
    pub rights: Rights,
    /// Limits how long SQLite may work on the statements; waiting does not count. The gateway fills this in, and
    /// overrides its handlers.
    pub run_max: Option<Duration>,
    /// The state of the client's connection. `None`: it has none, and the request runs as on a new one.
    pub connection: Option<ConnectionState>,
}

impl Execute {
    /// Returns a renderer for the answer.
    pub fn renderer(&self, bounds: AnswerBounds, served_by: &ServedBy) -> Renderer {
        Renderer::new(self.shape, self.form, bounds, served_by).on(self.connection.clone())
    }

    /// Returns the tighter of the two time limits, for error messages.
    pub fn time_max(&self) -> Duration {
        let run_max = self.run_max.unwrap_or(Duration::MAX);
        self.deadline.min(run_max)
    }
}

/// How the statements of a request are interpreted.
///
/// `PRAGMA foreign_keys = off` takes effect among the PRAGMAs that a request begins with, and in a file outside of its own
/// `BEGIN` and `COMMIT`. Unless the client has a connection, the statements then commit only if no foreign key is violated.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Rules {
    /// They run in one transaction, which they may not begin or end.
    #[default]
    Request,
    /// They are a script: `BEGIN`, `COMMIT` and `END` do nothing, and no rows are returned. The answer has one element,
    /// which sums up all statements and has their number in `num_queries`.
    Script,
}

/// The outcome of an [`Execute`] that did not fail.
#[derive(Clone, PartialEq, Debug)]
pub enum Executed {
    /// This node ran the statements.
    Answer(Answer),
    /// This node ran nothing, and the gateway must forward the request unchanged to the leader. A node that leads never
    /// returns this.
    Forward(Why),
}

/// The answer to statements that ran.
#[derive(Clone, PartialEq, Debug)]
pub struct Answer {
    /// D1's `result` array, as JSON.
    pub results: Bytes,
    /// The state that was read or written.
    pub bookmark: Bookmark,
    /// Whether a recorded answer of an earlier try was repeated.
    pub repeated: bool,
    /// What the statements cost. It is zero for a repeated answer.
    pub tally: Tally,
    /// How fresh the state was, and how long the node waited for it.
    pub delivered: Delivered,
    /// The state of the client's connection now, if it brought one. `None` also if the answer was repeated.
    pub connection: Option<Box<ConnectionState>>,
}

/// An export that was written to its end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Exported {
    /// The state that was written.
    pub bookmark: Bookmark,
}

/// A database as the catalogue has it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DatabaseInfo {
    /// Its identifier.
    pub uuid: DatabaseId,
    /// Its name, unique in the cluster.
    pub name: String,
    /// When it was created: ISO 8601 with milliseconds and `Z`.
    pub created_at: String,
    /// The hint given at creation, lowercase.
    pub primary_location_hint: Option<String>,
    /// The jurisdiction given at creation.
    pub jurisdiction: Option<String>,
    /// Whether replicas hold it.
    pub replicated: bool,
    /// Bytes of the file on this node.
    pub file_size: u64,
    /// User tables on this node.
    pub num_tables: u64,
    /// Region of the primary.
    pub primary_region: Region,
    /// Region of the cell's first leader.
    pub first_region: Region,
    /// The cell that has it, in a cluster of several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cell: Option<CellId>,
}

/// Which databases to list.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ListDatabases {
    /// Lists only names that contain this text.
    pub name: Option<String>,
    /// The number of databases to skip.
    pub offset: u64,
    /// The largest number of databases to return.
    pub limit: u64,
}

/// One page of a list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DatabaseList {
    /// The page.
    pub databases: Vec<DatabaseInfo>,
    /// The number of matching databases on all pages.
    pub total: u64,
}

/// A signed token that was revoked.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RevokedToken {
    /// Its `jti` claim.
    pub id: String,
    /// When it expires, in seconds since 1970. `None`: never, or it is not known.
    #[serde(default)]
    pub expires: Option<u64>,
}

impl RevokedToken {
    /// The longest identifier, in bytes.
    pub const ID_BYTES_MAX: usize = 128;
    /// The largest number of revoked tokens that the catalogue keeps.
    pub const COUNT_MAX: usize = 1000;
    /// The latest expiry, in seconds since 1970: the catalogue has no larger numbers.
    pub const EXPIRES_MAX: u64 = i64::MAX.unsigned_abs();

    /// Reads the body of a request. Unknown keys are ignored.
    pub fn parse(body: &[u8]) -> Result<Self, Failure> {
        let token: Self = parsed(body)?;
        let bytes = token.id.len();
        if !(1..=Self::ID_BYTES_MAX).contains(&bytes) {
            let text = format!(
                "Invalid property: id => has {bytes} bytes, expected 1 to {}",
                Self::ID_BYTES_MAX
            );
            return Err(Failure::new(FailureKind::BadRequest, text));
        }
        if let Some(expires) = token.expires
            && !(1..=Self::EXPIRES_MAX).contains(&expires)
        {
            let text = format!(
                "Invalid property: expires => is {expires}, expected 1 to {}",
                Self::EXPIRES_MAX
            );
            return Err(Failure::new(FailureKind::BadRequest, text));
        }
        Ok(token)
    }
}
