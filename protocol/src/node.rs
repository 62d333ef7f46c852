//! What the HTTP face asks of a node: the one trait that primary and replica implement.

use std::fs::File;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::bookmark::Bookmark;
use crate::cell::CellStatus;
use crate::connection::ConnectionState;
pub use crate::contract::Past;
use crate::contract::{Delivered, Freshness, OnMiss, ReadContract, Why};
use crate::d1::parsed;
use crate::dump::{DumpOptions, DumpOutput};
use crate::embedded::{Pull, Pulled};
use crate::error::{Failure, FailureKind};
use crate::id::{ClusterId, DatabaseId, NodeId, Region, RequestId, Term};
use crate::interactive::{Step, StepResult};
use crate::position::Position;
use crate::render::{AnswerBounds, AnswerShape, Renderer, ServedBy, Tally, ValueForm};
use crate::rights::Rights;
use crate::value::Statement;

/// Run these statements, as one transaction.
#[derive(Clone, PartialEq, Debug)]
pub struct Execute {
    /// Where.
    pub database: DatabaseId,
    /// What. Each text may hold several statements.
    pub statements: Vec<Statement>,
    /// The client's name for this request, if it gave one: a retry under the same name counts once.
    pub request: Option<RequestId>,
    /// How fresh: not before what its session has seen.
    pub read: ReadContract,
    /// How fresh: not too long ago.
    pub freshness: Freshness,
    /// By when, from now.
    pub deadline: Duration,
    /// What else, if not.
    pub on_miss: OnMiss,
    /// Shape of the answer.
    pub shape: AnswerShape,
    /// Form of the values in the answer.
    pub form: ValueForm,
    /// What the statements may say beyond SQL that reads and writes.
    pub rules: Rules,
    /// What the client may do here. One that may not write is refused where the writer's SQLite begins, whatever it says. The
    /// HTTP face puts in what the client's token allows, whatever its handlers say.
    pub rights: Rights,
    /// How long SQLite may work on the statements, if that is bounded beside the deadline: waiting does not count. The HTTP
    /// face puts it in, whatever its handlers say.
    pub run_max: Option<Duration>,
    /// The state of the client's connection. `None`: it has none, and the request runs as on a new one.
    pub connection: Option<ConnectionState>,
}

impl Execute {
    /// A sink for its answer.
    pub fn renderer(&self, bounds: AnswerBounds, served_by: &ServedBy) -> Renderer {
        Renderer::new(self.shape, self.form, bounds, served_by).on(self.connection.clone())
    }

    /// The tighter one of the bounds on time, for messages.
    pub fn time_max(&self) -> Duration {
        let run_max = self.run_max.unwrap_or(Duration::MAX);
        self.deadline.min(run_max)
    }
}

/// Run a file of SQL as one transaction, by [`Rules::Script`].
#[derive(Debug)]
pub struct Import {
    /// Where.
    pub database: DatabaseId,
    /// The file, in UTF-8. It may be larger than memory, and does not change any more.
    pub file: File,
    /// The client's name for this request.
    pub request: RequestId,
    /// By when, from now.
    pub deadline: Duration,
    /// See [`Execute::rights`].
    pub rights: Rights,
}

/// How the statements of a request are taken.
///
/// `PRAGMA foreign_keys = off` takes effect among the PRAGMAs that a request begins with, and in a file outside of its own
/// `BEGIN` and `COMMIT`. Unless the client has a connection, the statements then commit only if no foreign key is violated.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Rules {
    /// As statements of one transaction that is not theirs to begin or end.
    #[default]
    Request,
    /// As a file: `BEGIN`, `COMMIT` and `END` do nothing, no rows are returned, and the answer is one element,
    /// the sum over all statements, with their number in `num_queries`.
    Script,
}

/// What became of an [`Execute`] that did not fail.
#[derive(Clone, PartialEq, Debug)]
pub enum Executed {
    /// Done here.
    Answer(Answer),
    /// This node cannot or should not do it; nothing happened. Send the request, as it came, to the
    /// primary. Only a node that does not lead says so.
    Forward(Why),
}

/// Statements that ran.
#[derive(Clone, PartialEq, Debug)]
pub struct Answer {
    /// D1's `result` array, as JSON.
    pub results: Bytes,
    /// The state that was read or written.
    pub bookmark: Bookmark,
    /// Whether a recorded answer of an earlier try was repeated.
    pub repeated: bool,
    /// What it cost; nothing if it was repeated.
    pub tally: Tally,
    /// How fresh it is, and what that took.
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

/// Bring a database back to what it was, by one more transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Restore {
    /// Which.
    pub database: DatabaseId,
    /// To what.
    pub to: Past,
    /// The client's name for this request.
    pub request: Option<RequestId>,
    /// By when, from now.
    pub deadline: Duration,
}

