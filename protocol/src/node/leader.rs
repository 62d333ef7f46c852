//! The operations that only the leader of a cell performs, with their requests and results.

use std::fs::File;
use std::time::Duration;

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use super::{
    Answer, DatabaseInfo, DatabaseReplicas, DeletedDatabase, Exported, FirstAnswer, HistoryEntry,
    HistoryQuery, Moment, RevokedToken,
};
use crate::bookmark::Bookmark;
use crate::dump::{DumpOptions, DumpOutput};
use crate::embedded::{Pull, Pulled};
use crate::error::{Failure, FailureKind};
use crate::id::{DatabaseId, RequestId};
use crate::index_advice::IndexAdvice;
use crate::interactive::{Step, StepResult};
use crate::placement::{MoveAction, MoveStatus};
use crate::rights::Rights;

/// What only the leader of a cell does for its gateway. [`Node::leader`](super::Node::leader) returns it.
#[async_trait]
pub trait Leader: Send + Sync {
    /// Runs a file of SQL.
    async fn import(&self, import: Import) -> Result<Answer, Failure>;

    /// Takes one step of an interactive transaction.
    async fn step(&self, step: Step) -> Result<StepResult, Failure>;

    /// Rolls back an interactive transaction that no client can continue.
    fn abandon(&self, database: DatabaseId, transaction: RequestId);

    /// Returns the answer to an earlier try of a request other than SQL, if this cell has it.
    async fn first_answer(&self, request: RequestId) -> Result<Option<FirstAnswer>, Failure> {
        let _ = request;
        Ok(None)
    }

    /// Creates a database.
    async fn create(&self, create: CreateDatabase) -> Result<DatabaseInfo, Failure>;

    /// Deletes a database, once per `request`.
    async fn delete(&self, database: DatabaseId, request: Option<RequestId>)
    -> Result<(), Failure>;

    /// Changes a database's entry in the catalogue.
    async fn edit(&self, database: DatabaseId, edit: EditDatabase)
    -> Result<DatabaseInfo, Failure>;

    /// Writes what an embedded replica lacks to `output`.
    async fn pull(&self, pull: Pull, output: DumpOutput) -> Result<Pulled, Failure>;

    /// Finds the state that a database had at a moment.
    async fn bookmark_at(
        &self,
        database: DatabaseId,
        moment: Moment,
        deadline: Duration,
    ) -> Result<Bookmark, Failure>;

    /// Lists the transactions of a database, newest first.
    async fn history(
        &self,
        database: DatabaseId,
        query: HistoryQuery,
        deadline: Duration,
    ) -> Result<Vec<HistoryEntry>, Failure>;

    /// Like [`Node::export`](super::Node::export), for a past state.
    async fn export_past(
        &self,
        database: DatabaseId,
        at: Moment,
        options: DumpOptions,
        deadline: Duration,
        output: DumpOutput,
    ) -> Result<Exported, Failure>;

    /// Lists the deleted databases whose last state is kept, the last deletion first.
    async fn deleted(&self, deadline: Duration) -> Result<Vec<DeletedDatabase>, Failure>;

    /// Like [`Leader::deleted`], for one name. The list may end after the first database that is not undeleted.
    async fn deleted_named(
        &self,
        name: &str,
        deadline: Duration,
    ) -> Result<Vec<DeletedDatabase>, Failure> {
        let mut deleted = self.deleted(deadline).await?;
        deleted.retain(|it| it.name == name);
        Ok(deleted)
    }

    /// Finds indexes that improve the plan of a query, and changes nothing.
    async fn suggest_indexes(
        &self,
        database: DatabaseId,
        sql: String,
        deadline: Duration,
    ) -> Result<IndexAdvice, Failure>;

    /// Brings a database back to a past state.
    async fn restore(&self, restore: Restore) -> Result<Restored, Failure>;

    /// Reports what a restore would change, and changes nothing.
    async fn preview(
        &self,
        database: DatabaseId,
        to: Moment,
        deadline: Duration,
    ) -> Result<Preview, Failure>;

