//! Regularly downloads some databases from the backup, as a restore does, and rebuilds their states. Each state must have
//! the checksum of its position.
//!
//! 1. A round lists the local files of these databases, and waits until the backup has all of them.
//! 2. It downloads the files into a scratch folder, one database after the other.
//! 3. Each file must be there, and at least as long as it was locally. The round rebuilds every state that an image leads
//!    to, the newest first.
//!
//! Every round tests the catalogue, then the databases that failed their last test, then those that have waited longest.
//!
//! Stores charge for downloads, so rounds spend an [`Allowance`] that grows with time. A database that costs more than the balance
//! stays first in the queue until the balance covers it. Each round must also download all batches (objects with recent writes) since
//! the last daily full upload. If they cost over half the balance, the round is postponed, because the next full upload supersedes
//! them.
//!
//! While a test fails, the uploader removes nothing from the backup ([`Archive::failed_backups`]).

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use tidemark_archive::{ArchiveError, History, Link};
use tidemark_host::{DiskPath, TempDir};
use tidemark_protocol::{LocalId, with_causes};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::uploader::TaskError;
use super::{BackupError, BackupStore, Download};
use crate::archive::{Archive, HistoryError, disk_space};

/// The delay before the first round of tests. Startup is busy, and the first upload pass may be large.
const STARTUP_DELAY: Duration = Duration::from_secs(3600);
/// The time between two rounds.
const ROUND_EVERY: Duration = Duration::from_secs(6 * 3600);
/// The time until the next round after one that was aborted or postponed.
const RETRY_AFTER: Duration = Duration::from_secs(3600);
/// A round is aborted after this time.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2 * 3600);
/// A round tests at most this many databases.
const DATABASES_MAX: usize = 64;
/// The cap on the accumulated download allowance, unless one day's allowance is more. A larger history is not tested here.
const ALLOWANCE_BYTES_MAX: u64 = 4 << 30;
const DAY: Duration = Duration::from_secs(24 * 3600);

/// A token bucket for the bytes that restore tests may download.
#[derive(Debug)]
pub(super) struct Allowance {
    daily_bytes: u64,
    balance_bytes: u64,
    refilled_at: Instant,
}

impl Allowance {
    pub(super) fn new(daily_bytes: u64, balance_bytes: u64) -> Self {
        Self {
            daily_bytes,
            balance_bytes,
            refilled_at: Instant::now(),
        }
    }

    fn bytes_max(&self) -> u64 {
        ALLOWANCE_BYTES_MAX.max(self.daily_bytes)
    }

    /// Refills the allowance for the time since the last call, and returns the available bytes.
    fn available(&mut self) -> u64 {
        let before = std::mem::replace(&mut self.refilled_at, Instant::now());
        let passed = self.refilled_at - before;
        let earned = u128::from(self.daily_bytes) * passed.as_millis() / DAY.as_millis();
        let earned = u64::try_from(earned).unwrap_or(u64::MAX);
        let saved = self.balance_bytes.saturating_add(earned);
        self.balance_bytes = saved.min(self.bytes_max());
        self.balance_bytes
    }
}

/// A restore test of the backup did not pass.
#[derive(Debug)]
enum TestError {
    /// The backup is damaged or incomplete.
    Failed(String),
    /// The backup could not be examined.
    Inconclusive(String),
}

impl From<BackupError> for TestError {
    fn from(error: BackupError) -> Self {
        let why = with_causes(&error);
        if matches!(error, BackupError::Damaged { .. }) {
            Self::Failed(why)
        } else {
            Self::Inconclusive(why)
        }
    }
}

impl From<ArchiveError> for TestError {
    fn from(error: ArchiveError) -> Self {
        let why = with_causes(&error);
        if matches!(error, ArchiveError::Io { .. }) {
            // The local folder failed, not the store.
            Self::Inconclusive(why)
        } else {
            Self::Failed(why)
        }
    }
}

impl From<HistoryError> for TestError {
    fn from(error: HistoryError) -> Self {
        Self::Inconclusive(with_causes(&error))
    }
}

/// The name and the valid length of each local file of a history.
type Files = Vec<(String, u64)>;
/// The files needed to restore a database: those of its ancestors' histories first, and its own last.
type NeededFiles = Vec<(LocalId, Files)>;

