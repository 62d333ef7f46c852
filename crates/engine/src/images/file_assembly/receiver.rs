//! Receives an *image*, all pages of a database at one position, from a peer. An interrupted transfer can resume with any peer.
//!
//! 1. The receiver sends the hash of each page that it has, either in the [`PartialFile`] or else in its old copy of the database.
//! 2. The peer sends the pages that differ. They go into the partial file, so a crash leaves the old copy untouched.
//! 3. The receiver verifies all page hashes against the image's checksum.
//! 4. If the old copy is intact and few pages differ, they are applied to it as one transaction, the *delta*. Otherwise the unchanged
//!    pages are copied into the partial file, which replaces the old file. That slow copy comes last, or the peer would time out.
//!
//! # Cached schemas
//!
//! A delta reaches embedded replicas and watched queries, which notice another schema only by the schema version in page 1. A diverged
//! copy could have a different schema with the same version. So a delta is used only if the version increases, or if both the version and the
//! schema's pages are unchanged.

use std::sync::Arc;

use tidemark_host::DiskPath;
use tidemark_protocol::{
    FILE_HEADER_BYTES, LocalId, PAGE_SIZE, PageNo, Position, StateChecksum, Transaction,
    TransactionBuilder, TransactionHeader,
};

use super::{AssemblyError, OldPages, PAGES_MAX, PartialFile};
use crate::error::RebuildError;
use crate::files::at;
use crate::files::hash::LOCK_PAGE;
use crate::files::spill::Spill;
use crate::images::rebuild::Prepared;

/// Most pages of a delta, 1 GiB.
const DELTA_PAGES_MAX: usize = 1 << 18;
const FIRST: PageNo = PageNo(1);

/// Receives one database's image. A directory has at most one receiver. Received pages stay on disk after a drop.
#[derive(Debug)]
pub struct ImageReceiver {
    database: LocalId,
    directory: DiskPath,
    partial: PartialFile,
    old: OldPages,
    /// The position and page count of the image, once the peer has named them.
    target: Option<(Position, u32)>,
    received: u64,
}

/// A complete, verified image.
#[derive(Debug)]
pub struct ReceivedImage {
    pub result: Image,
    /// Pages that came from peers.
    pub received: u64,
    /// Pages reused from local files.
    pub kept: u64,
}

/// How the old copy gets to the peer's state.
#[derive(Debug)]
pub enum Image {
    /// Replace the old copy with this synced file.
    File(Prepared),
    /// Apply this transaction to the old copy.
    Delta(Transaction),
    /// The old copy has the peer's state already.
    Same,
}

impl ImageReceiver {
    /// Opens a receiver, reading and hashing any pages that earlier attempts left in the database's directory.
    pub fn open(directory: &DiskPath, database: LocalId) -> Result<Self, AssemblyError> {
        Ok(Self {
            database,
            directory: directory.to_owned(),
            partial: PartialFile::open(directory)?,
            old: OldPages::default(),
            target: None,
            received: 0,
        })
    }

    /// Returns where the pages of an unfinished image lie.
    pub fn path_in(directory: &DiskPath) -> DiskPath {
        PartialFile::path_in(directory)
    }

    /// Removes an unfinished image that is no longer needed. The directory must have no receiver.
    pub fn discard(directory: &DiskPath) {
        PartialFile::discard(directory);
    }

    /// Starts a transfer attempt. Returns the hashes to send to the peer.
    pub fn offer(&mut self, old: OldPages) -> Arc<Vec<u64>> {
        (self.old, self.target) = (old, None);
        if self.partial.hashes().is_empty() {
            return Arc::clone(&self.old.hashes);
        }
        Arc::new(self.hashes())
    }

    /// Ends a transfer attempt, and returns the old copy's pages. The receiver then holds no snapshot and no open file.
    pub fn take_old(&mut self) -> OldPages {
        self.target = None;
        if let Err(error) = self.partial.close() {
            tracing::warn!(database = %self.database, %error, "an image starts over");
        }
        std::mem::take(&mut self.old)
    }

    /// Sets the position and page count of the image in this attempt.
    pub fn begin(&mut self, target: Position, page_count: u32) -> Result<(), AssemblyError> {
        if self.has_begun() {
            return Err(AssemblyError::Unexpected { part: "beginning" });
        }
        if !(1..=PAGES_MAX).contains(&page_count) {
            return Err(AssemblyError::Size { got: page_count });
        }
        self.target = Some((target, page_count));
        Ok(())
    }

    /// Whether [`Self::begin`] was called in this attempt.
    pub fn has_begun(&self) -> bool {
        self.target.is_some()
    }

    /// Takes a page, before or after [`Self::begin`]. It replaces an earlier one of that number.
    pub fn receive(&mut self, page: PageNo, image: &[u8; PAGE_SIZE]) -> Result<(), AssemblyError> {
        let page_count = self.target.map_or(PAGES_MAX, |(_, page_count)| page_count);
        if !(1..=page_count).contains(&page.0) {
            return Err(AssemblyError::Beyond {
                page: page.0,
                page_count,
            });
        }
        self.partial.write(page, image)?;
        self.received += 1;
        Ok(())
    }

