//! Converts CSV to SQL.
//!
//! 1. [`layout`] detects the delimiter, the header line and any footer.
//! 2. [`column_stats`] infers each column's type, and [`header`] maps the header's names to table columns.
//! 3. [`value`] converts each cell to a SQL value of its column's type.
//!
//! Every skipped line is reported to the user. The import fails where a row or a value may mean
//! something else than what would be stored.

mod column_stats;
mod header;
mod layout;
mod quotes;
mod rows;
mod text_tables;
mod value;

use anyhow::{Context as _, bail};
use tidemark_protocol::convert::EmptyRows;

use self::column_stats::ColumnStats;
use self::layout::Layout;
use self::rows::{Cell, Row};
use super::excerpt;
use super::number::Number;
use super::options::RowOptions;
use super::row_writer::needs_quotes;
use super::script::Script;
use super::table::{Affinity, COLUMNS_MAX, Column, Insert, Table, create};
use crate::counted;

/// Words with which spreadsheets begin a row of sums.
const TOTALS: [&str; 8] = [
    "total",
    "totals",
    "grand total",
    "sum",
    "summe",
    "gesamt",
    "totale",
    "totaal",
];

/// Writes the rows of `text` for a table, which is made if there is none. Returns how many there are.
///
/// `usual` is the delimiter that the file's name suggests.
pub(super) fn write(
    script: &mut Script,
    (text, usual): (&str, u8),
    name: &str,
    known: Option<&Table>,
    options: &RowOptions,
) -> anyhow::Result<u64> {
    if options.delimiter.is_none()
        && options.header_line.is_none()
        && let Some(note) = text_tables::check(text)?
    {
        script.note(note);
    }
    let Some(layout) = Layout::find(text, usual, known, options, script)? else {
        return known
            .map(|_| 0)
            .context("there is no header: the file is empty");
    };
    let sheet = Sheet::new(text, &layout, (name, known), options)?;
    let mut surveys = sheet.collect_stats(known.is_none(), script)?;
    let is_told = options.decimal_comma || options.decimal_point || sheet.is_export;
    if !is_told && b";\t".contains(&layout.delimiter()) {
        ColumnStats::doubt_points(&mut surveys);
    }
    // A missing final newline suggests truncation, except in CRLF files: spreadsheets often omit it.
    if text.contains('\n') && !text.ends_with('\n') && !text.contains('\r') {
        let note =
            "the last line has no line end: if the file was cut off, its last row is incomplete";
        script.note(note.to_owned());
    }
    let line = layout.first.line;
    let mut columns = header::columns(&sheet.names, &surveys, known, options, script)
        .with_context(|| format!("line {line} as the header (--header-line, or --no-header)"))?;
    sheet.restore_numbers(&mut columns)?;
    if !known.is_some_and(|table| table.is_strict) {
        sheet.keep_quoted_texts(&mut columns, &surveys);
    }
    for (column, survey) in columns.iter().zip(&surveys) {
        let Some(column) = column else { continue };
        survey.check(column, options)?;
        let is_new_text = known.is_none() && column.affinity == Affinity::Text;
        let remarks = match survey.explain_text_type(options).filter(|_| is_new_text) {
            Some(why) => vec![why],
            None => survey.remarks(column, options),
        };
        for remark in remarks {
            script.note(format!("column {} {remark}", column.name));
        }
    }
    if known.is_none() {
        sheet.check_header()?;
        let columns: Vec<_> = columns.iter().flatten().cloned().collect();
        create(script, name, &columns, line)?;
    }
    sheet.write(script, known.map_or(name, |table| &table.name), &columns)
}

/// The rows of a CSV file, with its column names.
struct Sheet<'s> {
    layout: &'s Layout<'s>,
    options: &'s RowOptions,
    names: Vec<&'s str>,
    /// Where the names are from, for a message.
    named_by: String,
    /// Whether the header line is exactly what `tidemark export` writes for the table.
    is_export: bool,
    keeps_empty_rows: bool,
}

