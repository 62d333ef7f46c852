//! Detects disk corruption by checking each page read from `main.db` or its WAL against its expected hash.
//!
//! The check covers all connections, snapshots and checkpoints, but not hits in SQLite's page cache. The expected hashes are [loaded
//! or computed at open](crate::files::hash_file), and updated by each transaction. After the first mismatch, all statements on the
//! open database fail. Committed transactions are still applied, because they only overwrite whole pages.
//!
//! # Older snapshots
//!
//! Readers on older snapshots need older hashes. So each applied batch of transactions gets a *version* number, and the table keeps
//! the newest hashes plus those that each version replaced. These rules prevent false alarms:
//!
//! 1. The writer adds a version's hashes **before** it writes the WAL frames, so every visible page has its hash. If that write
//!    fails, readers stay on the previous version, and further writes are refused.
//! 2. A reader gets its version with its snapshot ([`crate::state::shared`]). It expects the old hash saved by the first later
//!    version that changed the page, or else the newest hash. Saving the old hash and setting the new one happen under one lock.
//! 3. A page has the same hash in the WAL and in the database file, so checkpoints do not affect readers.
//! 4. The writing connection ends its transaction before each apply, so it always expects the newest version.
//! 5. A checkpoint may copy any version of a page, depending on the open readers. So it accepts any stored hash of that page.
//! 6. Old hashes are dropped when the WAL restarts. By then every open snapshot is at the old WAL's last version or later, so only
//!    the hashes of earlier versions go.
//!
//! Between WAL restarts, the table thus grows by at most one entry per page written.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use parking_lot::{RwLock, RwLockReadGuard};
use tidemark_host::DiskPath;
use tidemark_protocol::{LocalId, PAGE_SIZE, PageNo};

use crate::error::EngineError;
use crate::files::hash::{Change, PageHashes, page_hash};
use crate::files::page_files::PageFiles;
use crate::files::{HASHES, MAIN, WAL};
use crate::sabotage;

/// The most hashes updated per lock acquisition, so that readers on Tokio workers are blocked only briefly.
const PAGES_AT_ONCE: usize = 1024;
/// The most hashes copied per lock acquisition, since the owner waits for the lock.
const HASHES_AT_ONCE: usize = 16_384;
/// The hash of a page that has no content: the lock page, or one beyond the end.
const NO_PAGE: u64 = 0;

/// Counts the applies since the database was opened.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Version(u64);

impl Version {
    /// Stands for the newest version, whichever that is.
    pub(crate) const NEWEST: Self = Self(u64::MAX);
}

/// The known hashes of one open database. Only its owner changes them.
#[derive(Debug)]
pub(crate) struct KnownHashes {
    database: LocalId,
    directory: DiskPath,
    table: RwLock<Table>,
    damage: OnceLock<String>,
}

/// The hashes of all versions that may be read.
#[derive(Debug, Default)]
pub(crate) struct Table {
    /// The hashes of the applied state, even if it matches no known position.
    pub(crate) newest: PageHashes,
    version: Version,
    /// The hash that a page had before a version replaced it.
    replaced: BTreeMap<(PageNo, Version), u64>,
    /// The highest version that has replaced a hash. It may still be incomplete.
    last_replaced_by: Version,
}

impl KnownHashes {
    /// Creates an empty table.
    pub(crate) fn new(database: LocalId, directory: DiskPath) -> Self {
        Self {
            database,
            directory,
            table: RwLock::default(),
            damage: OnceLock::new(),
        }
    }

    /// Sets the hashes of the content that was found at open.
    pub(crate) fn begin(&self, hashes: PageHashes) {
        self.table.write().newest = hashes;
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read()
    }

    pub(crate) fn version(&self) -> Version {
        self.read().version
    }

    /// Returns the hashes of a version that has `pages` pages, page 1 first. The caller holds a snapshot of it.
    pub(crate) fn all_at(&self, version: Version, pages: u32) -> Vec<u64> {
        let mut all = vec![NO_PAGE; pages as usize];
        let starts = (0_u32..).step_by(HASHES_AT_ONCE);
        for (start, part) in starts.zip(all.chunks_mut(HASHES_AT_ONCE)) {
            self.read().copy_at(version, start, part);
        }
        all
    }

