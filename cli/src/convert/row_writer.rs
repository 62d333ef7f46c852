//! Rows as CSV and JSON.

use std::io::{self, Write};

use tidemark_client::{ExactJson, Value};
use tidemark_protocol::ValueRef;
use tidemark_protocol::render::{AnswerLimit, ResultSink, StatementStatistics};

/// The form of a table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RowFormat {
    Csv,
    /// CSV with tabs between the cells.
    Tsv,
    /// One list, an object a line.
    Json,
    /// An object a line and nothing else.
    JsonLines,
}

impl RowFormat {
    fn is_json(self) -> bool {
        matches!(self, Self::Json | Self::JsonLines)
    }

    fn separator(self) -> u8 {
        if self == Self::Tsv { b'\t' } else { b',' }
    }
}

/// Writes the rows of one query.
pub(crate) struct RowWriter<W> {
    out: W,
    form: RowFormat,
    names: Vec<String>,
    line: Vec<u8>,
    count: u64,
    /// The row that a read is about to give.
    values: Vec<Value>,
    failed: Option<io::Error>,
}

impl<W: Write> RowWriter<W> {
    pub(crate) fn new(out: W, form: RowFormat) -> Self {
        Self {
            out,
            form,
            names: Vec::new(),
            line: Vec::new(),
            count: 0,
            values: Vec::new(),
            failed: None,
        }
    }

    /// Names the columns, before the first row.
    pub(crate) fn begin(&mut self, names: Vec<String>) -> io::Result<()> {
        self.names = names;
        if self.form.is_json() {
            return Ok(());
        }
        for (index, name) in self.names.iter().enumerate() {
            if index > 0 {
                self.line.push(self.form.separator());
            }
            cell(&mut self.line, &Value::from(name.as_str()));
        }
        self.line.push(b'\n');
        self.flush()
    }

    /// Writes a row, a value per column.
    pub(crate) fn row(&mut self, values: &[Value]) -> io::Result<()> {
        let (before, after): (&[u8], &[u8]) = match self.form {
            RowFormat::Csv | RowFormat::Tsv => (b"", b"\n"),
            RowFormat::JsonLines => (b"{", b"}\n"),
            RowFormat::Json if self.count == 0 => (b"[\n{", b"}"),
            RowFormat::Json => (b",\n{", b"}"),
        };
        self.line.extend_from_slice(before);
        let mut is_first = true;
        for (index, value) in values.iter().enumerate() {
            let name = &self.names[index];
            // Of columns with equal names, an object has the last, as in D1's answers.
            if self.form.is_json() && self.names[index + 1..].contains(name) {
                continue;
            }
            if !is_first {
                self.line.push(self.form.separator());
            }
            is_first = false;
            if !self.form.is_json() {
                cell(&mut self.line, value);
            } else {
                json(&mut self.line, name);
                self.line.push(b':');
                json(&mut self.line, &ExactJson(value));
            }
        }
        self.line.extend_from_slice(after);
        self.count += 1;
        self.flush()
    }

    /// Returns the output.
    pub(crate) fn out(&mut self) -> &mut W {
        &mut self.out
    }

    pub(crate) fn finish(mut self) -> io::Result<u64> {
        if let Some(error) = self.failed {
            return Err(error);
        }
        if self.form == RowFormat::Json {
            self.out
                .write_all(if self.count == 0 { b"[]\n" } else { b"\n]\n" })?;
        }
        self.out.flush()?;
        Ok(self.count)
    }

    fn flush(&mut self) -> io::Result<()> {
        let written = self.out.write_all(&self.line);
        self.line.clear();
        written
    }

    /// A sink can stop a read only by reporting a limit.
    fn stop_if_failed(&mut self, written: io::Result<()>) -> Result<(), AnswerLimit> {
        written.map_err(|error| {
            self.failed = Some(error);
            AnswerLimit::Rows { max: 0 }
        })
    }
}

/// NULL is an empty cell, an empty text is `""`; bytes are hexadecimal digits.
fn cell(out: &mut Vec<u8>, value: &Value) {
    match value {
        Value::Null => {}
        Value::Integer(integer) => out.extend_from_slice(integer.to_string().as_bytes()),
        Value::Real(real) => out.extend_from_slice(format!("{real:?}").as_bytes()),
        Value::Blob(bytes) => {
            for byte in bytes {
                out.extend_from_slice(format!("{byte:02x}").as_bytes());
            }
        }
        Value::Text(text) => {
            let is_plain = !text.is_empty()
                && !text.contains([',', ';', '\t', '"', '\n', '\r'])
                && !text.starts_with(' ')
                && !text.ends_with(' ');
            if is_plain {
                out.extend_from_slice(text.as_bytes());
            } else {
                out.push(b'"');
                out.extend_from_slice(text.replace('"', "\"\"").as_bytes());
                out.push(b'"');
            }
        }
    }
}

fn json(out: &mut Vec<u8>, value: &impl serde::Serialize) {
    serde_json::to_writer(out, value).expect("a Vec takes every write, and a value is JSON");
}

impl<W: Write> ResultSink for RowWriter<W> {
    fn begin_statement(&mut self) {}

    fn columns(&mut self, names: &[&str]) -> Result<(), AnswerLimit> {
        let written = self.begin(names.iter().map(|&name| name.to_owned()).collect());
        self.stop_if_failed(written)
    }

    fn begin_row(&mut self) {
        self.values.clear();
    }

    fn cell(&mut self, _: usize, value: ValueRef<'_>) {
        self.values.push(value.to_owned());
    }

    fn end_row(&mut self) -> Result<(), AnswerLimit> {
        let values = std::mem::take(&mut self.values);
        let written = self.row(&values);
        self.values = values;
        self.stop_if_failed(written)
    }

    fn end_statement(&mut self, _: &StatementStatistics) -> Result<(), AnswerLimit> {
        Ok(())
    }

    fn reset(&mut self) {}

    fn recorded(&self) -> &[u8] {
        &[]
    }
}
