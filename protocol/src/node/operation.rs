//! The operations of a node, and the rule by which each is allowed and audited.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{HistoryQuery, Moment, RevokedToken};
use crate::attributes::{Attributes, DatabaseAccess};
use crate::bookmark::Bookmark;
use crate::dump::{DumpOptions, DumpOutput};
use crate::embedded::Wanted;
use crate::env::StoredFile;
use crate::erasure::{Branches, Erasure};
use crate::id::DatabaseId;
use crate::pattern::NamePattern;
use crate::placement::MoveAction;
use crate::rights::Right;
use crate::template::FromTemplate;

/// Work for a node that is not a client's statements. Only the leader performs it, unless a variant says otherwise. The first
/// field names the database, if there is one.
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
    /// Reports how far each replica has applied a database, as `DatabaseReplicas`.
    Replicas(DatabaseId),
    /// Finds indexes that improve the plan of this query, and changes nothing. Returns the `IndexAdvice`.
    SuggestIndexes(DatabaseId, String),
    /// Runs a file of UTF-8 as one transaction, by [`Rules::Script`](super::Rules::Script). The file may be larger than memory,
    /// and does not change any more. The call must have an id. Returns the `Answer`.
    Import(DatabaseId, Arc<dyn StoredFile>),
    /// Writes the state of any node's copy as SQL text. Reads and writes continue meanwhile. Returns `Exported`.
    Export(DatabaseId, DumpOptions, DumpOutput),
    /// Writes a past state as SQL text. Returns `Exported`.
    ExportPast(DatabaseId, Moment, DumpOptions, DumpOutput),
    /// Writes what an embedded replica lacks. Returns `Pulled`.
    Pull(DatabaseId, Wanted, DumpOutput),
    /// Returns the `Bookmark` of the state at a moment.
    BookmarkAt(DatabaseId, Moment),
    /// Lists transactions, newest first, each as a `HistoryEntry`.
    History(DatabaseId, HistoryQuery),
    /// Reports what a restore would change, and changes nothing. Returns the `Preview`.
    Preview(DatabaseId, Moment),
    /// Brings a database back to a past state, by one more transaction. With a bookmark, it fails unless that is still the newest
    /// state. Returns `Restored`.
    Restore(DatabaseId, Moment, Option<Bookmark>),
    /// Creates a deleted database again, with its last state and a new UUID, under this name or else its former one. Returns
    /// its `DatabaseInfo`.
    Undelete(DatabaseId, Option<String>),
    /// Creates a database of this name from a past state of another, or else from the newest that was acknowledged. Returns
    /// its `DatabaseInfo`.
    Branch(DatabaseId, Option<Moment>, String),
    /// Lists the next databases that match, by name and after this name, each as a `MatchedDatabase`. Only the home does this.
    Match(NamePattern, String),
    /// Revokes a signed token.
    Revoke(RevokedToken),
    /// Reports on the erasure of a database, by name or UUID, and changes nothing. Only the home does this. Returns the `Erasure`.
    FindErasure(String),
    /// Deletes a database, and has every cell remove all its past. Only the home does this. Returns the `Erasure`.
    Erase(DatabaseId, Option<Branches>),
    /// Has any node remove what it still has of erased databases. Returns the `Remains`.
    RemoveRemains(Erasure),
    /// Lists the replicas that have ever connected, each as a `KnownReplica`. Only the home does this.
    ListReplicas,
    /// Takes the replica with this id, of 16 hexadecimal digits, off that list. Only the home does this. Returns the rest of the list.
    ForgetReplica(String),
}

/// Says who may ask for an operation, and what the audit trail records of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rule<'o> {
    /// The caller needs this right on the target.
    pub right: Right,
    /// What the operation works on.
    pub target: Target<'o>,
    /// What it gives out of a database's content.
    pub gives: Gives,
    /// The action in its audit event. `None`: it is not audited.
    pub event: Option<&'static str>,
}

