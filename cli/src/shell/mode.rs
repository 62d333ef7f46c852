//! The output formats of rows. Rows are streamed, so a large result is never held in memory.

use std::io::{BufWriter, Write};

use anyhow::bail;
use clap::ValueEnum;
use tidemark_client::AnswerStream;
use tidemark_convert::{RowFormat, RowWriter};

use super::row_reader::RowReader;
use super::{layout, render};
use crate::terminal;
use crate::terminal::Out;

/// The size of the output buffer. It is also flushed whenever the next row has not arrived yet.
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

/// Writes the rows of a result, if it has columns. Returns a note if a spreadsheet would run some of them as formulas.
pub(crate) async fn write(
    rows: &mut RowReader<'_>,
    mode: Mode,
    escape_formulas: bool,
    out: &mut Out<'_>,
) -> anyhow::Result<Option<String>> {
    if rows.columns().is_empty() {
        return Ok(None);
    }
    let mut out = BufWriter::with_capacity(BUFFER_BYTES, out);
    let mut note = None;
    match mode {
        Mode::Table => layout::write(rows, &mut out).await?,
        Mode::Csv => {
            let writer = RowWriter::new(&mut out, RowFormat::Csv);
            note = write_as_export(rows, writer.escape_formulas(escape_formulas)).await?;
        }
        Mode::Json => {
            note = write_as_export(rows, RowWriter::new(&mut out, RowFormat::Json)).await?
        }
        Mode::Line => write_lines(rows, &mut out).await?,
        Mode::Markdown => write_markdown(rows, &mut out).await?,
    }
    out.flush()?;
    Ok(note)
}

/// Writes the start of a JSON document and its rows. [`end_document`] adds the metadata, which arrives last.
pub(crate) async fn begin_document(
    rows: &mut RowReader<'_>,
    out: &mut Out<'_>,
) -> anyhow::Result<()> {
    let mut out = BufWriter::with_capacity(BUFFER_BYTES, out);
    out.write_all(br#"{"success":true,"results":["#)?;
    while let Some(values) = rows.next().await? {
        if rows.count() > 1 {
            out.write_all(b",")?;
        }
        let row = render::Row {
            columns: rows.columns(),
            values: &values,
        };
        serde_json::to_writer(&mut out, &row)?;
        rows.flush_if_waiting(&mut out)?;
    }
    out.flush()?;
    Ok(())
}

/// Writes the end of the JSON document.
pub(crate) fn end_document(answer: &AnswerStream, out: &mut Out<'_>) -> anyhow::Result<()> {
    let Some(result) = answer.so_far().results.last() else {
        bail!("the answer says nothing of its rows");
    };
    let meta = serde_json::to_string(&result.meta)?;
    let bookmark = serde_json::to_string(&result.bookmark)?;
    writeln!(out, r#"],"meta":{meta},"bookmark":{bookmark}}}"#)?;
    Ok(())
}

/// Writes the rows as an export would.
async fn write_as_export(
    rows: &mut RowReader<'_>,
    mut writer: RowWriter<impl Write>,
) -> anyhow::Result<Option<String>> {
    writer.begin(rows.columns().to_vec())?;
    while let Some(values) = rows.next().await? {
        writer.row(&values)?;
        rows.flush_if_waiting(writer.out())?;
    }
    let note = writer.formula_note();
    writer.finish()?;
    Ok(note)
}

async fn write_lines(rows: &mut RowReader<'_>, out: &mut impl Write) -> anyhow::Result<()> {
    let names = rows.columns().iter().map(|name| terminal::escape(name));
    let names: Vec<String> = names.collect();
    let widths = names.iter().map(|name| name.chars().count());
    let width = widths.max().unwrap_or_default();
    while let Some(values) = rows.next().await? {
        if rows.count() > 1 {
            writeln!(out)?;
        }
        for (name, value) in names.iter().zip(&values) {
            writeln!(out, "{name:>width$} = {}", render::literal(value))?;
        }
        rows.flush_if_waiting(out)?;
    }
    Ok(())
}

async fn write_markdown(rows: &mut RowReader<'_>, out: &mut impl Write) -> anyhow::Result<()> {
    let line = |cells: Vec<String>| {
        let cells = cells
            .iter()
            .map(|cell| cell.replace('|', "\\|").replace('\n', "<br>"));
        format!("| {} |", cells.collect::<Vec<_>>().join(" | "))
    };
    let names = rows.columns().iter().map(|name| terminal::escape(name));
    writeln!(out, "{}", line(names.collect()))?;
    writeln!(out, "|{}", " --- |".repeat(rows.columns().len()))?;
    while let Some(values) = rows.next().await? {
        let cells = values.iter().map(render::literal).collect();
        writeln!(out, "{}", line(cells))?;
        rows.flush_if_waiting(out)?;
    }
    Ok(())
}
