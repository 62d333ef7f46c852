//! Detects the layout of a CSV file: its delimiter, its header line (which may follow a title), and any footer.
//!
//! Skipped title and footer lines are reported to the user.

use std::cmp::Reverse;

use anyhow::bail;

use super::rows::{Cell, Dialect, QuoteError, Row, Rows};
use super::{quotes, text_tables};
use crate::excerpt;
use crate::options::RowOptions;
use crate::row_writer::{looks_like_a_table, needs_quotes};
use crate::script::Script;
use crate::table::Table;

/// The delimiters that are detected. Of two that fit equally well the first wins, since it is rarer inside cells.
const DELIMITERS: [u8; 4] = *b"\t;,|";
/// Uncommon delimiters. They are never chosen automatically, only suggested to the user.
const RARE_DELIMITERS: [u8; 6] = *b":~^ \x01\x1f";
/// The number of rows in which the delimiter and the header are looked for.
const SAMPLE_ROWS: usize = 100;
const FOOTER_ROWS_MAX: usize = 5;

/// The table in a file.
pub(super) struct Layout<'t> {
    /// The header, or the first row if there is none.
    pub(super) first: Row<'t>,
    /// Whether each row begins with a name for which the header has no cell, as R writes it.
    pub(super) has_row_names: bool,
    /// Whether the file looks like our export of a single column, in which an empty line is NULL.
    pub(super) is_one_column_export: bool,
    body: Rows<'t>,
    last_line: u64,
}

impl<'t> Layout<'t> {
    /// Detects the layout, or returns `None` for a blank file. `usual` is the delimiter that the file extension suggests.
    pub(super) fn find(
        text: &'t str,
        usual: u8,
        known: Option<&Table>,
        options: &RowOptions,
        script: &mut Script,
    ) -> anyhow::Result<Option<Self>> {
        let (start, declared) = start(text, options)?;
        let sample = match options.delimiter.or(declared) {
            Some(delimiter) => Sample::new(&start, delimiter, known, options),
            None => detect_delimiter(&start, usual, known, options, script)?,
        };
        let mut body = sample.start.clone();
        if sample.header > 0 {
            let line = sample.rows[sample.header].line;
            body.skip_to(line);
            script.note(format!(
                "the header is on line {line}; the lines above it are left out, from \"{}\" on (--header-line)",
                excerpt(sample.rows[0].raw)
            ));
        }
        let is_filler = |row: Row<'_>| row.is_blank() || is_separator(&row, sample.start.dialect);
        while body
            .clone()
            .next()
            .is_some_and(|row| row.is_ok_and(is_filler))
        {
            body.next();
        }
        body.dialect.is_spaced = is_spaced(&body);
        let is_one_column_export = body.line == 1 && is_one_column_export(&body);
        if !options.quotes && !options.no_quotes && !is_one_column_export {
            body.dialect.has_quotes = !text_tables::has_table_border(text)
                && quotes::uses_csv_quoting(&body, known, script)?;
        }
        let Some(first) = body.clone().next().transpose()? else {
            return Ok(None);
        };
        if !options.no_header {
            body.next();
        }
        let last_line = options.last_line.unwrap_or(u64::MAX);
        if last_line < first.line {
            bail!(
                "--last-line {last_line} is above the table, which begins on line {}",
                first.line
            );
        }
        let has_row_names = !options.no_header && sample.has_row_names();
        let mut layout = Self {
            first,
            has_row_names,
            is_one_column_export,
            body,
            last_line,
        };
        if options.last_line.is_none()
            && !options.short_rows
            && let Some(footer) = layout.footer()
        {
            layout.last_line = footer.line - 1;
            let filled = layout.rows().flatten().filter(|row| !row.is_blank());
            if row_count(&footer).is_some_and(|count| filled.count() > count) {
                bail!(
                    "line {} says {}, but the table has more lines, so a cell may span several: write the file with \
                     `psql --csv`, or read each line as a row with --last-line {}",
                    footer.line,
                    excerpt(footer.raw),
                    layout.last_line
                );
            }
            script.note(format!(
                "the footer is left out, from \"{}\" on line {} on (--last-line)",
                excerpt(footer.raw),
                footer.line
            ));
        }
        Ok(Some(layout))
    }

