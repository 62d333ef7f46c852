//! Query results: rows, execution metadata and the bookmark.

use std::str::FromStr;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidemark_protocol::exact_json::Exact;
use tidemark_protocol::{Delivered, RequestId, Value};

use crate::error::Error;
use crate::row;

/// The execution metadata of one statement: D1's `meta`.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Meta {
    /// The build of the server that ran the statement.
    pub served_by: String,
    /// The region of the node that ran the statement.
    pub served_by_region: Option<String>,
    /// Whether the primary ran the statement.
    pub served_by_primary: bool,
    /// Time in SQLite, without the network. In JSON milliseconds, as D1 has it.
    #[serde(with = "milliseconds")]
    pub duration: Duration,
    /// Rows changed, those of triggers and cascades included.
    pub changes: i64,
    /// The last inserted rowid of the connection, whatever statement set it.
    pub last_row_id: i64,
    /// Whether the statement wrote.
    pub changed_db: bool,
    /// Bytes of the database after the statement.
    pub size_after: u64,
    /// Rows read, by libSQL's count.
    pub rows_read: u64,
    /// Rows written, by libSQL's count, index entries included.
    pub rows_written: u64,
    /// Double-quoted words that named no column, so that SQLite took them for strings. At most ten are listed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub double_quoted_strings: Vec<String>,
}

mod milliseconds {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(time: &Duration, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_f64(time.as_secs_f64() * 1000.0)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
        let ms = f64::deserialize(from)?;
        // An invalid duration must not fail the whole response.
        Ok(Duration::try_from_secs_f64(ms / 1000.0).unwrap_or_default())
    }
}

/// Rows of one statement as `T`.
#[derive(Clone, PartialEq, Debug)]
pub struct QueryResult<T> {
    /// The rows.
    pub rows: Vec<T>,
    /// The execution metadata.
    pub meta: Meta,
    /// The bookmark of the database state that was read or written.
    pub bookmark: Option<String>,
}

/// The result of a statement that was run only for its effect.
#[derive(Clone, PartialEq, Debug)]
pub struct Outcome {
    /// The execution metadata. All zero and empty if an earlier attempt took effect and its response was not stored.
    pub meta: Meta,
    /// The bookmark of the database state that was read or written.
    pub bookmark: Option<String>,
}

/// The untyped rows of one statement. Columns are in order, including those with duplicate names.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct RawResult {
    /// Names of the columns. Empty for a statement without a result.
    pub columns: Vec<String>,
    /// The rows, each with one value per column.
    pub rows: Vec<Vec<Value>>,
    /// The execution metadata.
    pub meta: Meta,
    /// The bookmark of the database state that was read or written.
    pub bookmark: Option<String>,
}

impl RawResult {
    /// The rows as `T`: a struct by column name, a tuple by position, anything else from the only column.
    pub fn typed<T: DeserializeOwned>(self) -> Result<QueryResult<T>, Error> {
        let rows = self
            .rows
            .into_iter()
            .enumerate()
            .map(|(index, values)| {
                row::from_row(&self.columns, values)
                    .map_err(|error| Error::decode(format!("row {index}: {error}")))
            })
            .collect::<Result<_, _>>()?;
        Ok(QueryResult {
            rows,
            meta: self.meta,
            bookmark: self.bookmark,
        })
    }

    /// The first row as `T`.
    pub(crate) fn first<T: DeserializeOwned>(self) -> Result<Option<T>, Error> {
        let Some(values) = self.rows.into_iter().next() else {
            return Ok(None);
        };
        row::from_row(&self.columns, values)
            .map(Some)
            .map_err(|error| Error::decode(format!("row 0: {error}")))
    }

    /// The value of `column` in the first row as `T`.
    pub(crate) fn first_column<T: DeserializeOwned>(
        self,
        column: &str,
    ) -> Result<Option<T>, Error> {
        // If column names repeat, the last wins, as when a row is read into a struct.
        let Some(index) = self.columns.iter().rposition(|name| name == column) else {
            return Err(Error::decode(format!(
                "no column '{column}' among '{}'",
                self.columns.join("', '")
            )));
        };
        let Some(mut values) = self.rows.into_iter().next() else {
            return Ok(None);
        };
        // The index is in bounds: row lengths were checked when the response was parsed.
        row::from_value(values.swap_remove(index))
            .map(Some)
            .map_err(|error| Error::decode(format!("row 0: column '{column}': {error}")))
    }
}

