//! The *overlay*: a virtual WAL that holds SQLite's commits in memory until Raft has committed them too.
//!
//! A written page passes through these stages:
//!
//! 1. `current`: the running transaction.
//! 2. `sealed`: committed by SQLite, but not yet encoded for replication.
//! 3. `pending`: encoded, and waiting for Raft.
//! 4. `dirty`: committed by Raft and applied, but still in memory.
//! 5. The real WAL.
//!
//! The writing connection reads from all stages, newest first. Readers see only the last two.
//!
//! Invariants:
//!
//! * `latest` maps a page to its newest image in `pending`. Any other page is newest in `dirty`, or else in the files.
//! * `written` maps a page to its newest image in `current`. A rollback must report these pages to SQLite.
//! * The first `savepoint_len` images of `current` are never overwritten, because `ROLLBACK TO` may need them.
//!
//! A transaction moves to a temporary file when it exceeds [`IN_MEMORY_MAX`] or the node's memory budget.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::{io, mem};

use tidemark_host::budget::{Pool, Reservation};
use tidemark_protocol::transaction::{ANSWER_BYTES_MAX, RECORD_BYTES_MAX};
use tidemark_protocol::{PAGE_SIZE, PageNo, Seq, Transaction, TransactionBuilder};

use crate::error::EngineError;
use crate::ffi::{Code, PageList, VirtualWal};
use crate::files::page_files::ALL_FRAMES;
use crate::files::spill::Spill;
use crate::files::wal_format::WalEnd;
use crate::sabotage;
use crate::state::dirty_pages::DirtyPages;
use crate::state::known_hashes::Version;
use crate::state::shared::Shared;

/// A flag in the frame numbers given to SQLite: the page is in the overlay. Any other page gets its page number as its frame number.
/// SQLite thus reads every page through this WAL, which can verify its hash.
const OVERLAY: u32 = 1 << 31;
/// Set with `OVERLAY` if the frame number's other bits index the running transaction, instead of being a page number.
const CURRENT: u32 = 1 << 30;
/// The largest page number that fits below the two flag bits.
const PAGE_MAX: u32 = CURRENT - 1;

/// Bytes of pages in the largest record, leaving room for the recorded answer.
pub(crate) const PAGES_BYTES_MAX: usize = RECORD_BYTES_MAX - ANSWER_BYTES_MAX;
/// Bytes of a transaction that are kept in memory.
const IN_MEMORY_MAX: usize = if cfg!(test) { 1 << 20 } else { 32 << 20 };

/// Memory is reserved in multiples of this, so small transactions do not touch the budget.
const RESERVE_STEP: usize = 1 << 20;

/// Superseded images are not dropped until there are this many.
const SUPERSEDED_MIN: usize = if cfg!(test) { 4 } else { 1024 };

/// A page's newest image among the pending transactions.
#[derive(Clone, Copy, Debug)]
struct PageLocation {
    /// Number of the transaction since the overlay was made.
    serial: u64,
    /// Index among that transaction's pages.
    index: usize,
}

#[derive(Debug)]
pub(crate) struct Overlay {
    shared: Arc<Shared>,
    /// The limit on a transaction record's page bytes.
    pages_bytes_max: usize,
    dirty: DirtyPages,
    /// Transactions that were executed but not yet applied, oldest first.
    pending: VecDeque<Transaction>,
    /// The serial number of the first pending transaction.
    first_serial: u64,
    latest: HashMap<PageNo, PageLocation>,
    /// Bytes of `pending`.
    bytes: usize,
    /// The budget charged for `pending`, `sealed` and `current`. Only large transactions are charged.
    memory: Reservation,
    /// Pages of the running transaction.
    current: Option<TransactionBuilder>,
    written: HashMap<PageNo, usize>,
    /// For each image of `current`, the earlier image of the same page that it supersedes.
    superseded: Vec<Option<usize>>,
    savepoint_len: usize,
    /// A transaction that SQLite has committed and that has no record yet, with the database's page count after it.
    sealed: Option<(TransactionBuilder, u32)>,
    /// The size at which the last transaction was refused as too large.
    too_large: Option<usize>,
}

impl Overlay {
    /// Large transactions spill to a file in the database's directory. Those above `record_bytes_max` are refused.
    pub(crate) fn new(shared: Arc<Shared>, record_bytes_max: usize, memory: Reservation) -> Self {
        Self {
            shared,
            pages_bytes_max: pages_bytes_max(record_bytes_max),
            dirty: DirtyPages::default(),
            pending: VecDeque::new(),
            first_serial: 0,
            latest: HashMap::new(),
            bytes: 0,
            memory,
            current: None,
            written: HashMap::new(),
            superseded: Vec::new(),
            savepoint_len: 0,
            sealed: None,
            too_large: None,
        }
    }

