//! The operations of a node, and the rule by which each is allowed and audited.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{HistoryQuery, Moment, RevokedToken};
use crate::attributes::{Attributes, DatabaseAccess};
use crate::bookmark::Bookmark;
use crate::difference::CompareQuery;
use crate::dump::{DumpOptions, DumpOutput};
use crate::embedded::PullTarget;
use crate::env::StoredFile;
use crate::erasure::{Branches, Erasure};
use crate::id::DatabaseId;
use crate::pattern::NamePattern;
use crate::placement::MoveAction;
use crate::reads::Reads;
use crate::revert::RevertRequest;
use crate::rights::Right;
use crate::table_rights::TableRights;
use crate::template::FromTemplate;

/// An administrative operation: any request other than a SQL query. It runs on the leader unless noted otherwise. A variant's first
/// field is the database, if it has one.
#[allow(missing_debug_implementations)] // An output is a closure.
pub enum Operation {
    /// Creates a database. Returns its `DatabaseInfo`.
    Create(CreateDatabase),
    /// Creates a database as a copy of the newest state of a template, in whichever cell that is. Returns its `DatabaseInfo`.
    CreateFrom(FromTemplate),
    /// Deletes a database.
    Delete(DatabaseId),
    /// Changes a database's entry in the catalogue. Returns its `DatabaseInfo`.
    Edit(DatabaseId, EditDatabase),
    /// Starts, reports on or cancels a move. Returns the `MoveStatus`.
    Move(DatabaseId, MoveAction),
    /// Recomputes the checksum of any node's copy from its pages. Returns the `Verification`.
    Verify(DatabaseId),
    /// Runs SQLite's integrity check on any node's copy. Returns its `Integrity`.
    CheckIntegrity(DatabaseId),
    /// Reports how far each replica has applied a database, as `DatabaseReplicas`.
    Replicas(DatabaseId),
    /// Finds indexes that improve the plan of this query, and changes nothing. Returns the `IndexAdvice`.
    SuggestIndexes(DatabaseId, String),
    /// Runs a file of UTF-8 as one transaction, by [`Rules::Script`](super::Rules::Script). The file may be larger than memory,
    /// and does not change any more. The call must have an id. The last field has the tables to which the caller is limited.
    /// Returns the `Answer`.
    Import(DatabaseId, Arc<dyn StoredFile>, Option<Arc<TableRights>>),
    /// Writes the state of any node's copy as SQL text. Reads and writes continue meanwhile. Returns `Exported`.
    Export(DatabaseId, DumpOptions, DumpOutput),
    /// Writes a past state as SQL text. Returns `Exported`.
    ExportPast(DatabaseId, Moment, DumpOptions, DumpOutput),
    /// Writes what an embedded replica lacks. Returns `PullResult`.
    Pull(DatabaseId, PullTarget, DumpOutput),
    /// Returns the `Bookmark` of the state at a moment.
    BookmarkAt(DatabaseId, Moment),
    /// Lists transactions. Returns a `HistoryList`.
    History(DatabaseId, HistoryQuery),
    /// Reports what a restore would change, and changes nothing. Returns the `Preview`.
    Preview(DatabaseId, Moment),
    /// Compares a state of this database with one of the second, which is in the same cell and may be the same database. Returns
    /// the `Comparison`.
    Compare(DatabaseId, DatabaseId, CompareQuery),
    /// Brings a database back to a past state, by one more transaction. With a bookmark, it fails unless that is still the newest
    /// state. Returns `Restored`.
    Restore(DatabaseId, Moment, Option<Bookmark>),
    /// Undoes what some transactions did to rows, by one more transaction. Returns `Reverted`.
    Revert(DatabaseId, RevertRequest),
    /// Tries a revert, and changes nothing. Returns the `RevertPreview`.
    PreviewRevert(DatabaseId, RevertRequest),
    /// Creates a deleted database again, with its last state and a new UUID, under this name or else its former one. Returns
    /// its `DatabaseInfo`.
    Undelete(DatabaseId, Option<String>),
    /// Creates a database of this name from a past state of another, or else from the newest that was acknowledged. Returns
    /// its `DatabaseInfo`.
    Branch(DatabaseId, Option<Moment>, String),
    /// Lists a page of matching databases after the given name, in name order, as `MatchedDatabase`s. Home cell only.
    Match(NamePattern, String),
    /// Revokes a signed token.
    Revoke(RevokedToken),
    /// Reports on the erasure of a database, by name or UUID, and changes nothing. Home cell only. Returns the `Erasure`.
    FindErasure(String),
    /// Deletes a database, and makes every cell remove its history. Home cell only. Returns the `Erasure`.
    Erase(DatabaseId, Option<Branches>),
    /// Removes a node's leftover data of erased databases. Runs on any node. Returns the `Remains`.
    RemoveRemains(Erasure),
    /// Lists the replicas that have ever connected, each as a `KnownReplica`. Home cell only.
    ListReplicas,
    /// Removes the replica with this id (16 hex digits) from the known replicas, and returns the rest. Home cell only.
    ForgetReplica(String),
}