    pub(super) fn delimiter(&self) -> u8 {
        self.body.dialect.delimiter
    }

    /// Returns the rows below the header, blank ones too.
    pub(super) fn rows(&self) -> impl Iterator<Item = Result<Row<'t>, QuoteError>> {
        let mut rows = self.body.clone();
        let is_drawn = |row: &Row<'_>| {
            is_separator(row, self.body.dialect)
                && (row.cells.len() == 1 || row.line == self.body.line)
        };
        std::iter::from_fn(move || (rows.line <= self.last_line).then(|| rows.next())?)
            .filter(move |row| !row.as_ref().is_ok_and(is_drawn))
    }

    /// Returns the first line of a footer: a row count, or a few short lines of text below the only blank line.
    fn footer(&self) -> Option<Row<'t>> {
        let is_short = |row: &Row<'_>| row.cells.len() < self.first.width();
        // Fast path: if the last line is a full row, there is no footer, and the file need not be scanned.
        let rest = self
            .body
            .rest
            .trim_end_matches(['\r', '\n'])
            .rsplit('\n')
            .next()?;
        let last = Rows { rest, ..self.body }.filled().last();
        if last.is_some_and(|row| !is_short(&row)) {
            return None;
        }
        let rows = self.rows().map(Result::ok);
        let mut rest = rows
            .skip_while(|row| {
                row.as_ref()
                    .is_some_and(|row| !row.is_blank() && !is_short(row))
            })
            .peekable();
        let has_gap = rest
            .peek()?
            .as_ref()
            .is_some_and(|row| row.is_blank() && row.line > self.body.line);
        let rest = rest.filter(|row| !row.as_ref().is_some_and(Row::is_blank));
        let rest: Vec<_> = rest.take(FOOTER_ROWS_MAX + 1).collect::<Option<_>>()?;
        let is_remark = |row: &Row<'_>| {
            has_gap && !row.cells[0].looks_numeric() || row.raw == "```" || row_count(row).is_some()
        };
        let is_footer =
            rest.len() <= FOOTER_ROWS_MAX && rest.iter().all(|row| is_short(row) && is_remark(row));
        rest.into_iter().next().filter(|_| is_footer)
    }
}

/// Whether each row has one cell and ends in LF, with quotes just where our export puts them.
fn is_one_column_export(rows: &Rows<'_>) -> bool {
    let mut rows = rows.clone();
    while let (rest, Some(row)) = (rows.rest, rows.next()) {
        let Ok(Row { cells, raw, .. }) = row else {
            return false;
        };
        let [Cell { text, is_quoted }] = &cells[..] else {
            return false;
        };
        let is_ours = match is_quoted {
            true => needs_quotes(text) || looks_like_a_table(text),
            false => text.is_empty() || !needs_quotes(text),
        };
        if !is_ours || !rest[raw.len()..].starts_with('\n') {
            return false;
        }
    }
    true
}

/// Reads a line such as `(2 rows)`.
fn row_count(row: &Row<'_>) -> Option<usize> {
    let (count, _) = row.raw.strip_prefix('(')?.split_once(" row")?;
    count.parse().ok()
}

