//! Fits a table to the terminal. Lines break between words.
//!
//! If the longest words of all columns do not fit side by side, each row is shown by itself, with a line for each column.

use comfy_table::{Cell, CellAlignment, ColumnConstraint, Table, Width};
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use super::blank_table;

/// Tables are not fitted to a narrower terminal. Some terminals report a width of zero.
const TERMINAL_WIDTH_MIN: usize = 20;
/// A cell has a space on either side.
const PADDING: usize = 2;
/// Chinese and Japanese have no spaces between words. Their lines may break after this width.
const UNSPACED_WIDTH: usize = 16;

/// The widths of the longest word and the longest line of a column.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Extent {
    word: usize,
    line: usize,
}

impl Extent {
    pub(crate) fn include(&mut self, text: &str) {
        for line in text.lines() {
            // Skip short lines: a line's display width is at most its length in bytes.
            if line.len() > self.word {
                self.line = self.line.max(line.width());
                self.word = line.split(' ').map(word_width).fold(self.word, usize::max);
            }
        }
    }
}

fn word_width(word: &str) -> usize {
    if word.is_ascii() {
        word.len()
    } else if word.chars().any(|it| it.width() == Some(2)) {
        word.width().min(UNSPACED_WIDTH)
    } else {
        word.width()
    }
}

/// Returns the text of a table, fitted to the terminal if standard output is one.
pub(crate) fn render_table(table: Table) -> String {
    match terminal_width() {
        Some(room) => fit(table, room),
        None => table.to_string(),
    }
}

pub(crate) fn terminal_width() -> Option<usize> {
    let width = Table::new().width().map(usize::from);
    width.filter(|width| *width >= TERMINAL_WIDTH_MIN)
}

fn fit(mut table: Table, room: usize) -> String {
    let mut extents = vec![Extent::default(); table.column_count()];
    for row in table.header().into_iter().chain(table.row_iter()) {
        for (extent, cell) in extents.iter_mut().zip(row.cell_iter()) {
            extent.include(&cell.content());
        }
    }
    let Some(widths) = column_widths(&extents, Some(room)) else {
        let widest = extents.iter().map(|extent| extent.line).max();
        return render_vertically(&table, widest.unwrap_or(0), room);
    };
    set_widths(&mut table, &widths);
    table.to_string()
}

/// Divides the terminal's width among the columns. Returns `None` if a word would have to break.
pub(crate) fn column_widths(extents: &[Extent], room: Option<usize>) -> Option<Vec<usize>> {
    let Some(room) = room else {
        return Some(extents.iter().map(|extent| extent.line.max(1)).collect());
    };
    let mut widths: Vec<usize> = extents.iter().map(|extent| extent.word.max(1)).collect();
    let spare = room.checked_sub(frame_width(widths.len()) + widths.iter().sum::<usize>())?;
    for _ in 0..spare {
        let columns = widths.iter_mut().zip(extents);
        let wrapped = columns.filter(|(width, extent)| **width < extent.line);
        match wrapped.map(|(width, _)| width).min() {
            Some(narrowest) => *narrowest += 1,
            None => break,
        }
    }
    Some(widths)
}

fn frame_width(columns: usize) -> usize {
    columns * (PADDING + 1) + 1
}

pub(crate) fn set_widths(table: &mut Table, widths: &[usize]) {
    table.set_constraints(widths.iter().map(|width| {
        let width = u16::try_from(width + PADDING).unwrap_or(u16::MAX);
        ColumnConstraint::Absolute(Width::Fixed(width))
    }));
}

fn render_vertically(table: &Table, widest: usize, room: usize) -> String {
    let names = table.header().into_iter().flat_map(|row| row.cell_iter());
    let names: Vec<String> = names.map(Cell::content).collect();
    let room = room - frame_width(2);
    let name_width = names.iter().map(|name| name.width()).max().unwrap_or(0);
    let name_width = name_width.clamp(1, room / 2);
    let record = |cells: &[Cell]| {
        let mut record = blank_table();
        for index in 0..names.len().max(cells.len()) {
            let name = Cell::new(names.get(index).map_or("", String::as_str));
            let cell = cells.get(index).cloned().unwrap_or_else(|| Cell::new(""));
            record.add_row([name, cell.set_alignment(CellAlignment::Left)]);
        }
        set_widths(&mut record, &[name_width, widest.min(room - name_width)]);
        record.to_string()
    };
    if table.is_empty() {
        return record(&[]);
    }
    let records = table
        .row_iter()
        .map(|row| record(row.cell_iter().as_slice()));
    records.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_word_breaks_and_no_line_is_wider_than_the_terminal() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut side_by_side = 0;
        for _ in 0..100 {
            let (columns, room) = (random.usize(1..9), random.usize(50..140));
            let mut words = Vec::new();
            let mut cell = |count| {
                let first = words.len();
                for index in first..first + random.usize(1..=count) {
                    words.push(format!("<{index}{}>", "é".repeat(random.usize(..14))));
                }
                words[first..].join(" ")
            };
            let mut table = blank_table();
            table.set_header((0..columns).map(|_| cell(1)));
            table.add_row((0..columns).map(|_| cell(8)));
            table.add_row((0..columns).map(|_| cell(2)));
            let text = fit(table, room);
            assert!(text.lines().all(|line| line.width() <= room), "{text}");
            assert!(words.iter().all(|word| text.contains(word)), "{text}");
            side_by_side += usize::from(text.matches('┌').count() == 1);
        }
        assert!((20..80).contains(&side_by_side), "{side_by_side}");
    }
}