    /// Creates a deleted database again, under a new UUID.
    async fn undelete(&self, undelete: Undelete) -> Result<DatabaseInfo, Failure>;

    /// Returns the name that a deleted database had.
    async fn former_name(
        &self,
        database: DatabaseId,
        deadline: Duration,
    ) -> Result<String, Failure>;

    /// Creates a database from a state of another one.
    async fn branch(&self, branch: Branch) -> Result<DatabaseInfo, Failure>;

    /// Starts, reports on or cancels the move of a database of this cell.
    async fn move_database(
        &self,
        database: DatabaseId,
        action: MoveAction,
        request: Option<RequestId>,
        deadline: Duration,
    ) -> Result<MoveStatus, Failure> {
        let _ = (action, request, deadline);
        let text = format!("database {database} cannot move: the cluster has one cell");
        Err(Failure::new(FailureKind::BadRequest, text))
    }

    /// Reports how far each replica has applied a database.
    async fn replicas(&self, database: DatabaseId) -> Result<DatabaseReplicas, Failure>;

    /// Revokes a signed token.
    async fn revoke(&self, token: RevokedToken) -> Result<(), Failure>;
}

/// A request to run a file of SQL as one transaction, by [`Rules::Script`](super::Rules::Script).
#[derive(Debug)]
pub struct Import {
    /// The file runs on this database.
    pub database: DatabaseId,
    /// The file, in UTF-8. It may be larger than memory, and does not change any more.
    pub file: File,
    /// The client's id for this request.
    pub request: RequestId,
    /// The time that the request has left.
    pub deadline: Duration,
    /// See [`Execute::rights`](super::Execute::rights).
    pub rights: Rights,
}

/// A request to bring a database back to a past state, by one more transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Restore {
    /// The database to restore.
    pub database: DatabaseId,
    /// The state to restore.
    pub to: Moment,
    /// The client's id for this request.
    pub request: Option<RequestId>,
    /// The time that the request has left.
    pub deadline: Duration,
}

/// A request to create a deleted database again, with its last state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Undelete {
    /// The UUID that it had.
    pub database: DatabaseId,
    /// Its new name. With `None` it keeps the former one.
    pub new_name: Option<String>,
    /// The client's id for this request.
    pub request: Option<RequestId>,
    /// The time that the request has left.
    pub deadline: Duration,
}

/// A request to create a database from a present or past state of another one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Branch {
    /// The parent database.
    pub source: DatabaseId,
    /// The state of the parent. `None` means the newest that was acknowledged.
    pub at: Option<Moment>,
    /// The name of the new database.
    pub name: String,
    /// The client's id for this request.
    pub request: Option<RequestId>,
    /// The time that the request has left.
    pub deadline: Duration,
}

/// The result of a [`Restore`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Restored {
    /// The past state that was asked for.
    pub past: Bookmark,
    /// The state that holds it now.
    pub bookmark: Bookmark,
    /// The state just before the restore. Restoring it undoes the restore.
    pub previous: Bookmark,
}

/// What a restore would change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Preview {
    /// The past state that was asked for.
    pub past: Bookmark,
    /// The present state that it was compared with.
    pub present: Bookmark,
    /// The objects that differ, ordered by type and name.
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
    /// The definition is unchanged.
    Same,
    /// The object exists in both states, with different definitions.
    Changed,
    /// The object exists only in the present state.
    OnlyNow,
    /// The object exists only in the past state.
    OnlyThen,
}

/// A request to create a database.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreateDatabase {
    /// Its name.
    pub name: String,
    /// Where the client would like the primary. It is only recorded.
    pub primary_location_hint: Option<String>,
    /// The jurisdiction that the data must stay in.
    pub jurisdiction: Option<String>,
    /// Whether replicas hold it.
    pub replicated: bool,
    /// The client's id for this request.
    pub request: Option<RequestId>,
}

/// A request to change a database's entry in the catalogue. A field that is `None` is left unchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EditDatabase {
    /// Whether replicas hold it.
    pub replicated: Option<bool>,
    /// The client's id for this request.
    pub request: Option<RequestId>,
}
