//! The forms in which rows are written, each as soon as it is there: no result is ever held.

use std::io::{self, BufWriter, Write};
use std::time::{Duration, Instant};
use std::vec::IntoIter;

use anyhow::bail;
use clap::ValueEnum;
use tidemark_client::{AnswerStream, Value};
use tidemark_convert::{RowFormat, RowWriter};

use super::interrupt::Interrupt;
use super::{layout, render};
use crate::output;
use crate::terminal;

/// Bytes of rows that are written at once. Fewer are where the next row is still on its way.
const BUFFER_BYTES: usize = 64 << 10;

/// How rows look.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub(crate) enum Mode {
    /// Boxes, for people
    #[default]
    Table,
    /// A header, and cells between commas
    Csv,
    /// A list of objects
    Json,
    /// A line per value, for rows that are too wide
    Line,
    /// A table of Markdown
    Markdown,
}

impl Mode {
    pub(crate) fn name(self) -> String {
        let value = self.to_possible_value().expect("no mode is skipped");
        value.get_name().to_owned()
    }
}

/// Reads the rows of a result, until they end or the user presses Ctrl-C.
pub(crate) struct RowReader<'r> {
    answer: &'r mut AnswerStream,
    interrupt: &'r Interrupt,
    columns: Vec<String>,
    /// Rows that are here.
    next: IntoIter<Vec<Value>>,
    has_ended: bool,
    count: u64,
    waited: Duration,
}

impl<'r> RowReader<'r> {
    /// The next result of an answer, if there is one.
    pub(crate) async fn begin(
        answer: &'r mut AnswerStream,
        interrupt: &'r Interrupt,
    ) -> anyhow::Result<Option<Self>> {
        let begun = Instant::now();
        let columns = tokio::select! {
            biased;
            columns = answer.next_result() => columns?,
            () = interrupt.wait() => bail!("interrupted before the next result"),
        };
        let waited = begun.elapsed();
        Ok(columns.map(|columns| Self {
            answer,
            interrupt,
            columns,
            next: Vec::new().into_iter(),
            has_ended: false,
            count: 0,
            waited,
        }))
    }

    pub(crate) fn columns(&self) -> &[String] {
        &self.columns
    }

    /// How many rows there were so far.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// How long they were waited for. What writing them takes is not in it.
    pub(crate) fn waited(&self) -> Duration {
        self.waited
    }

    /// Whether the last row was given.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    pub(crate) async fn next(&mut self) -> anyhow::Result<Option<Vec<Value>>> {
        if self.interrupt.is_pressed() {
            bail!("interrupted after {}", output::counted(self.count, "row"));
        }
        if self.next.len() == 0 {
            let begun = Instant::now();
            let rows = tokio::select! {
                biased;
                rows = self.answer.next_rows() => rows?,
                () = self.interrupt.wait() => {
                    bail!("interrupted after {}", output::counted(self.count, "row"))
                }
            };
            self.waited += begun.elapsed();
            self.has_ended = rows.is_empty();
            self.next = rows.into_iter();
        }
        let row = self.next.next();
        self.count += u64::from(row.is_some());
        Ok(row)
    }

    /// Flushes the output if the next row has not arrived yet.
    fn flush_if_waiting(&self, out: &mut impl Write) -> io::Result<()> {
        if self.next.len() == 0 {
            out.flush()?;
        }
        Ok(())
    }
}

/// Writes the rows of a result, if it has columns. Returns a note if a spreadsheet would run some of them as formulas.
pub(crate) async fn write(
    rows: &mut RowReader<'_>,
    mode: Mode,
    escape_formulas: bool,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<Option<String>> {
    if rows.columns.is_empty() {
        return Ok(None);
    }
    let mut out = BufWriter::with_capacity(BUFFER_BYTES, out);
    let mut note = None;
    match mode {
        Mode::Table => layout::write(rows, &mut out).await?,
        Mode::Csv => {
            let writer = RowWriter::new(&mut out, RowFormat::Csv);
            note = plain(rows, writer.escape_formulas(escape_formulas)).await?;
        }
        Mode::Json => note = plain(rows, RowWriter::new(&mut out, RowFormat::Json)).await?,
        Mode::Line => lines(rows, &mut out).await?,
        Mode::Markdown => markdown(rows, &mut out).await?,
    }
    out.flush()?;
    Ok(note)
}

/// The beginning of a JSON document: the rows. [`end_document`] writes what is known once they were read.
pub(crate) async fn begin_document(
    rows: &mut RowReader<'_>,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let mut out = BufWriter::with_capacity(BUFFER_BYTES, out);
    out.write_all(br#"{"success":true,"results":["#)?;
    while let Some(values) = rows.next().await? {
        if rows.count > 1 {
            out.write_all(b",")?;
        }
        let row = render::Row {
            columns: &rows.columns,
            values: &values,
        };
        serde_json::to_writer(&mut out, &row)?;
        rows.flush_if_waiting(&mut out)?;
    }
    out.flush()?;
    Ok(())
}

/// Writes the end of the JSON document.
pub(crate) fn end_document(
    answer: &AnswerStream,
    out: &mut (dyn Write + Send),
) -> anyhow::Result<()> {
    let Some(result) = answer.so_far().results.last() else {
        bail!("the answer says nothing of its rows");
    };
    let meta = serde_json::to_string(&result.meta)?;
    let bookmark = serde_json::to_string(&result.bookmark)?;
    writeln!(out, r#"],"meta":{meta},"bookmark":{bookmark}}}"#)?;
    Ok(())
}

/// Writes the rows as an export would.
async fn plain(
    rows: &mut RowReader<'_>,
    mut writer: RowWriter<impl Write>,
) -> anyhow::Result<Option<String>> {
    writer.begin(rows.columns.clone())?;
    while let Some(values) = rows.next().await? {
        writer.row(&values)?;
        rows.flush_if_waiting(writer.out())?;
    }
    let note = writer.formula_note();
    writer.finish()?;
    Ok(note)
}

async fn lines(rows: &mut RowReader<'_>, out: &mut impl Write) -> anyhow::Result<()> {
    let names = rows.columns.iter().map(|name| terminal::escape(name));
    let names: Vec<String> = names.collect();
    let widths = names.iter().map(|name| name.chars().count());
    let width = widths.max().unwrap_or_default();
    while let Some(values) = rows.next().await? {
        if rows.count > 1 {
            writeln!(out)?;
        }
        for (name, value) in names.iter().zip(&values) {
            writeln!(out, "{name:>width$} = {}", render::literal(value))?;
        }
        rows.flush_if_waiting(out)?;
    }
    Ok(())
}

async fn markdown(rows: &mut RowReader<'_>, out: &mut impl Write) -> anyhow::Result<()> {
    let line = |cells: Vec<String>| {
        let cells = cells
            .iter()
            .map(|cell| cell.replace('|', "\\|").replace('\n', "<br>"));
        format!("| {} |", cells.collect::<Vec<_>>().join(" | "))
    };
    let names = rows.columns.iter().map(|name| terminal::escape(name));
    writeln!(out, "{}", line(names.collect()))?;
    writeln!(out, "|{}", " --- |".repeat(rows.columns.len()))?;
    while let Some(values) = rows.next().await? {
        let cells = values.iter().map(render::literal).collect();
        writeln!(out, "{}", line(cells))?;
        rows.flush_if_waiting(out)?;
    }
    Ok(())
}
