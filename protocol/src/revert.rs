//! Reverting: undoing what some transactions did to rows, by one new transaction that keeps the later ones.

use serde::{Deserialize, Serialize};

use crate::bookmark::Bookmark;
use crate::difference::{RowCounts, RowDifference};
use crate::node::SchemaEditKind;

/// Which transactions to revert, and how. A transaction is named by the state after it: a bookmark, or its short form.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RevertRequest {
    /// The transaction, or the first of a range.
    pub transaction: String,
    /// The last transaction of a range.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub through: Option<String>,
    /// The tables to revert. Without any, it is all that the transactions changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tables: Vec<String>,
    /// What happens to conflicts.
    #[serde(default)]
    pub conflicts: OnConflict,
    /// The bookmark of a preview. What was written after that is never overwritten.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previewed: Option<Bookmark>,
}

/// What a revert does if a value was changed since, or if a row would break a constraint.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnConflict {
    /// The revert fails, and changes no row.
    #[default]
    Stop,
    /// The revert keeps the later values, and reverts all others.
    Keep,
    /// The revert overwrites the later values. It leaves a row that would break a constraint, or whose rowid a different row has now.
    Overwrite,
}

/// What a revert would do. With [`OnConflict::Stop`], the counts are those of [`OnConflict::Keep`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RevertPreview {
    /// The state in which the revert was tried.
    pub bookmark: Bookmark,
    /// The number of transactions after the reverted ones. What they derived from the reverted values stays.
    pub later_transactions: u64,
    /// The tables that would change or have conflicts, by name.
    pub tables: Vec<RevertedTable>,
    /// What else the transactions changed, and the revert leaves as it is.
    pub notes: Vec<String>,
}

/// What a revert would do to one table.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RevertedTable {
    /// The table's present name.
    pub name: String,
    /// Whether the revert creates or drops the table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<SchemaEditKind>,
    /// The numbers of its rows.
    #[serde(flatten)]
    pub counts: RevertCounts,
    /// A few of the rows that would change.
    pub rows: Vec<RowDifference>,
    /// A few of the conflicts.
    pub conflicts: Vec<RevertConflict>,
}

/// The rows that a revert changes, and those with a conflict. A row with a conflict in one column may change in another.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RevertCounts {
    /// The rows that it changes.
    #[serde(flatten)]
    pub changed: RowCounts,
    /// The rows with a conflict that keep a later value, or stay away.
    pub kept: u64,
    /// The rows with a conflict that lose a later value.
    pub overwritten: u64,
}

/// A row that cannot simply go back.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RevertConflict {
    /// The condition that finds the row, such as `"id" = 7`.
    pub key: String,
    /// What stands in the way.
    pub reason: String,
}

/// The result of a revert.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Reverted {
    /// The state after the revert, which also names the revert's own transaction.
    pub bookmark: Bookmark,
    /// The rows of all tables. A retry lacks them if the first answer was not kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rows: Option<RevertCounts>,
}

impl RevertCounts {
    /// Returns the sums of these tables.
    pub fn of(tables: &[RevertedTable]) -> Self {
        let mut sum = Self::default();
        for RevertedTable { counts, .. } in tables {
            sum.changed.inserted += counts.changed.inserted;
            sum.changed.updated += counts.changed.updated;
            sum.changed.deleted += counts.changed.deleted;
            sum.kept += counts.kept;
            sum.overwritten += counts.overwritten;
        }
        sum
    }
}

impl RevertedTable {
    /// Whether the revert changes the table or any of its rows.
    pub fn changes(&self) -> bool {
        self.schema.is_some() || self.counts.changed.total() > 0
    }
}
