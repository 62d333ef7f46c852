//! Regularly restores every history, and compares the result with the checksum of its position.
//!
//! 1. The newest state must match the live database, and is rebuilt from the files.
//! 2. The rest of the retention window is rebuilt too: from each image to the next one, and one random state in between.
//! 3. The files that were there at the last test must still be there.
//!
//! The task tests one database at a time, first the one that has waited longest. A test reads what a restore reads, but writes no
//! file. It takes a fraction of one CPU core, eight bytes of memory for each page, and no disk space. Between its short jobs it holds
//! no lock.
//!
//! A failed test creates the marker file `unproved`, which suspends pruning of that history until a test passes. If the newest state
//! is lost, the history restarts with an image of the live database. The damaged part eventually expires.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tidemark_archive::{ArchiveError, History, RestoreTest, Target};
use tidemark_host::{DiskPath, timestamp};
use tidemark_protocol::{CompactMap, LocalId, Position, Seq};
use tokio::time::{Instant, sleep};

use super::files::{folders, remove_if_present};
use super::idle::written_databases;
use super::{Archive, HistoryError, PAGES};
use crate::Databases;

/// This file marks a history that failed its restore test, and contains the reason.
const FAILED_FILE: &str = "unproved";
/// The delay before the first tests, which keeps their load away from startup.
pub(super) const STARTUP_DELAY: Duration = Duration::from_secs(600);
/// The time between two tests of a history, in milliseconds.
pub(super) const TEST_INTERVAL_MS: u64 = 6 * 3600 * 1000;
/// The time until the next test after one that failed or was inconclusive, in milliseconds.
const RETRY_MS: u64 = 3600 * 1000;
/// How often the task checks for tests that are due.
const CHECK_EVERY: Duration = Duration::from_secs(60);
/// That check lists all histories. Each multiple of this many adds [`CHECK_EVERY`] to the pause.
const HISTORIES_PER_CHECK: usize = 20_000;
/// The shortest pause between two tests.
pub(super) const PAUSE: Duration = Duration::from_millis(20);
/// Updating the metrics visits every history. Each multiple of this many histories adds a test between two updates.
const HISTORIES_PER_UPDATE: usize = 1000;
/// One job on a thread reads this many frames or blocks.
const STEPS_PER_JOB: usize = 8;
/// To limit its load, a test sleeps this many times as long as it has just worked.
pub(super) const SLEEP_FACTOR: u32 = 4;

/// The results of the tests.
#[derive(Debug, Default)]
pub(super) struct RestoreTestMetrics {
    done: Counter,
    failures: Counter,
    unproved: Gauge,
    oldest: Gauge,
}

impl RestoreTestMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let Self {
            done,
            failures,
            unproved,
            oldest,
        } = self;
        registry.register(
            "proofs",
            "Histories of databases that were restored and found to be as they were",
            done.clone(),
        );
        registry.register(
            "proof_failures",
            "Histories of databases that were restored and found to be something else",
            failures.clone(),
        );
        registry.register(
            "unproved_databases",
            "Databases whose history failed its last proof",
            unproved.clone(),
        );
        registry.register(
            "proved_timestamp_seconds",
            "When the history was proved that was proved longest ago, in seconds since 1970",
            oldest.clone(),
        );
    }
}

/// The reason why a history failed its test.
#[derive(Debug)]
struct TestFailure {
    /// The state that cannot be rebuilt and a time at which it was current, if known.
    state: Option<(Position, u64)>,
    /// The newest state is lost.
    is_newest: bool,
    error: ArchiveError,
}

impl TestFailure {
    fn of(target: &Target, is_newest: bool) -> impl FnOnce(ArchiveError) -> Self + use<> {
        let state = Some((target.position(), target.clock_ms()));
        move |error| Self {
            state,
            is_newest,
            error,
        }
    }
}

/// A restore test of the archive did not pass.
#[derive(Debug)]
enum TestError {
    Failed(Box<TestFailure>),
    /// The history could not be examined.
    Inconclusive(HistoryError),
}

impl From<HistoryError> for TestError {
    fn from(error: HistoryError) -> Self {
        Self::Inconclusive(error)
    }
}

impl From<TestFailure> for TestError {
    fn from(finding: TestFailure) -> Self {
        // Only a missing file or EIO indicates damage. Any other I/O error makes the test inconclusive.
        let broken = Some(rustix::io::Errno::IO.raw_os_error());
        if let ArchiveError::Io { source, .. } = &finding.error
            && source.kind() != ErrorKind::NotFound
            && source.raw_os_error() != broken
        {
            return Self::Inconclusive(finding.error.into());
        }
        Self::Failed(Box::new(finding))
    }
}

/// The times when a history last passed a test or was first seen, and when its next test is due, in milliseconds since 1970.
#[derive(Clone, Copy, Debug)]
struct Schedule {
    passed_ms: u64,
    due_ms: u64,
    failed: bool,
}