/// The authorization and audit rule of an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rule<'o> {
    /// The permission that the caller needs on the target.
    pub right: Right,
    /// What the operation works on.
    pub target: Target<'o>,
    /// Which of a database's content the operation exposes.
    pub exposes: Exposes,
    /// The action name in the audit event. `None`: the operation is not audited.
    pub event: Option<&'static str>,
}

/// What an operation works on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target<'o> {
    /// A database.
    Database(DatabaseId),
    /// Two databases. The caller needs the permission on both.
    Both(DatabaseId, DatabaseId),
    /// The name of a new database.
    Name(&'o str),
    /// A database to copy, and the name of the new one. The caller must also be allowed to create the new one.
    Copy(DatabaseId, &'o str),
    /// A database to create from a template. The caller also needs read permission on the template. If the database is created
    /// automatically on first use, the token need only name the template and be allowed to read the new database.
    Template(&'o FromTemplate),
    /// A database to undelete under the given name. Permissions are granted by name, so a new name also requires the permissions for
    /// creating a branch.
    Renamed(DatabaseId, &'o str),
    /// A pattern of database names. The caller needs the permission for every name that could match, even unused ones.
    Pattern(&'o NamePattern),
    /// A named cluster-wide object, such as a token or a replica. The caller needs the permission on all databases.
    Cluster(&'o str),
    /// A database with its former UUIDs and its branches. These may have had other owners, so the caller needs the permission on all
    /// databases.
    Lineage(DatabaseId),
}

/// The database content that an operation exposes, bypassing SQL's checks. The string names the operation in errors.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exposes {
    /// Neither rows nor pages.
    Nothing,
    /// The present rows.
    Rows,
    /// Metadata about earlier states, but no rows.
    Past(&'static str),
    /// The rows of an earlier state, or their number.
    PastRows(&'static str),
    /// Raw pages, which may still contain the bytes of deleted rows.
    Pages(&'static str),
}

impl Operation {
    /// Returns the rule of this operation. The gateway applies it before a node sees the operation.
    #[rustfmt::skip]
    pub fn rule(&self) -> Rule<'_> {
        use Exposes::{Nothing, Pages, Past, PastRows, Rows};
        use Right::{Administer, Read, Schema, Write};
        use Target::{Both, Cluster, Copy, Database, Lineage, Name, Pattern, Renamed, Template};

        let (right, target, exposes, event) = match self {
            Self::Create(create) => (Administer, Name(&create.name), Nothing, Some("create")),
            Self::CreateFrom(from) if from.is_first_use => (Read, Template(from), Rows, Some("create")),
            Self::CreateFrom(from) => (Administer, Template(from), Pages("a copy of a template"), Some("create")),
            Self::Delete(id) => (Administer, Database(*id), Nothing, Some("delete")),
            Self::Edit(id, _) => (Administer, Database(*id), Nothing, Some("change")),
            Self::Move(id, MoveAction::Start(_)) => (Administer, Database(*id), Nothing, Some("move")),
            Self::Move(id, MoveAction::Cancel) => (Administer, Database(*id), Nothing, Some("cancel-move")),
            Self::Move(id, MoveAction::Status) => (Administer, Database(*id), Nothing, None),
            Self::Verify(id) | Self::CheckIntegrity(id) => (Administer, Database(*id), Nothing, None),
            Self::Replicas(id) => (Read, Database(*id), Nothing, None),
            Self::SuggestIndexes(id, _) => (Read, Database(*id), Nothing, None),
            // Any further permissions that the file needs are checked as SQLite runs it.
            Self::Import(id, ..) => (Write, Database(*id), Nothing, Some("import")),
            Self::Export(id, ..) => (Read, Database(*id), Rows, Some("export")),
            Self::ExportPast(id, ..) => (Read, Database(*id), PastRows("reading a past state"), Some("export")),
            Self::Pull(id, wanted, _) => {
                // Audit only the download of the whole file: incremental pulls come every few seconds.
                let event = matches!(wanted, PullTarget::File { .. }).then_some("export");
                (Read, Database(*id), Pages("an embedded replica"), event)
            }
            Self::BookmarkAt(id, _) => (Read, Database(*id), Past("looking up a past state"), None),
            Self::History(id, _) => (Read, Database(*id), Past("listing the history"), None),
            Self::Preview(id, _) => (Read, Database(*id), PastRows("the preview of a restore"), None),
            Self::Compare(id, other, _) => (Read, Both(*id, *other), PastRows("comparing two states"), None),
            // A restore changes rows and schema.
            Self::Restore(id, ..) => (Schema, Database(*id), PastRows("a restore"), Some("restore")),
            Self::Revert(id, _) => (Schema, Database(*id), PastRows("a revert"), Some("revert")),
            // The preview holds the writer, as the revert does.
            Self::PreviewRevert(id, _) => (Schema, Database(*id), PastRows("the preview of a revert"), None),
            Self::Undelete(id, name) => {
                let target = name.as_ref().map_or(Database(*id), |name| Renamed(*id, name));
                (Administer, target, Pages("an undeletion"), Some("undelete"))
            }
            Self::Branch(id, _, name) => (Read, Copy(*id, name), Pages("a branch"), Some("branch")),
            Self::Match(pattern, _) => (Read, Pattern(pattern), Nothing, None),
            Self::Revoke(token) => (Administer, Cluster(&token.id), Nothing, Some("revoke")),
            Self::FindErasure(name) => (Administer, Cluster(name), Nothing, None),
            Self::Erase(id, _) => (Administer, Lineage(*id), Nothing, Some("erase")),
            Self::RemoveRemains(erasure) => (Administer, Cluster(&erasure.database.name), Nothing, None),
            Self::ListReplicas => (Administer, Cluster("*"), Nothing, None),
            Self::ForgetReplica(node) => (Administer, Cluster(node), Nothing, Some("forget-replica")),
        };
        Rule { right, target, exposes, event }
    }

    /// Whether the operation changes nothing. An operation that is not listed here is refused in a read-only request.
    pub fn only_reads(&self) -> bool {
        matches!(
            self,
            Self::Move(_, MoveAction::Status)
                | Self::Verify(_)
                | Self::CheckIntegrity(_)
                | Self::Replicas(_)
                | Self::SuggestIndexes(..)
                | Self::Export(..)
                | Self::ExportPast(..)
                | Self::Pull(..)
                | Self::BookmarkAt(..)
                | Self::History(..)
                | Self::Preview(..)
                | Self::PreviewRevert(..)
                | Self::Compare(..)
                | Self::Match(..)
                | Self::FindErasure(_)
                | Self::ListReplicas
        )
    }
}

impl Target<'_> {
    /// Returns the existing database that the operation mainly works on, if there is one.
    pub fn database(self) -> Option<DatabaseId> {
        match self {
            Self::Database(id) | Self::Both(id, _) | Self::Copy(id, _) | Self::Renamed(id, _) => {
                Some(id)
            }
            Self::Name(_)
            | Self::Template(_)
            | Self::Pattern(_)
            | Self::Cluster(_)
            | Self::Lineage(_) => None,
        }
    }
}

/// A request to create a database.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreateDatabase {
    /// The new database's name.
    pub name: String,
    /// The region in which the client would like the database to take its writes.
    pub primary_location_hint: Option<String>,
    /// The jurisdiction that the data must stay in.
    pub jurisdiction: Option<String>,
    /// Whether replicas hold the database.
    pub replicated: bool,
    /// The maximum file size in bytes. It overrides the cell's default.
    pub size_limit: Option<u64>,
    /// The requested or inherited attributes. An empty database without `reads` gets the cell's default.
    pub attributes: Attributes,
}

/// How large a database may grow. In JSON it is a number of bytes, or `null` for the default of the database's cell.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SizeLimit(pub Option<u64>);

/// A request to change a database's entry in the catalogue. A field that is `None` is left unchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EditDatabase {
    /// Whether replicas hold the database.
    pub replicated: Option<bool>,
    /// The size limit.
    pub size_limit: Option<SizeLimit>,
    /// What tokens without the `administer` permission may do with the database.
    pub access: Option<DatabaseAccess>,
    /// Ignore `access` if the current access level equals this.
    pub unless_access: Option<DatabaseAccess>,
    /// Whether to invalidate the tokens of the database's current token generation.
    pub rotates_tokens: bool,
    /// Whether deleting and erasing the database are refused.
    pub delete_protection: Option<bool>,
    /// Whether a transaction is refused if dropping a table costs rows of another.
    pub drop_protection: Option<bool>,
    /// What a read without a bookmark sees.
    pub reads: Option<Reads>,
}