    /// Reads an applied page.
    pub(crate) fn read_page(
        &self,
        page: PageNo,
        into: &mut [u8; PAGE_SIZE],
    ) -> Result<(), EngineError> {
        if self.dirty.read(page, into) {
            return Ok(());
        }
        let newest = (Version::NEWEST, ALL_FRAMES);
        self.shared
            .known
            .read_page(&self.shared.files, newest, page, into)
    }

    /// Reads a page as the pending transactions leave it.
    pub(crate) fn read_newest_page(
        &self,
        page: PageNo,
        into: &mut [u8; PAGE_SIZE],
    ) -> Result<(), EngineError> {
        let Some(image) = self.pending_image(page) else {
            return self.read_page(page, into);
        };
        *into = *image;
        Ok(())
    }

    fn pending_image(&self, page: PageNo) -> Option<&[u8; PAGE_SIZE]> {
        let place = self.latest.get(&page)?;
        let nth = usize::try_from(place.serial - self.first_serial).ok()?;
        Some(self.pending.get(nth)?.page(place.index).1)
    }

    /// Reads applied pages into one buffer.
    pub(crate) fn applied_pages(&self, pages: &[PageNo]) -> Result<Vec<u8>, EngineError> {
        let mut images = vec![0; pages.len() * PAGE_SIZE];
        let mut wanted = pages.iter().zip(images.as_chunks_mut().0);
        wanted.try_for_each(|(page, into)| self.read_page(*page, into))?;
        Ok(images)
    }

    /// Frees the buffers that earlier transactions have left.
    pub(crate) fn shrink(&mut self) {
        self.pending.shrink_to_fit();
        self.latest.shrink_to_fit();
        self.written.shrink_to_fit();
        self.superseded.shrink_to_fit();
    }

    /// Sets the size limit of later records.
    pub(crate) fn bound(&mut self, record_bytes_max: usize) {
        self.pages_bytes_max = pages_bytes_max(record_bytes_max);
    }

    /// The size limit of a running transaction. It is twice the final limit, because savepoints keep old versions of pages until
    /// [`Overlay::release_savepoints`] drops them.
    fn current_bytes_max(&self) -> usize {
        2 * self.pages_bytes_max
    }

    /// Takes the transaction that SQLite has committed and that has no record yet.
    pub(crate) fn take_sealed(&mut self) -> Option<(TransactionBuilder, u32)> {
        self.sealed.take()
    }

    /// Returns the page count after the transaction that SQLite has just committed.
    pub(crate) fn sealed_pages(&self) -> Option<u32> {
        self.sealed.as_ref().map(|(_, pages_after)| *pages_after)
    }

    /// If the last transaction failed for its size, returns that size and the limit.
    pub(crate) fn take_too_large(&mut self) -> Option<(usize, usize)> {
        let bytes = self.too_large.take()?;
        Some((bytes, self.pages_bytes_max))
    }

