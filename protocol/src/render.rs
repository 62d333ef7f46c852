//! Serializes query results directly into the JSON of Cloudflare D1's API.
//!
//! The engine passes statements and rows to a [`ResultSink`]. [`Renderer`] is the sink that writes the response's `result` array,
//! with one element per statement or SQL string: `{"results":…,"success":true,"meta":{…}}`.
//!
//! This is the hot path of every read, so values go into one buffer, with no allocation per value or row. The array is closed after
//! each statement and reopened for the next, so [`ResultSink::recorded`] can return valid JSON without copying.

mod hrana;
pub mod json;
mod memory_limit;
mod meta;
mod rows;
mod script;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use self::memory_limit::Reservation;
pub use self::memory_limit::{AnswerMemory, counted};
use self::meta::Meta;
pub use self::rows::{Discard, RowCollector};
pub use self::script::ScriptRenderer;
use crate::integers::SAFE_MAX;
use crate::table_rights::TableRights;
use crate::value::ValueRef;
use crate::{Cause, ConnectionState, Failure, FailureKind};

/// The retry delay suggested when memory is short. By then other responses may have been sent and freed.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// What a sink needs of each statement.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Interest {
    /// The rows.
    #[default]
    Rows,
    /// The rows, and the declared types of the columns.
    TypedRows,
    /// Only the statement's parameters and columns. The statement does not run.
    Description,
}

/// The metadata of a prepared statement.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Description<'a> {
    /// The parameter names as written. `None` for `?`.
    pub parameters: Vec<Option<&'a str>>,
    /// The result columns' names.
    pub columns: Vec<&'a str>,
    /// The result columns' declared types. `None` for an expression.
    pub types: Vec<Option<&'a str>>,
    /// The table and the column that each result column comes from. `None` for an expression.
    pub origins: Vec<Option<(&'a str, &'a str)>>,
    /// Whether the statement is an EXPLAIN.
    pub is_explain: bool,
    /// Whether the statement is read-only.
    pub is_read_only: bool,
    /// Whether it uses a function or a table whose result may change without a write. Reads of the clock do not count.
    pub is_volatile: bool,
}

/// Receives what statements yield, in order: for each text `begin_text`, and for each statement in it
/// `begin_statement`, perhaps `columns` and rows, `end_statement`.
pub trait ResultSink {
    /// Returns what the sink needs. It is the same for all statements of a request.
    fn interest(&self) -> Interest {
        Interest::Rows
    }

    /// Returns the client's connection state, if any. The statements start from it, and update it if they succeed.
    fn connection(&mut self) -> Option<&mut ConnectionState> {
        None
    }

    /// Returns the tables to which the client is limited, if any. The engine checks each statement against them.
    fn tables(&self) -> Option<&Arc<TableRights>> {
        None
    }

    /// Whether the client may not see the traces that search indexes and statistics keep of deleted rows.
    fn hides_traces(&self) -> bool {
        false
    }

    /// Called in place of `columns` for [`Interest::TypedRows`]: with the declared type of each column that has
    /// one.
    fn typed_columns(&mut self, names: &[&str], types: &[Option<&str>]) -> Result<(), AnswerLimit> {
        let _ = types;
        self.columns(names)
    }

    /// Called in place of all that follows `begin_statement` for [`Interest::Description`].
    fn describe(&mut self, description: &Description<'_>) -> Result<(), AnswerLimit> {
        let _ = description;
        Ok(())
    }

    /// One of the request's SQL strings starts. It may hold several statements, or none.
    fn begin_text(&mut self) {}

    /// A statement starts.
    fn begin_statement(&mut self) {}

    /// SQLite took this double-quoted word of the statement for a string, because it names no column. Called before
    /// `end_statement`.
    fn double_quoted_string(&mut self, word: &str) {
        let _ = word;
    }

    /// Receives a statement's result columns, if it has any, before the first row. An error stops the request: column names alone can
    /// be as long as the SQL.
    fn columns(&mut self, names: &[&str]) -> Result<(), AnswerLimit> {
        let _ = names;
        Ok(())
    }