impl<'s> Sheet<'s> {
    fn new(
        text: &str,
        layout: &'s Layout<'s>,
        (name, known): (&str, Option<&'s Table>),
        options: &'s RowOptions,
    ) -> anyhow::Result<Self> {
        let first = &layout.first;
        let (names, named_by): (Vec<_>, _) = match known {
            _ if !options.no_header => {
                let names = first.cells.iter().map(|cell| &*cell.text);
                let names = layout.has_row_names.then_some("").into_iter().chain(names);
                (
                    names.collect(),
                    format!("the header on line {} names", first.line),
                )
            }
            Some(table) => {
                let settable = table.columns.iter().filter(|column| !column.is_generated);
                let has_all = first.width() > settable.count();
                let columns = table
                    .columns
                    .iter()
                    .filter(|column| has_all || !column.is_generated);
                (
                    columns.map(|column| &*column.name).collect(),
                    format!("the table {} has", table.name),
                )
            }
            None => bail!(
                "there is no table {name}: a new one needs a header for the names of its columns"
            ),
        };
        if names.len() > COLUMNS_MAX {
            bail!(
                "{named_by} {} columns, more than a table can have (--delimiter)",
                names.len()
            );
        }
        let exported = known.filter(|table| {
            !options.no_header
                && text
                    .strip_prefix(first.raw)
                    .is_some_and(|rest| rest.starts_with('\n'))
                && b",\t".contains(&layout.delimiter())
                && table.columns.iter().map(|column| &column.name).eq(&names)
        });
        // Empty rows from a spreadsheet are noise, but in a file from `tidemark export` they are rows of NULLs.
        let allows_null = |column: &Column| !column.is_required && !column.is_key;
        let keeps_empty_rows = match options.empty_rows {
            Some(what) => what == EmptyRows::Keep,
            None if known.is_none() => layout.is_one_column_export,
            None => exported.is_some_and(|table| table.columns.iter().all(allows_null)),
        };
        Ok(Self {
            layout,
            options,
            names,
            named_by,
            is_export: exported.is_some(),
            keeps_empty_rows,
        })
    }

    /// Fails if the header may be a row, because it has a number. A year may head other numbers.
    fn check_header(&self) -> anyhow::Result<()> {
        let is_year = |text: &str| matches!(text.parse(), Ok(1900..2100_u32));
        let below = self.layout.rows().flatten().find(|row| !row.is_blank());
        let below = below.map(|row| row.cells).unwrap_or_default();
        for (index, name) in self.names.iter().enumerate() {
            let is_heading = is_year(name) && !below.get(index).is_some_and(|it| is_year(&it.text));
            if Number::parse(name).is_some() && !is_heading && self.options.header_line.is_none() {
                bail!(
                    "line {0} has the number {1}, so it may be a row: --header-line {0} takes it as the header, and \
                     --no-header fills a table that exists",
                    self.layout.first.line,
                    excerpt(name)
                );
            }
        }
        Ok(())
    }

    /// For a file from `tidemark export`, makes untyped columns that hold only numbers import as numbers, not text.
    fn restore_numbers(&self, columns: &mut [Option<Column>]) -> anyhow::Result<()> {
        if !self.is_export || self.options.decimal_comma {
            return Ok(());
        }
        let columns = columns
            .iter_mut()
            .enumerate()
            .filter_map(|(index, column)| Some((index, column.as_mut()?)));
        let mut untyped: Vec<_> = columns
            .filter(|(_, column)| column.affinity == Affinity::None)
            .collect();
        let mut rows = self.layout.rows();
        while !untyped.is_empty()
            && let Some(row) = rows.next()
        {
            let Some(Row { cells, .. }) = self.normalize_row(row?)? else {
                continue;
            };
            untyped.retain(|(index, _)| {
                cells[*index].text.is_empty() || value::exported_number(&cells[*index]).is_some()
            });
        }
        for (_, column) in untyped {
            column.affinity = Affinity::Numbers;
        }
        Ok(())
    }

    /// Lets numeric columns keep quoted cells as text, if the file leaves numbers and missing values unquoted.
    fn keep_quoted_texts(&self, columns: &mut [Option<Column>], surveys: &[ColumnStats]) {
        let quotes_numbers = columns.iter().zip(surveys).any(|(column, survey)| {
            survey.has_quoted_number
                && column
                    .as_ref()
                    .is_some_and(|column| column.affinity.is_numeric())
        });
        // Python's csv module can quote everything except numbers. In such a file `""` may be a missing number, not text.
        let first = &self.layout.first.cells;
        let quotes_all_texts = first
            .iter()
            .all(|cell| cell.is_quoted || cell.looks_numeric())
            && first
                .iter()
                .any(|cell| cell.is_quoted && !needs_quotes(&cell.text));
        let keeps = (self.is_export || surveys.iter().any(|survey| survey.has_bare_number))
            && !quotes_numbers
            && !quotes_all_texts;
        for column in columns.iter_mut().flatten() {
            // A rowid cannot be a text.
            let may_be_rowid = column.is_key && column.affinity == Affinity::Integer;
            let keeps = keeps && !may_be_rowid;
            column.keeps_empty_texts = keeps && self.options.null.as_deref() != Some("");
            column.keeps_quoted_words =
                keeps && self.is_export && column.affinity.parses_number_words();
        }
    }

    /// Scans all cells to infer column types, and fails at a row that may be no data.
    fn collect_stats(&self, is_new: bool, script: &mut Script) -> anyhow::Result<Vec<ColumnStats>> {
        let mut surveys = vec![ColumnStats::default(); self.names.len()];
        let (mut empty, mut last) = (0, None);
        for row in self.layout.rows() {
            let row = row?;
            empty += u64::from(self.is_empty_row(&row));
            let Some(row) = self.normalize_row(row)? else {
                continue;
            };
            for (survey, cell) in surveys.iter_mut().zip(&row.cells) {
                survey.observe(cell, row.line, is_new, self.options);
            }
            let texts = row
                .cells
                .iter()
                .map(|it| it.text.trim_start_matches('\u{feff}'));
            let may_be_header = self.names.len() > 1 && self.options.header_line.is_none();
            if may_be_header && texts.eq(self.names.iter().copied()) {
                bail!(
                    "line {} repeats the names of the columns: remove it, or import it as a row with --header-line {}",
                    row.line,
                    self.layout.first.line
                );
            }
            last = Some(row);
        }
        if empty > 0 && self.options.empty_rows.is_none() {
            let rows = counted(empty, "empty row");
            script.note(match self.keeps_empty_rows {
                true => format!("{rows} kept as NULLs (--empty-rows skip leaves them out)"),
                false => format!("{rows} left out (--empty-rows keep stores NULLs)"),
            });
        }
        if let Some(Row { line, cells, .. }) = last
            && self.options.last_line.is_none()
            && let Some(label) = cells.iter().find(|cell| !cell.is_blank())
            && TOTALS.contains(&label.text.to_lowercase().trim_matches([' ', ':']))
            && cells.iter().any(Cell::looks_numeric)
        {
            bail!(
                "line {line} looks like a total: --last-line {} leaves it out, and --last-line {line} imports it",
                line - 1
            );
        }
        Ok(surveys)
    }

    fn write(
        &self,
        script: &mut Script,
        table: &str,
        columns: &[Option<Column>],
    ) -> anyhow::Result<u64> {
        let mut insert = Insert::new(table);
        for row in self.layout.rows() {
            let Some(row) = self.normalize_row(row?)? else {
                continue;
            };
            for (place, (cell, column)) in (1..).zip(row.cells.iter().zip(columns)) {
                if let Some(column) = column
                    && !value::takes_default(cell, column, self.options)
                {
                    value::write(cell, column, self.options, insert.value_for(column))
                        .with_context(|| {
                            format!("line {}, column {place} (\"{}\")", row.line, column.name)
                        })?;
                }
            }
            insert.end_row(script, row.line)?;
        }
        Ok(insert.rows())
    }

    /// Whether a row has an empty cell for each column.
    fn is_empty_row(&self, row: &Row<'_>) -> bool {
        row.cells.len() == self.names.len()
            && row
                .cells
                .iter()
                .all(|cell| cell.text.is_empty() && !cell.is_quoted)
    }

    /// Returns the row with one cell for each name, or `None` if it is skipped.
    fn normalize_row(&self, mut row: Row<'s>) -> anyhow::Result<Option<Row<'s>>> {
        if row.is_blank() && !(self.keeps_empty_rows && self.is_empty_row(&row)) {
            return Ok(None);
        }
        let named = self
            .names
            .iter()
            .rposition(|name| !name.trim().is_empty())
            .map_or(0, |last| last + 1);
        let is_short = row.cells.len() < named && !self.options.short_rows;
        if is_short || row.width() > self.names.len() {
            let advice = match is_short {
                true => "--short-rows fills such rows, and --last-line leaves out a footer",
                false => "a cell that contains the delimiter needs quotes",
            };
            bail!(
                "line {}: {} cells, but {} {named} columns (--header-line, --delimiter); {advice}",
                row.line,
                row.cells.len(),
                self.named_by
            );
        }
        row.cells.resize_with(self.names.len(), Cell::default);
        if let Some(null) = &self.options.null {
            for cell in row
                .cells
                .iter_mut()
                .filter(|cell| !cell.is_quoted && cell.text == **null)
            {
                *cell = Cell::default();
            }
        }
        Ok(Some(row))
    }
}