    /// Adds the version that these transactions make together. Call it before their frames are written.
    pub(crate) fn advance<'c>(&self, changes: impl IntoIterator<Item = &'c Change>) {
        let version = Version(self.version().0 + 1);
        for change in changes {
            let pages_before = self.read().newest.page_count();
            for page in (change.pages_after + 1..=pages_before).map(PageNo) {
                self.table.write().replace(page, NO_PAGE, version);
            }
            self.table.write().newest.resize(change.pages_after);
            for pages in change.pages.chunks(PAGES_AT_ONCE) {
                let mut table = self.table.write();
                for (page, hash) in pages {
                    table.replace(*page, *hash, version);
                }
            }
        }
        self.table.write().version = version;
    }

    /// Returns the pages changed since the last call, with their hashes as of `version`, whose page count is `pages`. Pages that have
    /// changed again after `version` stay marked for the next call.
    pub(crate) fn take_changed(&self, version: Version, pages: u32) -> Vec<(PageNo, u64)> {
        let changed = self.table.write().newest.take_changed();
        let mut taken = Vec::new();
        for page in changed {
            let hash = (page.0 <= pages).then(|| self.read().hash_at(version, page));
            let newest = self.read().newest.get(page);
            if hash != Some(newest) {
                self.table.write().newest.set(page, newest);
            }
            taken.extend(hash.map(|hash| (page, hash)));
        }
        taken
    }

    /// Drops the hashes that only versions before `oldest` have. Call it when the WAL has started over.
    pub(crate) fn forget_before(&self, oldest: Version) {
        let kept = {
            let table = self.read();
            let kept = table.replaced.iter().filter(|((_, by), _)| *by > oldest);
            kept.map(|(key, hash)| (*key, *hash)).collect()
        };
        let dropped = std::mem::replace(&mut self.table.write().replaced, kept);
        // Freeing may take long, so it happens without the lock.
        drop(dropped);
    }

    /// Reads a page from the first `frames` of the WAL or from the database file, and fails unless it has its hash at `version`.
    pub(crate) fn read_page(
        &self,
        files: &PageFiles,
        (version, frames): (Version, u32),
        page: PageNo,
        into: &mut [u8; PAGE_SIZE],
    ) -> Result<(), EngineError> {
        let frame = files.find_frame(page, frames);
        files.read(page, frame, into)?;
        let (expected, hash) = (self.read().hash_at(version, page), page_hash(page, into));
        if expected == hash || expected == NO_PAGE || sabotage::keeps_old_pages() {
            return Ok(());
        }
        let file = frame.map_or(MAIN, |_| WAL);
        Err(self.report_mismatch(page, file, hash, expected))
    }

    /// Fails unless a checkpoint may write this page to the database file.
    pub(crate) fn check_copied(
        &self,
        page: PageNo,
        image: &[u8; PAGE_SIZE],
    ) -> Result<(), EngineError> {
        let hash = page_hash(page, image);
        let table = self.read();
        let newest = table.newest.get(page);
        let mut older = table.replaced_since(Version::default(), page);
        if newest == hash
            || newest == NO_PAGE
            || older.any(|old| old == hash)
            || sabotage::keeps_old_pages()
        {
            return Ok(());
        }
        Err(self.report_mismatch(page, WAL, hash, newest))
    }

    /// Describes the first damage that was found.
    pub(crate) fn damage(&self) -> Option<&str> {
        self.damage.get().map(String::as_str)
    }

    /// Returns the damage as an error, if any was found.
    pub(crate) fn error(&self) -> Option<EngineError> {
        self.damage().map(|cause| EngineError::Damaged {
            database: self.database,
            cause: cause.to_owned(),
        })
    }

    /// Marks the database as damaged.
    #[cold]
    pub(crate) fn mark_damaged(&self, cause: &str) -> EngineError {
        if self.damage.set(cause.to_owned()).is_ok() {
            let (database, directory) = (self.database, self.directory.display());
            tracing::error!(%database, %directory, cause, "the files of a database are damaged");
            // Without the hash file, the next open rehashes and sees the damage. If removal fails, a read finds it again.
            let _ = self.directory.join(HASHES).remove_file();
        }
        self.error().expect("it was just set")
    }

    #[cold]
    fn report_mismatch(&self, page: PageNo, file: &str, hash: u64, expected: u64) -> EngineError {
        self.mark_damaged(&format!(
            "page {page} in {file} has hash {hash:016x}, expected {expected:016x}"
        ))
    }
}

