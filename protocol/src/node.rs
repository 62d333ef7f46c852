//! The interface between the gateway and a node: the traits that make a [`Node`], and their requests and results.

mod first_answer;
mod history;
mod operation;
mod results;
mod status;
mod traits;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::first_answer::{FirstAnswer, Outcome};
pub use self::history::{
    DeletedDatabase, HistoryEntry, HistoryList, HistoryQuery, SchemaEdit, SchemaEditKind,
};
pub use self::operation::{
    CreateDatabase, EditDatabase, Exposes, Operation, Rule, SizeLimit, Target,
};
pub use self::results::{Deleted, Difference, OperationResult, Preview, Restored, SchemaChange};
pub use self::status::{
    DatabaseReplica, DatabaseReplicas, DatabaseStatus, Integrity, NodeStatus, RefusedSource,
    ReplicaStatus, Role, Verification,
};
pub use self::traits::{Admin, Health, Lists, Names, Node, Sql};
use crate::attributes::Restrictions;
use crate::bookmark::Bookmark;
use crate::catalogue::CatalogueEntry;
use crate::connection_state::ConnectionState;
use crate::contract::{Delivered, Freshness, OnMiss, ReadContract, Why};
use crate::d1::{invalid_property, parsed};
use crate::error::Failure;
use crate::id::{DatabaseId, Region, RequestId};
use crate::lease::LeaseNote;
pub use crate::moment::Moment;
use crate::placement::CellId;
use crate::position::PAGE_SIZE;
use crate::reads::Reads;
use crate::render::{AnswerBounds, AnswerShape, Renderer, RowShape, ServedBy, Tally, ValueForm};
use crate::retry::Retry;
use crate::rights::Rights;
use crate::table_rights::TableRights;
use crate::value::Statement;

/// The request context that is passed from the gateway down to SQLite: the caller's permissions, the deadline and the request id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Call {
    /// The caller's permissions on the database. Without write permission, no statement reaches the write connection.
    pub rights: Rights,
    /// The deadline, on Tokio's clock, which a simulation controls. Check it only through `tidemark_host::Deadline`.
    pub expires: Instant,
    /// The time that was left when the node was called, for error messages.
    pub limit: Duration,
    /// The request's idempotency key, if any. Retries with the same id take effect only once.
    pub request: Option<RequestId>,
    /// The age of the request, if an earlier try may have run.
    pub retry: Option<Retry>,
    /// The number of the [`Ticket`](crate::lease::Ticket) of the replica that forwarded the request. The response must then have the
    /// answer's bookmark, or a later one, in `x-d1-bookmark`.
    pub ticket: Option<u64>,
    /// The caller may see no state that was replaced before this time, in milliseconds since 1970. With 0 it sees all.
    pub since_ms: u64,
}

impl Call {
    /// Whether the caller may not see the traces that search indexes and statistics keep of deleted rows. They tell no time, so
    /// that holds for everybody who does not see all of the past.
    pub const fn hides_traces(&self) -> bool {
        self.since_ms > 0
    }
}

/// A request to run statements as one transaction.
#[derive(Clone, PartialEq, Debug)]
pub struct Execute {
    /// The caller, the deadline and the id.
    pub call: Call,
    /// The statements run on this database.
    pub database: DatabaseId,
    /// The statements, in order. Each text may hold several.
    pub statements: Vec<Statement>,
    /// The state must not be older than what the client's session has seen.
    pub read: ReadContract,
    /// Bounds the age of the state, or names a past state.
    pub freshness: Freshness,
    /// What to do if this node cannot satisfy `read` and `freshness` in time.
    pub on_miss: OnMiss,
    /// Shape of the answer.
    pub shape: AnswerShape,
    /// Form of the values in the answer.
    pub form: ValueForm,
    /// Says whether the statements are a request or a script.
    pub rules: Rules,
    /// Limits how long SQLite may work on the statements; waiting does not count.
    pub run_max: Option<Duration>,
    /// The state of the client's connection. `None`: it has none, and the request runs as on a new one.
    pub connection: Option<ConnectionState>,
    /// The tables to which the caller is limited, if any.
    pub tables: Option<Arc<TableRights>>,
}

impl Execute {
    /// Returns a request that the leader answers, with D1's values in arrays.
    pub fn new(call: Call, database: DatabaseId, statements: Vec<Statement>) -> Self {
        Self {
            call,
            database,
            statements,
            read: ReadContract::Primary,
            freshness: Freshness::Any,
            on_miss: OnMiss::Error,
            shape: RowShape::Arrays.into(),
            form: ValueForm::D1,
            rules: Rules::Request,
            run_max: None,
            connection: None,
            tables: None,
        }
    }

    /// Returns a renderer for the answer.
    pub fn renderer(&self, bounds: AnswerBounds, served_by: &ServedBy) -> Renderer {
        Renderer::new(self.shape, self.form, bounds, served_by)
            .on(self.connection.clone())
            .limited_to(self.tables.clone())
            .hiding_traces(self.call.hides_traces())
    }

    /// Returns the tighter of the two time limits, for error messages.
    pub fn time_max(&self) -> Duration {
        let run_max = self.run_max.unwrap_or(Duration::MAX);
        self.call.limit.min(run_max)
    }
}

