//! Splits CSV into rows and cells.
//!
//! Unlike the `csv` crate, this parser rejects misplaced quotes, and reports which cells were quoted.

use std::borrow::Cow;

/// How cells are written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dialect {
    /// An ASCII character.
    pub(super) delimiter: u8,
    /// Whether quotation marks enclose cells.
    pub(super) has_quotes: bool,
    /// Whether the spaces around cells are only padding, to be trimmed.
    pub(super) is_spaced: bool,
}

/// The rows of a text. An empty line is a row of one empty cell. After an error, reading continues on the next line.
#[derive(Clone, Debug)]
pub(super) struct Rows<'t> {
    pub(super) rest: &'t str,
    /// The line of the file on which `rest` begins.
    pub(super) line: u64,
    pub(super) dialect: Dialect,
}

#[derive(Debug)]
pub(super) struct Row<'t> {
    /// A row has at least one cell.
    pub(super) cells: Vec<Cell<'t>>,
    pub(super) line: u64,
    /// The row as it is written, without its line end.
    pub(super) raw: &'t str,
}

#[derive(Debug, Default)]
pub(super) struct Cell<'t> {
    pub(super) text: Cow<'t, str>,
    pub(super) is_quoted: bool,
}

#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum QuoteError {
    #[error(
        "the quote opened on line {0} has no end: close it, or read quotation marks as text with --no-quotes"
    )]
    Unclosed(u64),
    #[error(
        "the quote opened on line {0} ends in the middle of a cell on line {1}: write a quotation mark inside quotes \
         as \"\", or read all of them as text with --no-quotes"
    )]
    Misplaced(u64, u64),
}

impl<'t> Iterator for Rows<'t> {
    type Item = Result<Row<'t>, QuoteError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let row = self.row();
        self.take_line();
        Some(row)
    }
}

impl<'t> Rows<'t> {
    /// Returns the rest of the line, and advances past its line ending: LF, CRLF or CR.
    pub(super) fn take_line(&mut self) -> &'t str {
        let (line, end) = self
            .rest
            .split_at(self.rest.find(['\r', '\n']).unwrap_or(self.rest.len()));
        // Python on Windows writes CR CR LF by default.
        let mut ends = ["\n", "\r\n", "\r\r\n", "\r"].iter();
        self.rest = ends.find_map(|one| end.strip_prefix(one)).unwrap_or(end);
        self.line += 1;
        line
    }

    /// Moves forward to a line, or to the end of the text.
    pub(super) fn skip_to(&mut self, line: u64) {
        while self.line < line && !self.rest.is_empty() {
            self.take_line();
        }
    }

    /// Returns the rows that can be read and are not blank.
    pub(super) fn filled(&self) -> impl Iterator<Item = Row<'t>> + use<'t> {
        self.clone().flatten().filter(|row| !row.is_blank())
    }

    fn row(&mut self) -> Result<Row<'t>, QuoteError> {
        let (start, line) = (self.rest, self.line);
        let mut cells = vec![self.cell()?];
        while let Some(rest) = self.rest.strip_prefix(char::from(self.dialect.delimiter)) {
            self.rest = rest;
            cells.push(self.cell()?);
        }
        let raw = &start[..start.len() - self.rest.len()];
        Ok(Row { cells, line, raw })
    }

    fn cell(&mut self) -> Result<Cell<'t>, QuoteError> {
        let end = self.rest.bytes().position(|byte| self.ends_cell(byte));
        let (typed, after) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        if self.dialect.has_quotes
            && let Some(inside) = self.skip_spaces(self.rest).strip_prefix('"')
        {
            let is_indented = typed.starts_with(' ') && !self.dialect.is_spaced;
            // A cell such as `"Heroes" live` is not quoted: it merely begins with a quotation mark.
            let is_quotation = || {
                typed.matches('"').count() % 2 == 0
                    && !typed.ends_with('"')
                    && !typed.contains("\\\"")
            };
            match self.split_quoted(inside) {
                Ok((text, _)) if is_indented && count_line_ends(text) > 0 => {}
                Ok((text, after)) => {
                    self.rest = after;
                    self.line += count_line_ends(text);
                    let text = match text.contains('"') {
                        true => text.replace("\"\"", "\"").into(),
                        false => text.into(),
                    };
                    return Ok(Cell {
                        text,
                        is_quoted: true,
                    });
                }
                Err(_) if is_indented || is_quotation() => {}
                Err(error) => return Err(error),
            }
        }
        self.rest = after;
        let text = if self.dialect.is_spaced {
            typed.trim_ascii()
        } else {
            typed
        };
        Ok(Cell {
            text: text.into(),
            is_quoted: false,
        })
    }

    /// Splits the text after an opening quote into the quoted part and what follows the closing quote.
    fn split_quoted(&self, inside: &'t str) -> Result<(&'t str, &'t str), QuoteError> {
        let mut end = 0;
        loop {
            end += inside[end..]
                .find('"')
                .ok_or(QuoteError::Unclosed(self.line))?;
            if !inside[end + 1..].starts_with('"') {
                break;
            }
            end += 2;
        }
        let (text, after) = (&inside[..end], self.skip_spaces(&inside[end + 1..]));
        if after
            .bytes()
            .next()
            .is_some_and(|byte| !self.ends_cell(byte))
        {
            return Err(QuoteError::Misplaced(
                self.line,
                self.line + count_line_ends(text),
            ));
        }
        Ok((text, after))
    }

    fn ends_cell(&self, byte: u8) -> bool {
        byte == self.dialect.delimiter || byte == b'\n' || byte == b'\r'
    }

    fn skip_spaces(&self, text: &'t str) -> &'t str {
        match self.dialect.delimiter {
            b' ' => text,
            _ => text.trim_start_matches(' '),
        }
    }
}