/// Returns the rows from `--header-line` on, and the delimiter that a line `sep=;` declares to spreadsheets.
fn start<'t>(text: &'t str, options: &RowOptions) -> anyhow::Result<(Rows<'t>, Option<u8>)> {
    // Programs from DOS end a file with Ctrl-Z.
    let rest = text.strip_suffix("\n\x1a").unwrap_or(text);
    let dialect = Dialect {
        delimiter: b',',
        has_quotes: !options.no_quotes,
        is_spaced: false,
    };
    let mut rows = Rows {
        rest,
        line: 1,
        dialect,
    };
    if let Some(line) = options.header_line.filter(|line| *line > 1) {
        rows.skip_to(line);
        if rows.rest.is_empty() {
            bail!(
                "--header-line {line} is behind the end: the file has {} lines",
                rows.line - 1
            );
        }
    }
    let mut below = rows.clone();
    match below
        .take_line()
        .trim_matches('"')
        .as_bytes()
        .split_at_checked(4)
    {
        Some((b"sep=" | b"SEP=", [delimiter, padding @ ..]))
            if padding.iter().all(|byte| byte == delimiter) =>
        {
            Ok((below, Some(*delimiter)))
        }
        _ => Ok((rows, None)),
    }
}

/// Chooses the delimiter that gives the header several cells, and the most rows the same number.
fn detect_delimiter<'t>(
    start: &Rows<'t>,
    usual: u8,
    known: Option<&Table>,
    options: &RowOptions,
    script: &mut Script,
) -> anyhow::Result<Sample<'t>> {
    let sample = |delimiter| Sample::new(start, delimiter, known, options);
    let single = sample(if options.decimal_comma && usual == b',' {
        b';'
    } else {
        usual
    });
    let is_single = |table: &Table| match single.rows.first().map(|row| &row.cells[..]) {
        Some([_]) if options.no_header => table.columns.len() == 1,
        Some([name]) => table.column(&name.text).is_some(),
        _ => false,
    };
    if known.is_some_and(is_single) {
        return Ok(single);
    }
    // R puts spaces between names in quotes.
    let space = start.clone().take_line().contains("\" \"").then_some(b' ');
    let samples = DELIMITERS.into_iter().chain(space).map(sample);
    let mut scored: Vec<_> = samples
        .filter_map(|sample| Some((sample.score()?, sample)))
        .collect();
    scored.sort_by_key(|(score, _)| Reverse(*score));
    let mut scored = scored.into_iter();
    if let Some((score, best)) = scored.next() {
        let ties = |other: Score| {
            Score {
                cells: score.cells,
                ..other
            } == score
        };
        if let Some((_, other)) = scored.find(|(other, _)| ties(*other)) {
            let [best, other] = [&best, &other].map(|sample| sample.start.dialect.delimiter);
            if best != b'\t' {
                let [best, other] = [best, other].map(char::from);
                bail!(
                    "the cells of the file may end at {best:?} or at {other:?}: say which with --delimiter"
                );
            }
        }
        return Ok(best);
    }
    if options.header_line.is_none() {
        check_one_column(|delimiter| sample(delimiter).rows, script)?;
    }
    Ok(single)
}

/// Fails or adds a note if a file that seems to have one column may have more. `split` returns its first rows.
fn check_one_column<'t>(
    split: impl Fn(u8) -> Vec<Row<'t>>,
    script: &mut Script,
) -> anyhow::Result<()> {
    for delimiter in DELIMITERS.into_iter().chain(RARE_DELIMITERS) {
        let rows = split(delimiter);
        let [first, .., before, last] = &rows[..] else {
            continue;
        };
        let (cells, sign) = (last.cells.len(), char::from(delimiter));
        let alike = rows.iter().filter(|row| row.cells.len() == cells).count();
        let is_rare = RARE_DELIMITERS.contains(&delimiter);
        let needed = if is_rare {
            rows.len()
        } else {
            rows.len().div_ceil(2)
        };
        if cells == 1 || before.cells.len() != cells || alike < needed {
            continue;
        }
        let may_be_title = first.raw.contains(' ')
            || delimiter == b'\t'
            || delimiter == b';' && alike + 1 == rows.len();
        let mut table = rows.iter().skip_while(|row| row.cells.len() != cells);
        let is_list = delimiter != b'\t' && table.any(|row| row.cells.len() == 1);
        if !is_rare && may_be_title && !is_list {
            bail!(
                "line {0} has one cell, but lines below it have {cells} between {sign:?}: name the header with \
                 --header-line, or read one column with --header-line {0}",
                first.line
            );
        }
        script.note(format!(
            "the file is read as one column, though its lines have {sign:?} (--delimiter, --header-line)"
        ));
    }
    Ok(())
}