impl Archive {
    /// Tests every history when it is due, for ever.
    pub(super) async fn test_regularly(&self, databases: &dyn Databases) {
        let mut schedules = CompactMap::default();
        self.refresh_schedules(databases, &mut schedules).await;
        sleep(STARTUP_DELAY).await;
        loop {
            self.refresh_schedules(databases, &mut schedules).await;
            let now_ms = self.now_ms();
            let mut due: Vec<_> = schedules
                .iter()
                .map(|(id, schedule)| (schedule.due_ms, *id))
                .collect();
            due.retain(|(due_ms, _)| *due_ms <= now_ms);
            due.sort_unstable_by_key(|(due_ms, database)| (*due_ms, database.to_bytes()));
            let update_every = 1 + schedules.len() / HISTORIES_PER_UPDATE;
            for (left, (_, database)) in (0..due.len()).rev().zip(due) {
                let passed = self.restore_test(databases, database).await;
                let now_ms = self.now_ms();
                if let Some(schedule) = schedules.get(&database) {
                    let schedule = match passed {
                        Some(true) => Schedule {
                            passed_ms: now_ms,
                            due_ms: now_ms + TEST_INTERVAL_MS,
                            failed: false,
                        },
                        passed => Schedule {
                            due_ms: now_ms + RETRY_MS,
                            failed: passed.is_some() || schedule.failed,
                            ..*schedule
                        },
                    };
                    schedules.insert(database, schedule);
                }
                if passed == Some(false) || left.is_multiple_of(update_every) {
                    self.update_metrics(&schedules);
                }
                sleep(PAUSE).await;
            }
            let pauses = u32::try_from(schedules.len() / HISTORIES_PER_CHECK).unwrap_or(0);
            sleep(CHECK_EVERY * (1 + pauses)).await;
        }
    }

    /// Adds schedules for new histories, and drops those of removed ones.
    async fn refresh_schedules(
        &self,
        databases: &dyn Databases,
        schedules: &mut CompactMap<LocalId, Schedule>,
    ) {
        let root = self.root.clone();
        let (known, now_ms) = (schedules.clone(), self.now_ms());
        // A database whose whole folder is lost must be tested too.
        let written_databases = if self.shared.coverage.lock().is_whole {
            written_databases(databases)
        } else {
            Vec::new()
        };
        let found = self.on_thread(move || {
            let written_databases = written_databases.into_iter().map(|(database, _)| database);
            let mut all = folders(&root)?;
            let lost =
                Vec::from_iter(written_databases.filter(|id| all.binary_search(id).is_err()));
            all.extend(lost);
            // Looking for a marker reads the disk. With very many histories, the test itself finds the failure again.
            let are_few = all.len() < HISTORIES_PER_CHECK;
            let schedule = |id: LocalId| {
                let new = || {
                    io::Result::Ok(Schedule {
                        passed_ms: now_ms,
                        due_ms: now_ms,
                        failed: are_few && has_failed_test(&root.join(id.to_string()))?,
                    })
                };
                Ok((id, known.get(&id).copied().map_or_else(new, Ok)?))
            };
            all.into_iter().map(schedule).collect::<io::Result<_>>()
        });
        match found.await {
            Ok(Ok(found)) => *schedules = found,
            Ok(Err(error)) => tracing::warn!(%error, "cannot look through the history"),
            // The node is stopping.
            Err(_) => {}
        }
        self.update_metrics(schedules);
    }

    fn update_metrics(&self, schedules: &CompactMap<LocalId, Schedule>) {
        let oldest_ms = schedules.values().map(|schedule| schedule.passed_ms).min();
        let oldest_ms = oldest_ms.unwrap_or_else(|| self.now_ms());
        let seconds = i64::try_from(oldest_ms / 1000).unwrap_or(i64::MAX);
        self.tests.oldest.set(seconds);
        let failed = schedules
            .values()
            .filter(|schedule| schedule.failed)
            .count();
        self.tests
            .unproved
            .set(i64::try_from(failed).unwrap_or(i64::MAX));
    }

    /// Tests the history of a database, and returns whether it passed. `None` means that the test was inconclusive.
    pub async fn restore_test(&self, databases: &dyn Databases, database: LocalId) -> Option<bool> {
        let removals = self.removals();
        let directory = self.directory(database);
        let noted = match self.check(databases, database).await {
            Ok(()) => {
                self.tests.done.inc();
                let noted = self
                    .on_thread(move || save_test_result(&directory, None))
                    .await;
                noted.map(|noted| noted.map(|()| true))
            }
            // Retention may have removed the files during the test.
            Err(_) if self.removals() != removals => return None,
            Err(TestError::Inconclusive(error)) => {
                tracing::warn!(%database, %error, "the history of a database cannot be proved now");
                return None;
            }
            Err(TestError::Failed(finding)) => {
                self.tests.failures.inc();
                log_failure(database, &finding);
                let why = finding.error.to_string();
                let noted = self
                    .on_thread(move || save_test_result(&directory, Some(&why)))
                    .await;
                if let Some((at, _)) = finding.state
                    && finding.is_newest
                    && databases.has(database)
                    && let Err(error) = self.restart(database, at).await
                {
                    tracing::warn!(%database, %error, "the history of a database cannot begin anew");
                }
                noted.map(|noted| noted.map(|()| false))
            }
        };
        match noted {
            Ok(Ok(passed)) => Some(passed),
            Ok(Err(error)) => {
                tracing::warn!(%database, %error, "cannot note whether a history was proved");
                None
            }
            // The node is stopping.
            Err(_) => None,
        }
    }