/// Tests the backup until `stop`, and downloads about `daily_bytes` a day for that. With zero it tests nothing.
pub(super) async fn run(
    archive: Arc<Archive>,
    store: BackupStore,
    daily_bytes: u64,
    stop: CancellationToken,
) {
    if daily_bytes == 0 {
        return;
    }
    let work = async {
        archive.backup_tests().begin(archive.now_ms());
        // The allowance starts at zero, so that restarts cause no extra downloads.
        let mut tester = RestoreTester::new(archive, store, Allowance::new(daily_bytes, 0));
        sleep(STARTUP_DELAY).await;
        loop {
            let why = match timeout(ROUND_TIMEOUT, tester.run_round()).await {
                Ok(Ok(true)) => {
                    sleep(ROUND_EVERY).await;
                    continue;
                }
                Ok(Ok(false)) => {
                    tracing::info!(
                        "the test of the backup is put off: it would download more than --backup-test-size allows so far"
                    );
                    sleep(RETRY_AFTER).await;
                    continue;
                }
                Ok(Err(TaskError::History(HistoryError::Stopped))) => return,
                Ok(Err(error)) => with_causes(&error),
                Err(_) => format!("it took longer than {ROUND_TIMEOUT:?}"),
            };
            tracing::warn!(error = why, "the backup cannot be proved now");
            sleep(RETRY_AFTER).await;
        }
    };
    stop.run_until_cancelled(work).await;
}

/// Runs the rounds of restore tests.
#[derive(Debug)]
pub(super) struct RestoreTester {
    archive: Arc<Archive>,
    store: BackupStore,
    allowance: Allowance,
    /// The time when the backup of each database was last tested, in milliseconds since 1970.
    tested: HashMap<LocalId, u64>,
    /// The databases whose backup failed its last test, each with the reason.
    failures: BTreeMap<String, String>,
}

impl RestoreTester {
    pub(super) fn new(archive: Arc<Archive>, store: BackupStore, allowance: Allowance) -> Self {
        Self {
            archive,
            store,
            allowance,
            tested: HashMap::new(),
            failures: BTreeMap::new(),
        }
    }

    /// Tests some databases. Returns false if the allowance suffices for none.
    pub(super) async fn run_round(&mut self) -> Result<bool, TaskError> {
        self.failures = self.archive.failed_backups().await?;
        let removals = self.archive.removals();
        let (chosen, cost) = self.choose().await?;
        if chosen.is_empty() {
            return Ok(false);
        }
        self.archive.wait_for_upload().await;
        // Charge first, because a round that is aborted has downloaded too.
        self.allowance.balance_bytes -= cost;
        let files = chosen
            .iter()
            .flat_map(|(_, needed)| needed)
            .flat_map(|(database, files)| {
                let full = move |(name, _): &(String, u64)| format!("{database}/{name}");
                files.iter().map(full)
            });
        let files: HashSet<_> = files.collect();
        let mut backup = self.store.within(&self.archive.backup_name().await?);
        backup.first_batch = self.archive.upload_status().batches.borrow().first.clone();
        let folder = TempDir::at(self.archive.scratch(LocalId::CATALOGUE));
        let download = match Download::open_only(&backup, folder.path(), Some(&files)).await {
            Err(error @ BackupError::Empty { .. }) => {
                // The failure of the whole backup is recorded under the catalogue.
                let found = TestError::Failed(with_causes(&error));
                self.record_result(LocalId::CATALOGUE, Err(found)).await?;
                return Ok(true);
            }
            fetched => fetched?,
        };
        for (database, files) in chosen {
            let directory = folder.path().join(database.to_string());
            let checked = self.check(&download, files, directory).await;
            // Retention may have removed the files before they were uploaded.
            if checked.is_err() && self.archive.removals() != removals {
                continue;
            }
            self.record_result(database, checked).await?;
        }
        self.archive.on_thread(move || drop(folder)).await?;
        Ok(true)
    }

