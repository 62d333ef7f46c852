//! What the leader lists from its history: the transactions of a database, and the deleted databases.

use serde::{Deserialize, Serialize};

use crate::bookmark::Bookmark;
use crate::id::DatabaseId;
use crate::moment::Moment;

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

/// One committed transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HistoryEntry {
    /// When it was committed: ISO 8601 with milliseconds and `Z`.
    pub time: String,
    /// The state after it.
    pub bookmark: Bookmark,
    /// The state before it.
    pub previous_bookmark: Bookmark,
    /// The number of pages that it wrote.
    pub pages: u32,
    /// Whether the database was deleted and undeleted since. Short bookmarks do not name such states.
    pub before_undelete: bool,
    /// What it did to the schema, tables first.
    pub schema: Vec<SchemaEdit>,
}

/// What a transaction did to one object of the schema.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SchemaEdit {
    /// `table`, `index`, `view` or `trigger`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The name of the object.
    pub name: String,
    /// What happened to it.
    pub change: SchemaEditKind,
}

/// What happened to an object of the schema. A renamed one is dropped and created.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SchemaEditKind {
    /// It existed only before the transaction.
    Dropped,
    /// Its definition changed.
    Altered,
    /// It existed only after the transaction.
    Created,
}

/// A deleted database whose last state is still kept.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct DeletedDatabase {
    /// The UUID that it had.
    pub uuid: DatabaseId,
    /// The name that it had.
    pub name: String,
    /// When it was created: ISO 8601 with milliseconds and `Z`.
    pub created_at: String,
    /// When it was deleted. If an earlier version deleted it, this is the time of its last write.
    pub deleted_at: String,
    /// Whether it was undeleted already.
    #[serde(skip)]
    pub is_undeleted: bool,
}
