//! The five traits through which the HTTP layer (the gateway) calls its node. Databases are identified by public [`DatabaseId`].
//!
//! Handlers may call [`Names`] and [`Health`] directly. They reach the other three only through the request's `Caller`, which checks
//! the client's permissions (`crates/gateway/src/access/`).

use std::time::Duration;

use async_trait::async_trait;

use super::DatabaseStatus;
use super::{
    Call, DatabaseInfo, DatabaseList, DeletedDatabase, Execute, Executed, FirstAnswer,
    ListDatabases, NodeStatus, Operation, OperationResult, RefusedSource, ReplicaStatus,
    RevokedToken,
};
use crate::attributes::Restrictions;
use crate::cluster::CommitScope;
use crate::connection_state::TokenTag;
use crate::contract::Why;
use crate::error::Failure;
use crate::id::{ClusterId, DatabaseId, LocalId, NodeId, RequestId};
use crate::interactive::{Step, StepResult};
use crate::lease::Ticket;
use crate::placement::CellId;
use crate::reads::Reads;

/// A voter or a replica.
#[async_trait]
pub trait Node: Sql + Admin + Lists + Names + Health + 'static {
    /// Returns the summary together with all databases.
    async fn status(&self) -> NodeStatus {
        let all = self.statuses(None, usize::MAX).await.into_iter();
        NodeStatus {
            databases: all.map(|(_, status)| status).collect(),
            ..self.summary().await
        }
    }
}

impl<T: Sql + Admin + Lists + Names + Health + 'static> Node for T {}

/// Runs statements.
#[async_trait]
pub trait Sql: Send + Sync {
    /// Runs statements, or says that the leader must run them.
    async fn execute(&self, request: Execute) -> Result<Executed, Failure>;

    /// Runs one step of an interactive transaction. Only the leader can.
    async fn step(&self, step: Step) -> Result<StepResult, Failure> {
        let _ = step;
        Ok(StepResult::Forward(Why::NotLeading))
    }

    /// Rolls back an interactive transaction that no client can continue.
    fn abandon(&self, database: DatabaseId, transaction: RequestId) {
        let _ = (database, transaction);
    }

    /// Notes that a token has set `PRAGMA foreign_keys` for its other connections. Only the leader can, and another node returns why not.
    async fn note_foreign_keys(
        &self,
        call: Call,
        database: DatabaseId,
        token: TokenTag,
        are_on: bool,
    ) -> Result<Option<Why>, Failure> {
        let _ = (call, database, token, are_on);
        Ok(Some(Why::NotLeading))
    }
}

/// Performs operations other than SQL statements, such as creating or exporting a database.
#[async_trait]
pub trait Admin: Send + Sync {
    /// Performs an operation. During an election, a voter first waits to see whether it becomes the leader.
    async fn perform(&self, call: Call, operation: Operation) -> Result<OperationResult, Failure>;
}

/// Lists a node's databases and status. The gateway filters out what the caller may not see.
#[async_trait]
pub trait Lists: Send + Sync {
    /// Finds a database by UUID or name. Returns `None` if this node knows of none.
    async fn database(&self, name_or_id: &str) -> Result<Option<DatabaseInfo>, Failure>;

    /// Lists databases in name order. It does not open them, so every size is reported as that of an empty database.
    async fn databases(&self, list: ListDatabases) -> Result<DatabaseList, Failure>;

    /// Returns the revoked tokens that this node knows of. Some of them may have expired since.
    fn revoked(&self) -> Vec<RevokedToken> {
        Vec::new()
    }

    /// Returns the status of up to `limit` databases after `after`, in a fixed order. Each comes with its place in that order.
    async fn statuses(
        &self,
        after: Option<LocalId>,
        limit: usize,
    ) -> Vec<(LocalId, DatabaseStatus)>;

    /// Returns the total transaction count of the selected databases. Voters and replicas keep a running total.
    async fn commits(&self, counted: CommitScope<'_>) -> u64 {
        let all = self.statuses(None, usize::MAX).await;
        let databases = all.iter().map(|(_, database)| database);
        let databases = databases.filter(|database| match counted {
            CommitScope::All => true,
            CommitScope::Listed(listed) => listed.contains(&database.uuid),
            CommitScope::Matching(matches) => matches(database.uuid, &database.name),
        });
        databases.map(|database| database.position.seq.0).sum()
    }

    /// Lists the deleted databases that can still be undeleted, newest deletion first. If `name` is given, the list may stop at the
    /// first match that has not been undeleted already.
    async fn deleted(
        &self,
        call: Call,
        name: Option<&str>,
    ) -> Result<Vec<DeletedDatabase>, Failure> {
        let _ = (call, name);
        Err(Failure::needs_leader())
    }

    /// Returns the name that a deleted database had.
    async fn former_name(&self, call: Call, database: DatabaseId) -> Result<String, Failure> {
        let _ = (call, database);
        Err(Failure::needs_leader())
    }

    /// Returns when a move of a database last began, ended or failed, in milliseconds since 1970.
    async fn last_move_ms(&self, database: DatabaseId) -> Result<Option<u64>, Failure> {
        let _ = database;
        Ok(None)
    }

    /// Returns the answer to an earlier try of an operation, if this cell has it.
    async fn first_answer(&self, request: RequestId) -> Result<Option<FirstAnswer>, Failure> {
        let _ = request;
        Ok(None)
    }
}