    /// A row starts; one `cell` per column follows, then `end_row`.
    fn begin_row(&mut self) {}

    /// The value of column `index`.
    fn cell(&mut self, index: usize, value: ValueRef<'_>);

    /// The row is complete. An error stops the request.
    fn end_row(&mut self) -> Result<(), AnswerLimit> {
        Ok(())
    }

    /// The statement is complete. An error stops the request: statements without rows also grow the response.
    fn end_statement(&mut self, statistics: &StatementStatistics) -> Result<(), AnswerLimit> {
        let _ = statistics;
        Ok(())
    }

    /// Called after each row and statement, so that the sink can charge its buffer to the node's memory budget.
    fn reserve(&mut self, memory: &AnswerMemory<'_>) -> Result<(), AnswerLimit> {
        let _ = memory;
        Ok(())
    }

    /// Charges a long value to the memory budget before `cell` writes it. JSON escaping may make it six times larger.
    fn reserve_cell(
        &mut self,
        index: usize,
        value: ValueRef<'_>,
        memory: &AnswerMemory<'_>,
    ) -> Result<(), AnswerLimit> {
        let _ = (index, value, memory);
        Ok(())
    }

    /// Discards all output, because the request restarts from its first statement.
    fn reset(&mut self);

    /// Returns the response so far, to be stored with the transaction for retries. Between statements, such as at the commit, it is a
    /// complete JSON array.
    fn recorded(&self) -> &[u8] {
        &[]
    }
}

/// The response exceeded a limit of the node or of the client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum AnswerLimit {
    /// Too many bytes.
    #[error("the answer exceeds the limit of {max} bytes")]
    Bytes {
        /// The limit.
        max: usize,
    },
    /// Too many rows.
    #[error("the answer exceeds the limit of {max} rows")]
    Rows {
        /// The limit.
        max: u64,
    },
    /// All responses in flight would together take too much memory.
    #[error(
        "this answer, and those that are being sent, would take more than {max} bytes of this node's memory"
    )]
    Together {
        /// The limit.
        max: usize,
    },
    /// Other requests hold the memory that the statement needs. It would fit if it ran alone.
    #[error("other requests take the memory of this node that the statement needs; try again")]
    Memory,
    /// An integer is too large for a Worker's binding.
    #[error(
        "the answer has an integer beyond 2^53, which JavaScript would round: select it with CAST(… AS TEXT)"
    )]
    Integer,
}

impl From<AnswerLimit> for Failure {
    fn from(limit: AnswerLimit) -> Self {
        match limit {
            AnswerLimit::Bytes { .. } | AnswerLimit::Rows { .. } => {
                Self::new(FailureKind::TooLarge, limit.to_string()).caused_by(Cause::AnswerTooLarge)
            }
            AnswerLimit::Together { .. } | AnswerLimit::Memory => {
                Self::new(FailureKind::Overloaded, limit.to_string()).retry_after(RETRY_AFTER)
            }
            AnswerLimit::Integer => Self::new(FailureKind::Sql, limit.to_string()),
        }
    }
}

/// What SQLite counted during one statement. The fields of D1's `meta` that the engine knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StatementStatistics {
    /// Time in SQLite.
    pub duration: Duration,
    /// Rows changed, including by triggers and cascades (`total_changes` difference).
    pub changes: i64,
    /// The connection's last inserted rowid, whatever statement set it.
    pub last_row_id: i64,
    /// Whether the statement wrote: it was not read-only and changed a page or a row.
    pub changed_db: bool,
    /// Bytes of the database after the statement.
    pub size_after: u64,
    /// libSQL's counter of rows read.
    pub rows_read: u64,
    /// libSQL's counter of rows written, index entries included.
    pub rows_written: u64,
    /// Rows that the statement itself changed, without triggers and cascades.
    pub affected: i64,
    /// The rowid that the statement last inserted. For an UPDATE or a DELETE, the connection's last inserted rowid.
    pub inserted: Option<i64>,
}

