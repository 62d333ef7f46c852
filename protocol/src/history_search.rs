//! Searching a database's history by what its transactions did to each table.

use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::bookmark::Bookmark;
use crate::difference::RowCounts;
use crate::moment::Moment;
use crate::node::HistoryEntry;

/// The most transactions that one request to a node examines.
pub const SEARCHED_PER_REQUEST_MAX: usize = 16_000;

/// The tables whose rows a transaction changed, as in [`ChangedTable`]. The transactions of one replay share the names.
pub type CountedTables = Vec<(Arc<str>, Option<RowCounts>)>;

/// Which transactions to find, going back in time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistorySearch {
    /// The search begins with the transaction that led to this state. `None` means the present.
    pub until: Option<Moment>,
    /// Finds only transactions that changed this table, and counts only its rows.
    pub table: Option<String>,
    /// Finds only transactions that made this kind of change.
    pub kind: Option<ChangeKind>,
    /// Finds only transactions that changed at least so many rows of one table, in the way of `kind`.
    pub min_rows: u64,
    /// The most transactions to find, from 1 to 1000.
    pub limit: usize,
    /// The most transactions to examine.
    pub search: usize,
}

impl Default for HistorySearch {
    fn default() -> Self {
        Self {
            until: None,
            table: None,
            kind: None,
            min_rows: 0,
            limit: 20,
            search: 100_000,
        }
    }
}

impl HistorySearch {
    /// Whether it takes the numbers of rows to tell which transactions match.
    pub fn filters_rows(&self) -> bool {
        match self.kind {
            Some(kind) => kind != ChangeKind::Schema,
            None => self.table.is_some() || self.min_rows > 0,
        }
    }

    /// Whether a transaction is among those sought. One whose rows are unknown may be, so it matches.
    pub fn matches(&self, transaction: &FoundTransaction) -> bool {
        let tables = transaction.tables.as_ref();
        self.matches_counts(
            &transaction.entry,
            tables.map(|all| all.iter().map(|it| it.rows)),
        )
    }

    /// Like [`Self::matches`], given only the counts of each changed table.
    #[doc(hidden)]
    pub fn matches_counts(
        &self,
        entry: &HistoryEntry,
        tables: Option<impl Iterator<Item = Option<RowCounts>>>,
    ) -> bool {
        let table = self.table.as_deref();
        let mut edits = entry.schema.iter();
        let has_edit = edits.any(|it| table.is_none_or(|name| name.eq_ignore_ascii_case(&it.name)));
        if !self.filters_rows() {
            return has_edit || self.kind.is_none();
        }
        let has_rows = |rows: Option<RowCounts>| {
            rows.map_or(table.is_some(), |rows| {
                let count = match self.kind {
                    Some(ChangeKind::Insert) => rows.inserted,
                    Some(ChangeKind::Update) => rows.updated,
                    Some(ChangeKind::Delete) => rows.deleted,
                    Some(ChangeKind::Schema) | None => rows.total(),
                };
                let counts_updates = matches!(self.kind, Some(ChangeKind::Update) | None);
                count >= self.min_rows.max(1) || (counts_updates && rows.uncounted_updates)
            })
        };
        (has_edit && self.kind.is_none() && self.min_rows == 0)
            || tables.is_none_or(|mut tables| tables.any(has_rows))
    }
}

/// What a transaction can do to a table.
#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display)]
pub enum ChangeKind {
    /// The table gained rows.
    #[display("insert")]
    Insert,
    /// Rows got other values.
    #[display("update")]
    Update,
    /// The table lost rows, or was dropped with them.
    #[display("delete")]
    Delete,
    /// A table, index, view or trigger was created, altered or dropped.
    #[display("schema")]
    Schema,
}

impl FromStr for ChangeKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut kinds = [Self::Insert, Self::Update, Self::Delete, Self::Schema].into_iter();
        let found = kinds.find(|kind| kind.to_string().eq_ignore_ascii_case(text));
        found.ok_or_else(|| format!("'{text}' is none of insert, update, delete and schema"))
    }
}

/// The result of a search.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SearchResult {
    /// The matching transactions, newest first.
    pub transactions: Vec<FoundTransaction>,
    /// How many transactions were examined.
    pub searched: usize,
    /// The commit time of the oldest one that was examined.
    pub searched_back_to: Option<String>,
    /// The `until` with which the search continues. `None` if it has reached the beginning of the history.
    pub next: Option<Bookmark>,
    /// The transactions that could not be examined, because the history lacks them. A search for changes of the schema lists none.
    pub gaps: Vec<HistoryGap>,
}

/// Consecutive transactions that the history lacks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HistoryGap {
    /// The state before them.
    pub from: Bookmark,
    /// The state after them.
    pub to: Bookmark,
}

impl HistoryGap {
    /// Returns the gap between a transaction's result and the next state that is known, if there is one.
    pub fn between(from: Bookmark, to: Bookmark) -> Option<Self> {
        (from.claimed().seq < to.claimed().seq).then_some(Self { from, to })
    }
}

/// A transaction, and its net change of each table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FoundTransaction {
    /// Its time, its bookmarks and its changes of the schema.
    #[serde(flatten)]
    pub entry: HistoryEntry,
    /// The tables whose rows it changed, by name. `None` if its rows were not counted.
    pub tables: Option<Vec<ChangedTable>>,
    /// A recovery went back to a state before it, so the present state does not build on it.
    pub abandoned: bool,
}

/// Makes a transaction whose rows were not counted.
impl From<HistoryEntry> for FoundTransaction {
    fn from(entry: HistoryEntry) -> Self {
        Self {
            entry,
            tables: None,
            abandoned: false,
        }
    }
}

/// A table whose rows a transaction changed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangedTable {
    /// The table's name.
    pub name: String,
    /// `None` if its rows could not be compared, as in R*Tree, and in FTS5 without its own content.
    pub rows: Option<RowCounts>,
}
