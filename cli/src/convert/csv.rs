//! Converts CSV to SQL.
//!
//! An empty cell is NULL, and `""` is an empty text. Blank rows are left out. Nothing else is guessed: a row that has other cells
//! than the header, or a word where numbers belong, ends the import and is named.

use anyhow::{Context as _, bail};
use csv::{ByteRecord, Reader, ReaderBuilder, Trim};

use super::script::{Script, text as quote};
use super::table::{Affinity, Column, Table, check_names, create, insert};

/// The delimiters that are detected, the likeliest first.
const DELIMITERS: [u8; 3] = [b',', b';', b'\t'];
/// Rows by which the delimiter is recognised.
const SAMPLE_ROWS: usize = 50;

/// How the user describes a CSV file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct CsvOptions {
    pub(super) delimiter: Option<u8>,
    /// The line of the header, from 1.
    pub(super) header_line: u64,
    /// Otherwise that line is the first row, and cells go to the table's columns in their order.
    pub(super) has_header: bool,
    pub(super) has_decimal_comma: bool,
}

/// Writes the rows of `text` for a table, which is made if there is none. Returns how many there are.
pub(super) fn write(
    script: &mut Script,
    text: &str,
    name: &str,
    known: Option<&Table>,
    shape: CsvOptions,
) -> anyhow::Result<u64> {
    let cells = Cells::new(text, shape)?;
    let mut rows = cells.rows();
    let (columns, named_by) = match known {
        Some(table) if !shape.has_header => {
            let named_by = format!("the table {} has", table.name);
            (table.columns.clone(), named_by)
        }
        None if !shape.has_header => {
            bail!("there is no table {name}: a new one needs a header for the names of its columns")
        }
        _ => {
            let Some(header) = rows.next()? else {
                bail!("there is no header: the file is empty");
            };
            let named_by = format!("the header on line {} names", header.line);
            let names = header.names();
            check_names(&names)?;
            let columns = match known {
                Some(table) => table.named(&names).with_context(|| {
                    let line = header.line;
                    format!("line {line} as the header (--header-line, or --no-header)")
                })?,
                None => {
                    let columns = cells.columns(&names, script)?;
                    create(script, name, &columns, header.line)?;
                    columns
                }
            };
            (columns, named_by)
        }
    };
    let name = known.map_or(name, |table| &table.name);
    let before = insert(name, columns.iter().map(|column| &*column.name));
    let mut line = Vec::new();
    let mut count = 0;
    while let Some(row) = rows.next()? {
        if row.is_blank() {
            continue;
        }
        row.check(columns.len(), &named_by)?;
        line.clear();
        line.extend_from_slice(&before);
        for (index, column) in columns.iter().enumerate() {
            if index > 0 {
                line.push(b',');
            }
            row.value(index, column, cells.shape, &mut line)?;
        }
        line.extend_from_slice(b");");
        script.line(&line, row.line)?;
        count += 1;
    }
    Ok(count)
}

/// A text with its delimiter.
struct Cells<'t> {
    text: &'t str,
    shape: CsvOptions,
    delimiter: u8,
    /// A space follows each delimiter, as people type.
    is_spaced: bool,
    /// The line of the file that the text begins on.
    first_line: u64,
}

impl<'t> Cells<'t> {
    fn new(text: &'t str, shape: CsvOptions) -> anyhow::Result<Self> {
        let mut rest = text;
        for line in 1..shape.header_line {
            let Some((_, after)) = rest.split_once('\n') else {
                bail!(
                    "--header-line {} is behind the end: the file has {line} lines",
                    shape.header_line
                );
            };
            rest = after;
        }
        let mut first_line = shape.header_line;
        let mut delimiter = shape.delimiter;
        // A first line `sep=;` declares the delimiter to spreadsheets.
        if let Some(rest_of_it) = rest.strip_prefix("sep=")
            && let Some((said, after)) = rest_of_it.split_once('\n')
            && let [byte] = said.trim_end_matches('\r').as_bytes()
        {
            delimiter = delimiter.or(Some(*byte));
            rest = after;
            first_line += 1;
        }
        let delimiter = delimiter.unwrap_or_else(|| detect(rest));
        let header = rest.trim_start().lines().next().unwrap_or_default();
        let mut names = header.split(char::from(delimiter)).skip(1).peekable();
        let has_more = names.peek().is_some();
        Ok(Self {
            text: rest,
            shape,
            delimiter,
            is_spaced: has_more && names.all(|name| name.starts_with(' ')),
            first_line,
        })
    }

