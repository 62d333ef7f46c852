//! Going back to a past state, by one more transaction.
//!
//! The transaction holds the pages in which the past state differs from the tip, and is like any other from then on:
//! it is committed, shipped and undone in the same way. Its content is proved page by page, for the hashes of the past
//! state gave the checksum of its position.
//!
//! # The schema's version
//!
//! A connection keeps the schema that it has read for as long as the schema's version, a number in page 1, is the one it
//! knows. If that went back with the rest, another schema could come to the same number later, and whoever slept
//! meanwhile would take the one for the other. So the number never goes back: where the past schema has another one
//! than the present, the restored page 1 gets the number after the present one, as SQLite's own backup does it. These four
//! bytes are all by which the restored state may differ from the past one.
//!
//! A database that nobody has written to has no schema that anybody could know. What comes there as its first transaction, a
//! branch perhaps, is the past state to the bit.

use std::io;
use std::ops::Range;

use tidemark_protocol::{PAGE_SIZE, PageNo, Seq, Transaction, TransactionBuilder};

use super::Owner;
use crate::control::Stamp;
use crate::error::{EngineError, ExecuteError};
use crate::genesis;
use crate::hash::page_hash;
use crate::overlay::{IN_MEMORY_MAX, PAGES_BYTES_MAX};
use crate::spill::Spill;

/// Where page 1 has the schema's version, big-endian.
const SCHEMA_VERSION: Range<usize> = 40..44;
const FIRST: PageNo = PageNo(1);

impl Owner {
    /// Page 1, the only one, of a database that nobody has written to yet: the first of all past states.
    pub const EMPTY_PAGE: &'static [u8; PAGE_SIZE] = &genesis::PAGE;

    /// Brings the database to what it was, as a transaction on top of the tip, which awaits acknowledgement like one of
    /// [`Owner::execute`]. `hashes` are those of all pages of the past state, page 1 first, and `read` reads one of them.
    /// `answer` is recorded with the transaction. `None`: the database is like that already.
    pub fn restore(
        &mut self,
        hashes: &[u64],
        mut read: impl FnMut(PageNo, &mut [u8; PAGE_SIZE]) -> io::Result<()>,
        stamp: &Stamp,
        answer: &[u8],
    ) -> Result<Option<Transaction>, ExecuteError> {
        self.end_abandoned()?;
        let base = self.ready_to_write()?;
        let numbered = (1..).map(PageNo).zip(hashes);
        let mut differing: Vec<_> = numbered
            .filter(|(page, hash)| self.tip.get(&self.shared.known.read().newest, *page) != **hash)
            .collect();
        let pages_after = u32::try_from(hashes.len()).expect("page numbers are 32 bits wide");
        if differing.is_empty() && pages_after == self.tip.page_count() {
            return Ok(None);
        }
        if differing.first().is_none_or(|(page, _)| *page != FIRST) {
            // It says how many pages there are, and a commit needs one.
            differing.insert(0, (FIRST, &hashes[0]));
        }
        let bytes = differing.len() * (4 + PAGE_SIZE);
        let max = PAGES_BYTES_MAX;
        if bytes > max {
            return Err(ExecuteError::TooLarge { bytes, max });
        }
        let present = self.schema_version()?;
        let is_first = base.seq == Seq::ZERO;
        let mut pages = TransactionBuilder::new();
        if bytes > IN_MEMORY_MAX {
            let file = Spill::new(&self.shared.path);
            let kept = file.and_then(|file| pages.keep_in(Box::new(file)));
            kept.map_err(|error| self.no_room(error))?;
        }
        let mut image = [0; PAGE_SIZE];
        for (page, hash) in differing {
            read(page, &mut image).map_err(|source| EngineError::Io {
                doing: "read a past page of",
                path: self.shared.path.clone(),
                source,
            })?;
            if page_hash(page, &image) != *hash {
                let text = format!("page {page} of the past state changed while it was read");
                return Err(EngineError::Io {
                    doing: "restore",
                    path: self.shared.path.clone(),
                    source: io::Error::new(io::ErrorKind::InvalidData, text),
                }
                .into());
            }
            if page == FIRST && !is_first && image[SCHEMA_VERSION] != present {
                let next = u32::from_be_bytes(present).wrapping_add(1);
                image[SCHEMA_VERSION].copy_from_slice(&next.to_be_bytes());
            }
            let added = pages.try_push(page, &image);
            added.map_err(|error| self.no_room(error))?;
        }
        let transaction = self.record(base, pages, pages_after, stamp, answer)?;
        // What SQLite has in its cache is of before.
        self.lock()?.invalidate();
        Ok(Some(transaction))
    }

    /// The schema's version at the tip, as page 1 has it.
    fn schema_version(&mut self) -> Result<[u8; 4], EngineError> {
        let version = |image: &[u8; PAGE_SIZE]| -> [u8; 4] {
            image[SCHEMA_VERSION].try_into().expect("four bytes")
        };
        let pending = {
            let wal = self.lock()?;
            // A record's pages ascend.
            let mut newest = wal.pending().iter().rev().filter(|t| t.page_count() > 0);
            let first = newest.find(|transaction| transaction.page(0).0 == FIRST);
            first.map(|transaction| version(transaction.page(0).1))
        };
        if let Some(version) = pending {
            return Ok(version);
        }
        let mut image = [0; PAGE_SIZE];
        self.page(FIRST, &mut image)?;
        Ok(version(&image))
    }
}