impl Table {
    pub(crate) fn hash_at(&self, version: Version, page: PageNo) -> u64 {
        if version >= self.last_replaced_by {
            return self.newest.get(page);
        }
        let first = self.replaced_since(version, page).next();
        first.unwrap_or_else(|| self.newest.get(page))
    }

    /// Fills `into` with the hashes of a version, without those of its first `skipped` pages.
    pub(crate) fn copy_at(&self, version: Version, skipped: u32, into: &mut [u64]) {
        let newest = self.newest.as_slice().get(skipped as usize..);
        let newest = newest.unwrap_or_default();
        let common = newest.len().min(into.len());
        into[..common].copy_from_slice(&newest[..common]);
        let count = u32::try_from(into.len()).expect("page numbers are 32 bits wide");
        let first = (PageNo(skipped + 1), Version::default());
        let last = (PageNo(skipped + count), Version::NEWEST);
        // Iterate backwards, so that the earliest version that replaced a page wins.
        for ((page, by), hash) in self.replaced.range(first..=last).rev() {
            if *by > version {
                into[(page.0 - skipped - 1) as usize] = *hash;
            }
        }
    }

    /// Returns the hashes of a page that versions after `version` replaced, oldest first.
    fn replaced_since(&self, version: Version, page: PageNo) -> impl Iterator<Item = u64> {
        let next = Version(version.0.saturating_add(1));
        let later = self.replaced.range((page, next)..=(page, Version::NEWEST));
        later.map(|(_, hash)| *hash)
    }

    fn replace(&mut self, page: PageNo, hash: u64, version: Version) {
        let old = self.newest.get(page);
        // A new page has no old hash to keep, since no older snapshot reads it.
        if old != NO_PAGE {
            // Several transactions of one version may write the page. Keep the hash from before the first.
            self.replaced.entry((page, version)).or_insert(old);
        }
        self.newest.set(page, hash);
        self.last_replaced_by = version;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(pages: &[(u32, u64)], pages_after: u32) -> Change {
        let pages = pages.iter().map(|(page, hash)| (PageNo(*page), *hash));
        Change {
            pages: pages.collect(),
            pages_after,
        }
    }

    #[test]
    fn each_version_keeps_its_hashes_until_the_wal_starts_over() {
        let known = KnownHashes::new(LocalId::CATALOGUE, DiskPath::system(""));
        let state = |version, pages: u32| -> Vec<u64> {
            let hash = |page| known.read().hash_at(Version(version), PageNo(page));
            let one_by_one: Vec<_> = (1..=pages).map(hash).collect();
            assert_eq!(known.all_at(Version(version), pages), one_by_one);
            one_by_one
        };
        known.begin(PageHashes::of(vec![10, 20, 30]));
        known.advance(&[change(&[(2, 21)], 3), change(&[(2, 22)], 3)]);
        known.advance(&[change(&[(1, 11)], 1)]);
        known.advance(&[change(&[(1, 12), (2, 23), (3, 31), (4, 40)], 4)]);
        assert_eq!(state(0, 3), [10, 20, 30]);
        assert_eq!(state(1, 3), [10, 22, 30]);
        known.forget_before(Version(2));
        assert_eq!(state(2, 1), [11]);
        assert_eq!(state(3, 4), [12, 23, 31, 40]);
        assert_eq!(state(u64::MAX, 4), [12, 23, 31, 40]);
        assert_eq!(known.read().replaced.len(), 1);
    }
}
