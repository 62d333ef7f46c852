//! Finds the page hashes of a database when it is opened, and identifies their position.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tidemark_protocol::{PAGE_SIZE, PageNo, Position};

use crate::error::OpenError;
use crate::ffi::{Code, InnerWal, VirtualWal, WalKey};
use crate::files::WAL;
use crate::files::genesis;
use crate::files::hash::{PageHashes, page_hash};
use crate::files::hash_file::HashFile;
use crate::files::positions_journal::{self, Journal, OpenedJournal};
use crate::files::wal_format::wal_bytes;
use crate::owner::overlay::Overlay;
use crate::state::shared::Shared;

/// Hashing logs its progress this often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The clock is read once in this many pages, which take some milliseconds.
const CLOCK_CHECK_PAGES: u32 = 1024;

pub(super) enum HashOutcome {
    /// All page hashes, their WAL snapshot, and the hash file if they were loaded from it.
    All(PageHashes, WalKey, Option<HashFile>),
    /// The last commit claims more pages than the files can hold.
    Absent { pages: u32, present: u32 },
}

/// Finds the hash of every page of the files' current content.
pub(super) fn find_hashes(shared: &Shared, wal: &mut Overlay) -> Result<HashOutcome, Code> {
    let inner = wal.inner()?;
    inner.begin_read()?;
    let hashed = hash_snapshot(shared, inner);
    inner.end_read();
    hashed
}

fn hash_snapshot(shared: &Shared, inner: &mut InnerWal) -> Result<HashOutcome, Code> {
    let (pages, key) = (inner.snapshot_pages()?, inner.key());
    // Every page but the lock page is in the database file or in the WAL. A damaged commit may claim any size, and hashing four
    // billion absent pages would take hours.
    let written = inner.file_pages()?.saturating_add(key.frames());
    let present = written.saturating_add(1);
    if pages > present {
        return Ok(HashOutcome::Absent { pages, present });
    }
    if let Some((file, hashes)) = stored_hashes(shared, inner, pages) {
        tracing::debug!(database = %shared.id, pages, "the stored page hashes fit");
        return Ok(HashOutcome::All(hashes, key, Some(file)));
    }
    let mut hashes = PageHashes::with_page_capacity(pages);
    let mut image = [0; PAGE_SIZE];
    let mut logged_at = Instant::now();
    for page in (1..=pages).map(PageNo) {
        inner.read_page(page, &mut image)?;
        hashes.push(page_hash(page, &image));
        if page.0 % CLOCK_CHECK_PAGES == 0 && logged_at.elapsed() >= PROGRESS_INTERVAL {
            logged_at = Instant::now();
            let (files, hashed) = (inner.path(), page.0);
            tracing::info!(
                files,
                hashed,
                pages,
                "reading a database to find out where it stands"
            );
        }
    }
    Ok(HashOutcome::All(hashes, key, None))
}

/// Loads the stored hashes and updates them from the WAL's pages. Returns `None` unless they match a known position.
fn stored_hashes(
    shared: &Shared,
    inner: &mut InnerWal,
    pages: u32,
) -> Option<(HashFile, PageHashes)> {
    let (file, mut hashes) = HashFile::load(&shared.path, inner.key())?;
    // Always rehash page 1, because SQLite has already cached it unchecked.
    let mut to_read = BTreeSet::from([1]);
    let wal = shared.path.join(WAL).open().ok()?;
    for frames_before in 0..inner.key().frames() as usize {
        let mut page = [0; 4];
        wal.read_exact_at(&mut page, wal_bytes(frames_before) as u64)
            .ok()?;
        to_read.insert(u32::from_be_bytes(page));
    }
    // Also hash pages beyond the stored hashes or the file. They are in the WAL, unless the file was truncated or extended.
    let common = hashes.page_count().min(inner.file_pages().ok()?);
    to_read.extend((common..pages).map(|before| before + 1));
    hashes.resize(pages);
    let mut image = [0; PAGE_SIZE];
    for page in to_read
        .into_iter()
        .filter(|page| (1..=pages).contains(page))
        .map(PageNo)
    {
        inner.read_page(page, &mut image).ok()?;
        hashes.set(page, page_hash(page, &image));
    }
    let positions = positions_journal::read(&shared.path, shared.id);
    let is_known = positions.iter().any(|at| at.checksum == hashes.checksum());
    is_known.then_some((file, hashes))
}

/// Finds the position of the content, if it is a known one.
pub(super) fn identify(
    shared: &Shared,
    hashes: &PageHashes,
) -> Result<(Journal, Option<Position>), OpenError> {
    let checksum = hashes.checksum();
    let (journal, entries) = match Journal::open(&shared.path, shared.id)? {
        Some(OpenedJournal { journal, entries }) => (journal, entries),
        // The database is new or has lost its journal, so a replay needs the whole Raft log.
        None => {
            let genesis = genesis::position();
            (
                Journal::create(&shared.path, shared.id, genesis)?,
                vec![genesis],
            )
        }
    };
    // Search from the newest entry: a database can return to earlier content, and the later position wins.
    let position = entries
        .into_iter()
        .rev()
        .find(|entry| entry.checksum == checksum);
    if position.is_none() {
        tracing::warn!(
            database = %shared.id, %checksum, durable = %journal.durable(),
            "content is at no known position"
        );
    }
    Ok((journal, position))
}