/// Looks up databases and tokens. The results are for routing, and must not reach a client without a permission check.
#[async_trait]
pub trait Names: Send + Sync {
    /// Looks up the identifier of a database by UUID or name, in memory.
    fn resolve(&self, name_or_id: &str) -> Option<DatabaseId>;

    /// Notes that a read is forwarded because [`Names::resolve`] did not find its database. A replica may then fetch a copy.
    fn missed(&self, name_or_id: &str) {
        let _ = name_or_id;
    }

    /// Looks up a database's name in memory. If it is unknown, tokens that are scoped by name are denied access.
    fn name(&self, database: DatabaseId) -> Option<String> {
        let _ = database;
        None
    }

    /// Looks up a database's token restrictions, in memory.
    fn restrictions(&self, database: DatabaseId) -> Restrictions {
        let _ = database;
        Restrictions::default()
    }

    /// Waits until [`Names::restrictions`] and [`Names::is_revoked`] are no older than any state that this node's copies have now.
    async fn wait_for_restrictions(&self) -> Result<(), Failure> {
        Ok(())
    }

    /// Looks up a database's setting `reads`, in memory. A node that no longer knows the database returns `fresh`.
    fn reads(&self, database: DatabaseId) -> Reads {
        let _ = database;
        Reads::Session
    }

    /// Whether a read that asks for nothing else must see every acknowledged write.
    fn has_fresh_reads(&self, database: DatabaseId) -> bool {
        self.reads(database) != Reads::Session
    }

    /// Looks up in memory whether the last call of [`Sql::note_foreign_keys`] for this token has turned them off.
    fn has_foreign_keys_off(&self, database: DatabaseId, token: TokenTag) -> bool {
        let _ = (database, token);
        false
    }

    /// Waits until this node applies all changes to a database's settings that were acknowledged before the call, or will never
    /// again go by earlier ones. Fails if it cannot tell. `name` is the database's name, and `is_own` says whether this node's cell
    /// has it. The caller sets a deadline.
    async fn catch_up(
        &self,
        database: DatabaseId,
        name: Option<&str>,
        is_own: bool,
    ) -> Result<(), Failure> {
        let _ = (database, name, is_own);
        Ok(())
    }

    /// Whether this node learns of every database of its own cell. A replica with only copies on demand does not.
    fn has_catalogue(&self) -> bool {
        true
    }

    /// Returns the ticket to send with forwarded SQL, if this replica reads the database under a lease.
    fn ticket(&self, name_or_id: &str) -> Option<Ticket> {
        let _ = name_or_id;
        None
    }

    /// Looks up in memory the UUID of the database that the engine knows by this local id.
    fn uuid_of(&self, database: LocalId) -> DatabaseId {
        database.uuid_if_first()
    }

    /// Looks up in memory which cell a replica has a database from. `None` means the node's own cell.
    fn cell_of(&self, database: DatabaseId) -> Option<CellId> {
        let _ = database;
        None
    }

    /// Returns the cell that has a database according to this voter's catalogue: this cell, or the other side of a move. Waits if a
    /// move into this cell is about to finish.
    async fn locate(
        &self,
        name_or_id: &str,
        deadline: Duration,
    ) -> Result<Option<CellId>, Failure> {
        let _ = (name_or_id, deadline);
        Ok(None)
    }

    /// Looks up in memory whether the signed token with this identifier was revoked.
    fn is_revoked(&self, token: &str) -> bool {
        let _ = token;
        false
    }
}

/// Reports whether a node can serve, and which node it follows.
#[async_trait]
pub trait Health: Send + Sync {
    /// Returns the node's status with an empty list of databases.
    async fn summary(&self) -> NodeStatus;

    /// Whether this node is a replica.
    fn is_replica(&self) -> bool {
        false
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

    /// Returns the leaders that this replica refuses to follow. Empty while it follows one.
    fn refused(&self) -> Vec<RefusedSource> {
        Vec::new()
    }

    /// Returns how much longer a request should wait for an election. It is zero if no leader is expected soon.
    fn election_wait(&self) -> Duration {
        Duration::ZERO
    }

    /// Checks with a quorum that this node is still the leader, so that its catalogue has every acknowledged change.
    async fn confirm_lead(&self, limit: Duration) -> Result<(), Failure> {
        let _ = limit;
        self.ready()
    }

    /// The broken links that a voter knows of in its cell. The first member of each pair does not reach the second.
    fn broken_links(&self) -> Vec<(NodeId, NodeId)> {
        Vec::new()
    }

    /// Whether a voter has caught up with its cell since it started, so that another voter may stop. A replica always has.
    fn has_caught_up(&self) -> bool {
        true
    }

    /// Waits until a voter that has just started serves, or hears from a leader. Until then its catalogue may lack what its log has.
    /// Returns at once if no leader is expected, and fails if one is still expected after `limit`.
    async fn wait_for_leader(&self, limit: Duration) -> Result<(), Failure> {
        let _ = limit;
        Ok(())
    }

    /// Fails if the node is so far behind that clients should go elsewhere. It still serves.
    fn check_lag(&self) -> Result<(), Failure> {
        Ok(())
    }

    /// Succeeds if the node can serve: it has recovered and, if it is a replica, has a catalogue.
    fn ready(&self) -> Result<(), Failure>;
}
