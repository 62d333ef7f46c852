//! The answer to a file of SQL: no rows, and one element for all its statements.

use std::sync::Arc;

use bytes::Bytes;

use super::meta::Meta;
use super::{AnswerLimit, Rendered, ResultSink, ServedBy, StatementStatistics, Tally, json};
use crate::connection_state::ConnectionState;
use crate::table_rights::TableRights;
use crate::value::ValueRef;

/// Writes `[{"results":[],"success":true,"meta":{…},"num_queries":…}]`, where `meta` is the sum over all
/// statements.
#[derive(Debug)]
pub struct ScriptRenderer {
    meta: Meta,
    sum: Option<StatementStatistics>,
    tally: Tally,
    /// The output buffer. Between statements it is a complete JSON array.
    out: Vec<u8>,
    connection: Option<Box<ConnectionState>>,
    tables: Option<Arc<TableRights>>,
    hides_traces: bool,
}

impl ScriptRenderer {
    /// A renderer for one request.
    pub fn new(served_by: &ServedBy) -> Self {
        Self {
            meta: Meta::new(served_by, false),
            sum: None,
            tally: Tally::default(),
            out: b"[]".to_vec(),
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

    fn render(&mut self) {
        let Some(sum) = &self.sum else { return };
        self.out.clear();
        self.out.extend_from_slice(br#"[{"results":[]"#);
        self.meta.write(&mut self.out, sum);
        self.out.extend_from_slice(br#","num_queries":"#);
        json::integer(&mut self.out, self.tally.statements);
        self.out.extend_from_slice(b"}]");
    }

    /// The finished `result` array.
    pub fn finish(self) -> Rendered {
        Rendered {
            results: Bytes::from(self.out),
            tally: self.tally,
            connection: self.connection,
        }
    }
}

impl ResultSink for ScriptRenderer {
    fn hides_traces(&self) -> bool {
        self.hides_traces
    }

    fn tables(&self) -> Option<&Arc<TableRights>> {
        self.tables.as_ref()
    }

    fn connection(&mut self) -> Option<&mut ConnectionState> {
        self.connection.as_deref_mut()
    }

    fn double_quoted_string(&mut self, word: &str) {
        self.meta.add_string(word);
        // An import finds the strings of its views and triggers after its last statement.
        self.render();
    }

    fn cell(&mut self, _: usize, _: ValueRef<'_>) {}

    fn end_statement(&mut self, statistics: &StatementStatistics) -> Result<(), AnswerLimit> {
        let sum = match self.sum {
            Some(before) => before.then(statistics),
            None => *statistics,
        };
        self.sum = Some(sum);
        self.tally.add(statistics);
        self.render();
        Ok(())
    }

    fn reset(&mut self) {
        self.sum = None;
        self.meta.clear_strings();
        self.tally = Tally::default();
        self.out.clear();
        self.out.extend_from_slice(b"[]");
    }

    fn recorded(&self) -> &[u8] {
        &self.out
    }
}
