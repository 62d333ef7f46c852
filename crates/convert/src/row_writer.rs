//! Rows as CSV and JSON.

use std::io::{self, Write};

use tidemark_protocol::exact_json::ExactJson;
use tidemark_protocol::render::{AnswerLimit, Interest, ResultSink};
use tidemark_protocol::{Value, ValueRef};

use super::number::Number;
use super::table::Affinity;
use crate::counted;

/// The output format of rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RowFormat {
    Csv,
    /// CSV with tabs between the cells.
    Tsv,
    /// One JSON array, with one object per line.
    Json,
    /// One JSON object per line, without an enclosing array.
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
#[derive(Debug)]
pub struct RowWriter<W> {
    out: W,
    form: RowFormat,
    names: Vec<String>,
    /// Whether each column is numeric, if types are known. Text in those is quoted, so that an import keeps it as text.
    is_numeric: Vec<bool>,
    line: Vec<u8>,
    count: u64,
    escapes_formulas: bool,
    is_for_import: bool,
    /// The number of cells that a spreadsheet would run as formulas.
    formulas: u64,
    has_bytes: bool,
    /// The first row with a text that is not UTF-8, counted from 1.
    pub(super) invalid_text: Option<u64>,
    /// The values of the row that is being received as a `ResultSink`.
    values: Vec<Value>,
    failed: Option<io::Error>,
}

impl<W: Write> RowWriter<W> {
    pub fn new(out: W, form: RowFormat) -> Self {
        Self {
            out,
            form,
            names: Vec::new(),
            is_numeric: Vec::new(),
            line: Vec::new(),
            count: 0,
            escapes_formulas: false,
            is_for_import: false,
            formulas: 0,
            has_bytes: false,
            invalid_text: None,
            values: Vec::new(),
            failed: None,
        }
    }

    /// Sets whether texts of CSV that a spreadsheet would run get an apostrophe in front.
    pub fn escape_formulas(self, escapes_formulas: bool) -> Self {
        Self {
            escapes_formulas,
            ..self
        }
    }

    /// In a one-column file, also quotes cells that an import might otherwise split into several columns.
    pub(super) fn for_import(self) -> Self {
        Self {
            is_for_import: true,
            ..self
        }
    }

    /// Returns a note for the user if a spreadsheet would run any of the cells so far.
    pub fn formula_note(&self) -> Option<String> {
        let cells = counted(self.formulas, "cell");
        (self.formulas > 0).then(|| match self.escapes_formulas {
            true => {
                format!("{cells} got an apostrophe in front, so that a spreadsheet runs no formula")
            }
            false => format!(
                "a spreadsheet would run a formula in {cells}: --escape-formulas prevents that"
            ),
        })
    }

    /// Returns a note for the user if bytes were written as text.
    pub(super) fn bytes_note(&self) -> Option<String> {
        let note = "bytes are written as hexadecimal digits, which an import reads back only into a BLOB column";
        self.has_bytes.then(|| note.to_owned())
    }

    /// Names the columns, before the first row.
    pub fn begin(&mut self, names: Vec<String>) -> io::Result<()> {
        self.names = names;
        if self.form.is_json() {
            return Ok(());
        }
        for index in 0..self.names.len() {
            if index > 0 {
                self.line.push(self.form.separator());
            }
            self.write_cell(&Value::from(self.names[index].as_str()), false);
        }
        self.line.push(b'\n');
        self.flush()
    }