    /// Returns the databases of this round with their files, and the bytes that the round downloads.
    async fn choose(&mut self) -> Result<(Vec<(LocalId, NeededFiles)>, u64), TaskError> {
        let available = self.allowance.available();
        let batch_bytes = self.archive.upload_status().batches.borrow().bytes;
        if batch_bytes > available / 2 {
            return Ok((Vec::new(), 0));
        }
        let mut all = self.archive.histories().await?;
        let known: HashSet<_> = all.iter().copied().collect();
        self.tested.retain(|database, _| known.contains(database));
        let known: HashSet<_> = known.iter().map(ToString::to_string).collect();
        self.failures.retain(|database, _| known.contains(database));
        all.sort_by_cached_key(|database| {
            let tested_ms = self.tested.get(database).copied().unwrap_or(0);
            let failed = self.failures.contains_key(&database.to_string());
            // Ties are broken at random, so a node that restarts often still tests all databases in the end.
            let random = self.archive.random_bytes();
            (*database != LocalId::CATALOGUE, !failed, tested_ms, random)
        });
        let mut cost = batch_bytes;
        let mut chosen = Vec::new();
        for database in all.into_iter().take(DATABASES_MAX) {
            let files = match self.list_needed_files(database).await {
                Ok(files) => files,
                Err(HistoryError::Stopped) => return Err(HistoryError::Stopped.into()),
                Err(error) => {
                    // The restore test of the local history reports the details.
                    tracing::warn!(%database, %error, "a history cannot be compared with its backup");
                    continue;
                }
            };
            let bytes: u64 = files
                .iter()
                .flat_map(|(_, files)| files)
                .map(|(_, bytes)| bytes)
                .sum();
            if bytes > self.allowance.bytes_max() {
                tracing::info!(%database, bytes, "the backup of a database is too large to be proved");
                self.tested.insert(database, self.archive.now_ms());
                self.failures.remove(&database.to_string());
            } else if cost + bytes <= available {
                cost += bytes;
                chosen.push((database, files));
            } else if available < self.allowance.bytes_max() {
                // Stop here, or smaller databases would spend the allowance that is accumulating for this database.
                break;
            }
        }
        let root = self.archive.folder().to_owned();
        let room = self
            .archive
            .on_thread(move || disk_space::check(&root, cost - batch_bytes));
        room.await?.map_err(HistoryError::from)?;
        Ok((chosen, cost))
    }

    async fn list_needed_files(&self, database: LocalId) -> Result<NeededFiles, HistoryError> {
        let origins = self
            .archive
            .read(database, |own| Link::origins(own.directory()))
            .await?;
        let mut needed = NeededFiles::new();
        for origin in origins {
            needed.push((
                origin.database,
                self.archive.read(origin.database, History::files).await?,
            ));
        }
        needed.push((database, self.archive.read(database, History::files).await?));
        Ok(needed)
    }

    async fn check(
        &self,
        download: &Download,
        mut needed: NeededFiles,
        directory: DiskPath,
    ) -> Result<(), TestError> {
        for (database, _) in &needed {
            if let Some(lacking) = download.database(*database).await?.first() {
                return Err(TestError::Failed(format!("the backup lacks {lacking}")));
            }
        }
        let files = needed.pop().map(|(_, own)| own).unwrap_or_default();
        let opened = self.archive.on_thread(move || {
            let history = History::open(&directory)?;
            history.check_has_files(&files)?;
            Ok::<_, ArchiveError>(Arc::new(history))
        });
        let history = opened.await??;
        let horizon_ms = self.archive.tested_since_ms();
        for target in history.targets(horizon_ms) {
            let made = self.archive.test_restore(Arc::clone(&history), target);
            made.await??;
        }
        Ok(())
    }

    async fn record_result(
        &mut self,
        database: LocalId,
        checked: Result<(), TestError>,
    ) -> Result<(), TaskError> {
        let metrics = self.archive.backup_tests();
        let now_ms = self.archive.now_ms();
        match checked {
            Ok(()) => {
                metrics.succeeded(now_ms);
                self.tested.insert(database, now_ms);
                self.failures.remove(&database.to_string());
            }
            Err(TestError::Inconclusive(error)) => {
                tracing::warn!(%database, error, "the backup of a database cannot be proved now");
                return Ok(());
            }
            Err(TestError::Failed(error)) => {
                metrics.failed();
                tracing::error!(
                    %database, error,
                    "the backup of a database cannot be restored: nothing is removed from the backup until it can"
                );
                self.tested.insert(database, now_ms);
                self.failures.insert(database.to_string(), error);
            }
        }
        Ok(self
            .archive
            .save_failed_backups(self.failures.clone())
            .await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn allowance_grows_by_its_setting_each_day_up_to_a_bound() {
        let mut allowance = Allowance::new(400 << 20, 0);
        sleep(DAY / 4).await;
        assert_eq!(allowance.available(), 100 << 20);
        sleep(DAY * 30).await;
        assert_eq!(allowance.available(), ALLOWANCE_BYTES_MAX);
    }
}