impl StatementStatistics {
    /// Combines these statistics with those of the `next` statement.
    #[must_use]
    fn then(&self, next: &Self) -> Self {
        Self {
            duration: self.duration.saturating_add(next.duration),
            changes: self.changes.saturating_add(next.changes),
            last_row_id: next.last_row_id,
            changed_db: self.changed_db || next.changed_db,
            size_after: next.size_after,
            rows_read: self.rows_read.saturating_add(next.rows_read),
            rows_written: self.rows_written.saturating_add(next.rows_written),
            affected: self.affected.saturating_add(next.affected),
            inserted: next.inserted.or(self.inserted),
        }
    }
}

/// A rendered response, with its statistics.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Rendered {
    /// D1's `result` array.
    pub results: Bytes,
    /// The totals of the statements.
    pub tally: Tally,
    /// The client's connection state after the statements, if it has one.
    pub connection: Option<Box<ConnectionState>>,
}

/// The totals over a request's statements, for statistics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Tally {
    /// Statements that ran.
    pub statements: u64,
    /// Rows in the answer.
    pub rows_returned: u64,
    /// libSQL's counter of rows read.
    pub rows_read: u64,
    /// libSQL's counter of rows written.
    pub rows_written: u64,
    /// Whether any statement changed the database.
    pub wrote: bool,
    /// Time in SQLite.
    pub duration: Duration,
}

impl Tally {
    fn add(&mut self, statement: &StatementStatistics) {
        self.statements += 1;
        self.rows_read = self.rows_read.saturating_add(statement.rows_read);
        self.rows_written = self.rows_written.saturating_add(statement.rows_written);
        self.wrote |= statement.changed_db;
        self.duration = self.duration.saturating_add(statement.duration);
    }
}

/// Shape of `results`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RowShape {
    /// An array of objects (`/query`).
    #[default]
    Objects,
    /// `{"columns":[…],"rows":[[…]]}` (`/raw`).
    Arrays,
    /// The statement results of libSQL's remote protocol, where each value names its type, whatever the
    /// [`ValueForm`].
    Typed,
    /// Statement descriptions in the format of libSQL's remote protocol. The statements do not run.
    Descriptions,
}

/// Whether the `result` array has one element per statement or per SQL string.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Elements {
    /// One element per statement (the REST API).
    #[default]
    Statements,
    /// One element per SQL string (a Worker's binding), with its last statement's rows and the totals in `meta`. A string without
    /// statements gets no element.
    Texts,
}

/// Shape of an answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct AnswerShape {
    /// The format of the rows.
    pub rows: RowShape,
    /// Whether there is one result per statement or per SQL string.
    pub elements: Elements,
}

impl From<RowShape> for AnswerShape {
    fn from(rows: RowShape) -> Self {
        Self {
            rows,
            elements: Elements::default(),
        }
    }
}

/// How values are written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ValueForm {
    /// D1's encoding: small numbers are doubles, and blobs are arrays of bytes.
    #[default]
    D1,
    /// Without loss: 64-bit integers, reals always with a point or exponent, blobs as
    /// `{"base64":"…"}`, infinities as `{"real":"Infinity"}` and `{"real":"-Infinity"}`.
    Exact,
}

/// The node that ran the statements, as reported in each result's `meta`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServedBy {
    /// Region of the node.
    pub region: String,
    /// Whether the node is the primary.
    pub primary: bool,
}

/// The size limits of one response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AnswerBounds {
    /// The most rows of all statements together.
    pub rows_max: u64,
    /// The most bytes of JSON. This also limits the number of statements, as each adds a few hundred bytes of `meta`.
    pub bytes_max: usize,
}

impl Default for AnswerBounds {
    fn default() -> Self {
        Self {
            rows_max: 1_000_000,
            bytes_max: 64 << 20,
        }
    }
}

/// The initial buffer capacity, enough for a point read's response.
const CAPACITY_INITIAL: usize = 1024;
/// The typical size of a column's JSON key, with quotes and colon.
const KEY_BYTES_USUAL: usize = 24;

/// The rendering state of one SQL string of a request, while its statements run.
#[derive(Clone, Copy, Debug, Default)]
struct Text {
    /// The buffer offset of the SQL string's result, or of the closing bracket until it has one.
    start: usize,
    sum: Option<StatementStatistics>,
}