/// How well a delimiter fits. Earlier fields count more.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Score {
    fitting_rows: usize,
    has_no_title: bool,
    is_common: bool,
    /// False if a space follows every comma in the header. Such commas are probably part of a name, as in `price, EUR`.
    is_unspaced: bool,
    cells: usize,
}

/// The first rows of a file, as one delimiter splits them.
struct Sample<'t> {
    start: Rows<'t>,
    rows: Vec<Row<'t>>,
    /// The index of the header in `rows`.
    header: usize,
}

impl<'t> Sample<'t> {
    fn new(start: &Rows<'t>, delimiter: u8, known: Option<&Table>, options: &RowOptions) -> Self {
        let mut start = start.clone();
        start.dialect.delimiter = delimiter;
        let rows = start
            .filled()
            .filter(|row| !is_separator(row, start.dialect));
        let rows = rows.take_while(|row| options.last_line.is_none_or(|last| row.line <= last));
        let rows: Vec<_> = rows.take(SAMPLE_ROWS).collect();
        let header = match options.no_header || options.header_line.is_some() {
            true => None,
            false => known
                .and_then(|table| header_of(table, &rows))
                .or_else(|| header_below_title(&rows, delimiter)),
        };
        Self {
            start,
            rows,
            header: header.unwrap_or(0),
        }
    }

    /// Rates how well the delimiter fits. Returns `None` if it does not fit at all.
    fn score(&self) -> Option<Score> {
        let (header, below) = self.rows[self.header..].split_first()?;
        let cells = header.cells.len() + usize::from(self.has_row_names());
        let fitting = below
            .iter()
            .filter(|row| row.cells.len() == cells || row.width() == cells)
            .count();
        let is_common = b",;\t".contains(&self.start.dialect.delimiter);
        // Check that the first row parses: a wrong delimiter makes a quoted header unparsable, so `rows` would lack it.
        let mut lines = self.start.clone();
        let first = lines.find(|row| !row.as_ref().is_ok_and(Row::is_blank))?;
        let is_table = cells > 1
            && (first.is_ok() || fitting > 0 || !self.start.rest.starts_with('"'))
            && (is_common || fitting > 0 || below.iter().all(|row| row.cells.len() > 1));
        is_table.then_some(Score {
            fitting_rows: fitting + self.header,
            has_no_title: self.header == 0,
            is_common,
            is_unspaced: self.start.dialect.delimiter != b','
                || header.cells[1..]
                    .iter()
                    .any(|cell| !cell.text.starts_with(' ')),
            cells,
        })
    }

    fn has_row_names(&self) -> bool {
        let Some((header, below)) = self.rows[self.header..].split_first() else {
            return false;
        };
        // Require quoted names, as R writes them. Otherwise the extra cell may come from a comma in a value.
        let mut names = header
            .cells
            .iter()
            .chain(below.iter().map(|row| &row.cells[0]));
        let cells = header.cells.len();
        let is_unique = |row: &Row<'_>| {
            below
                .iter()
                .filter(|other| other.cells[0].text == row.cells[0].text)
                .count()
                == 1
        };
        (names.all(|name| name.is_quoted) || self.start.dialect.delimiter == b'\t' && cells > 1)
            && below.iter().any(|row| row.width() > cells)
            && below
                .iter()
                .all(|row| row.cells.len() == cells + 1 && is_unique(row))
    }
}

