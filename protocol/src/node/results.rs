//! The results of operations.

use serde::{Deserialize, Serialize};

use super::{
    Answer, DatabaseInfo, DatabaseReplicas, Exported, HistoryList, Integrity, Verification,
};
use crate::bookmark::Bookmark;
use crate::cluster::KnownReplica;
use crate::difference::{Comparison, RestoreChanges};
use crate::embedded::PullResult;
use crate::erasure::{Erasure, Remains};
use crate::index_advice::IndexAdvice;
use crate::pattern::MatchedDatabase;
use crate::placement::MoveStatus;
use crate::revert::{RevertPreview, Reverted};

/// The result of an [`Operation`](super::Operation). It converts from and to the type that the operation names.
#[derive(Debug, derive_more::From, derive_more::TryInto)]
pub enum OperationResult {
    /// The operation has no result.
    Nothing(()),
    /// The answer to statements.
    Answer(Answer),
    /// A bookmark.
    Bookmark(Bookmark),
    /// The difference between two states.
    Comparison(Comparison),
    /// The description of a database.
    Database(DatabaseInfo),
    /// The result of a deletion.
    Deleted(Deleted),
    /// The status of an erasure.
    Erasure(Erasure),
    /// An export.
    Exported(Exported),
    /// Entries of the history of a database.
    History(HistoryList),
    /// Advice on indexes.
    IndexAdvice(IndexAdvice),
    /// The result of an integrity check.
    Integrity(Integrity),
    /// The replicas that have ever connected.
    KnownReplicas(Vec<KnownReplica>),
    /// Databases that match a pattern.
    Matched(Vec<MatchedDatabase>),
    /// The progress of a move.
    Move(MoveStatus),
    /// What a restore would change.
    Preview(Preview),
    /// The result of an embedded replica's pull.
    PullResult(PullResult),
    /// The data of erased databases that a node has not removed yet.
    Remains(Remains),
    /// The replicas of a database.
    Replicas(DatabaseReplicas),
    /// The result of a restore.
    Restored(Restored),
    /// What a revert would do.
    RevertPreview(RevertPreview),
    /// The result of a revert.
    Reverted(Reverted),
    /// The result of verifying a checksum.
    Verification(Verification),
}

impl OperationResult {
    /// Returns the result. Panics if it has another type.
    pub fn into_result<T: TryFrom<Self>>(self) -> T {
        let result = T::try_from(self).ok();
        result.expect("an operation has one type of result")
    }
}

/// The result of a deletion.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Deleted {
    /// The leader keeps no history, or could not add the last state to it. So an undeletion may fail.
    pub lacks_last_state: bool,
}

/// The result of a restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Restored {
    /// The past state that was asked for.
    pub past: Bookmark,
    /// The new state, which has the content of `past`.
    pub bookmark: Bookmark,
    /// The state just before the restore. Restoring it undoes the restore.
    pub previous: Bookmark,
}

/// What a restore would change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Preview {
    /// The past state that was asked for.
    pub past: Bookmark,
    /// The current state that `past` was compared with.
    pub present: Bookmark,
    /// What differs between the two.
    pub changes: RestoreChanges,
}

/// A table, index, view or trigger that a restore would change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Difference {
    /// `table`, `index`, `view` or `trigger`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The object's name.
    pub name: String,
    /// How the object's definition differs.
    pub schema: SchemaChange,
    /// Rows that are in the present table alone: a restore deletes them.
    pub rows_only_now: u64,
    /// Rows that were in the past table alone: a restore brings them back.
    pub rows_only_then: u64,
    /// Rows that exist in both states, with different values.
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
