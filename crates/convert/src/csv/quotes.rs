//! Decides whether quotation marks enclose cells or are literal text.
//!
//! Tab-separated files follow two conventions. Spreadsheets and our export quote cells as in CSV. Databases and scripts write cells
//! unquoted.

use anyhow::bail;

use super::rows::{Cell, Dialect, Row, Rows};
use super::value::exported_number;
use crate::row_writer::needs_quotes;
use crate::script::Script;
use crate::table::Table;

/// Returns whether quotation marks enclose the cells of these rows. The first row is the header.
pub(super) fn uses_csv_quoting(
    rows: &Rows<'_>,
    known: Option<&Table>,
    script: &mut Script,
) -> anyhow::Result<bool> {
    if !rows.rest.contains('"') {
        return Ok(true);
    }
    let has_tabs = rows.dialect.delimiter == b'\t';
    if has_tabs && let Some(line) = first_literal_quote(rows, known) {
        script.note(format!(
            "quotation marks are kept as text, as on line {line} (--quotes reads them as in CSV)"
        ));
        return Ok(false);
    }
    let leaves_open = |line: &str| line.contains('\r') || line.matches('"').count() % 2 == 1;
    if rows.rest.lines().any(leaves_open)
        && let Some(row) = rows
            .filled()
            .find(|row| is_merged_by_quote(row, rows.dialect))
    {
        let doubt = format!(
            "the quote opened on line {} encloses lines that look like rows",
            row.line
        );
        let is_number = |cell: &Cell<'_>| !cell.is_quoted && cell.looks_numeric();
        if has_tabs && row.cells.len() > 2 || row.cells.iter().any(is_number) {
            bail!("{doubt}: --no-quotes reads them as rows, and --quotes as one cell");
        }
        script.note(format!(
            "{doubt}: they are one cell (--no-quotes reads them as rows)"
        ));
    }
    Ok(true)
}

/// If the file was written without quoting, returns the first line with a cell that begins with a quotation mark.
fn first_literal_quote(rows: &Rows<'_>, known: Option<&Table>) -> Option<u64> {
    let mut first = None;
    let (mut has_stray, mut has_needed, mut has_bare_text) = (false, false, false);
    let mut rest = rows.clone();
    while let (line, Some(row)) = (rest.line, rest.next()) {
        let Ok(row) = row else {
            has_stray = true;
            first.get_or_insert(line);
            continue;
        };
        for cell in &row.cells {
            if !cell.is_quoted {
                has_stray |= cell.text.contains('"');
                has_bare_text |= line > rows.line && !cell.is_blank() && !cell.looks_numeric();
                continue;
            }
            let spans_cells =
                cell.text.contains(['\t', '\n']) && !is_merged_by_quote(&row, rows.dialect);
            if line == rows.line || cell.text.contains('"') || spans_cells {
                return None;
            }
            has_needed |= needs_quotes(&cell.text);
            first.get_or_insert(line);
        }
    }
    // CSV writers quote either all texts or only those that need it. If the file does neither, its quotes are literal text.
    first
        .filter(|_| has_stray || has_bare_text && !has_needed && !quotes_among_numbers(rows, known))
}

/// Whether a column of numbers has texts, all in quotes, as our export writes them.
fn quotes_among_numbers(rows: &Rows<'_>, known: Option<&Table>) -> bool {
    let mut rows = rows.filled();
    let names = rows.next().map(|header| header.cells).unwrap_or_default();
    // For each column: whether it has quoted cells, numbers, and unquoted texts.
    let mut seen = vec![(false, false, false); names.len()];
    for row in rows {
        for ((quotes, numbers, texts), cell) in seen.iter_mut().zip(&row.cells) {
            let is_number = exported_number(cell).is_some();
            *quotes |= cell.is_quoted;
            *numbers |= is_number;
            *texts |= !cell.is_quoted && !is_number && !cell.is_blank();
        }
    }
    names
        .iter()
        .zip(seen)
        .any(|(name, (quotes, numbers, texts))| {
            let column = known.and_then(|table| table.column(&name.text));
            quotes
                && !texts
                && column.map_or(numbers, |column| column.affinity.parses_number_words())
        })
}

/// Whether a stray quote seems to have merged several rows: each line of `row` would be a valid row by itself.
fn is_merged_by_quote(row: &Row<'_>, dialect: Dialect) -> bool {
    if row.cells.len() == 1 || !row.raw.contains(['\n', '\r']) || row.raw.contains("\"\"") {
        return false;
    }
    let dialect = Dialect {
        has_quotes: false,
        ..dialect
    };
    let lines = Rows {
        rest: row.raw,
        line: row.line,
        dialect,
    };
    lines.flatten().all(|line| {
        let mut pairs = row.cells.iter().zip(&line.cells);
        line.cells.len() == row.cells.len()
            && pairs.all(|(cell, typed)| {
                cell.is_quoted || cell.looks_numeric() == typed.looks_numeric()
            })
    })
}
