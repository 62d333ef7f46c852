//! The difference between two states of a database, or of two databases.

use serde::{Deserialize, Serialize};

use crate::bookmark::Bookmark;
use crate::moment::Moment;
use crate::node::{Difference, SchemaChange, SchemaEditKind};

/// The most rows of each kind that a comparison lists for one table.
pub const LISTED_ROWS_MAX: usize = 1000;

/// Which two states to compare, and in what detail. The default compares a branch with its parent.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CompareQuery {
    /// The name or UUID of the database that has the first state. `None` means the same database, or its parent if `from` is
    /// `None` too.
    pub from_database: Option<String>,
    /// The first state. `None` means the present.
    pub from: Option<Moment>,
    /// The second state. `None` means the present.
    pub to: Option<Moment>,
    /// Compares only the table, or other object, of this name.
    pub table: Option<String>,
    /// How many inserted, updated and deleted rows to list for each table. With 0 they are only counted.
    pub rows: usize,
}

/// What leads from one state to another.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Comparison {
    /// The name of the database that has the first state.
    pub from_database: String,
    /// The first state.
    pub from_bookmark: Bookmark,
    /// The second state.
    pub to_bookmark: Bookmark,
    /// The objects that differ, ordered by type and name.
    pub differences: Vec<ObjectDifference>,
}

/// A table, index, view or trigger that differs between two states.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ObjectDifference {
    /// `table`, `index`, `view` or `trigger`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The object's name.
    pub name: String,
    /// What happened to its definition, if anything.
    pub schema: Option<SchemaEditKind>,
    /// Its definition in the first state, if that was altered or dropped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sql_before: Option<String>,
    /// Its definition in the second state, if that was altered or created.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sql_after: Option<String>,
    /// The numbers of all rows that differ.
    #[serde(flatten)]
    pub counts: RowCounts,
    /// Its rows could not be compared, as in a virtual table that SQLite cannot list. Any may differ, although `counts` has only zeros.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uncounted: bool,
    /// Some or all of those rows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rows: Vec<RowDifference>,
}

impl ObjectDifference {
    /// Whether this is a virtual table with the same definition and rows, but another stored index. A full-text table without
    /// content shows nothing else of its changes.
    pub fn differs_only_in_index(&self) -> bool {
        self.schema.is_none() && self.known_counts() == [Some(0); 3]
    }

    /// Returns the numbers of inserted, updated and deleted rows, each if it is known.
    pub fn known_counts(&self) -> [Option<u64>; 3] {
        let counts = self.counts;
        let updated = (!counts.uncounted_updates).then_some(counts.updated);
        [Some(counts.inserted), updated, Some(counts.deleted)]
            .map(|it| it.filter(|_| !self.uncounted))
    }
}

/// The net change of a table's rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RowCounts {
    /// Rows that only the second state has.
    pub inserted: u64,
    /// Rows that both states have, with different values.
    pub updated: u64,
    /// Rows that only the first state has.
    pub deleted: u64,
    /// More rows may be updated: columns were renamed or replaced, and it is not certain which became which.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uncounted_updates: bool,
}

impl RowCounts {
    /// Returns the number of rows that differ in any way.
    pub fn total(self) -> u64 {
        self.inserted + self.updated + self.deleted
    }
}

/// A row that differs. Values are SQL literals. One that is too long is cut, and followed by `…`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RowDifference {
    /// The condition that finds the row, such as `id = 7`.
    pub key: String,
    /// The columns and values in the first state, unless the row was inserted. An update has only those that differ.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<Vec<(String, String)>>,
    /// The same in the second state, unless the row was deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<Vec<(String, String)>>,
}

/// What a restore would change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RestoreChanges {
    /// The objects that differ, ordered by type and name.
    pub differences: Vec<Difference>,
    /// The tables among them whose rows could not be compared. Any of those rows may differ, although the counts are 0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uncounted: Vec<String>,
    /// The tables among them in which more rows may be changed than were counted. See [`RowCounts::uncounted_updates`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uncounted_updates: Vec<String>,
}

impl RestoreChanges {
    /// Returns the numbers of an object's rows that exist only now, only then, and with other values, each if it is known.
    pub fn known_counts(&self, of: &Difference) -> [Option<u64>; 3] {
        let is_in = |names: &[String]| of.kind == "table" && names.contains(&of.name);
        let changed = (!is_in(&self.uncounted_updates)).then_some(of.rows_changed);
        [Some(of.rows_only_now), Some(of.rows_only_then), changed]
            .map(|it| it.filter(|_| !is_in(&self.uncounted)))
    }
}

/// Takes the way from the past state to the present.
impl From<Vec<ObjectDifference>> for RestoreChanges {
    fn from(found: Vec<ObjectDifference>) -> Self {
        let names = |is_meant: fn(&&ObjectDifference) -> bool| {
            found
                .iter()
                .filter(is_meant)
                .map(|it| it.name.clone())
                .collect()
        };
        Self {
            uncounted: names(|it| it.uncounted),
            uncounted_updates: names(|it| it.counts.uncounted_updates),
            differences: found.into_iter().map(Difference::from).collect(),
        }
    }
}

/// Describes the way from a past state to the present as what a restore of that state would change.
impl From<ObjectDifference> for Difference {
    fn from(found: ObjectDifference) -> Self {
        Self {
            kind: found.kind,
            name: found.name,
            schema: match found.schema {
                None => SchemaChange::Same,
                Some(SchemaEditKind::Altered) => SchemaChange::Changed,
                Some(SchemaEditKind::Created) => SchemaChange::OnlyNow,
                Some(SchemaEditKind::Dropped) => SchemaChange::OnlyThen,
            },
            rows_only_now: found.counts.inserted,
            rows_only_then: found.counts.deleted,
            rows_changed: found.counts.updated,
        }
    }
}