    /// Writes a row, a value per column.
    pub fn row(&mut self, values: &[Value]) -> io::Result<()> {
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
                self.write_cell(value, self.is_numeric.get(index) == Some(&true));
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
    pub fn out(&mut self) -> &mut W {
        &mut self.out
    }

    pub fn finish(mut self) -> io::Result<u64> {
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

    fn write_cell(&mut self, value: &Value, is_for_numbers: bool) {
        let is_alone = self.is_for_import && self.names.len() == 1;
        let quotes = |text: &str| {
            is_for_numbers || needs_quotes(text) || is_alone && looks_like_a_table(text)
        };
        self.has_bytes |= matches!(value, Value::Blob(_));
        if let Value::Text(text) = value
            && is_formula(text)
        {
            self.formulas += 1;
            if self.escapes_formulas {
                return cell(&mut self.line, &Value::Text(format!("'{text}")), quotes);
            }
        }
        cell(&mut self.line, value, quotes);
    }

    fn flush(&mut self) -> io::Result<()> {
        let written = self.out.write_all(&self.line);
        self.line.clear();
        written
    }

    /// Saves a write error for `finish`, and returns a fake limit, which is the only way for a sink to stop a query.
    fn stop_if_failed(&mut self, written: io::Result<()>) -> Result<(), AnswerLimit> {
        written.map_err(|error| {
            self.failed = Some(error);
            AnswerLimit::Rows { max: 0 }
        })
    }
}

/// Whether a spreadsheet may take a text for a formula.
fn is_formula(text: &str) -> bool {
    let rest = text.trim_start().strip_prefix(['=', '+', '-', '@']);
    text.starts_with(['\t', '\r'])
        || rest.is_some_and(|rest| !rest.is_empty() && Number::parse(text).is_none())
}

pub(super) fn needs_quotes(text: &str) -> bool {
    text.is_empty()
        || text.contains([',', ';', '\t', '"', '\n', '\r'])
        || text.starts_with(' ')
        || text.ends_with(' ')
}

/// Whether a text, alone on its line, could be mistaken for a line of a table that a SQL shell printed.
pub(super) fn looks_like_a_table(text: &str) -> bool {
    text.contains(['|', '─', '│']) || ["--", "  ", " = "].iter().any(|mark| text.contains(mark))
}

/// Writes one CSV cell. NULL is empty, an empty text or blob is `""`, and other blobs are hexadecimal.
fn cell(out: &mut Vec<u8>, value: &Value, quotes: impl Fn(&str) -> bool) {
    match value {
        Value::Null => {}
        Value::Integer(integer) => out.extend_from_slice(integer.to_string().as_bytes()),
        Value::Real(real) => out.extend_from_slice(format!("{real:?}").as_bytes()),
        Value::Blob(bytes) if bytes.is_empty() => out.extend_from_slice(b"\"\""),
        Value::Blob(bytes) => {
            for byte in bytes {
                out.extend_from_slice(format!("{byte:02x}").as_bytes());
            }
        }
        Value::Text(text) => {
            if quotes(text) {
                out.push(b'"');
                out.extend_from_slice(text.replace('"', "\"\"").as_bytes());
                out.push(b'"');
            } else {
                out.extend_from_slice(text.as_bytes());
            }
        }
    }
}

fn json(out: &mut Vec<u8>, value: &impl serde::Serialize) {
    serde_json::to_writer(out, value).expect("a Vec takes every write, and a value is JSON");
}

impl<W: Write> ResultSink for RowWriter<W> {
    fn interest(&self) -> Interest {
        Interest::TypedRows
    }

    fn typed_columns(&mut self, names: &[&str], types: &[Option<&str>]) -> Result<(), AnswerLimit> {
        let affinities = types.iter().map(|it| Affinity::of(it.unwrap_or_default()));
        self.is_numeric = affinities.map(Affinity::parses_number_words).collect();
        self.columns(names)
    }

    fn columns(&mut self, names: &[&str]) -> Result<(), AnswerLimit> {
        let written = self.begin(names.iter().map(|&name| name.to_owned()).collect());
        self.stop_if_failed(written)
    }

    fn begin_row(&mut self) {
        self.values.clear();
    }

    fn cell(&mut self, _: usize, value: ValueRef<'_>) {
        if matches!(value, ValueRef::Text(text) if str::from_utf8(text).is_err()) {
            self.invalid_text.get_or_insert(self.count + 1);
        }
        self.values.push(value.to_owned());
    }

    fn end_row(&mut self) -> Result<(), AnswerLimit> {
        let values = std::mem::take(&mut self.values);
        let written = self.row(&values);
        self.values = values;
        self.stop_if_failed(written)
    }

    fn reset(&mut self) {}
}
