//! The scrub rereads all copies of a node, to find damage in pages that nothing else reads.
//!
//! One task visits all copies in rounds, and retries those that it could not find intact between them. It reads at most [`Scrub::rate`] bytes and
//! `COPIES_PER_SECOND_MAX` copies a second. It needs no other node. Damage on disk goes unnoticed while the OS page cache holds an
//! intact block.
//!
//! - An open copy is read in slices, each from a snapshot of its own, so no WAL is held for long. The engine compares each page
//!   with its known hash, and a mismatch starts the node's usual repair.
//! - A closed copy is checked directly in its files. It is opened only if it is large or its checksum is wrong.
//!
//! Startup verifies no pages, so the first round begins soon afterwards. During a long round, the file `scrub` stores the current copy and
//! page, so a restart resumes there. The file is not synced: without it, a round begins with the first copy.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use tidemark_engine::{Database, EngineError, SMALL_BYTES_MAX, Stored, genesis_position};
use tidemark_host::{DiskPath, Threads, on_thread};
use tidemark_protocol::{LocalId, PAGE_SIZE, Position, with_causes};
use tokio::time::{Instant, sleep};

/// How often each copy is read, by default.
pub const AUDIT_EVERY: Duration = Duration::from_secs(3600);
/// The most bytes a second that are read, by default.
pub const AUDIT_RATE: u64 = 16 << 20;
/// The pages that are read in one job.
const SLICE_PAGES: u32 = 256;
/// Most copies that are read in a second, however small.
const COPIES_PER_SECOND_MAX: u32 = 50;
/// The longest pause before a round.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// How often a scrub round saves its progress.
const SAVE_EVERY: Duration = Duration::from_secs(10);
const PROGRESS_FILE: &str = "scrub";

/// The scrub's access to a node's copies of databases.
pub trait ScrubbedCopies: Send + Sync {
    /// Keeps a copy's files open.
    type Open: Deref<Target: Borrow<Database>> + Send + 'static;

    fn list(&self) -> Vec<LocalId>;

    /// Returns the directory and position of a copy, if it is asleep (closed because idle).
    fn asleep(&self, database: LocalId) -> Option<(DiskPath, Position)>;

    /// Opens a copy, or returns `None` if it cannot be read now. Does not reset the idle time of an open copy.
    fn open(&self, database: LocalId) -> impl Future<Output = Option<Self::Open>> + Send;

    /// Reports that a copy is damaged or unreadable, for a node that does not poll for damage itself.
    fn report_failure(&self, _database: LocalId) {}

    /// Reports a time since which every copy was checked or has arrived.
    fn report_oldest(&self, _checked: Instant) {}
}

/// The settings and counters of a node's scrub.
#[derive(derive_more::Debug)]
#[debug("Scrub {{ every: {every:?}, rate: {rate:?}, .. }}")]
pub struct Scrub {
    /// The node's data directory.
    pub directory: DiskPath,
    /// How often each copy is read.
    pub every: Duration,
    /// The read rate limit, in bytes per second.
    pub rate: u64,
    pub threads: Arc<dyn Threads>,
    /// Counts the copies that were found intact.
    pub intact: Counter,
    /// Counts the copies that were found damaged.
    pub damaged: Counter,
    /// Counts the bytes that were read.
    pub bytes: Counter,
}

/// The scrub's progress: the current database, and how many of its pages were read.
type Progress = (LocalId, u32);

struct Task<C> {
    scrub: Scrub,
    copies: C,
    /// When the last whole round began, or else the task.
    checked_at: Instant,
    /// The copies that their last check did not find intact, each with the beginning of the last round that did.
    failed: BTreeMap<LocalId, Instant>,
    saved_at: Instant,
}

impl Scrub {
    /// Reads the copies until the future is dropped.
    pub async fn run(self, copies: impl ScrubbedCopies) {
        let pause = PAUSE_MAX.min(self.every / 4);
        let mut task = Task {
            scrub: self,
            copies,
            checked_at: Instant::now(),
            failed: BTreeMap::new(),
            saved_at: Instant::now(),
        };
        sleep(pause).await;
        let mut resumed = task.with_progress_file(read_progress).await.flatten();
        loop {
            task.run_round(resumed.take()).await;
            loop {
                task.report_oldest();
                sleep(pause).await;
                if task.checked_at.elapsed() >= task.scrub.every {
                    break;
                }
                task.retry_failed().await;
            }
        }
    }
}

