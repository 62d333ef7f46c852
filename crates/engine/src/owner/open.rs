//! Finds the page hashes of a database when it is opened, and identifies their position.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use tidemark_protocol::{PAGE_SIZE, PageNo, Position};

use crate::error::OpenError;
use crate::files::genesis;
use crate::files::hash::{PageHashes, page_hash};
use crate::files::hash_file::HashFile;
use crate::files::page_files::ALL_FRAMES;
use crate::files::positions_journal::{self, Journal, OpenedJournal};
use crate::files::wal_format::WalKey;
use crate::state::shared::Shared;

/// Hashing logs its progress this often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// The clock is read once in this many pages, which take some milliseconds.
const CLOCK_CHECK_PAGES: u32 = 1024;

/// Returns the page count of the files' current content. Refuses files that cannot be a database.
fn page_count(shared: &Shared) -> Result<u32, OpenError> {
    let (files, end) = (&shared.files, shared.wal().end);
    let refuse = |reason| {
        let path = files.main.path().clone();
        Err(OpenError::NotADatabase { path, reason })
    };
    let mut first = [0; PAGE_SIZE];
    files.read(PageNo(1), None, &mut first)?;
    // Magic, page size, WAL versions.
    if first[..20] != genesis::PAGE[..20] {
        return refuse(format!("its header is {:02x?}", &first[..20]));
    }
    let in_main = files.main_pages()?;
    let (pages, claimed, present) = match end.key.frames() {
        0 => {
            // The header's page count is valid if the two change counters are equal.
            let count = first[28..]
                .first_chunk()
                .filter(|_| first[24..28] == first[92..96]);
            (
                in_main,
                count.map_or(1, |it| u32::from_be_bytes(*it)),
                in_main,
            )
        }
        // Every page but the lock page is in the database file or in the WAL. A damaged commit may claim any size, and hashing four
        // billion absent pages would take hours.
        frames => (
            end.pages,
            end.pages,
            in_main.saturating_add(frames).saturating_add(1),
        ),
    };
    if claimed > present {
        return refuse(format!(
            "it should have {claimed} pages, but with its log it has {present} at most"
        ));
    }
    Ok(pages)
}

/// Finds the hash of every page of the files' current content. Also returns the hash file if they were loaded from it.
pub(super) fn find_hashes(
    shared: &Shared,
    key: WalKey,
) -> Result<(PageHashes, Option<HashFile>), OpenError> {
    let pages = page_count(shared)?;
    if let Some((file, hashes)) = stored_hashes(shared, key, pages) {
        tracing::debug!(database = %shared.id, pages, "the stored page hashes fit");
        return Ok((hashes, Some(file)));
    }
    let mut hashes = PageHashes::with_page_capacity(pages);
    let mut image = [0; PAGE_SIZE];
    let mut logged_at = Instant::now();
    for page in (1..=pages).map(PageNo) {
        shared.files.read_newest(page, &mut image)?;
        hashes.push(page_hash(page, &image));
        if page.0 % CLOCK_CHECK_PAGES == 0 && logged_at.elapsed() >= PROGRESS_INTERVAL {
            logged_at = Instant::now();
            let (files, hashed) = (shared.path.to_string(), page.0);
            tracing::info!(
                files,
                hashed,
                pages,
                "reading a database to find out where it stands"
            );
        }
    }
    Ok((hashes, None))
}

/// Loads the stored hashes and updates them from the WAL's pages. Returns `None` unless they match a known position.
fn stored_hashes(shared: &Shared, key: WalKey, pages: u32) -> Option<(HashFile, PageHashes)> {
    let (file, mut hashes) = HashFile::load(&shared.path, key)?;
    // Always rehash page 1, which nearly every write of another program changes.
    let mut to_read = BTreeSet::from([1]);
    to_read.extend(
        shared
            .files
            .newest_frames(1..=ALL_FRAMES)
            .keys()
            .map(|page| page.0),
    );
    // Also hash pages beyond the stored hashes or the file. They are in the WAL, unless the file was truncated or extended.
    let common = hashes.page_count().min(shared.files.main_pages().ok()?);
    to_read.extend((common..pages).map(|before| before + 1));
    hashes.resize(pages);
    let mut image = [0; PAGE_SIZE];
    for page in to_read
        .into_iter()
        .filter(|page| (1..=pages).contains(page))
        .map(PageNo)
    {
        shared.files.read_newest(page, &mut image).ok()?;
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
