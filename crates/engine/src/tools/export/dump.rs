//! A database as SQL text, nearly in the form of D1's exports.
//!
//! All steps run in one read transaction:
//!
//! 1. `SchemaReader` reads the schema, and `SchemaReader::finish` makes a [`Plan`] of it.
//! 2. [`Dump`] writes text as the rows of [`Dump::statements`] come.
//!
//! ```text
//! PRAGMA defer_foreign_keys=TRUE;
//! /* Tidemark export. … */ PRAGMA …;            an import then demands the last line
//! /* Groups of functions … */ PRAGMA …;         if the database stores their old results
//! CREATE TABLE …;                               all, in the order in which they were made
//! CREATE UNIQUE INDEX …;                        those that foreign keys need
//! INSERT INTO "t" ("a","b") VALUES(1,'x');
//! INSERT INTO "sqlite_sequence" …               the counters of AUTOINCREMENT, if there are any: none is lowered
//! CREATE INDEX …; CREATE VIEW …; CREATE TRIGGER …
//! PRAGMA user_version=3;                        and `application_id`, each unless it is 0
//! /* End of the Tidemark export. */ PRAGMA …;
//! ```
//!
//! Unlike in D1, all tables are created before the first row, so that rows may reference later tables. Full-text, R*Tree and vector
//! indexes are exported with their content (`search_indexes.rs`), which D1 does not support.
//!
//! Hidden rowids are kept if there are search indexes, which refer to them, or if a CHECK reads them. Otherwise they are
//! dropped, as in the dumps of SQLite's shell.

use bytes::Bytes;
use tidemark_protocol::dump::{DumpOutput, write_value_in_parts};
use tidemark_protocol::render::{AnswerLimit, ResultSink, StatementStatistics};
use tidemark_protocol::value::without_params;
use tidemark_protocol::{Statement, ValueRef};

use super::plan::{self, Plan};

/// The SQL text is sent to the output in pieces of about this size.
const PIECE_BYTES: usize = 64 << 10;
/// A piece's capacity, with room for the row that fills it. Only a row that does not fit is split.
const PIECE_CAPACITY: usize = PIECE_BYTES + PIECE_BYTES / 4;

/// The sink that writes rows as SQL. `F` returns the double that SQLite parses from a literal.
#[derive(derive_more::Debug)]
#[debug("Dump {{ unwanted: {unwanted:?}, statement: {statement:?}, .. }}")]
pub(super) struct Dump<F> {
    plan: Plan,
    output: DumpOutput,
    parse_real: F,
    unwanted: bool,
    /// Statements begun.
    statement: usize,
    /// Whether the current statement has returned a row.
    has_rows: bool,
    /// Whether part of the current row was already sent to the output.
    is_row_split: bool,
    text: Vec<u8>,
}

impl<F> Dump<F> {
    pub(super) fn new(plan: Plan, output: DumpOutput, parse_real: F) -> Self {
        Self {
            plan,
            output,
            parse_real,
            unwanted: false,
            statement: 0,
            has_rows: false,
            is_row_split: false,
            text: Vec::with_capacity(PIECE_CAPACITY),
        }
    }

    /// Returns the SELECT statements for the rows to export, if there are any.
    pub(super) fn statements(&self) -> Vec<Statement> {
        let of = |table: &plan::Table| without_params(&table.select);
        self.plan.tables.iter().map(of).collect()
    }

    /// Whether the output has been closed by its receiver.
    pub(super) fn is_output_closed(&self) -> bool {
        self.unwanted
    }

    /// Writes the SQL that follows the rows. Returns false if the output was closed.
    pub(super) fn finish(mut self) -> bool {
        self.text.extend_from_slice(self.plan.tail.as_bytes());
        self.flush();
        !self.unwanted
    }

    fn flush(&mut self) {
        send_piece(&mut self.text, &mut self.output, &mut self.unwanted);
    }

    /// A dummy limit error, which is a sink's only way to stop a read.
    const STOP: AnswerLimit = AnswerLimit::Rows { max: 0 };
}

fn send_piece(text: &mut Vec<u8>, output: &mut DumpOutput, unwanted: &mut bool) {
    let piece = std::mem::replace(text, Vec::with_capacity(PIECE_CAPACITY));
    *unwanted = *unwanted || !piece.is_empty() && !output(Bytes::from(piece));
}

impl<F: FnMut(&str) -> Option<f64>> ResultSink for Dump<F> {
    fn begin_statement(&mut self) {
        self.statement += 1;
        self.has_rows = false;
        let Self { plan, text, .. } = self;
        text.extend_from_slice(plan.tables[self.statement - 1].before.as_bytes());
    }

    fn begin_row(&mut self) {
        self.has_rows = true;
        let table = &self.plan.tables[self.statement - 1];
        self.text.extend_from_slice(table.insert.as_bytes());
    }

    fn cell(&mut self, index: usize, value: ValueRef<'_>) {
        if index > 0 {
            self.text.push(b',');
        }
        // Send a long value in parts, as its literal may take 128 MiB.
        write_value_in_parts(&mut self.text, value, &mut self.parse_real, |text| {
            if text.len() >= PIECE_CAPACITY {
                self.is_row_split = true;
                send_piece(text, &mut self.output, &mut self.unwanted);
            }
        });
    }

    fn end_row(&mut self) -> Result<(), AnswerLimit> {
        self.text.extend_from_slice(b");\n");
        if std::mem::take(&mut self.is_row_split) || self.text.len() >= PIECE_BYTES {
            self.flush();
        }
        if self.unwanted {
            return Err(Self::STOP);
        }
        Ok(())
    }

    fn end_statement(&mut self, _: &StatementStatistics) -> Result<(), AnswerLimit> {
        if self.has_rows {
            let table = &self.plan.tables[self.statement - 1];
            self.text.extend_from_slice(table.last.as_bytes());
        }
        Ok(())
    }

    /// Does nothing: output that was sent cannot be taken back, so a failed read must not be retried.
    fn reset(&mut self) {}
}
