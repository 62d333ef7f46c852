//! A page of a B-tree and its cells, in SQLite's file format.

use std::any::Any;
use std::borrow::Cow;
use std::rc::Rc;

use tidemark_protocol::{FILE_HEADER_BYTES, PAGE_SIZE};

use crate::error::{Result, corrupt};
use crate::pages::{Image, LONG_RECORD_BYTES, Pager, u32_at};
use crate::record::varint;

/// The payload bytes of an overflow page, after the pointer to the next one.
const OVERFLOW_BYTES: usize = PAGE_SIZE - 4;
/// SQLite's limits on how much of a record is stored in its cell rather than in overflow pages.
const LOCAL_BYTES_MIN: usize = (PAGE_SIZE - 12) * 32 / 255 - 23;
const INDEX_LOCAL_BYTES_MAX: usize = (PAGE_SIZE - 12) * 64 / 255 - 23;
const TABLE_LOCAL_BYTES_MAX: usize = PAGE_SIZE - 35;
/// SQLite's maximum record size.
const RECORD_BYTES_MAX: usize = 1_000_000_000;

#[derive(Clone)]
pub(crate) struct Node {
    pub(crate) page: u32,
    pub(crate) cell_count: u16,
    pub(crate) is_leaf: bool,
    has_rowids: bool,
    /// The offset of the cell pointer array in the page.
    offsets: usize,
    image: Rc<Image>,
}

/// A cell that holds a row.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Cell<'a> {
    /// 0 in a table without rowids.
    pub(crate) rowid: i64,
    pub(crate) record_bytes: usize,
    /// The first overflow page, or 0 if the record fits in the cell.
    pub(crate) overflow: u32,
    /// The part of the record that is stored in the cell.
    pub(crate) local: &'a [u8],
}

/// The whole record of a cell.
pub(crate) struct Record<'a> {
    pub(crate) bytes: Cow<'a, [u8]>,
    _memory: Option<Box<dyn Any>>,
}

impl Node {
    pub(crate) fn read(pager: &Pager<'_>, page: u32) -> Result<Self> {
        let image = pager.get(page)?;
        let header = if page == 1 { FILE_HEADER_BYTES } else { 0 };
        let (is_leaf, has_rowids) = match image[header] {
            2 => (false, false),
            5 => (false, true),
            10 => (true, false),
            13 => (true, true),
            _ => return Err(corrupt(page, "it is not a page of a B-tree")),
        };
        let cell_count = u16::from_be_bytes([image[header + 3], image[header + 4]]);
        let offsets = header + if is_leaf { 8 } else { 12 };
        if offsets + 2 * usize::from(cell_count) > PAGE_SIZE {
            return Err(corrupt(page, "it counts more cells than fit"));
        }
        Ok(Self {
            page,
            cell_count,
            is_leaf,
            has_rowids,
            offsets,
            image,
        })
    }

    /// Interior pages hold rows too, unless the table has rowids.
    pub(crate) fn has_rows(&self) -> bool {
        self.is_leaf || !self.has_rowids
    }

    /// Returns the child to the left of each cell, and then the last child. A leaf has none.
    pub(crate) fn children(&self) -> impl Iterator<Item = u32> {
        let count = if self.is_leaf { 0 } else { self.cell_count + 1 };
        (0..count).map(|index| u32_at(&self.image, self.offset(index).unwrap_or(self.offsets - 4)))
    }

    #[inline]
    pub(crate) fn cell(&self, index: u16) -> Result<Cell<'_>> {
        let cell = self.parse_cell(index);
        cell.ok_or_else(|| corrupt(self.page, "a cell does not fit"))
    }

    #[inline]
    fn parse_cell(&self, index: u16) -> Option<Cell<'_>> {
        let start = self.offset(index)? + if self.is_leaf { 0 } else { 4 };
        let mut rest = self.image.get(start..)?;
        let record_bytes = usize::try_from(varint(&mut rest)?).ok()?;
        let (rowid, local_max) = match self.has_rowids {
            true => (varint(&mut rest)?.cast_signed(), TABLE_LOCAL_BYTES_MAX),
            false => (0, INDEX_LOCAL_BYTES_MAX),
        };
        let (local, overflow) = if record_bytes <= local_max {
            (rest.get(..record_bytes)?, 0)
        } else {
            // SQLite keeps in the cell the remainder that would not fill a whole overflow page, if it fits.
            let bytes = LOCAL_BYTES_MIN + (record_bytes - LOCAL_BYTES_MIN) % OVERFLOW_BYTES;
            let bytes = if bytes <= local_max {
                bytes
            } else {
                LOCAL_BYTES_MIN
            };
            let (local, rest) = rest.split_at_checked(bytes)?;
            (local, u32::from_be_bytes(*rest.first_chunk()?))
        };
        Some(Cell {
            rowid,
            record_bytes,
            overflow,
            local,
        })
    }

    #[inline]
    fn offset(&self, index: u16) -> Option<usize> {
        let at = self.offsets + 2 * usize::from(index);
        (index < self.cell_count)
            .then(|| usize::from(self.image[at]) << 8 | usize::from(self.image[at + 1]))
    }
}

impl<'a> Cell<'a> {
    pub(crate) fn overflow_pages(&self) -> usize {
        (self.record_bytes - self.local.len()).div_ceil(OVERFLOW_BYTES)
    }

    /// Returns the whole record.
    #[inline]
    pub(crate) fn record(&self, pager: &Pager<'_>) -> Result<Record<'a>> {
        if self.local.len() == self.record_bytes {
            return Ok(Record {
                bytes: Cow::Borrowed(self.local),
                _memory: None,
            });
        }
        if self.record_bytes > RECORD_BYTES_MAX || self.overflow_pages() > pager.count as usize {
            return Err(corrupt(self.overflow, "its record is too long"));
        }
        let is_long = self.record_bytes > LONG_RECORD_BYTES;
        let _memory = is_long
            .then(|| pager.reserve(self.record_bytes))
            .transpose()?;
        let mut record = Vec::with_capacity(self.record_bytes);
        record.extend_from_slice(self.local);
        let mut page = self.overflow;
        while record.len() < self.record_bytes {
            let image = pager.get(page)?;
            let bytes = OVERFLOW_BYTES.min(self.record_bytes - record.len());
            record.extend_from_slice(&image[4..4 + bytes]);
            page = u32_at(&image, 0);
        }
        Ok(Record {
            bytes: Cow::Owned(record),
            _memory,
        })
    }
}