/// Whether SQL runs as an ordinary request or as a script, such as an imported file.
///
/// `PRAGMA foreign_keys = off` works only among a request's leading PRAGMAs, or outside a script's `BEGIN` … `COMMIT`. Foreign keys
/// are then still checked at commit, unless the client uses a stateful connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Rules {
    /// The statements run in one transaction, which they may not begin or end.
    #[default]
    Request,
    /// The statements are a script: `BEGIN`, `COMMIT` and `END` do nothing, and no rows are returned. The answer has one element,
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
    /// Whether this is a replay of the stored response to an earlier attempt.
    pub repeated: bool,
    /// What the statements cost. It is zero for a repeated answer.
    pub tally: Tally,
    /// How fresh the state was, and how long the node waited for it.
    pub delivered: Delivered,
    /// How read leases bear on the answer, if they do.
    pub lease: Option<LeaseNote>,
    /// The connection state after the statements. `None` if the request had none, or if the response is a replay.
    pub connection: Option<Box<ConnectionState>>,
}

/// The result of a completed export.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Exported {
    /// The state that was exported.
    pub bookmark: Bookmark,
}

/// A database's description, based on its catalogue entry.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DatabaseInfo {
    /// The database's UUID.
    pub uuid: DatabaseId,
    /// The database's name, unique in the cluster.
    pub name: String,
    /// The creation time, in ISO 8601 with milliseconds and `Z`.
    pub created_at: String,
    /// The hint given at creation, lowercase.
    pub primary_location_hint: Option<String>,
    /// The jurisdiction given at creation.
    pub jurisdiction: Option<String>,
    /// Whether replicas hold the database.
    pub replicated: bool,
    /// The maximum file size in bytes, if the database has its own limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_limit: Option<u64>,
    /// The restrictions on the database's tokens.
    #[serde(flatten)]
    pub restrictions: Restrictions,
    /// What a read without a bookmark sees. `None` means `session`.
    #[serde(
        default,
        deserialize_with = "Reads::deserialize_stored",
        skip_serializing_if = "Option::is_none"
    )]
    pub reads: Option<Reads>,
    /// Bytes of the file on this node.
    pub file_size: u64,
    /// The bytes that count against the size limit: those of the file, without its free pages. Only set if a limit applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_size: Option<u64>,
    /// The cell's size limit in bytes, if that applies to the database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_size_limit: Option<u64>,
    /// The database that this one began as a branch or a copy of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<DatabaseId>,
    /// User tables on this node.
    pub num_tables: u64,
    /// Region of the primary.
    pub primary_region: Region,
    /// Region of the cell's first leader.
    pub first_region: Region,
    /// The database's cell, if the cluster has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cell: Option<CellId>,
    /// Set only in the response to an undeletion, if the history may have lacked the database's last writes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_lack_writes: bool,
}

impl DatabaseInfo {
    /// Describes a database as if it were empty, and as if its cell had always been led from `region`.
    pub fn of_entry(entry: &CatalogueEntry, cell: Option<CellId>, region: &Region) -> Self {
        Self {
            uuid: entry.uuid,
            name: entry.name.clone(),
            created_at: entry.created_at.clone(),
            primary_location_hint: entry.primary_location_hint.clone(),
            jurisdiction: entry.jurisdiction.clone(),
            replicated: entry.replicated,
            size_limit: entry.size_limit,
            restrictions: entry.attributes.restrictions,
            reads: entry.attributes.reads.and_then(Reads::unless_default),
            file_size: PAGE_SIZE as u64,
            used_size: None,
            default_size_limit: None,
            parent: entry.attributes.parent(),
            num_tables: 0,
            primary_region: region.clone(),
            first_region: region.clone(),
            cell,
            may_lack_writes: false,
        }
    }
}

/// Which databases to list.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ListDatabases {
    /// Lists only names that contain this text.
    pub name: Option<String>,
    /// Lists and counts only the names after this one.
    pub after: Option<String>,
    /// The names and UUIDs of the only databases that the caller wants. A node may list others too.
    pub only: Option<Vec<String>>,
    /// The number of databases to skip.
    pub offset: u64,
    /// The largest number of databases to return.
    pub limit: u64,
}

/// One page of a list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DatabaseList {
    /// The databases on this page.
    pub databases: Vec<DatabaseInfo>,
    /// The number of matching databases on all pages.
    pub total: u64,
}

/// A signed token that was revoked.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RevokedToken {
    /// The token's `jti` claim.
    pub id: String,
    /// The token's expiry, in seconds since 1970. `None`: never, or unknown.
    #[serde(default)]
    pub expires: Option<u64>,
}

/// The expiry of each revoked token, by its identifier. Clones compare in constant time.
pub type Revocations = Arc<std::collections::BTreeMap<String, Option<u64>>>;

impl RevokedToken {
    /// The longest identifier, in bytes.
    pub const ID_BYTES_MAX: usize = 128;
    /// The largest number of revoked tokens that the catalogue keeps.
    pub const COUNT_MAX: usize = 1000;
    /// The latest allowed expiry, in seconds since 1970. It is the largest integer that the catalogue can store.
    pub const EXPIRES_MAX: u64 = i64::MAX.unsigned_abs();

    /// Reads the body of a request. Unknown keys are ignored.
    pub fn parse(body: &[u8]) -> Result<Self, Failure> {
        let token: Self = parsed(body)?;
        let bytes = token.id.len();
        if !(1..=Self::ID_BYTES_MAX).contains(&bytes) {
            let reason = format!("has {bytes} bytes, expected 1 to {}", Self::ID_BYTES_MAX);
            return Err(invalid_property("id", reason));
        }
        if let Some(expires) = token.expires
            && !(1..=Self::EXPIRES_MAX).contains(&expires)
        {
            let reason = format!("is {expires}, expected 1 to {}", Self::EXPIRES_MAX);
            return Err(invalid_property("expires", reason));
        }
        Ok(token)
    }
}