/// Make a deleted database again, as it was in the end.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Undelete {
    /// The UUID that it had.
    pub database: DatabaseId,
    /// Its name from now on. `None`: as before.
    pub new_name: Option<String>,
    /// The client's name for this request.
    pub request: Option<RequestId>,
    /// By when, from now.
    pub deadline: Duration,
}

/// Make a database that begins with what another one holds, or held.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Branch {
    /// The other one.
    pub source: DatabaseId,
    /// Which of its states. `None`: the newest that was acknowledged.
    pub at: Option<Past>,
    /// Name of the new one.
    pub name: String,
    /// The client's name for this request.
    pub request: Option<RequestId>,
    /// By when, from now.
    pub deadline: Duration,
}

/// What came of a [`Restore`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Restored {
    /// The past state that was asked for.
    pub past: Bookmark,
    /// The state that holds it now.
    pub bookmark: Bookmark,
    /// The state just before. To restore that one undoes it.
    pub previous: Bookmark,
}

/// What a restore would change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Preview {
    /// The past state that was asked for.
    pub past: Bookmark,
    /// The present state that it was compared with.
    pub present: Bookmark,
    /// All that is not the same in both, by type and name.
    pub differences: Vec<Difference>,
}

/// Something in a database that a restore would change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Difference {
    /// `table`, `index`, `view` or `trigger`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Its name.
    pub name: String,
    /// What is different about its definition.
    pub schema: SchemaChange,
    /// Rows that are in the present table alone: a restore deletes them.
    pub rows_only_now: u64,
    /// Rows that were in the past table alone: a restore brings them back.
    pub rows_only_then: u64,
    /// Rows that are in both, with other values.
    pub rows_changed: u64,
}

/// How the definition of a table, an index, a view or a trigger differs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SchemaChange {
    /// It does not.
    Same,
    /// There are two.
    Changed,
    /// There is one at present, and was none.
    OnlyNow,
    /// There was one, and is none.
    OnlyThen,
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
}

/// Make a database.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreateDatabase {
    /// Its name.
    pub name: String,
    /// Where the client would like the primary. It is only recorded.
    pub primary_location_hint: Option<String>,
    /// Where data may lie. Recorded.
    pub jurisdiction: Option<String>,
    /// Whether replicas hold it.
    pub replicated: bool,
    /// The client's name for this request.
    pub request: Option<RequestId>,
}

/// Change what the catalogue says of a database. What is `None` stays.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EditDatabase {
    /// Whether replicas hold it.
    pub replicated: Option<bool>,
    /// The client's name for this request.
    pub request: Option<RequestId>,
}

/// Which databases to list.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ListDatabases {
    /// Only names that contain this.
    pub name: Option<String>,
    /// Skip so many.
    pub offset: u64,
    /// At most so many.
    pub limit: u64,
}

/// One page of a list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DatabaseList {
    /// The page.
    pub databases: Vec<DatabaseInfo>,
    /// Matching databases in all.
    pub total: u64,
}

/// Which part a node plays.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// A voter of the cell. One of them leads.
    Primary,
    /// A follower of the stream in another region.
    Replica,
}

/// Where one database stands on a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DatabaseStatus {
    /// The database.
    pub uuid: DatabaseId,
    /// Its name; empty for the catalogue.
    pub name: String,
    /// The state readers see.
    pub position: Position,
    /// Why it does not answer, if it does not.
    pub damaged: Option<String>,
}

/// A node's account of itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Its identifier.
    pub node: NodeId,
    /// Its part.
    pub role: Role,
    /// Its region.
    pub region: Region,
    /// Whether it can take writes itself now.
    pub leading: bool,
    /// Newest term it has seen.
    pub term: Term,
    /// Base URL of the primary, if known.
    pub primary_url: Option<String>,
    /// Its databases.
    pub databases: Vec<DatabaseStatus>,
    /// On a primary: the replicas connected to it.
    pub replicas: Vec<ReplicaStatus>,
    /// On a primary: its cell.
    #[serde(default)]
    pub cell: Option<CellStatus>,
}

/// A node that leads, and that a replica refuses to follow or to forward to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RefusedSource {
    /// Its base URL.
    pub url: String,
    /// Why the replica refuses it, and what the operator can do.
    pub reason: String,
}