    fn rows(&self) -> Rows<'t> {
        Rows {
            reader: reader(self.text, self.delimiter, self.is_spaced),
            text: self.text,
            delimiter: self.delimiter,
            counted: 0,
            line: self.first_line,
        }
    }

    /// Infers the columns of a new table from the cells.
    fn columns(&self, names: &[String], script: &mut Script) -> anyhow::Result<Vec<Column>> {
        let mut seen = vec![ColumnTypes::default(); names.len()];
        let mut rows = self.rows();
        rows.next()?;
        while let Some(row) = rows.next()? {
            if row.is_blank() {
                continue;
            }
            for (seen, cell) in seen.iter_mut().zip(&row.record) {
                seen.observe(&number(cell, self.shape));
            }
        }
        for (name, seen) in names.iter().zip(&seen) {
            if seen.commas && !seen.texts {
                script.note(format!(
                    "column {name} has numbers with a comma, kept as text: --decimal-comma reads 1,5 as 1.5"
                ));
            }
        }
        let column = |(name, seen): (&String, ColumnTypes)| Column {
            name: name.clone(),
            affinity: seen.affinity(),
            is_required: false,
        };
        Ok(names.iter().zip(seen).map(column).collect())
    }
}

fn reader(text: &str, delimiter: u8, is_spaced: bool) -> Reader<&[u8]> {
    let mut builder = ReaderBuilder::new();
    let builder = builder
        .delimiter(delimiter)
        .has_headers(false)
        .flexible(true)
        .trim(if is_spaced { Trim::All } else { Trim::None });
    builder.from_reader(text.as_bytes())
}

/// Returns the delimiter that gives the header several cells, and the most rows the same number.
fn detect(text: &str) -> u8 {
    let fitting = |delimiter: u8| {
        let mut records = reader(text, delimiter, false)
            .into_byte_records()
            .map_while(Result::ok);
        let cells = records.next().map_or(0, |header| header.len());
        let same = records
            .take(SAMPLE_ROWS)
            .filter(|row| row.len() == cells)
            .count();
        if cells > 1 { (same, cells) } else { (0, 0) }
    };
    // `max_by_key` returns the last of equals, so reverse the order.
    let best = DELIMITERS
        .iter()
        .rev()
        .max_by_key(|delimiter| fitting(**delimiter));
    best.copied().unwrap_or(b',')
}

/// Rows with their lines.
struct Rows<'t> {
    reader: Reader<&'t [u8]>,
    text: &'t str,
    delimiter: u8,
    /// Up to here lines are counted.
    counted: usize,
    line: u64,
}

struct Row {
    record: ByteRecord,
    line: u64,
    /// Which cells are in quotes. This is filled only for rows with an empty cell.
    quoted: Vec<bool>,
}

impl Rows<'_> {
    fn next(&mut self) -> anyhow::Result<Option<Row>> {
        let endpoint = |reader: &Reader<&[u8]>| {
            usize::try_from(reader.position().byte()).unwrap_or(usize::MAX)
        };
        let start = endpoint(&self.reader);
        let mut record = ByteRecord::new();
        if !self.reader.read_byte_record(&mut record)? {
            return Ok(None);
        }
        let raw = &self.text[start..endpoint(&self.reader)];
        // What ends the row before may be at the beginning.
        let start = start + raw.len() - raw.trim_start_matches(['\r', '\n']).len();
        let passed = &self.text[self.counted..start];
        let ends = passed.matches('\n').count();
        let ends = if ends > 0 {
            ends
        } else {
            passed.matches('\r').count()
        };
        self.line += ends as u64;
        self.counted = start;
        let quoted = if record.iter().any(<[u8]>::is_empty) {
            in_quotes(raw.trim_matches(['\r', '\n']).as_bytes(), self.delimiter)
        } else {
            Vec::new()
        };
        let line = self.line;
        Ok(Some(Row {
            record,
            line,
            quoted,
        }))
    }
}

/// Which cells of a row are in quotes.
fn in_quotes(row: &[u8], delimiter: u8) -> Vec<bool> {
    let mut quoted = vec![row.first() == Some(&b'"')];
    let mut is_open = false;
    for (index, &byte) in row.iter().enumerate() {
        if byte == b'"' && quoted.last() == Some(&true) {
            is_open = !is_open;
        } else if byte == delimiter && !is_open {
            quoted.push(row.get(index + 1) == Some(&b'"'));
        }
    }
    quoted
}

impl Row {
    fn is_blank(&self) -> bool {
        let mut cells = self.record.iter();
        cells.all(|cell| cell.trim_ascii().is_empty()) && !self.quoted.contains(&true)
    }

    /// Cells behind the last column must be empty.
    fn check(&self, columns: usize, named_by: &str) -> anyhow::Result<()> {
        let cells = self.record.len();
        let more = self
            .record
            .iter()
            .skip(columns)
            .any(|cell| !cell.is_empty());
        if cells < columns || more {
            bail!(
                "line {}: {cells} cells, but {named_by} {columns} columns \
                 (--header-line, --delimiter)",
                self.line
            );
        }
        Ok(())
    }

    /// Returns the names in a header. A name may contain a line break, where a spreadsheet wrapped it.
    fn names(&self) -> Vec<String> {
        let names = self.record.iter().map(|cell| {
            let name = String::from_utf8_lossy(cell);
            name.split_whitespace().collect::<Vec<_>>().join(" ")
        });
        let mut names: Vec<String> = names.collect();
        while names.last().is_some_and(String::is_empty) {
            names.pop();
        }
        names
    }

