//! A transaction record under construction.

use std::io;

use bytes::{BufMut, BytesMut};

use super::buffer::{Backing, Buffer};
use super::{
    ANSWER_BYTES_MAX, CRC_FROM, ENTRY_BYTES, HEADER_BYTES, MAGIC, PageOrder, RECORD_BYTES_MAX,
    Transaction, TransactionError, TransactionHeader, VERSION, entry, put_header,
};
use crate::id::RequestId;
use crate::position::{PAGE_SIZE, PageNo};

/// Builds a transaction record from pages in the order in which SQLite writes them.
///
/// A page may be pushed twice, if it changes again after a cache spill. [`TransactionBuilder::finish`] keeps only its last version.
/// [`TransactionBuilder::truncate`] rolls back to a savepoint.
#[derive(Debug)]
pub struct TransactionBuilder {
    /// Room for the header, then pages with their numbers.
    buffer: Buffer,
}

impl Default for TransactionBuilder {
    fn default() -> Self {
        Self::new()
    }
}

impl TransactionBuilder {
    /// An empty record, in memory.
    pub fn new() -> Self {
        let mut buffer = BytesMut::with_capacity(HEADER_BYTES + ENTRY_BYTES + 1024);
        buffer.put_bytes(0, HEADER_BYTES);
        Self {
            buffer: Buffer::Memory(buffer),
        }
    }

    /// Moves the record to `backing`, which must be empty. Later pages go there too. A failure changes nothing.
    pub fn keep_in(&mut self, mut backing: Box<dyn Backing>) -> io::Result<()> {
        backing.extend(self.buffer.bytes())?;
        self.buffer = Buffer::External(backing);
        Ok(())
    }

    /// Whether the record is still on the heap.
    pub fn is_in_memory(&self) -> bool {
        self.buffer.is_memory()
    }

    /// Adds a page image. Meant for in-memory records: it panics if a backing file cannot grow.
    pub fn push(&mut self, page: PageNo, image: &[u8; PAGE_SIZE]) {
        self.try_push(page, image).expect("memory has room");
    }

    /// Adds a page image. Fails if the record's backing file cannot grow.
    pub fn try_push(&mut self, page: PageNo, image: &[u8; PAGE_SIZE]) -> io::Result<()> {
        self.buffer.add(page, image)
    }

    /// Images pushed and not truncated.
    pub fn image_count(&self) -> usize {
        (self.byte_count() - HEADER_BYTES) / ENTRY_BYTES
    }

    /// Bytes the record has so far.
    pub fn byte_count(&self) -> usize {
        self.buffer.bytes().len()
    }

    /// The image pushed as number `index`, from 0.
    pub fn image(&self, index: usize) -> (PageNo, &[u8; PAGE_SIZE]) {
        entry(&self.buffer.bytes()[HEADER_BYTES..], index)
    }

    /// Puts another image in place of the one pushed as number `index`, from 0. After a failure that image is undefined.
    pub fn replace(&mut self, index: usize, image: &[u8; PAGE_SIZE]) -> io::Result<()> {
        assert!(
            index < self.image_count(),
            "image {index} of {}",
            self.image_count()
        );
        let start = HEADER_BYTES + index * ENTRY_BYTES + 4;
        self.buffer.overwrite(start, image)
    }

    /// Removes the images for whose index `keep` is false. The others keep their order. A failure changes nothing.
    pub fn retain(&mut self, mut keep: impl FnMut(usize) -> bool) -> io::Result<()> {
        let at = |index: usize| HEADER_BYTES + index * ENTRY_BYTES;
        let wanted = (0..self.image_count()).filter(|index| keep(*index));
        let Some(record) = self.buffer.bytes_mut() else {
            return self.keep_only(wanted);
        };
        let mut kept = 0;
        for index in wanted {
            record.copy_within(at(index)..at(index + 1), at(kept));
            kept += 1;
        }
        self.truncate(kept);
        Ok(())
    }

    /// Removes all images but the first `count`.
    pub fn truncate(&mut self, count: usize) {
        self.buffer.truncate(HEADER_BYTES + count * ENTRY_BYTES);
    }

    /// Keeps only the last image of each page, sorts by page number, and drops pages beyond `pages_after`. Call it before hashing
    /// pages or finishing. An in-memory record is compacted in place, which never fails.
    pub fn compact(&mut self, pages_after: u32) -> io::Result<()> {
        let count = self.image_count();
        let ascending = (1..count).all(|i| self.image(i - 1).0 < self.image(i).0);
        let inside = (0..count).all(|i| self.image(i).0.0 <= pages_after);
        if ascending && inside {
            return Ok(()); // the common case: SQLite hands dirty pages over in order
        }
        let mut order: Vec<(PageNo, usize)> = (0..count)
            .map(|index| (self.image(index).0, index))
            .filter(|(page, _)| page.0 <= pages_after)
            .collect();
        order.sort_unstable();
        let same_pages = order.chunk_by(|(page, _), (next, _)| page == next);
        let last = same_pages.filter_map(|same| Some(same.last()?.1));
        self.keep_only(last)
    }