/// A replica as its primary sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// Its identifier.
    pub node: NodeId,
    /// Its region.
    pub region: Region,
    /// Databases it follows.
    pub databases: u64,
    /// Transactions committed and not yet confirmed applied there, over all databases.
    pub behind: u64,
    /// Age of the oldest of them in milliseconds, by the primary's clock alone; zero when none.
    pub confirm_lag_ms: u64,
    /// Base URL under which it says that it is reached.
    #[serde(default)]
    pub url: Option<String>,
    /// Microseconds that the newest message which it answered, a transaction or a heartbeat, took there and
    /// back, its own work included.
    #[serde(default)]
    pub round_trip_us: Option<u64>,
}

/// One database as far as its replicas have it, as the node that leads sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DatabaseReplicas {
    /// The database.
    pub uuid: DatabaseId,
    /// Where it is on the node that leads.
    pub position: Position,
    /// The replicas that follow it and are connected, by region and identifier.
    pub replicas: Vec<DatabaseReplica>,
}

/// One database on one replica.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DatabaseReplica {
    /// The replica, as text: programs that read every number as a float would round it.
    #[serde(with = "crate::cluster::as_text")]
    pub node: NodeId,
    /// Its region.
    pub region: Region,
    /// Base URL under which it says that it is reached.
    pub url: Option<String>,
    /// The newest state that it said its readers see. `None`: it has said of none yet.
    pub applied: Option<Position>,
    /// Transactions committed and not known to be applied there, at most.
    pub behind: u64,
    /// Age of the oldest that was sent and is not confirmed, in milliseconds, by the leader's clock alone; zero
    /// when none.
    pub lag_ms: u64,
}

/// The content of a database, recomputed from its pages.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Verification {
    /// The state that was read.
    pub position: Position,
    /// The checksum its pages give.
    pub computed: crate::position::StateChecksum,
    /// Pages read.
    pub pages: u64,
    /// Whether both agree.
    pub intact: bool,
}

/// A signed token that was called back.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RevokedToken {
    /// Its identifier: what it has as `jti`.
    pub id: String,
    /// When it expires, in seconds since 1970. `None`: never, or it is not known.
    #[serde(default)]
    pub expires: Option<u64>,
}

impl RevokedToken {
    /// Bytes of an identifier at most.
    pub const ID_BYTES_MAX: usize = 128;
    /// How many are remembered at a time.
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

/// A node, as the HTTP face sees it. Its handlers see it through a guard that knows what a request may do: a new method
/// has to be let through there as well (`crates/gateway/src/access/guarded.rs`).
#[async_trait]
pub trait Node: Send + Sync + 'static {
    /// Runs statements.
    async fn execute(&self, request: Execute) -> Result<Executed, Failure>;

    /// Runs a file of SQL. Only the node that leads does.
    async fn import(&self, import: Import) -> Result<Answer, Failure>;

    /// Takes a step in a transaction that stays open between requests. Only the node that leads has such.
    async fn step(&self, step: Step) -> Result<StepResult, Failure> {
        drop(step);
        Ok(StepResult::Forward(Why::NotLeading))
    }

    /// Undoes a transaction that stays open: nobody is left who could go on with it.
    fn abandon(&self, database: DatabaseId, transaction: RequestId) {
        let _ = (database, transaction);
    }

    /// Finds a database by UUID or name. `None` when this node knows of none.
    async fn database(&self, name_or_id: &str) -> Result<Option<DatabaseInfo>, Failure>;

    /// The identifier of a database given by UUID or name, from memory. `None` when unknown here.
    fn resolve(&self, name_or_id: &str) -> Option<DatabaseId>;

    /// The name of a database, from memory. `None` when unknown here: a token that names databases then opens none.
    fn name(&self, database: DatabaseId) -> Option<String> {
        let _ = database;
        None
    }

    /// Lists databases by name, from the catalogue alone: sizes are those of an empty database.
    async fn databases(&self, list: ListDatabases) -> Result<DatabaseList, Failure>;

    /// Makes a database. Primary only.
    async fn create(&self, create: CreateDatabase) -> Result<DatabaseInfo, Failure>;

    /// Deletes a database, once per `request`. Primary only.
    async fn delete(&self, database: DatabaseId, request: Option<RequestId>)
    -> Result<(), Failure>;

    /// Changes what the catalogue says of a database. Primary only.
    async fn edit(
        &self,
        database: DatabaseId,
        edit: EditDatabase,
    ) -> Result<DatabaseInfo, Failure> {
        let _ = edit;
        let text = format!("this node cannot change database {database}");
        Err(Failure::new(FailureKind::Unavailable, text))
    }

    /// Recomputes the checksum of a database from its pages.
    async fn verify(&self, database: DatabaseId) -> Result<Verification, Failure>;