    /// Whether the running transaction would be too large with `unwritten` more bytes. If it is without any, that refuses it.
    pub(crate) fn is_too_large(&mut self, unwritten: usize) -> bool {
        // Page 1 stays in SQLite's cache until the commit.
        let bytes = (self.written.len() + 1) * (size_of::<PageNo>() + PAGE_SIZE);
        let is_too_large = bytes + unwritten > self.pages_bytes_max;
        if is_too_large && unwritten == 0 {
            self.too_large = Some(bytes);
        }
        is_too_large || self.too_large.is_some()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the transactions that were executed but not yet applied, oldest first.
    pub(crate) fn pending(&self) -> &VecDeque<Transaction> {
        &self.pending
    }

    /// Drops the transaction that SQLite has committed. Releases its memory, also if the caller has taken it.
    pub(crate) fn drop_sealed(&mut self) {
        self.sealed = None;
        self.release_memory();
    }

    /// Adds the record of the transaction that SQLite has just committed to the pending ones.
    pub(crate) fn push(&mut self, transaction: Transaction) {
        let serial = self.first_serial + self.pending.len() as u64;
        for (index, (page, _)) in transaction.pages().enumerate() {
            self.latest.insert(page, PageLocation { serial, index });
        }
        self.bytes += transaction.encoded().len();
        self.pending.push_back(transaction);
    }

    /// How many pending transactions are at `up_to` or before.
    pub(crate) fn count_up_to(&self, up_to: Seq) -> usize {
        self.pending
            .partition_point(|transaction| transaction.header().next.seq <= up_to)
    }

    /// Drops superseded page images, which a file of many statements would pile up. Call it between statements, when none of
    /// SQLite's statement savepoints is open.
    pub(crate) fn release_savepoints(&mut self) {
        self.savepoint_len = 0;
        let Some(current) = &mut self.current else {
            return;
        };
        let superseded = current.image_count() - self.written.len();
        if superseded < SUPERSEDED_MIN.max(self.written.len() / 4) {
            return;
        }
        let newest: HashSet<usize> = self.written.values().copied().collect();
        // If compacting fails, for example on a full disk, keep the superseded images.
        if current.retain(|index| newest.contains(&index)).is_err() {
            return;
        }
        for index in 0..current.image_count() {
            let (page, _) = current.image(index);
            self.written.insert(page, index);
        }
        self.superseded.clear();
        self.superseded.resize(current.image_count(), None);
    }

    /// Drops all pending transactions.
    pub(crate) fn discard(&mut self) {
        self.first_serial += self.pending.len() as u64;
        self.pending.clear();
        self.latest.clear();
        self.bytes = 0;
        self.drop_sealed();
    }

    /// Takes the oldest `count` pending transactions, in order to apply them.
    pub(crate) fn take_pending(&mut self, count: usize) -> Vec<Transaction> {
        let applied: Vec<Transaction> = self.pending.drain(..count).collect();
        self.first_serial += count as u64;
        let first_serial = self.first_serial;
        self.latest.retain(|_, place| place.serial >= first_serial);
        self.bytes -= applied
            .iter()
            .map(|transaction| transaction.encoded().len())
            .sum::<usize>();
        self.release_memory();
        applied
    }

    /// Adds the transactions' pages to the dirty pages, and returns all of these. `None` means they must go to the WAL.
    pub(crate) fn keep(
        &mut self,
        transactions: &[Transaction],
        budget: &Pool,
    ) -> Option<DirtyPages> {
        let is_kept = self.dirty.add(transactions, budget);
        is_kept.then(|| self.dirty.clone())
    }

    /// Merges the dirty pages and the transactions into one WAL transaction. It has the last image of each page within the
    /// final size.
    pub(crate) fn write(
        &mut self,
        transactions: &[Transaction],
        pages_after: u32,
    ) -> Result<WalEnd, EngineError> {
        let dirty = mem::take(&mut self.dirty);
        let pages: Vec<(PageNo, &[u8; PAGE_SIZE])> = if let [only] = transactions
            && dirty.is_empty()
        {
            only.pages().collect()
        } else {
            let mut newest: HashMap<_, _> = dirty.iter().collect();
            for transaction in transactions {
                newest.extend(transaction.pages());
            }
            let mut pages: Vec<_> = newest
                .into_iter()
                .filter(|(page, _)| page.0 <= pages_after)
                .collect();
            pages.sort_unstable_by_key(|(page, _)| *page);
            pages
        };
        let end = self.shared.wal().try_start_over();
        if sabotage::keeps_old_pages() {
            return sabotage::write_old_pages(&self.shared.files, end, &pages, pages_after);
        }
        self.shared.files.append(end, &pages, pages_after)
    }

    fn refuse(&mut self, bytes: usize) -> Code {
        self.too_large = Some(bytes);
        Code(Code::FULL)
    }

    /// Returns whether a running transaction of this size may stay in memory.
    fn reserve_memory(&mut self, bytes: usize) -> bool {
        if bytes <= RESERVE_STEP {
            return true;
        }
        let wanted = (self.bytes + bytes) / RESERVE_STEP * RESERVE_STEP;
        let more = wanted.saturating_sub(self.memory.amount());
        bytes <= IN_MEMORY_MAX && (more == 0 || self.memory.try_grow(more))
    }

    /// Releases the memory reserved for transactions that have left the overlay, or were spilled to a file.
    fn release_memory(&mut self) {
        let running = self.sealed.as_ref().map(|(pages, _)| pages);
        let running = running.or(self.current.as_ref());
        let running = running.filter(|pages| pages.is_in_memory());
        let needed = self.bytes + running.map_or(0, TransactionBuilder::byte_count);
        self.memory
            .shrink(self.memory.amount().saturating_sub(needed));
    }

    /// Adds pages to the running transaction.
    fn add(
        &mut self,
        current: &mut TransactionBuilder,
        pages: PageList<'_>,
        commit: bool,
    ) -> Result<(), Code> {
        if current.is_in_memory() && !self.reserve_memory(current.byte_count()) {
            let file = Spill::new(&self.shared.path);
            let moved = file.and_then(|file| current.keep_in(Box::new(file)));
            moved.map_err(|error| spill_error(&error))?;
        }
        for (page, image) in pages {
            if page.0 > PAGE_MAX || current.byte_count() > self.current_bytes_max() {
                return Err(self.refuse(current.byte_count()));
            }
            let older = self.written.get(&page).copied();
            if let Some(index) = older.filter(|index| !commit && *index >= self.savepoint_len) {
                (current.replace(index, image)).map_err(|error| spill_error(&error))?;
                continue;
            }
            let added = current.try_push(page, image);
            added.map_err(|error| spill_error(&error))?;
            // SQLite neither reads back nor undoes the pages of a commit, so they need no index.
            if !commit {
                self.superseded.push(older);
                self.written.insert(page, current.image_count() - 1);
            }
        }
        Ok(())
    }

    fn clear_current(&mut self) {
        self.current = None;
        self.written.clear();
        self.superseded.clear();
        self.savepoint_len = 0;
    }
}

/// Returns how many bytes of a record are left for pages after the recorded answer.
fn pages_bytes_max(record_bytes_max: usize) -> usize {
    let record_bytes_max = record_bytes_max.min(RECORD_BYTES_MAX);
    record_bytes_max.saturating_sub(ANSWER_BYTES_MAX)
}

/// Returns the code that makes SQLite report a full disk or an I/O error.
fn spill_error(error: &io::Error) -> Code {
    tracing::warn!(%error, "a large transaction cannot be kept in a file");
    let is_full = error.kind() == io::ErrorKind::StorageFull;
    Code(if is_full { Code::FULL } else { Code::IOERR })
}

impl VirtualWal for Overlay {
    /// The page cache is never stale, because the owner closes a connection that knows another state.
    fn begin_read(&mut self) -> Result<bool, Code> {
        Ok(sabotage::keeps_writer_schema())
    }