impl<C: ScrubbedCopies> Task<C> {
    /// Lists the copies in order, and forgets the failures of those that are gone.
    fn list(&mut self) -> Vec<LocalId> {
        let mut all = self.copies.list();
        all.sort_unstable();
        self.failed.retain(|id, _| all.binary_search(id).is_ok());
        all
    }

    async fn run_round(&mut self, resumed: Option<Progress>) {
        let began = Instant::now();
        let (first, skipped) = resumed.unwrap_or((LocalId::CATALOGUE, 0));
        let mut all = self.list();
        let earlier = all.partition_point(|id| *id < first);
        all.rotate_left(earlier);
        self.check_all(all, resumed.is_some(), (first, skipped))
            .await;
        self.checked_at = began;
    }

    async fn retry_failed(&mut self) {
        if !self.failed.is_empty() {
            self.list();
            let failed = self.failed.keys().copied().collect();
            self.check_all(failed, false, (LocalId::CATALOGUE, 0)).await;
        }
    }

    /// Checks these copies, without the first `skipped` pages of `first`. Then removes the progress file, if there is one.
    async fn check_all(&mut self, all: Vec<LocalId>, has_file: bool, (first, skipped): Progress) {
        let began = Instant::now();
        self.saved_at = began;
        for database in all {
            let done = if database == first { skipped } else { 0 };
            if self.check(database, done).await {
                self.scrub.intact.inc();
                self.failed.remove(&database);
            } else {
                self.failed.entry(database).or_insert(self.checked_at);
            }
            sleep(Duration::from_secs(1) / COPIES_PER_SECOND_MAX).await;
        }
        if has_file || self.saved_at > began {
            self.with_progress_file(|path| path.remove_file().ok())
                .await;
        }
    }

    /// Returns whether the copy was read to its end, and is intact.
    async fn check(&mut self, database: LocalId, mut done: u32) -> bool {
        let asleep = self.copies.asleep(database);
        let mut differs = false;
        if let Some((directory, position)) = asleep.clone() {
            let read = move || check_small(&directory, database, position);
            if let Some(Some((pages, is_intact))) = on_thread(&*self.scrub.threads, read).await {
                // A mismatch counts only if the copy was not opened, written or deleted meanwhile.
                differs = !is_intact && self.copies.asleep(database) == asleep;
                self.pace(pages, (database, 0)).await;
                if is_intact {
                    return true;
                }
            }
        }
        loop {
            let Some(open) = self.copies.open(database).await else {
                // If the files' checksum differed, the open failed on that damage, so count it.
                self.scrub.damaged.inc_by(differs.into());
                return false;
            };
            let read = move || (*open).borrow().scrub(done, SLICE_PAGES);
            match on_thread(&*self.scrub.threads, read).await {
                Some(Ok(pages)) => {
                    done += pages;
                    self.pace(pages, (database, done)).await;
                    if pages < SLICE_PAGES {
                        return true;
                    }
                }
                Some(Err(error)) => {
                    let is_damage = matches!(error, EngineError::Damaged { .. });
                    self.scrub.damaged.inc_by(is_damage.into());
                    tracing::error!(%database, error = with_causes(&error), "the scrub has found a damaged copy");
                    self.copies.report_failure(database);
                    return false;
                }
                None => return false,
            }
        }
    }

    /// Counts the pages read, saves the progress periodically, and sleeps to keep the rate limit.
    async fn pace(&mut self, pages: u32, (database, done): Progress) {
        let bytes = u64::from(pages) * PAGE_SIZE as u64;
        self.scrub.bytes.inc_by(bytes);
        if self.saved_at.elapsed() >= SAVE_EVERY {
            self.saved_at = Instant::now();
            self.report_oldest();
            // A failure only makes the next start read some pages again.
            let save = move |path: &DiskPath| path.write(format!("{database} {done}\n")).ok();
            self.with_progress_file(save).await;
        }
        sleep(Duration::from_micros(
            bytes * 1_000_000 / self.scrub.rate.max(1),
        ))
        .await;
    }

