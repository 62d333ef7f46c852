//! Parses `sqlite_schema` directly from b-tree pages. Querying it through SQLite would require rebuilding the whole database.
//!
//! The result is only used to show users which transactions changed the schema. Restores do not depend on it.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use tidemark_protocol::node::{SchemaEdit, SchemaEditKind};
use tidemark_protocol::{FILE_HEADER_BYTES, PAGE_SIZE, PageNo};

use crate::PageMap;

/// The b-tree of the schema begins on this page, after the header of the file.
pub(crate) const ROOT: PageNo = PageNo(1);
const INTERIOR: u8 = 5;
const LEAF: u8 = 13;
/// A row up to this size lies wholly in its leaf.
const LOCAL_BYTES_MAX: usize = PAGE_SIZE - 35;
/// A larger row has at least this many bytes in its leaf.
const LOCAL_BYTES_MIN: usize = (PAGE_SIZE - 12) * 32 / 255 - 23;
const OVERFLOW_BYTES: usize = PAGE_SIZE - 4;

/// The schema of a state, as far as it can be read from the given pages.
#[derive(Debug, Default)]
pub(crate) struct Schema {
    /// The hash of each object's SQL, by type and name.
    objects: BTreeMap<(String, String), u64>,
    /// The schema pages that were not given. They may point to further pages.
    pub(crate) missing: BTreeSet<PageNo>,
    seen: BTreeSet<PageNo>,
}

/// Returns a number that changes with the schema. A restore brings an old schema cookie back, so that alone is not enough.
pub(crate) fn fingerprint(root: &[u8; PAGE_SIZE]) -> u64 {
    let cookie = u32::from_be_bytes([root[40], root[41], root[42], root[43]]);
    u64::from(cookie) << 32 | u64::from(crc32fast::hash(&root[FILE_HEADER_BYTES..]))
}

impl Schema {
    /// Parses the schema's b-tree. Returns `None` if the pages are malformed.
    pub(crate) fn read(pages: &PageMap) -> Option<Self> {
        let mut schema = Self::default();
        let mut waiting = vec![ROOT];
        while let Some(number) = waiting.pop() {
            schema.seen.insert(number).then_some(())?;
            let Some(page) = pages.get(&number) else {
                schema.missing.insert(number);
                continue;
            };
            let header = &page[if number == ROOT { FILE_HEADER_BYTES } else { 0 }..];
            let offsets = match header[0] {
                INTERIOR => {
                    waiting.push(page_number(&header[8..])?);
                    &header[12..]
                }
                LEAF => &header[8..],
                _ => return None,
            };
            let count = usize::from(u16::from_be_bytes([header[3], header[4]]));
            for offset in offsets.as_chunks().0.get(..count)? {
                let cell = page.get(usize::from(u16::from_be_bytes(*offset))..)?;
                match header[0] {
                    INTERIOR => waiting.push(page_number(cell)?),
                    _ => schema.read_cell(cell, pages)?,
                }
            }
        }
        Some(schema)
    }

    fn read_cell(&mut self, mut cell: &[u8], pages: &PageMap) -> Option<()> {
        let (length, _rowid) = (varint(&mut cell)?, varint(&mut cell)?);
        if length <= LOCAL_BYTES_MAX {
            return self.read_row(cell.get(..length)?);
        }
        let local = match LOCAL_BYTES_MIN + (length - LOCAL_BYTES_MIN) % OVERFLOW_BYTES {
            local @ ..=LOCAL_BYTES_MAX => local,
            _ => LOCAL_BYTES_MIN,
        };
        let (local, mut link) = cell.split_at_checked(local)?;
        let mut row = local.to_vec();
        while row.len() < length {
            let number = page_number(link)?;
            self.seen.insert(number).then_some(())?;
            let Some(page) = pages.get(&number) else {
                self.missing.insert(number);
                return Some(());
            };
            link = &page[..4];
            row.extend_from_slice(&page[4..]);
        }
        self.read_row(&row)
    }

    fn read_row(&mut self, row: &[u8]) -> Option<()> {
        let mut types = row;
        let mut values = row.get(varint(&mut types)?..)?;
        let mut column = || {
            let length = match varint(&mut types)? {
                length @ 0..=4 => length,
                5 => 6,
                6 | 7 => 8,
                serial => serial.saturating_sub(12) / 2,
            };
            Some(String::from_utf8_lossy(values.split_off(..length)?).into_owned())
        };
        let [kind, name, _table, _root, sql] =
            [column()?, column()?, column()?, column()?, column()?];
        if !name.starts_with("sqlite_") {
            self.objects.insert((kind, name), hash(&sql));
        }
        Some(())
    }

    /// Lists what differs from an earlier schema. Dropped tables come first.
    pub(crate) fn edits_since(&self, before: &Self) -> Vec<SchemaEdit> {
        let all: BTreeSet<_> = self.objects.keys().chain(before.objects.keys()).collect();
        let edits = all.into_iter().filter_map(|object| {
            let change = match (before.objects.get(object), self.objects.get(object)) {
                (old, new) if old == new => return None,
                (None, _) => SchemaEditKind::Created,
                (_, None) => SchemaEditKind::Dropped,
                _ => SchemaEditKind::Altered,
            };
            let (kind, name) = object.clone();
            Some(SchemaEdit { kind, name, change })
        });
        let mut edits: Vec<_> = edits.collect();
        edits.sort_by_key(|edit| (edit.kind != "table", edit.change));
        edits
    }
}

fn hash(sql: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(sql)
}

fn page_number(bytes: &[u8]) -> Option<PageNo> {
    Some(PageNo(u32::from_be_bytes(*bytes.first_chunk()?)))
}

/// Reads a SQLite varint and advances `bytes`. No number in a schema needs the nine-byte form.
fn varint(bytes: &mut &[u8]) -> Option<usize> {
    let mut number = 0_u64;
    for _ in 0..8 {
        let byte = bytes.split_off_first()?;
        number = number << 7 | u64::from(byte & 0x7f);
        if byte & 0x80 == 0 {
            return number.try_into().ok();
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A corrupt history must not hang or crash the leader. The tests of `primary` cover valid pages written by SQLite.
    #[test]
    fn damaged_pages_are_read_or_refused() {
        let (mut root, mut leaf) = (Box::new([0; PAGE_SIZE]), Box::new([0; PAGE_SIZE]));
        (root[100], root[111]) = (INTERIOR, 2);
        let content = b"\x0d\0\0\0\x01\0\0\0\0\x0a\x11\x01\x06\x17\x0f\x0f\x01\x13tablett\x03SQL";
        leaf[..content.len()].copy_from_slice(content);
        let whole = PageMap::from([(ROOT, root), (PageNo(2), leaf)]);
        let read = Schema::read(&whole).expect("a schema");
        assert_eq!(read.objects[&("table".into(), "t".into())], hash("SQL"));

        let mut random = fastrand::Rng::with_seed(1);
        let refused = (0..5000).filter(|_| {
            let mut pages = whole.clone();
            for (page, start) in pages.values_mut().zip([100, 0]) {
                for _ in 0..random.u8(..4) {
                    page[start + random.usize(..content.len())] = random.u8(..) >> random.u8(..8);
                }
            }
            Schema::read(&pages).is_none()
        });
        assert!((1..5000).contains(&refused.count()));
    }
}
