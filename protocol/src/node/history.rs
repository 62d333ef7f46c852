//! Listings from the leader's history: a database's transactions, and the deleted databases.

use std::collections::HashSet;

use serde::{Deserialize, Serialize};

use crate::bookmark::Bookmark;
use crate::id::DatabaseId;
use crate::moment::Moment;
use crate::position::Position;

/// Which transactions of a database to list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HistoryQuery {
    /// The list begins with the transaction that led to this state. `None` means the present.
    pub until: Option<Moment>,
    /// Whether to list only the transactions that changed the schema.
    pub schema_only: bool,
    /// The largest number of transactions to list.
    pub limit: usize,
}

/// The answer to a [`HistoryQuery`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistoryList {
    /// The state from which the list goes back. The history may lack the last transactions before it.
    pub until: Bookmark,
    /// The transactions, newest first.
    pub entries: Vec<HistoryEntry>,
    /// The states after those of them that a recovery has abandoned, by going back to an earlier state.
    pub abandoned: HashSet<Position>,
}

/// One committed transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HistoryEntry {
    /// The commit time, in ISO 8601 with milliseconds and `Z`.
    pub time: String,
    /// The state after the transaction.
    pub bookmark: Bookmark,
    /// The state before the transaction.
    pub previous_bookmark: Bookmark,
    /// The number of pages written.
    pub pages: u32,
    /// Whether the database was later deleted and undeleted. If so, only a full bookmark can refer to this state.
    pub before_undelete: bool,
    /// The transaction's schema changes, tables first.
    pub schema: Vec<SchemaEdit>,
}

impl HistoryEntry {
    /// Estimates the entry's memory.
    #[doc(hidden)]
    pub fn memory_bytes(&self) -> usize {
        let edits = self.schema.iter().map(SchemaEdit::memory_bytes);
        size_of::<Self>() + self.time.capacity() + edits.sum::<usize>()
    }
}

/// What a transaction did to one object of the schema.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SchemaEdit {
    /// `table`, `index`, `view` or `trigger`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The name of the object.
    pub name: String,
    /// Whether the object was created, altered or dropped.
    pub change: SchemaEditKind,
}

impl SchemaEdit {
    /// Estimates the edit's memory, including the allocator's rounding.
    #[doc(hidden)]
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.name.len() + 48
    }
}

/// What happened to an object of the schema. A renamed one is dropped and created.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, derive_more::Display,
)]
#[serde(rename_all = "lowercase")]
pub enum SchemaEditKind {
    /// The object existed only before the transaction.
    #[display("dropped")]
    Dropped,
    /// The object's definition changed.
    #[display("altered")]
    Altered,
    /// The object existed only after the transaction.
    #[display("created")]
    Created,
}

/// A deleted database whose last state is still kept.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct DeletedDatabase {
    /// The deleted database's UUID.
    pub uuid: DatabaseId,
    /// The deleted database's name.
    pub name: String,
    /// The creation time, in ISO 8601 with milliseconds and `Z`.
    pub created_at: String,
    /// The deletion time. For a database deleted by an earlier release, the time of its last write.
    pub deleted_at: String,
    /// Whether the database has been undeleted already.
    #[serde(skip)]
    pub is_undeleted: bool,
}