    /// Also drops the running transaction's pages. SQLite skips `undo` after a failed cache spill, and the pages would otherwise leak
    /// into the next transaction.
    fn end_read(&mut self) {
        self.clear_current();
        self.release_memory();
    }

    fn find_frame(&mut self, page: PageNo) -> u32 {
        if let Some(index) = self.written.get(&page) {
            let index = u32::try_from(*index).expect("bounded by current_bytes_max");
            return OVERLAY | CURRENT | index;
        }
        if self.latest.contains_key(&page) {
            return OVERLAY | page.0;
        }
        page.0
    }

    fn read_frame(&mut self, frame: u32, into: &mut [u8; PAGE_SIZE]) -> Result<(), Code> {
        if frame & OVERLAY == 0 {
            return self
                .read_page(PageNo(frame), into)
                .map_err(EngineError::into_read_code);
        }
        let image = if frame & CURRENT != 0 {
            let index = (frame & !(OVERLAY | CURRENT)) as usize;
            self.current
                .as_ref()
                .filter(|current| index < current.image_count())
                .map(|current| current.image(index).1)
        } else {
            self.pending_image(PageNo(frame & !OVERLAY))
        };
        // SQLite passes what `find_frame` has just returned, so a miss is our bug.
        *into = *image.ok_or(Code(Code::INTERNAL))?;
        Ok(())
    }

    fn pages(&mut self) -> u32 {
        match self.pending.back() {
            Some(tip) => tip.header().pages_after,
            None => self.shared.known.read().newest.page_count(),
        }
    }

    fn begin_write(&mut self) -> Result<(), Code> {
        Ok(())
    }

    fn frames(&mut self, pages: PageList<'_>, pages_after: u32, commit: bool) -> Result<(), Code> {
        let mut current = self.current.take().unwrap_or_default();
        let added = self.add(&mut current, pages, commit);
        if !commit || added.is_err() {
            self.current = Some(current);
            return added;
        }
        // If this fails, SQLite rolls back and `undo` must report every spilled page. So `written` stays.
        let compacted = current.compact(pages_after);
        compacted.map_err(|error| spill_error(&error))?;
        if current.byte_count() > self.pages_bytes_max {
            return Err(self.refuse(current.byte_count()));
        }
        self.clear_current();
        self.sealed = Some((current, pages_after));
        Ok(())
    }

    fn undo(&mut self) -> Vec<PageNo> {
        let pages = self.written.keys().copied().collect();
        self.clear_current();
        pages
    }

    fn savepoint(&mut self) -> u32 {
        self.savepoint_len = self
            .current
            .as_ref()
            .map_or(0, TransactionBuilder::image_count);
        u32::try_from(self.savepoint_len).expect("bounded by current_bytes_max")
    }

    fn savepoint_undo(&mut self, mark: u32) -> Result<(), Code> {
        let mark = mark as usize;
        if let Some(current) = self.current.as_mut() {
            while self.superseded.len() > mark {
                let (page, _) = current.image(self.superseded.len() - 1);
                match self.superseded.pop().flatten() {
                    Some(older) => self.written.insert(page, older),
                    None => self.written.remove(&page),
                };
            }
            current.truncate(mark);
        }
        self.savepoint_len = self.savepoint_len.min(mark);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
