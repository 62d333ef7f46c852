//! Validates the blocks in which FTS5 keeps its index.
//!
//! FTS5 trusts them: a length that is wrong lets it write past the end of its memory (CVE-2025-7709, CVE-2026-11822, CVE-2026-11824,
//! CVE-2026-119374). So imported blocks are validated here before FTS5 reads them. The format is described at the beginning of
//! `fts5_index.c` in SQLite's sources.
//!
//! An index is a structure record and segments. A segment is a sequence of pages, which list each term with the rows that contain it:
//!
//! ```text
//! page      u16 where the first row id before the first term lies, or 0
//!           u16 where the footer begins
//!           what continues from the page before, then terms, each with its rows
//!           footer: where each term begins, as the distance to the one before
//! term      [bytes in common with the one before, unless it is the page's first] bytes that follow, these bytes
//! row       id, as the distance to the one before unless it is the first of its term or page;
//!           bytes of positions * 2 + whether it is deleted, positions
//! ```

/// FTS5's `detail` option: what the index stores for each row that contains a term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Detail {
    /// The columns, and the term's offsets in them.
    Full,
    /// Only the columns.
    Column,
    /// Only the row id.
    None,
}

/// The page range of one segment, from the structure record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Pages {
    pub(super) segment: u64,
    pub(super) first: u64,
    pub(super) last: u64,
}

/// FTS5's limit on the number of levels, and of segments.
const SEGMENTS_MAX: u64 = 2000;
/// The marker of a version 2 structure record, which has counts of deleted rows.
const VERSION_2: [u8; 4] = [0xff, 0, 0, 1];

/// Parses a structure record. Returns `None` if it is invalid, or if a segment claims more pages than `blocks`, the index's total
/// block count.
pub(super) fn parse_structure(record: &[u8], blocks: u64) -> Option<Vec<Pages>> {
    let after_cookie = record.get(4..)?;
    let is_version_2 = after_cookie.starts_with(&VERSION_2);
    let mut input = Input(after_cookie.get(if is_version_2 { 4 } else { 0 }..)?);
    let (levels, total) = (input.varint()?, input.varint()?);
    let _writes = input.varint()?;
    if levels > SEGMENTS_MAX || total > SEGMENTS_MAX {
        return None;
    }
    let mut all: Vec<Pages> = Vec::new();
    for _ in 0..levels {
        let (merging, segments) = (input.varint()?, input.varint()?);
        if merging > segments || segments > total {
            return None;
        }
        for _ in 0..segments {
            let (segment, first, last) = (input.varint()?, input.varint()?, input.varint()?);
            if is_version_2 {
                let _origins = (input.varint()?, input.varint()?);
                let deleted = input.varint()?;
                let _entries = (input.varint()?, input.varint()?);
                if deleted > blocks {
                    return None;
                }
            }
            let is_known = all.iter().any(|known| known.segment == segment);
            // The range 0 to 0 means that the segment was fully merged into another.
            let is_range = (first > 0 || last == 0) && first <= last && last < 1 << 31;
            // Each page is one block, so a segment cannot have more pages than there are blocks.
            if is_known || !is_range || last - first >= blocks || !(1..1 << 16).contains(&segment) {
                return None;
            }
            all.push(Pages {
                segment,
                first,
                last,
            });
        }
    }
    (all.len() as u64 == total).then_some(all)
}

/// Parses the number of indexed rows from the record of totals, which is empty in a new index.
pub(super) fn parse_row_count(totals: &[u8]) -> u64 {
    Input(totals).varint().unwrap_or(0)
}

/// Reads the pages of a segment in their order.
#[derive(Debug)]
pub(super) struct Segment {
    detail: Detail,
    columns: u64,
    /// Bytes of the last term.
    term: u64,
    /// A term has no row yet.
    lacks_row: bool,
    /// The bytes of the current position list that are still unread. They may be on the next page.
    left: u64,
    /// Column of the last position.
    column: u64,
    /// The next number is a column.
    is_column_next: bool,
}

impl Segment {
    pub(super) fn new(detail: Detail, columns: u64) -> Self {
        Self {
            detail,
            columns,
            term: 0,
            lacks_row: false,
            left: 0,
            column: 0,
            is_column_next: false,
        }
    }