    /// Keeps the images with these indexes, in this order. A failure changes nothing.
    fn keep_only(&mut self, wanted: impl Iterator<Item = usize>) -> io::Result<()> {
        let backing = match &mut self.buffer {
            Buffer::External(backing) => backing.another()?,
            Buffer::Memory(record) => {
                let count = rearrange(record[HEADER_BYTES..].as_chunks_mut().0, wanted);
                self.truncate(count);
                return Ok(());
            }
        };
        let mut kept = Self {
            buffer: Buffer::External(backing),
        };
        kept.buffer.extend(&[0; HEADER_BYTES])?;
        for (page, image) in wanted.map(|index| self.image(index)) {
            kept.try_push(page, image)?;
        }
        *self = kept;
        Ok(())
    }

    /// Seals the record. `answer` is recorded if it is within [`ANSWER_BYTES_MAX`].
    pub fn finish(
        self,
        header: TransactionHeader,
        answer: &[u8],
    ) -> Result<Transaction, TransactionError> {
        let is_short = answer.len() <= ANSWER_BYTES_MAX;
        self.finish_with(header, if is_short { answer } else { &[] })
    }

    /// Seals the record with an `answer` of any length.
    pub fn finish_with(
        mut self,
        header: TransactionHeader,
        answer: &[u8],
    ) -> Result<Transaction, TransactionError> {
        let no_room = |error: io::Error| TransactionError::Room {
            reason: error.to_string(),
        };
        self.compact(header.pages_after).map_err(no_room)?;
        let page_count = self.image_count();
        self.buffer.extend(answer).map_err(no_room)?;
        let got = self.byte_count();
        if got > RECORD_BYTES_MAX {
            return Err(TransactionError::TooLarge { got });
        }
        let narrow = |n: usize| u32::try_from(n).expect("bounded by RECORD_BYTES_MAX");
        let mut fields = Vec::with_capacity(HEADER_BYTES);
        fields.put_slice(&MAGIC);
        fields.put_u16_le(VERSION);
        fields.put_u16_le(0); // flags
        fields.put_u32_le(narrow(got));
        fields.put_u32_le(0); // CRC, below
        put_header(&mut fields, &header);
        fields.put_u32_le(narrow(page_count));
        fields.put_u32_le(narrow(answer.len()));
        fields.put_u32_le(header.request.map_or(0, RequestId::digest));
        debug_assert_eq!(fields.len(), HEADER_BYTES);
        self.buffer.overwrite(0, &fields).map_err(no_room)?;
        let crc = crc32fast::hash(&self.buffer.bytes()[CRC_FROM..]).to_le_bytes();
        self.buffer.overwrite(12, &crc).map_err(no_room)?;
        let mut order = PageOrder::default();
        order.scan_pages(self.buffer.bytes());
        let is_in_memory = self.is_in_memory();
        Transaction::read(self.buffer.freeze(), &order, is_in_memory)
    }
}

/// Moves the entries with the `wanted` indexes to the front, in that order, and returns their count. It works in place, because the
/// memory budget covers only one copy of a record.
fn rearrange(entries: &mut [[u8; ENTRY_BYTES]], wanted: impl Iterator<Item = usize>) -> usize {
    // `places` maps an original index to its current slot, and `images` is the inverse.
    let mut places = Vec::from_iter(0..entries.len());
    let mut images = places.clone();
    let mut count = 0;
    for image in wanted {
        let from = places[image];
        entries.swap(count, from);
        images.swap(count, from);
        places[images[from]] = from;
        count += 1;
    }
    count
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Compaction must not copy a large transaction, because no memory is reserved for a second copy.
    #[test]
    fn compacting_in_memory_keeps_the_last_image_of_each_page_in_the_same_buffer() {
        for step in 1..40 {
            let (mut builder, mut expected) = (TransactionBuilder::new(), BTreeMap::new());
            for fill in 0..60 {
                let page = PageNo(1 + u32::from(fill) * step % 41);
                builder.push(page, &[fill; PAGE_SIZE]);
                expected.insert(page, [fill; PAGE_SIZE]);
            }
            let buffer = builder.buffer.bytes().as_ptr();
            builder.compact(35).expect("it is in memory");
            let kept = (0..builder.image_count()).map(|index| builder.image(index));
            let expected = expected.range(..=PageNo(35));
            assert!(kept.eq(expected.map(|(page, image)| (*page, image))));
            assert_eq!(builder.buffer.bytes().as_ptr(), buffer);
        }
    }
}