    async fn check(&self, databases: &dyn Databases, database: LocalId) -> Result<(), TestError> {
        let removals = self.removals();
        let gaps = self.shared.gaps.load(Ordering::Acquire);
        let is_whole =
            self.shared.coverage.lock().is_whole && !self.shared.paused.load(Ordering::Acquire);
        // Read the position first: transactions are recorded before they are applied, so the history read below must include it.
        let present = databases.position(database);
        let present = present.filter(|present| is_whole && present.seq != Seq::ZERO);
        let history = self.read(database, |history| Ok(Arc::new(history.clone())));
        let history = history.await?;
        let horizon_ms = self.tested_since_ms();
        if let Some(present) = present
            && let Err(error) = history.check_newest(present)
            && self.shared.gaps.load(Ordering::Acquire) == gaps
        {
            // A voter installs its copy of a large branch before it begins the branch's history.
            if self.pins.is_new_branch(database, present) {
                return Err(TestError::Inconclusive(HistoryError::Busy));
            }
            let state = Some((present, self.now_ms()));
            let is_newest = true;
            return Err(TestError::from(TestFailure {
                state,
                is_newest,
                error,
            }));
        }
        let unknown = |error| TestFailure {
            state: None,
            is_newest: false,
            error,
        };
        let targets = history.targets(horizon_ms);
        for (index, target) in targets.iter().enumerate() {
            let made = self.test_restore(Arc::clone(&history), target.clone());
            made.await?.map_err(TestFailure::of(target, index == 0))?;
        }
        let number = self.environment.random.bytes16();
        let number = number
            .iter()
            .fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let picked = Arc::clone(&history);
        let any = self
            .run_with_read_lock(move || picked.random_target(&targets, number))
            .await?;
        if let Some(target) = any.map_err(unknown)? {
            let made = self.test_restore(Arc::clone(&history), target.clone());
            made.await?.map_err(TestFailure::of(&target, false))?;
        }
        let shared = Arc::clone(&self.shared);
        let noted = self.run_with_read_lock(move || {
            history.check_files(horizon_ms)?;
            if shared.removals.load(Ordering::Acquire) == removals {
                history.mark_tested()?;
            }
            Ok::<_, ArchiveError>(())
        });
        Ok(noted.await?.map_err(unknown)?)
    }

    /// Rebuilds a state in short, throttled jobs, without writing it, and compares its checksum.
    pub(crate) async fn test_restore(
        &self,
        history: Arc<History>,
        target: Target,
    ) -> Result<Result<(), ArchiveError>, HistoryError> {
        let mut test = match self
            .run_with_read_lock(|| RestoreTest::begin(history, target, PAGES))
            .await?
        {
            Ok(test) => test,
            Err(error) => return Ok(Err(error)),
        };
        loop {
            let begun = Instant::now();
            let read = self.run_with_read_lock(move || {
                for _ in 0..STEPS_PER_JOB {
                    if !test.advance()? {
                        return Ok(None);
                    }
                }
                Ok::<_, ArchiveError>(Some(test))
            });
            test = match read.await? {
                Ok(Some(test)) => test,
                Ok(None) => return Ok(Ok(())),
                Err(error) => return Ok(Err(error)),
            };
            sleep(begun.elapsed() * SLEEP_FACTOR).await;
        }
    }

    /// Runs a blocking job under the read lock, so that retention removes no files meanwhile.
    pub(super) async fn run_with_read_lock<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, HistoryError> {
        let reading = Arc::clone(&self.reading).read_owned().await;
        let read = self.on_thread(move || {
            let _reading = reading;
            read()
        });
        read.await
    }
}

fn log_failure(database: LocalId, finding: &TestFailure) {
    let TestFailure { state, error, .. } = finding;
    let moment = state.map(|(_, clock_ms)| timestamp(clock_ms));
    let expected = state.map(|(position, _)| tracing::field::display(position.checksum));
    let computed = if let ArchiveError::Checksum { computed, .. } = error {
        Some(tracing::field::display(computed))
    } else {
        None
    };
    tracing::error!(
        %database, moment, expected, computed, %error,
        "a past state cannot be made again: nothing of this history is removed until it can"
    );
}

/// Whether the history in this folder failed its last test.
pub(super) fn has_failed_test(directory: &DiskPath) -> io::Result<bool> {
    directory.join(FAILED_FILE).try_exists()
}

/// Records the result of the last test.
fn save_test_result(directory: &DiskPath, why_not: Option<&str>) -> io::Result<()> {
    let path = directory.join(FAILED_FILE);
    match why_not {
        Some(why) => {
            directory.create_dir_all()?;
            path.replace(format!("{why}\n").as_bytes())
        }
        None => remove_if_present(&path),
    }
}
