//! Restores a database to a past state, by writing the pages that differ as a new transaction.
//!
//! The transaction is replicated like any other. Each restored page is verified against the past state's page hashes.
//!
//! # The schema version
//!
//! Embedded replicas, watched queries and earlier releases notice another schema only by the schema version in page 1. If a restore
//! lowered that version, a different schema could later reuse the number. A state that a recovery has abandoned can even have another
//! schema with the present number. FTS5 numbers its options in the same way, and no connection would notice that number going back.
//! So if the past version or schema differs from the current one, or has a virtual table, the restore writes the current version plus
//! one, as SQLite's backup API does. It also keeps the bit that keeps a database away from older releases, since another restore may
//! bring the present state back. All other bytes are restored exactly.
//!
//! A database that was never written, such as a new branch, has no cached schemas. There the version is restored exactly too.

use std::io;
use std::ops::Range;

use tidemark_protocol::{
    FILE_HEADER_BYTES, PAGE_SIZE, PageNo, Seq, Transaction, TransactionBuilder,
};

use super::Owner;
use crate::error::{EngineError, ExecuteError};
use crate::files::at;
use crate::files::genesis;
use crate::files::hash::page_hash;
use crate::files::spill::Spill;
use crate::owner::overlay::PAGES_BYTES_MAX;
use crate::read::snapshot::{ONCE_CORRECTED_BIT, ONCE_CORRECTED_BYTE, read_schema};
use crate::sql::run_control::Stamp;

/// Where page 1 has the schema's version, big-endian.
const SCHEMA_VERSION: Range<usize> = 40..44;
const FIRST: PageNo = PageNo(1);

impl Owner {
    /// The only page of a database that was never written.
    pub const EMPTY_PAGE: &'static [u8; PAGE_SIZE] = &genesis::PAGE;

    /// Builds a transaction that restores a past state. Like one from [`Owner::execute`], it must then be committed. `hashes` are the
    /// past state's page hashes, page 1 first, and `read` fetches its pages. `answer` is the response to store with the transaction.
    /// Returns `None` if the database already has that state.
    pub fn restore(
        &mut self,
        hashes: &[u64],
        mut read: impl FnMut(PageNo, &mut [u8; PAGE_SIZE]) -> io::Result<()>,
        stamp: &Stamp,
        answer: &[u8],
    ) -> Result<Option<Transaction>, ExecuteError> {
        self.roll_back_open()?;
        let base = self.prepare_write()?;
        let numbered = (1..).map(PageNo).zip(hashes);
        let known = self.shared.known.read();
        let mut differing: Vec<_> = numbered
            .filter(|(page, hash)| self.tip.get(&known.newest, *page) != **hash)
            .collect();
        drop(known);
        let pages_after = u32::try_from(hashes.len()).expect("page numbers are 32 bits wide");
        if differing.is_empty() && pages_after == self.tip.page_count() {
            return Ok(None);
        }
        if differing.first().is_none_or(|(page, _)| *page != FIRST) {
            // Page 1 holds the page count, and a commit needs at least one page.
            differing.insert(0, (FIRST, &hashes[0]));
        }
        let bytes = differing.len() * (4 + PAGE_SIZE);
        let max = PAGES_BYTES_MAX;
        if bytes > max {
            return Err(ExecuteError::too_large(bytes, max));
        }
        let mut header = [0; PAGE_SIZE];
        self.lock()?.read_newest_page(FIRST, &mut header)?;
        let outdates_schema = self.outdates_schema(differing.iter().map(|(page, _)| *page))?;
        let present: [u8; 4] = header[SCHEMA_VERSION].try_into().expect("four bytes");
        let is_first = base.seq == Seq::ZERO;
        let mut pages = TransactionBuilder::new();
        if bytes > Spill::UNRESERVED_BYTES_MAX {
            let file = Spill::new(&self.shared.path);
            let kept = file.and_then(|file| pages.keep_in(Box::new(file)));
            kept.map_err(|error| self.spill_error(error))?;
        }
        let mut image = [0; PAGE_SIZE];
        for (page, hash) in differing {
            read(page, &mut image).map_err(at("read a past page of", &self.shared.path))?;
            if page_hash(page, &image) != *hash {
                let text = format!("page {page} of the past state changed while it was read");
                let error = io::Error::new(io::ErrorKind::InvalidData, text);
                return Err(at("restore", &self.shared.path)(error).into());
            }
            let has_other_schema = || {
                image[SCHEMA_VERSION] != present
                    || outdates_schema
                    || image[FILE_HEADER_BYTES..] != header[FILE_HEADER_BYTES..]
            };
            if page == FIRST && !is_first && has_other_schema() {
                let next = u32::from_be_bytes(present).wrapping_add(1);
                image[SCHEMA_VERSION].copy_from_slice(&next.to_be_bytes());
                image[ONCE_CORRECTED_BYTE] |= header[ONCE_CORRECTED_BYTE] & ONCE_CORRECTED_BIT;
            }
            let added = pages.try_push(page, &image);
            added.map_err(|error| self.spill_error(error))?;
        }
        self.admit(&pages, pages_after, None)?;
        self.record(base, pages, pages_after, stamp, answer)
            .map(Some)
    }

    /// Whether the newest schema has a virtual table, or lies in one of the `restored` pages other than page 1.
    fn outdates_schema(
        &self,
        mut restored: impl Iterator<Item = PageNo>,
    ) -> Result<bool, EngineError> {
        let wal = self.lock()?;
        let read = |page, into: &mut _| wal.read_newest_page(page, into);
        let mut has_virtual_table = false;
        let schema = read_schema((&read, self.tip.page_count()), usize::MAX, &mut |row| {
            has_virtual_table |= row.is_virtual_table;
        });
        Ok(has_virtual_table
            || schema.ok().is_none_or(|schema| {
                restored.any(|page| page != FIRST && schema.binary_search(&page).is_ok())
            }))
    }
}