/// Finds the row that names columns of the table, if all rows above it are narrower.
fn header_of(table: &Table, rows: &[Row<'_>]) -> Option<usize> {
    let is_column = |cell: &Cell<'_>| cell.is_blank() || table.column(&cell.text).is_some();
    let index = rows
        .iter()
        .position(|row| row.cells.iter().all(is_column))?;
    rows[..index]
        .iter()
        .all(|row| row.width() < rows[index].width())
        .then_some(index)
}

/// Finds the first row that fills the table's width, if it looks like a header and the rows above it do not.
fn header_below_title(rows: &[Row<'_>], delimiter: u8) -> Option<usize> {
    let pairs = rows
        .windows(2)
        .filter(|pair| pair[0].cells.len() == pair[1].cells.len());
    let cells = pairs.map(|pair| pair[0].cells.len()).max()?;
    let width = rows
        .iter()
        .filter(|row| row.cells.len() == cells)
        .map(Row::width)
        .max()
        .filter(|width| *width > 1)?;
    let is_full =
        |row: &Row<'_>| row.width() == width && !row.cells[1..width].iter().any(Cell::is_blank);
    let index = rows.iter().position(is_full)?;
    let (above, header, below) = (&rows[..index], &rows[index], &rows[index + 1..]);

    let filled = |row: &Row<'_>| row.cells.iter().filter(|cell| !cell.is_blank()).count();
    let title_cells = above.iter().map(filled).max()?;
    let is_year = |cell: &Cell<'_>| matches!(cell.text.parse(), Ok(1900..2100_u32));
    let has_names = !header.cells[0].looks_numeric()
        && header
            .cells
            .iter()
            .all(|cell| !cell.looks_numeric() || is_year(cell));
    let fitting = below.iter().filter(|row| row.cells.len() >= width).count();
    if !has_names || 2 * fitting < below.len() || below.iter().all(|row| filled(row) <= title_cells)
    {
        return None;
    }
    // Look for signs of a header: text above a column of numbers, a blank line before it, or narrow rows above it.
    let heads_figures = (0..width).any(|column| {
        let rows = below.iter().filter(|row| row.cells.len() >= width);
        let figures = rows.filter(|row| row.cells[column].looks_numeric()).count();
        !header.cells[column].looks_numeric() && 2 * figures > fitting
    });
    // If the rows above are single words, this is probably no title but a one-column file whose later cells hold lists (`a|b`). For
    // `|`, one such row is enough evidence, because the shell and older exports leave that character unquoted.
    let is_word = |row: &Row<'_>| {
        row.cells.len() == 1 && !row.raw.contains(' ') && !row.cells[0].looks_numeric()
    };
    let may_be_list =
        delimiter == b'|' && !header.raw.starts_with('|') || delimiter == b';' && above.len() > 1;
    if may_be_list && !heads_figures && above.iter().all(is_word) {
        return None;
    }
    let last = above.last()?;
    let has_gap = header.line > last.line + last.raw.lines().count() as u64
        && below.first()?.line == header.line + 1;
    let is_padded = above.iter().all(|row| row.cells.len() == cells);
    let is_narrow = 2 * title_cells <= width + 1;
    let is_header = above.iter().all(|row| row.raw.starts_with("# "))
        || is_narrow && (heads_figures || has_gap)
        || heads_figures && has_gap
        || title_cells == 1
            && if is_padded {
                width > 2 || last.raw.contains(' ')
            } else {
                delimiter == b'\t'
            };
    is_header.then_some(index)
}

/// Whether a space follows each delimiter of the first line, as people type.
fn is_spaced(rows: &Rows<'_>) -> bool {
    let delimiter = char::from(rows.dialect.delimiter);
    let line = rows.clone().take_line().trim_end_matches('|');
    let outside_quotes = line.split('"').step_by(2);
    let mut cells = outside_quotes
        .flat_map(|part| part.split(delimiter).skip(1))
        .peekable();
    cells.peek().is_some() && cells.all(|cell| cell.starts_with(' '))
}

/// Whether this is a separator line in a table of psql, mysql or Markdown.
fn is_separator(row: &Row<'_>, dialect: Dialect) -> bool {
    dialect.delimiter == b'|'
        && row.raw.contains("---")
        && row.raw.bytes().all(|byte| b"-+|: ".contains(&byte))
}
