//! Tables of any length: laid out a part at a time. The first rows say how wide the columns are.
//!
//! Where a later row is wider, the table ends and another begins, with wider columns and the names above them.

use std::io::Write;

use comfy_table::{ColumnConstraint, Width};
use tidemark_client::Value;

use super::mode::RowReader;
use super::render;

/// Rows that are laid out at a time.
const ROWS_AT_ONCE: usize = 1000;
/// Rows that are looked at to find out how wide the columns are, and about how many bytes.
const SAMPLE_ROWS: usize = 10_000;
const SAMPLE_BYTES: usize = 1 << 20;

/// Writes rows as one table, or as few as there must be.
pub(super) async fn write(rows: &mut RowReader<'_>, out: &mut impl Write) -> anyhow::Result<()> {
    let columns = rows.columns().to_vec();
    let mut part = next_part(rows).await?;
    if rows.has_ended() && part.len() < ROWS_AT_ONCE {
        writeln!(out, "{}", render::table(Some(&columns), &part))?;
        return Ok(());
    }
    let mut widest = vec![(0, Value::Null); columns.len()];
    let mut widths = Vec::new();
    let mut bottom: Option<String> = None;
    while !part.is_empty() {
        widen(&mut widest, &part);
        let wanted = widths_for(&columns, &widest);
        let mut header = None;
        if wanted != widths {
            if let Some(bottom) = &bottom {
                writeln!(out, "{bottom}")?;
            }
            header = Some(&*columns);
            widths = wanted;
        }
        for rows in part.chunks(ROWS_AT_ONCE) {
            let is_first = header.is_some();
            let mut table = render::table(header.take(), rows);
            let constraint = |width: &u16| ColumnConstraint::Absolute(Width::Fixed(*width));
            table.set_constraints(widths.iter().map(constraint));
            // Each part has an upper and a lower border; the whole has one of each.
            let mut lines: Vec<String> = table.lines().collect();
            bottom = lines.pop();
            for line in lines.iter().skip(usize::from(!is_first)) {
                writeln!(out, "{line}")?;
            }
        }
        out.flush()?;
        part = next_part(rows).await?;
    }
    writeln!(out, "{}", bottom.unwrap_or_default())?;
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

/// Keeps the widest cell of each column, which speaks for all of them.
fn widen(widest: &mut [(usize, Value)], rows: &[Vec<Value>]) {
    for row in rows {
        for (known, value) in widest.iter_mut().zip(row) {
            let width = render::width(value);
            if width > known.0 {
                *known = (width, value.clone());
            }
        }
    }
}

/// What each column takes between its borders, in a table that has these cells.
fn widths_for(columns: &[String], widest: &[(usize, Value)]) -> Vec<u16> {
    let row = widest.iter().map(|(_, value)| value.clone()).collect();
    let table = render::table(Some(columns), &[row]);
    let border = table.lines().next().unwrap_or_default();
    let columns = border.trim_matches(['┌', '┐']).split('┬');
    let width = |column: &str| u16::try_from(column.chars().count()).unwrap_or(u16::MAX);
    columns.map(width).collect()
}