/// The answer to one request: a result per statement, in order.
#[derive(Clone, PartialEq, Debug)]
#[non_exhaustive]
pub struct Answers<R = RawResult> {
    /// One result per statement. Empty if an earlier attempt of the request took effect and its response was not stored, for example
    /// because it was too large.
    pub results: Vec<R>,
    /// The bookmark of the database state that was read or written.
    pub bookmark: Option<String>,
    /// The node that ran the request.
    pub served_by: Option<ServedBy>,
    /// Whether an earlier attempt took effect, and this is its stored response, which may lack the results.
    pub repeated: bool,
    /// How long nodes waited, how stale the response may be, and why the request was forwarded, if it was.
    pub delivered: Delivered,
    /// The id the request was sent under.
    pub request: RequestId,
    /// How many times the request was sent.
    pub attempts: u32,
}

impl Answers {
    /// The result of the last statement.
    pub(crate) fn into_last(mut self) -> Result<RawResult, Error> {
        if self.lacks_results() {
            let request = self.request;
            let bookmark = self.bookmark.as_deref().unwrap_or("an unnamed state");
            return Err(Error::decode(format!(
                "request {request} took effect at {bookmark}, but the answer of its first try was not kept"
            )));
        }
        self.results
            .pop()
            .ok_or_else(|| Error::decode("the answer holds no result"))
    }

    /// Returns the metadata and bookmark of the last statement, and discards its rows.
    pub(crate) fn into_outcome(self) -> Result<Outcome, Error> {
        if self.lacks_results() {
            return Ok(Outcome {
                meta: Meta::default(),
                bookmark: self.bookmark,
            });
        }
        let RawResult { meta, bookmark, .. } = self.into_last()?;
        Ok(Outcome { meta, bookmark })
    }

    /// Whether an earlier attempt took effect, but its results were not stored.
    fn lacks_results(&self) -> bool {
        self.repeated && self.results.is_empty()
    }
}

/// The node that ran a request, as it names itself.
#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display)]
#[non_exhaustive]
#[display("{region}/{role}/{node}")]
pub struct ServedBy {
    /// Its region.
    pub region: String,
    /// `primary` or `replica`.
    pub role: String,
    /// Its identifier.
    pub node: String,
}

impl FromStr for ServedBy {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let mut parts = text.splitn(3, '/').map(str::to_owned);
        match (parts.next(), parts.next(), parts.next()) {
            (Some(region), Some(role), Some(node)) => Ok(Self { region, role, node }),
            _ => Err(Error::decode(format!("'{text}' is not REGION/role/node"))),
        }
    }
}

/// One element of the `result` array of `/raw`.
#[derive(Deserialize)]
pub(crate) struct StatementResult {
    #[serde(default)]
    results: Option<ColumnsAndRows>,
    #[serde(default)]
    meta: Meta,
}

#[derive(Deserialize)]
struct ColumnsAndRows {
    columns: Vec<String>,
    rows: Vec<Vec<Exact>>,
}

impl StatementResult {
    pub(crate) fn into_raw(self, bookmark: Option<String>) -> Result<RawResult, Error> {
        let Self { results, meta } = self;
        let (columns, rows) = match results {
            Some(ColumnsAndRows { columns, rows }) => (columns, rows),
            None => (Vec::new(), Vec::new()),
        };
        if let Some(row) = rows.iter().find(|row| row.len() != columns.len()) {
            return Err(Error::decode(format!(
                "a row has {} values, expected {}",
                row.len(),
                columns.len()
            )));
        }
        let rows = rows
            .into_iter()
            .map(|row| row.into_iter().map(|Exact(value)| value).collect())
            .collect();
        Ok(RawResult {
            columns,
            rows,
            meta,
            bookmark,
        })
    }
}
