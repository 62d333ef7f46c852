//! Hashes the pages of a database when it is opened, and identifies their position.

use std::time::{Duration, Instant};

use tidemark_protocol::{PAGE_SIZE, PageNo, Position};

use crate::error::OpenError;
use crate::ffi::{Code, InnerWal, VirtualWal, WalKey};
use crate::genesis;
use crate::hash::{PageHashes, page_hash};
use crate::overlay::Overlay;
use crate::positions_journal::{Found, Journal};
use crate::shared::Shared;

/// Hashing logs its progress this often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The clock is read once in this many pages, which take some milliseconds.
const STRIDE_PAGES: u32 = 1024;

pub(super) enum Hashed {
    All(PageHashes, WalKey),
    /// The last commit claims more pages than the files can hold.
    Absent {
        pages: u32,
        present: u32,
    },
}

/// Hashes every page of the files' current content.
pub(super) fn hash_all(wal: &mut Overlay) -> Result<Hashed, Code> {
    let inner = wal.inner()?;
    inner.begin_read()?;
    let hashed = hash_snapshot(inner);
    inner.end_read();
    hashed
}

/// Reuses the hashes of a file that was just written, if they fit it. Otherwise it calls [`hash_all`].
pub(super) fn reuse_hashes(wal: &mut Overlay, hashes: PageHashes) -> Result<Hashed, Code> {
    let inner = wal.inner()?;
    inner.begin_read()?;
    let found = inner.snapshot_pages().map(|pages| (pages, inner.key()));
    inner.end_read();
    let (pages, key) = found?;
    if pages == hashes.page_count() && key.frames() == 0 {
        Ok(Hashed::All(hashes, key))
    } else {
        hash_all(wal)
    }
}

fn hash_snapshot(inner: &mut InnerWal) -> Result<Hashed, Code> {
    let (pages, key) = (inner.snapshot_pages()?, inner.key());
    // Every page but the lock page is in the database file or in the WAL. A damaged commit may claim any size, and hashing four
    // billion absent pages would take hours.
    let written = inner.file_pages()?.saturating_add(key.frames());
    let present = written.saturating_add(1);
    if pages > present {
        return Ok(Hashed::Absent { pages, present });
    }
    let mut hashes = PageHashes::default();
    let mut image = [0; PAGE_SIZE];
    let mut logged_at = Instant::now();
    for page in (1..=pages).map(PageNo) {
        inner.read_page(page, &mut image)?;
        hashes.push(page_hash(page, &image));
        if page.0 % STRIDE_PAGES == 0 && logged_at.elapsed() >= PROGRESS_INTERVAL {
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
    Ok(Hashed::All(hashes, key))
}

/// Finds the position of the content, if it is a known one.
pub(super) fn identify(
    shared: &Shared,
    hashes: &PageHashes,
) -> Result<(Journal, Option<Position>), OpenError> {
    let checksum = hashes.checksum();
    let (journal, entries) = match Journal::open(&shared.path, shared.id)? {
        Some(Found { journal, entries }) => (journal, entries),
        // The database is new or has lost its journal, so a replay needs the whole log.
        None => {
            let genesis = genesis::position();
            (
                Journal::create(&shared.path, shared.id, genesis)?,
                vec![genesis],
            )
        }
    };
    // A database can return to an earlier content. The later position then counts.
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