    fn value(
        &self,
        index: usize,
        column: &Column,
        shape: CsvOptions,
        out: &mut Vec<u8>,
    ) -> anyhow::Result<()> {
        let cell = &self.record[index];
        let is_number = matches!(column.affinity, Affinity::Integer | Affinity::Real);
        if cell.is_empty() {
            let has_texts = matches!(column.affinity, Affinity::Text | Affinity::None);
            let is_text = self.quoted.get(index) == Some(&true) || column.is_required;
            let word = if is_text && has_texts { "''" } else { "NULL" };
            out.extend_from_slice(word.as_bytes());
            return Ok(());
        }
        let cell = String::from_utf8_lossy(cell);
        if column.affinity == Affinity::Boolean {
            let words = [("true", "1"), ("false", "0")];
            let word = words
                .iter()
                .find(|(word, _)| cell.eq_ignore_ascii_case(word));
            quote(out, word.map_or(&*cell, |(_, digit)| *digit));
            return Ok(());
        }
        if !is_number {
            quote(out, &cell);
            return Ok(());
        }
        let digits = number(cell.as_bytes(), shape);
        let begins = digits.trim_start().trim_start_matches(['-', '+']);
        let begins = begins.starts_with(|c: char| c.is_ascii_digit() || c == '.');
        if !begins || digits.trim().parse::<f64>().is_err() {
            let hint = if cell.contains(',') {
                ": is it a decimal comma? (--decimal-comma)"
            } else {
                ""
            };
            bail!(
                "line {}, column {} (\"{}\"): \"{cell}\" is no number{hint}",
                self.line,
                index + 1,
                column.name
            );
        }
        quote(out, &digits);
        Ok(())
    }
}

/// A cell as SQLite reads numbers.
fn number(cell: &[u8], shape: CsvOptions) -> String {
    let cell = String::from_utf8_lossy(cell);
    let with_point = shape.has_decimal_comma.then(|| with_point(&cell));
    with_point.flatten().unwrap_or_else(|| cell.into_owned())
}

/// A number with a decimal comma, and perhaps with its thousands set apart (`1.234,5`, `1 234,5`), as `1234.5`.
fn with_point(cell: &str) -> Option<String> {
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let (whole, fraction) = match cell.split_once(',') {
        Some((whole, fraction)) => (whole, Some(fraction)),
        None => (cell, None),
    };
    let mut groups = whole
        .trim_start_matches('-')
        .split(['.', ' ', '\u{a0}', '\u{202f}']);
    let first = groups.next().filter(|first| digits(first))?;
    let mut is_grouped = false;
    for group in groups {
        is_grouped = true;
        if first.len() > 3 || group.len() != 3 || !digits(group) {
            return None;
        }
    }
    if fraction.map_or(!is_grouped, |fraction| !digits(fraction)) {
        return None;
    }
    let kept = |one: &char| one.is_ascii_digit() || *one == '-';
    let whole: String = whole.chars().filter(kept).collect();
    Some(fraction.map_or_else(|| whole.clone(), |fraction| format!("{whole}.{fraction}")))
}

/// Whether it is a number with a comma, which may be a decimal one.
fn has_comma(cell: &str) -> bool {
    cell.contains(',') && with_point(cell).is_some()
}

/// What the cells of a column have in common.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct ColumnTypes {
    integers: bool,
    reals: bool,
    /// Numbers with one comma, which may be a decimal one.
    commas: bool,
    texts: bool,
}

impl ColumnTypes {
    fn observe(&mut self, cell: &str) {
        // A number must print the same again, so `007` and `+49` are text.
        let is_integer = |text: &str| {
            text.parse::<i64>()
                .is_ok_and(|number| number.to_string() == text)
        };
        if cell.is_empty() {
            return;
        }
        let (digits, exponent) = cell.split_once(['e', 'E']).unwrap_or((cell, "0"));
        let is_real = digits.split_once('.').is_some_and(|(whole, fraction)| {
            let is_whole = is_integer(whole) || whole == "-0";
            let is_fraction =
                !fraction.is_empty() && fraction.bytes().all(|byte| byte.is_ascii_digit());
            is_whole && is_fraction && exponent.parse::<i16>().is_ok()
        });
        match cell {
            _ if is_integer(cell) => self.integers = true,
            _ if is_real => self.reals = true,
            _ if has_comma(cell) => self.commas = true,
            _ => self.texts = true,
        }
    }

    fn affinity(self) -> Affinity {
        match self {
            Self { texts: true, .. } | Self { commas: true, .. } => Affinity::Text,
            Self { reals: true, .. } => Affinity::Real,
            Self { integers: true, .. } => Affinity::Integer,
            _ => Affinity::Text,
        }
    }
}