/// What an operation works on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target<'o> {
    /// A database.
    Database(DatabaseId),
    /// The name of a new database.
    Name(&'o str),
    /// A database whose content goes to a new one of this name. The caller must also be allowed to create that.
    Copy(DatabaseId, &'o str),
    /// The name of a new database. The caller must also be allowed to read the template. On first use, it is enough that its token
    /// has this template, and may read a database of that name.
    Template(&'o FromTemplate),
    /// A deleted database that comes back under this name. Rights follow names, so unless that is its former name, the caller
    /// needs the rights of a branch too.
    Renamed(DatabaseId, &'o str),
    /// All databases that can match. The caller needs the right on each such name, whether a database has it or not.
    Pattern(&'o NamePattern),
    /// Something of this name that concerns all databases. The caller needs the right on all of them.
    Cluster(&'o str),
    /// A database with its former UUIDs and its branches. Their names may have had other owners, so the caller needs the right on
    /// all databases.
    Lineage(DatabaseId),
}

/// What an operation gives out of a database's content, past the checks of SQL. A text names the operation in a refusal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Gives {
    /// Neither rows nor pages.
    Nothing,
    /// The present rows.
    Rows,
    /// No rows, but it tells of earlier states.
    Past(&'static str),
    /// The rows of an earlier state, or their number.
    PastRows(&'static str),
    /// Pages. They keep the bytes of deleted rows.
    Pages(&'static str),
}

impl Operation {
    /// Returns the rule of this operation. The gateway applies it before a node sees the operation.
    #[rustfmt::skip]
    pub fn rule(&self) -> Rule<'_> {
        use Gives::{Nothing, Pages, Past, PastRows, Rows};
        use Right::{Administer, Read, Schema, Write};
        use Target::{Cluster, Copy, Database, Lineage, Name, Pattern, Renamed, Template};

        let (right, target, gives, event) = match self {
            Self::Create(create) => (Administer, Name(&create.name), Nothing, Some("create")),
            Self::CreateFrom(from) if from.is_first_use => (Read, Template(from), Rows, Some("create")),
            Self::CreateFrom(from) => (Administer, Template(from), Pages("a copy of a template"), Some("create")),
            Self::Delete(id) => (Administer, Database(*id), Nothing, Some("delete")),
            Self::Edit(id, _) => (Administer, Database(*id), Nothing, Some("change")),
            Self::Move(id, MoveAction::Start(_)) => (Administer, Database(*id), Nothing, Some("move")),
            Self::Move(id, MoveAction::Cancel) => (Administer, Database(*id), Nothing, Some("cancel-move")),
            Self::Move(id, MoveAction::Status) => (Administer, Database(*id), Nothing, None),
            Self::Verify(id) => (Administer, Database(*id), Nothing, None),
            Self::Replicas(id) => (Read, Database(*id), Nothing, None),
            Self::SuggestIndexes(id, _) => (Read, Database(*id), Nothing, None),
            // SQLite finds out whether the file needs more.
            Self::Import(id, _) => (Write, Database(*id), Nothing, Some("import")),
            Self::Export(id, ..) => (Read, Database(*id), Rows, Some("export")),
            Self::ExportPast(id, ..) => (Read, Database(*id), PastRows("reading a past state"), Some("export")),
            Self::Pull(id, wanted, _) => {
                // The pulls that follow the whole file come every few seconds.
                let event = matches!(wanted, Wanted::File { .. }).then_some("export");
                (Read, Database(*id), Pages("an embedded replica"), event)
            }
            Self::BookmarkAt(id, _) => (Read, Database(*id), Past("looking up a past state"), None),
            Self::History(id, _) => (Read, Database(*id), Past("listing the history"), None),
            Self::Preview(id, _) => (Read, Database(*id), PastRows("the preview of a restore"), None),
            // A restore changes rows and schema.
            Self::Restore(id, ..) => (Schema, Database(*id), PastRows("a restore"), Some("restore")),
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
        Rule { right, target, gives, event }
    }
}

impl Target<'_> {
    /// Returns the database, if the target is a single one.
    pub fn database(self) -> Option<DatabaseId> {
        match self {
            Self::Database(id) | Self::Copy(id, _) | Self::Renamed(id, _) => Some(id),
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
    /// Its name.
    pub name: String,
    /// Where the client would like the primary. It is only recorded.
    pub primary_location_hint: Option<String>,
    /// The jurisdiction that the data must stay in.
    pub jurisdiction: Option<String>,
    /// Whether replicas hold it.
    pub replicated: bool,
    /// The bytes that its file may grow to, in place of the cell's default.
    pub size_limit: Option<u64>,
    /// What a branch or an undeleted database takes over from its source.
    pub attributes: Attributes,
}

/// How large a database's file may grow. In JSON it is a number of bytes, or `null` for the default of the database's cell.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SizeLimit(pub Option<u64>);

/// A request to change a database's entry in the catalogue. A field that is `None` is left unchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EditDatabase {
    /// Whether replicas hold it.
    pub replicated: Option<bool>,
    /// How large its file may grow.
    pub size_limit: Option<SizeLimit>,
    /// What tokens without the right `administer` may do with it.
    pub access: Option<DatabaseAccess>,
    /// The access stays as it is if it is this.
    pub unless_access: Option<DatabaseAccess>,
    /// Whether to end the tokens that name its present generation.
    pub rotates_tokens: bool,
}