    /// Whether the segment may end after the pages read so far.
    pub(super) fn is_complete(&self) -> bool {
        !self.lacks_row && self.left == 0
    }

    /// Validates the next page. Returns `None` if it is malformed.
    pub(super) fn read(&mut self, page: &[u8]) -> Option<()> {
        let header = |at: usize| {
            Some(usize::from(u16::from_be_bytes([
                *page.get(at)?,
                *page.get(at + 1)?,
            ])))
        };
        let (first_row, footer) = (header(0)?, header(2)?);
        let terms = terms(page, footer)?;
        let begins = |index: usize| terms.get(index).copied().unwrap_or(footer);

        let mut body = Input(page.get(4..begins(0))?);
        self.validate_positions(&mut body)?;
        let row = if body.0.is_empty() {
            0
        } else {
            begins(0) - body.0.len()
        };
        if row != first_row || (self.lacks_row && row == 0 && !terms.is_empty()) {
            return None;
        }
        self.validate_rows(&mut body, terms.is_empty())?;
        for index in 0..terms.len() {
            if !self.is_complete() {
                return None;
            }
            let mut body = Input(page.get(begins(index)..begins(index + 1))?);
            let common = if index > 0 { body.varint()? } else { 0 };
            let more = body.varint()?;
            if common > self.term || more == 0 {
                return None;
            }
            body.skip(more)?;
            self.term = common + more;
            self.lacks_row = true;
            self.validate_rows(&mut body, index + 1 == terms.len())?;
        }
        Some(())
    }

    /// Validates a term's rows up to the end of `body`. With `is_open`, they may continue on the next page.
    fn validate_rows(&mut self, body: &mut Input<'_>, is_open: bool) -> Option<()> {
        while !body.0.is_empty() {
            let _id = body.varint()?;
            self.lacks_row = false;
            if self.detail == Detail::None {
                // One zero byte marks a deleted row, and two mark a row that was deleted and reinserted.
                for _ in 0..2 {
                    if body.0.first() == Some(&0) {
                        body.skip(1)?;
                    }
                }
                continue;
            }
            self.left = body.varint()? >> 1;
            (self.column, self.is_column_next) = (0, false);
            self.validate_positions(body)?;
        }
        (is_open || self.is_complete()).then_some(())
    }

    /// Validates a row's position list, until the list or `body` ends.
    fn validate_positions(&mut self, body: &mut Input<'_>) -> Option<()> {
        while self.left > 0 && !body.0.is_empty() {
            let before = body.0.len();
            let number = body.varint()?;
            self.left = self.left.checked_sub((before - body.0.len()) as u64)?;
            if self.detail == Detail::Column {
                self.column = self.column.checked_add(number.checked_sub(2)?)?;
            } else if self.is_column_next {
                (self.column, self.is_column_next) = (number, false);
            } else if number == 1 {
                self.is_column_next = true;
            } else if number == 0 {
                return None;
            }
            if self.column >= self.columns {
                return None;
            }
        }
        (self.left > 0 || !self.is_column_next).then_some(())
    }
}

/// Where the terms of a page begin.
fn terms(page: &[u8], footer: usize) -> Option<Vec<usize>> {
    let mut input = Input(page.get(footer..)?);
    let (mut terms, mut at) = (Vec::new(), 0);
    while !input.0.is_empty() {
        let further = usize::try_from(input.varint()?).ok()?;
        at = usize::checked_add(at, further)?;
        if at < 4 || at >= footer || terms.last() == Some(&at) {
            return None;
        }
        terms.push(at);
    }
    Some(terms)
}

/// A cursor over the unread bytes.
#[derive(Debug)]
struct Input<'b>(&'b [u8]);

impl Input<'_> {
    /// Reads a SQLite varint: seven bits a byte, the highest first, and all eight of the ninth byte.
    fn varint(&mut self) -> Option<u64> {
        let mut number = 0;
        for index in 0..9 {
            let (byte, rest) = self.0.split_first()?;
            self.0 = rest;
            if index == 8 {
                return Some(number << 8 | u64::from(*byte));
            }
            number = number << 7 | u64::from(byte & 0x7f);
            if *byte < 0x80 {
                break;
            }
        }
        Some(number)
    }

    fn skip(&mut self, bytes: u64) -> Option<()> {
        self.0 = self.0.get(usize::try_from(bytes).ok()?..)?;
        Some(())
    }
}