    /// Writes a database as SQL text to `output`, all of it as of one state. Reads and writes go on meanwhile.
    async fn export(
        &self,
        database: DatabaseId,
        options: DumpOptions,
        deadline: Duration,
        output: DumpOutput,
    ) -> Result<Exported, Failure> {
        drop((options, output));
        let text = format!("this node cannot export database {database} within {deadline:?}");
        Err(Failure::new(FailureKind::Unavailable, text))
    }

    /// Writes what an embedded replica lacks to `output`. For the node that leads.
    async fn pull(&self, pull: Pull, output: DumpOutput) -> Result<Pulled, Failure> {
        drop(output);
        let text = format!("this node has no replica follow database {}", pull.database);
        Err(Failure::new(FailureKind::Unavailable, text))
    }

    /// The newest state of a database at a time, in milliseconds since 1970. Primary only.
    async fn bookmark_at(
        &self,
        database: DatabaseId,
        time_ms: u64,
        deadline: Duration,
    ) -> Result<Bookmark, Failure> {
        let text = format!(
            "this node cannot look up within {deadline:?} where database {database} was at {time_ms}"
        );
        Err(Failure::new(FailureKind::Unavailable, text))
    }

    /// Brings a database back to a past state. Primary only.
    async fn restore(&self, restore: Restore) -> Result<Restored, Failure> {
        let text = format!("this node cannot restore database {}", restore.database);
        Err(Failure::new(FailureKind::Unavailable, text))
    }

    /// Says what a restore would change, and changes nothing. Primary only.
    async fn preview(
        &self,
        database: DatabaseId,
        to: Past,
        deadline: Duration,
    ) -> Result<Preview, Failure> {
        let _ = to;
        let text = format!(
            "this node cannot compare database {database} with its past within {deadline:?}"
        );
        Err(Failure::new(FailureKind::Unavailable, text))
    }

    /// Makes a deleted database again, under a new UUID. Primary only.
    async fn undelete(&self, undelete: Undelete) -> Result<DatabaseInfo, Failure> {
        let text = format!("this node cannot bring back database {}", undelete.database);
        Err(Failure::new(FailureKind::Unavailable, text))
    }

    /// Returns the name that a deleted database had. Primary only.
    async fn former_name(
        &self,
        database: DatabaseId,
        deadline: Duration,
    ) -> Result<String, Failure> {
        let text = format!("this node cannot look up database {database} within {deadline:?}");
        Err(Failure::new(FailureKind::Unavailable, text))
    }

    /// Makes a database out of a state of another one. Primary only.
    async fn branch(&self, branch: Branch) -> Result<DatabaseInfo, Failure> {
        let text = format!(
            "this node cannot make a branch of database {}",
            branch.source
        );
        Err(Failure::new(FailureKind::Unavailable, text))
    }

    /// How far each replica has a database. For the node that leads.
    async fn replicas(&self, database: DatabaseId) -> Result<DatabaseReplicas, Failure> {
        let text = format!("this node does not ship database {database}");
        Err(Failure::new(FailureKind::Unavailable, text))
    }

    /// Whether the signed token of this identifier was called back, from memory.
    fn is_revoked(&self, token: &str) -> bool {
        let _ = token;
        false
    }

    /// The signed tokens that were called back, as far as this node knows; also some that have expired since.
    fn revoked(&self) -> Vec<RevokedToken> {
        Vec::new()
    }

    /// Calls back a signed token. Primary only.
    async fn revoke(&self, token: RevokedToken) -> Result<(), Failure> {
        let text = format!("this node cannot call back token '{}'", token.id);
        Err(Failure::new(FailureKind::Unavailable, text))
    }

    /// A node's account of itself.
    async fn status(&self) -> NodeStatus;

    /// Which cluster it is of, once it knows.
    fn cluster(&self) -> Option<ClusterId> {
        None
    }

    /// Where to forward to: base URL of the node that leads, unless it is this one.
    fn upstream(&self) -> Option<String>;

    /// The nodes that a replica refuses. Empty while it follows a source.
    fn refused(&self) -> Vec<RefusedSource> {
        Vec::new()
    }

    /// How much longer it is worth waiting for somebody to lead: nothing where nobody is about to.
    fn patience(&self) -> Duration {
        Duration::ZERO
    }

    /// Whether a voter has caught up with its cell since it started, so that another voter may stop. A replica always has.
    fn has_caught_up(&self) -> bool {
        true
    }

    /// Whether it can serve: recovered, and (replica) it has a catalogue.
    fn ready(&self) -> Result<(), Failure>;
}
