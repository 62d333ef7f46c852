//! The messages of a stream of changes, as clients read them.

use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Cursor;
use crate::exact_json::{Exact, ExactJson};
use crate::{Bookmark, Failure, FailureKind, RequestId, Value};

/// One message of a stream. `C` is the type of a change, which depends on the [`Format`](super::Format).
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum Message<C = Change> {
    /// Changes, or a heartbeat.
    Changes(Event<C>),
    /// The node has lost contact with the leader that it follows. Sent instead of heartbeats.
    Stale {
        /// A description of the cause.
        message: String,
    },
    /// The stream has reached `until`.
    End {
        /// The bookmark of the final state.
        cursor: Cursor,
    },
    /// The stream has failed.
    Error(StreamError),
    /// A message type from a newer release. Clients ignore it.
    #[serde(other)]
    Unknown,
}

/// A transaction, or a part of a transaction or of a snapshot. A heartbeat has no changes.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Event<C = Change> {
    /// The cursor with which to resume after this event.
    pub cursor: Cursor,
    /// The state after the whole transaction or snapshot. A heartbeat has the bookmark of its cursor.
    pub bookmark: Bookmark,
    /// The time when the transaction ran, in milliseconds since 1970. It may differ between nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ts_ms: Option<u64>,
    /// The id of the request that wrote the transaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request: Option<RequestId>,
    /// Whether the event is part of a snapshot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub snapshot: bool,
    /// Whether the consumer now has the whole state at `bookmark`.
    pub last: bool,
    /// The changes, in the order in which they apply.
    pub changes: Vec<C>,
    /// The reason why the node may lack later changes. Not serialized, because it is not part of the transaction.
    #[serde(default, skip_serializing)]
    pub stale: Option<String>,
}

/// A change of a row or a table.
///
/// A row's `key` has the columns of the primary key. It has `rowid` instead if the table has none, or if one of them is NULL.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "lowercase")]
pub enum Change {
    /// A row was inserted.
    #[serde(rename = "c")]
    Create {
        /// The row's table.
        table: String,
        /// The row's key.
        key: Row,
        /// The new row.
        after: Row,
    },
    /// A row was updated, and kept its key.
    #[serde(rename = "u")]
    Update {
        /// The row's table.
        table: String,
        /// The row's key.
        key: Row,
        /// The old row.
        before: Row,
        /// The new row.
        after: Row,
    },
    /// A row was deleted.
    #[serde(rename = "d")]
    Delete {
        /// The row's table.
        table: String,
        /// The row's key.
        key: Row,
        /// The old row.
        before: Row,
    },
    /// A row of a snapshot.
    #[serde(rename = "r")]
    Read {
        /// The row's table.
        table: String,
        /// The row's key.
        key: Row,
        /// The row.
        after: Row,
    },
    /// A table was created or altered, or is in a snapshot. Existing rows keep their values by column position.
    Schema {
        /// The table.
        table: String,
        /// The table's old `CREATE` statement, if the table existed.
        before: Option<String>,
        /// The table's new `CREATE` statement.
        after: String,
        /// The table's columns, in order.
        columns: Vec<Column>,
        /// The primary key's columns, if any.
        key: Vec<String>,
        /// The values that existing rows have in added columns.
        added: Row,
    },
    /// A table was renamed, and keeps its rows.
    Rename {
        /// The new name.
        table: String,
        /// The old name.
        from: String,
    },
    /// A table was dropped with its rows.
    Drop {
        /// The table.
        table: String,
    },
    /// All earlier rows of a table are gone.
    Truncate {
        /// The table.
        table: String,
    },
    /// A virtual table has changed, whose rows cannot be reported.
    Touched {
        /// The table.
        table: String,
    },
    /// A kind of change from a newer release.
    #[serde(other)]
    Unknown,
}

/// A column of a table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Column {
    /// The column's name.
    pub name: String,
    /// The column's declared type, which may be empty.
    #[serde(rename = "type")]
    pub declared_type: String,
}

/// Columns with their values, in order. In JSON it is an object with values in the exact form.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Row(pub Vec<(String, Value)>);

impl Row {
    /// Returns the value of a column.
    pub fn get(&self, column: &str) -> Option<&Value> {
        let found = self.0.iter().find(|(name, _)| name == column);
        found.map(|(_, value)| value)
    }
}

impl Serialize for Row {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, ExactJson(value))))
    }
}

impl<'de> Deserialize<'de> for Row {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(RowVisitor)
    }
}

struct RowVisitor;

impl<'de> Visitor<'de> for RowVisitor {
    type Value = Row;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object of columns and values")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Row, A::Error> {
        let mut row = Vec::new();
        while let Some((name, Exact(value))) = map.next_entry()? {
            row.push((name, value));
        }
        Ok(Row(row))
    }
}

/// A failure after a stream has begun.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StreamError {
    /// The HTTP status that the failure would have had before the stream began.
    pub status: u16,
    /// The failure's [code](FailureKind::code).
    pub code: u32,
    /// The [name](FailureKind::name) of the failure's kind.
    pub kind: String,
    /// What went wrong.
    pub message: String,
}

impl From<Failure> for StreamError {
    fn from(Failure { kind, message, .. }: Failure) -> Self {
        Self {
            status: kind.status(),
            code: kind.code(),
            kind: kind.name().to_owned(),
            message,
        }
    }
}

/// An unknown kind from a newer release is mapped to a known kind with the same status.
impl From<StreamError> for Failure {
    fn from(error: StreamError) -> Self {
        let mut kinds = FailureKind::ALL.into_iter();
        let kind = FailureKind::from_name(&error.kind)
            .or_else(|| kinds.find(|kind| kind.status() == error.status));
        Self::new(kind.unwrap_or(FailureKind::Internal), error.message)
    }
}