/// Writes D1's `result` array.
#[derive(Debug)]
pub struct Renderer {
    shape: RowShape,
    elements: Elements,
    form: ValueForm,
    bounds: AnswerBounds,
    meta: Meta,
    /// The output buffer. Between statements it is a complete JSON array.
    out: Vec<u8>,
    reservation: Reservation,
    /// The current SQL string's buffer offset and running totals.
    text: Text,
    /// The totals over all statements.
    tally: Tally,
    rows_of_statement: u64,
    /// Whether the current statement has reported its columns.
    has_columns: bool,
    /// The concatenated `"name":` keys of the current statement's columns.
    keys: Vec<u8>,
    /// Each column's range in `keys`. Empty if a later column of the same name shadows it.
    key_ranges: Vec<Range<usize>>,
    first_cell: bool,
    /// The limit that a value has exceeded. Later values are skipped.
    exceeded: Option<AnswerLimit>,
    /// Whether a Worker's binding reads the answer. It makes a double of every number.
    is_for_doubles: bool,
    connection: Option<Box<ConnectionState>>,
    tables: Option<Arc<TableRights>>,
    hides_traces: bool,
}

impl Renderer {
    /// A renderer for one request.
    pub fn new(
        shape: impl Into<AnswerShape>,
        form: ValueForm,
        bounds: AnswerBounds,
        served_by: &ServedBy,
    ) -> Self {
        let AnswerShape { rows, elements } = shape.into();
        let is_for_doubles = elements == Elements::Texts && form == ValueForm::D1;
        let mut out = Vec::with_capacity(CAPACITY_INITIAL);
        out.extend_from_slice(b"[]");
        Self {
            shape: rows,
            elements,
            form,
            bounds,
            meta: Meta::new(served_by, is_for_doubles),
            out,
            reservation: Reservation::default(),
            text: Text::default(),
            tally: Tally::default(),
            rows_of_statement: 0,
            has_columns: false,
            keys: Vec::new(),
            key_ranges: Vec::new(),
            first_cell: true,
            exceeded: None,
            is_for_doubles,
            connection: None,
            tables: None,
            hides_traces: false,
        }
    }

    /// Adds the state of the client's connection, if it has one.
    #[must_use]
    pub fn on(mut self, connection: Option<ConnectionState>) -> Self {
        self.connection = connection.map(Box::new);
        self
    }

    /// Limits the statements to what the client may do with each table.
    #[must_use]
    pub fn limited_to(mut self, tables: Option<Arc<TableRights>>) -> Self {
        self.tables = tables;
        self
    }

    /// Keeps the statements from reading traces of deleted rows.
    #[must_use]
    pub fn hiding_traces(mut self, hides_traces: bool) -> Self {
        self.hides_traces = hides_traces;
        self
    }

    /// The finished `result` array.
    pub fn finish(self) -> Rendered {
        Rendered {
            results: self.reservation.attach_to(self.out),
            tally: self.tally,
            connection: self.connection,
        }
    }

    /// Fails if `bytes` more would exceed the limit. Call it before copying a name, which may be as long as the SQL.
    fn check_room(&self, bytes: usize) -> Result<(), AnswerLimit> {
        let max = self.bounds.bytes_max;
        if self.out.len().saturating_add(bytes) > max {
            return Err(AnswerLimit::Bytes { max });
        }
        Ok(())
    }

    fn check_limits(&self) -> Result<(), AnswerLimit> {
        self.exceeded.map_or_else(|| self.check_room(0), Err)
    }
}

impl ResultSink for Renderer {
    fn hides_traces(&self) -> bool {
        self.hides_traces
    }

    fn tables(&self) -> Option<&Arc<TableRights>> {
        self.tables.as_ref()
    }

    fn connection(&mut self) -> Option<&mut ConnectionState> {
        self.connection.as_deref_mut()
    }

    fn interest(&self) -> Interest {
        match self.shape {
            RowShape::Objects | RowShape::Arrays => Interest::Rows,
            RowShape::Typed => Interest::TypedRows,
            RowShape::Descriptions => Interest::Description,
        }
    }