fn count_line_ends(text: &str) -> u64 {
    let lone = text
        .split('\r')
        .skip(1)
        .filter(|after| !after.starts_with('\n'));
    (text.matches('\n').count() + lone.count()) as u64
}

impl Row<'_> {
    pub(super) fn is_blank(&self) -> bool {
        self.cells
            .iter()
            .all(|cell| cell.is_blank() && !cell.is_quoted)
    }

    /// Counts the cells up to the last that is not blank.
    pub(super) fn width(&self) -> usize {
        self.cells
            .iter()
            .rposition(|cell| !cell.is_blank())
            .map_or(0, |last| last + 1)
    }
}

impl Cell<'_> {
    pub(super) fn is_blank(&self) -> bool {
        self.text
            .bytes()
            .all(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n'))
    }

    /// Whether the cell looks like a number, an amount or a date, and so not like a column name.
    pub(super) fn looks_numeric(&self) -> bool {
        let text = self.text.trim_start_matches([' ', '-', '+', '$', '€', '£']);
        text.starts_with(|first: char| first.is_ascii_digit())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use ::csv::{QuoteStyle, Terminator, WriterBuilder};

    use super::*;

    #[test]
    fn what_the_csv_crate_writes_is_read_back() {
        for seed in 0..500 {
            let mut random = fastrand::Rng::with_seed(seed);
            let delimiter = random.choice(*b",;\t| ").unwrap();
            let mut writer = WriterBuilder::new()
                .delimiter(delimiter)
                .quote_style(
                    random
                        .choice([QuoteStyle::Always, QuoteStyle::Necessary])
                        .unwrap(),
                )
                .terminator(
                    random
                        .choice([Terminator::CRLF, Terminator::Any(b'\n')])
                        .unwrap(),
                )
                .from_writer(Vec::new());
            let width = random.usize(1..4);
            let letters = [
                'a', 'é', ' ', '"', ',', ';', '\t', '|', '\n', '\r', '\\', '\0',
            ];
            let mut cell = |_| {
                (0..random.usize(..5))
                    .map(|_| random.choice(letters).unwrap())
                    .collect()
            };
            let table: Vec<Vec<String>> = (0..4)
                .map(|_| (0..width).map(&mut cell).collect())
                .collect();
            for row in &table {
                writer.write_record(row).unwrap();
            }
            let text = String::from_utf8(writer.into_inner().unwrap()).unwrap();
            let dialect = Dialect {
                delimiter,
                has_quotes: true,
                is_spaced: false,
            };
            let rows = Rows {
                rest: &text,
                line: 1,
                dialect,
            };
            let read: Vec<Vec<_>> = rows
                .map(|row| {
                    row.unwrap()
                        .cells
                        .into_iter()
                        .map(|cell| cell.text)
                        .collect()
                })
                .collect();
            assert_eq!(read, table, "seed {seed}");
        }
    }
}