    fn report_oldest(&self) {
        let oldest = self.failed.values().copied();
        self.copies
            .report_oldest(oldest.fold(self.checked_at, Instant::min));
    }

    async fn with_progress_file<T: Send + 'static>(
        &self,
        job: impl FnOnce(&DiskPath) -> T + Send + 'static,
    ) -> Option<T> {
        let path = self.scrub.directory.join(PROGRESS_FILE);
        on_thread(&*self.scrub.threads, move || job(&path)).await
    }
}

fn read_progress(path: &DiskPath) -> Option<Progress> {
    let text = path.read_to_string().ok()?;
    let (database, pages) = text.strip_suffix('\n')?.split_once(' ')?;
    Some((database.parse().ok()?, pages.parse().ok()?))
}

/// Reads a closed copy unless it is large. Returns its number of pages, and whether they are at `position`.
fn check_small(directory: &DiskPath, database: LocalId, position: Position) -> Option<(u32, bool)> {
    let bytes = Stored::bytes(directory);
    if bytes > SMALL_BYTES_MAX {
        return None;
    }
    let is_intact = match Stored::open(directory, database) {
        Some(files) => files.checksum().is_ok_and(|sum| sum == position.checksum),
        // A database gets files at its first use.
        None => position == genesis_position(),
    };
    Some((u32::try_from(bytes / PAGE_SIZE as u64).ok()?, is_intact))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tidemark_engine::{Options, Rebuild, page_hash};
    use tidemark_host::TempDir;
    use tidemark_protocol::{PageNo, StateChecksum};
    use tokio::time::timeout;

    use super::*;

    const PAGES: u32 = 3 * SLICE_PAGES + 1;

    struct Inline;

    impl Threads for Inline {
        fn run(&self, job: Box<dyn FnOnce() + Send>) {
            job();
        }
    }

    /// One database under two names, and the name under which each slice was read.
    struct Twins(Arc<Database>, parking_lot::Mutex<Vec<u8>>);

    impl ScrubbedCopies for &Twins {
        type Open = Arc<Database>;

        fn list(&self) -> Vec<LocalId> {
            [[2; 16], [1; 16]].map(LocalId::from_bytes).to_vec()
        }

        fn asleep(&self, _: LocalId) -> Option<(DiskPath, Position)> {
            None
        }

        async fn open(&self, database: LocalId) -> Option<Self::Open> {
            self.1.lock().push(database.to_bytes()[0]);
            Some(Arc::clone(&self.0))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn round_keeps_its_rate_and_continues_after_a_restart() {
        let home = TempDir::new().unwrap();
        let (path, id) = (home.path().join("database"), LocalId::CATALOGUE);
        let open = || Database::open(&path, id, &Options::default()).unwrap();
        let mut image = [0; PAGE_SIZE];
        open().owner.page(PageNo(1), &mut image).unwrap();
        let pages = (1..=PAGES).map(PageNo);
        let checksum = StateChecksum(
            pages
                .clone()
                .fold(0, |sum, page| sum ^ page_hash(page, &image)),
        );
        let mut file = Rebuild::begin(
            &path,
            id,
            Position {
                checksum,
                ..genesis_position()
            },
            PAGES,
        )
        .unwrap();
        pages.for_each(|page| file.write(page, &image).unwrap());
        file.install().unwrap();
        assert!(path.join("hashes").exists());
        let opened = open();

        let twins = Twins(opened.database, parking_lot::Mutex::default());
        let slices_within = async |seconds| {
            let scrub = Scrub {
                directory: home.path().to_owned(),
                every: AUDIT_EVERY,
                rate: 64 << 10, // 16 s a slice
                threads: Arc::new(Inline),
                intact: Counter::default(),
                damaged: Counter::default(),
                bytes: Counter::default(),
            };
            let life = PAUSE_MAX + Duration::from_secs(seconds);
            timeout(life, scrub.run(&twins)).await.unwrap_err();
            std::mem::take(&mut *twins.1.lock())
        };
        assert_eq!(slices_within(70).await, [1, 1, 1, 1, 2, 2]);
        assert_eq!(slices_within(3000).await, [2, 2, 1, 1, 1, 1]);
        assert_eq!(
            slices_within(4000).await,
            [1, 1, 1, 1, 2, 2, 2, 2].repeat(2)
        );
    }
}
