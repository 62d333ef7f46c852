//! Prints a table of any length in chunks. The first rows determine the column widths.
//!
//! If a later row is wider, the table ends and another begins, with wider columns and a new header.

use std::io::Write;

use tidemark_client::Value;

use super::render;
use super::row_reader::RowReader;
use crate::output::fit::{Extent, column_widths, render_table, set_widths, terminal_width};
use crate::terminal;

/// Rows that are laid out at a time.
const ROWS_PER_CHUNK: usize = 1000;
/// The limits, in rows and in bytes, of the sample that determines the column widths.
const SAMPLE_ROWS: usize = 10_000;
const SAMPLE_BYTES: usize = 1 << 20;

/// Writes rows as a table, and starts a new one only when the columns must widen.
pub(super) async fn write(rows: &mut RowReader<'_>, out: &mut impl Write) -> anyhow::Result<()> {
    let columns = rows.columns().to_vec();
    let mut part = next_part(rows).await?;
    if rows.has_ended() && part.len() < ROWS_PER_CHUNK {
        writeln!(
            out,
            "{}",
            render_table(render::table(Some(&columns), &part))
        )?;
        return Ok(());
    }
    let room = terminal_width();
    let mut extents = vec![Extent::default(); columns.len()];
    for (extent, name) in extents.iter_mut().zip(&columns) {
        extent.include(&terminal::escape(name));
    }
    let mut widths = Vec::new();
    let mut bottom: Option<String> = None;
    while !part.is_empty() {
        widen(&mut extents, &part);
        let Some(wanted) = column_widths(&extents, room) else {
            break;
        };
        let mut header = None;
        if wanted != widths {
            if let Some(bottom) = &bottom {
                writeln!(out, "{bottom}")?;
            }
            header = Some(&*columns);
            widths = wanted;
        }
        for rows in part.chunks(ROWS_PER_CHUNK) {
            let is_first = header.is_some();
            let mut table = render::table(header.take(), rows);
            set_widths(&mut table, &widths);
            // Each chunk is rendered with borders. Print only the first top border and the last bottom border.
            let mut lines: Vec<String> = table.lines().collect();
            bottom = lines.pop();
            for line in lines.iter().skip(usize::from(!is_first)) {
                writeln!(out, "{line}")?;
            }
        }
        out.flush()?;
        part = next_part(rows).await?;
    }
    if let Some(bottom) = bottom {
        writeln!(out, "{bottom}")?;
    }
    // The columns no longer fit side by side.
    while !part.is_empty() {
        for rows in part.chunks(ROWS_PER_CHUNK) {
            writeln!(out, "{}", render_table(render::table(Some(&columns), rows)))?;
        }
        out.flush()?;
        part = next_part(rows).await?;
    }
    Ok(())
}

async fn next_part(rows: &mut RowReader<'_>) -> anyhow::Result<Vec<Vec<Value>>> {
    let mut part = Vec::new();
    let mut bytes = 0;
    while part.len() < SAMPLE_ROWS
        && bytes < SAMPLE_BYTES
        && let Some(row) = rows.next().await?
    {
        bytes += row.iter().map(length).sum::<usize>();
        part.push(row);
    }
    Ok(part)
}

fn length(value: &Value) -> usize {
    match value {
        Value::Null | Value::Integer(_) | Value::Real(_) => 8,
        Value::Text(text) => text.len(),
        Value::Blob(bytes) => bytes.len(),
    }
}

fn widen(extents: &mut [Extent], rows: &[Vec<Value>]) {
    for row in rows {
        for (extent, value) in extents.iter_mut().zip(row) {
            // Most texts are shown as they are, and need no copy.
            if let Value::Text(text) = value
                && text != "NULL"
                && text.bytes().all(|byte| matches!(byte, b' '..=b'~'))
            {
                extent.include(text);
            } else {
                extent.include(&render::literal(value));
            }
        }
    }
}