    /// Copies the unchanged pages from the old copy into the partial file, and releases the old copy.
    fn copy_unchanged_pages(&mut self) -> Result<(), AssemblyError> {
        let (_, page_count) = self.target()?;
        let mut old = std::mem::take(&mut self.old);
        let mut image = [0; PAGE_SIZE];
        for page in (1..=page_count).map(PageNo) {
            if page != LOCK_PAGE && !self.partial.has(page) {
                old.read(page, &mut image)?;
                self.partial.write(page, &image)?;
            }
        }
        Ok(())
    }

    /// Verifies the image once all pages have arrived. Unless `in_place` is set, the result is always a new file.
    pub fn finish(mut self, in_place: bool) -> Result<ReceivedImage, AssemblyError> {
        let (target, page_count) = self.target()?;
        let hashes = self.verified_hashes()?;
        let delta = if in_place { self.delta(&hashes)? } else { None };
        let result = if let Some(delta) = delta {
            self.partial.clear();
            delta
        } else {
            self.copy_unchanged_pages()?;
            let path = self.partial.seal(page_count)?;
            Image::File(Prepared::received(
                &self.directory,
                path,
                self.database,
                target,
                hashes,
            )?)
        };
        Ok(ReceivedImage {
            result,
            received: self.received,
            kept: u64::from(page_count).saturating_sub(self.received),
        })
    }

    fn target(&self) -> Result<(Position, u32), AssemblyError> {
        self.target.ok_or(AssemblyError::Unexpected { part: "end" })
    }

    /// Returns the hash of each page in the partial file or else the old copy, and zero for missing pages.
    fn hashes(&self) -> Vec<u64> {
        let partial = self.partial.hashes();
        let mut hashes = self.old.hashes.to_vec();
        hashes.resize(hashes.len().max(partial.len()), 0);
        for (hash, new) in hashes.iter_mut().zip(partial).filter(|(_, new)| **new != 0) {
            *hash = *new;
        }
        hashes
    }

    fn verified_hashes(&mut self) -> Result<Vec<u64>, AssemblyError> {
        let (target, page_count) = self.target()?;
        let mut hashes = self.hashes();
        hashes.resize(page_count as usize, 0);
        let computed = StateChecksum::of(&hashes);
        if computed == target.checksum {
            return Ok(hashes);
        }
        self.partial.clear();
        let missing = (1..)
            .zip(hashes)
            .find(|(page, hash)| *hash == 0 && *page != LOCK_PAGE.0);
        Err(match missing {
            Some((page, _)) => AssemblyError::Missing { page },
            None => RebuildError::Checksum { computed, target }.into(),
        })
    }

    /// Returns the delta from the old copy to the state with `hashes`, or `None` if a new file is needed or cheaper.
    fn delta(&mut self, hashes: &[u64]) -> Result<Option<Image>, AssemblyError> {
        let (next, pages_after) = self.target()?;
        let Some((base, schema_pages)) = self.old.intact.take() else {
            return Ok(None);
        };
        if base == next {
            return Ok(Some(Image::Same));
        }
        let old = Arc::clone(&self.old.hashes);
        let hash = |of: &[u64], page: &PageNo| of.get(page.0 as usize - 1).copied().unwrap_or(0);
        let differs = |page: &PageNo| *page != FIRST && hash(&old, page) != hash(hashes, page);
        // A commit needs at least one page.
        let mut pages = vec![FIRST];
        pages.extend((1..=pages_after).map(PageNo).filter(differs));
        let is_later = base.epoch == next.epoch && base.seq < next.seq;
        if !is_later || pages.len() > DELTA_PAGES_MAX.min(hashes.len() / 2) {
            return Ok(None);
        }
        let (mut before, mut after) = ([0; PAGE_SIZE], [0; PAGE_SIZE]);
        self.old.read(FIRST, &mut before)?;
        self.read(FIRST, &mut after)?;
        let keeps_schema = schema_version(&before) == schema_version(&after)
            && before[FILE_HEADER_BYTES..] == after[FILE_HEADER_BYTES..]
            && !schema_pages.iter().any(differs);
        if !keeps_schema && schema_version(&after) <= schema_version(&before) {
            return Ok(None);
        }
        let header = TransactionHeader {
            database: self.database,
            base,
            next,
            request: None,
            proposed_at_ms: 0,
            pages_after,
        };
        Ok(Some(Image::Delta(self.build_transaction(header, &pages)?)))
    }

    fn build_transaction(
        &mut self,
        header: TransactionHeader,
        pages: &[PageNo],
    ) -> Result<Transaction, AssemblyError> {
        let directory = self.directory.clone();
        let failed = |error| at("collect a delta in", &directory)(error);
        let mut record = TransactionBuilder::new();
        if pages.len() * PAGE_SIZE > Spill::UNRESERVED_BYTES_MAX {
            let file = Spill::new(&directory).map_err(failed)?;
            record.keep_in(Box::new(file)).map_err(failed)?;
        }
        let mut image = [0; PAGE_SIZE];
        for page in pages {
            self.read(*page, &mut image)?;
            record.try_push(*page, &image).map_err(failed)?;
        }
        let finished = record.finish(header, &[]).map_err(std::io::Error::other);
        Ok(finished.map_err(failed)?)
    }

    fn read(&mut self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> Result<(), AssemblyError> {
        if self.partial.has(page) {
            Ok(self.partial.read(page, into)?)
        } else {
            self.old.read(page, into)
        }
    }
}

fn schema_version(first: &[u8; PAGE_SIZE]) -> u32 {
    u32::from_be_bytes([first[40], first[41], first[42], first[43]])
}