    fn typed_columns(&mut self, names: &[&str], types: &[Option<&str>]) -> Result<(), AnswerLimit> {
        self.has_columns = true;
        self.check_room(hrana::bytes(names, types))?;
        hrana::columns(&mut self.out, names, types);
        self.out.extend_from_slice(br#","rows":["#);
        self.check_limits()
    }

    fn describe(&mut self, description: &Description<'_>) -> Result<(), AnswerLimit> {
        let Description { columns, types, .. } = description;
        self.check_room(hrana::bytes(columns, types))?;
        hrana::description(&mut self.out, description);
        self.out.push(b']');
        self.tally.statements += 1;
        self.check_limits()
    }

    fn begin_text(&mut self) {
        self.text = Text {
            start: self.out.len() - 1,
            sum: None,
        };
    }

    fn begin_statement(&mut self) {
        if self.elements == Elements::Texts && self.text.sum.is_some() {
            self.out.truncate(self.text.start);
            self.out.push(b']');
        }
        // Remove the array's closing bracket, to append another element.
        let end = self.out.pop();
        debug_assert_eq!(
            end,
            Some(b']'),
            "a statement began before the last one ended"
        );
        if self.out.len() > 1 {
            self.out.push(b',');
        }
        if matches!(self.shape, RowShape::Objects | RowShape::Arrays) {
            self.out.extend_from_slice(br#"{"results":"#);
        }
        if self.text.sum.is_none() {
            self.meta.clear_strings();
        }
        self.rows_of_statement = 0;
        self.has_columns = false;
    }

    fn double_quoted_string(&mut self, word: &str) {
        self.meta.add_string(word);
    }

    fn columns(&mut self, names: &[&str]) -> Result<(), AnswerLimit> {
        self.has_columns = true;
        let bytes_max = self.bounds.bytes_max;
        match self.shape {
            RowShape::Objects => {
                self.keys.clear();
                self.key_ranges.clear();
                self.keys.reserve(names.len() * KEY_BYTES_USUAL);
                for (index, name) in names.iter().enumerate() {
                    let start = self.keys.len();
                    // Check the limit before copying the name, which may be huge.
                    if start.saturating_add(name.len()) > bytes_max {
                        return Err(AnswerLimit::Bytes { max: bytes_max });
                    }
                    if !names[index + 1..].contains(name) {
                        json::string(&mut self.keys, name);
                        self.keys.push(b':');
                    }
                    self.key_ranges.push(start..self.keys.len());
                }
                self.out.push(b'[');
            }
            RowShape::Arrays => {
                self.out.extend_from_slice(br#"{"columns":["#);
                for (index, name) in names.iter().enumerate() {
                    self.check_room(name.len())?;
                    if index > 0 {
                        self.out.push(b',');
                    }
                    json::string(&mut self.out, name);
                }
                self.out.extend_from_slice(br#"],"rows":["#);
            }
            RowShape::Typed | RowShape::Descriptions => {
                let types = vec![None; names.len()];
                return self.typed_columns(names, &types);
            }
        }
        self.check_limits()
    }

    fn begin_row(&mut self) {
        if self.rows_of_statement > 0 {
            self.out.push(b',');
        }
        self.out.push(match self.shape {
            RowShape::Objects => b'{',
            RowShape::Arrays | RowShape::Typed | RowShape::Descriptions => b'[',
        });
        self.first_cell = true;
    }

    fn cell(&mut self, index: usize, value: ValueRef<'_>) {
        let bytes = match value {
            ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.len(),
            ValueRef::Null | ValueRef::Integer(_) | ValueRef::Real(_) => 0,
        };
        let key = match self.shape {
            RowShape::Objects => self.key_ranges[index].clone(),
            RowShape::Arrays | RowShape::Typed | RowShape::Descriptions => 0..0,
        };
        // Check the limit before copying: a row may be far larger than the limit.
        if let Err(limit) = self.check_room(bytes.saturating_add(key.len())) {
            self.exceeded = Some(limit);
        }
        if self.exceeded.is_some() {
            return;
        }
        if self.shape == RowShape::Objects && key.is_empty() {
            return; // a later column of the same name wins
        }
        if self.is_for_doubles
            && matches!(value, ValueRef::Integer(it) if it.unsigned_abs() > SAFE_MAX)
        {
            self.exceeded = Some(AnswerLimit::Integer);
        }
        if !self.first_cell {
            self.out.push(b',');
        }
        self.first_cell = false;
        self.out.extend_from_slice(&self.keys[key]);
        if self.shape == RowShape::Typed {
            hrana::value(&mut self.out, value);
        } else {
            json::value(&mut self.out, value, self.form);
        }
    }

    fn end_row(&mut self) -> Result<(), AnswerLimit> {
        self.out.push(match self.shape {
            RowShape::Objects => b'}',
            RowShape::Arrays | RowShape::Typed | RowShape::Descriptions => b']',
        });
        self.tally.rows_returned += 1;
        self.rows_of_statement += 1;
        if self.tally.rows_returned > self.bounds.rows_max {
            return Err(AnswerLimit::Rows {
                max: self.bounds.rows_max,
            });
        }
        self.check_limits()
    }

    fn end_statement(&mut self, statistics: &StatementStatistics) -> Result<(), AnswerLimit> {
        self.out
            .extend_from_slice(match (self.shape, self.has_columns) {
                (RowShape::Objects, true) => b"]",
                (RowShape::Objects, false) => b"[]",
                (RowShape::Arrays, true) => b"]}",
                (RowShape::Arrays, false) => br#"{"columns":[],"rows":[]}"#,
                (RowShape::Typed | RowShape::Descriptions, true) => b"]",
                (RowShape::Typed | RowShape::Descriptions, false) => br#"{"cols":[],"rows":[]"#,
            });
        self.tally.add(statistics);
        if self.shape == RowShape::Typed {
            hrana::statistics(&mut self.out, statistics);
            if self.form == ValueForm::Exact {
                // Only Tidemark's own client requests exact values, and it reports D1's `meta` on every route.
                self.meta.write(&mut self.out, statistics);
            }
            self.out.extend_from_slice(b"}]");
            return self.check_limits();
        }
        let mut statistics = *statistics;
        if self.elements == Elements::Texts {
            if let Some(before) = self.text.sum {
                statistics = before.then(&statistics);
            }
            self.text.sum = Some(statistics);
        }
        self.meta.write(&mut self.out, &statistics);
        self.out.extend_from_slice(b"}]");
        self.check_limits()
    }

    #[inline]
    fn reserve(&mut self, memory: &AnswerMemory<'_>) -> Result<(), AnswerLimit> {
        self.reservation.grow_to(self.out.len(), memory)
    }

    fn reserve_cell(
        &mut self,
        index: usize,
        value: ValueRef<'_>,
        memory: &AnswerMemory<'_>,
    ) -> Result<(), AnswerLimit> {
        if self.shape == RowShape::Objects && self.key_ranges[index].is_empty() {
            return Ok(());
        }
        let is_base64 = self.shape == RowShape::Typed || self.form == ValueForm::Exact;
        let bytes = match value {
            ValueRef::Text(text) => json::text_bytes(text),
            ValueRef::Blob(blob) if is_base64 => blob.len() / 3 * 4,
            ValueRef::Blob(blob) => json::byte_array_bytes(blob),
            ValueRef::Null | ValueRef::Integer(_) | ValueRef::Real(_) => 0,
        };
        self.check_room(bytes)?;
        // Reserve some slack, so that the bytes after the last long value do not double the buffer.
        let more = bytes + CAPACITY_INITIAL;
        self.reservation.grow_to(self.out.len() + more, memory)?;
        self.out.reserve(more);
        Ok(())
    }

    fn reset(&mut self) {
        self.out.clear();
        self.out.extend_from_slice(b"[]");
        self.text = Text::default();
        self.tally = Tally::default();
        self.exceeded = None;
    }

    fn recorded(&self) -> &[u8] {
        &self.out
    }
}
