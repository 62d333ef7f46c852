//! The part of the restore test that finds corrupt databases, which match their checksums like any other.
//!
//! SQLite's integrity check runs on the voter's copy of each database. [`super::restore_test`] proves that the history and the backup
//! lead to the same pages, so nothing is rebuilt for this check. It runs beside those tests, so that a long check delays none.
//!
//! A finding is on every copy. It is logged and counted, and does nothing else: no repair would mend it, and keeping old files would
//! fill the disks of all voters at once.
//!
//! Results are kept in memory. After its first check, a sound database is opened for another only if it was written to.

use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tidemark_engine::CORRUPTION_ADVICE;
use tidemark_host::Deadline;
use tidemark_protocol::node::Integrity;
use tidemark_protocol::{CompactMap, LocalId, Position};
use tokio::time::{Instant, sleep};

use super::Archive;
use super::idle::written_databases;
use super::restore_test::{PAUSE, SLEEP_FACTOR, STARTUP_DELAY, TEST_INTERVAL_MS};
use crate::Databases;

/// The pause between two rounds over the databases.
const ROUND_PAUSE: Duration = Duration::from_secs(600);
/// The time limit of one check. The database's WAL cannot start over meanwhile.
const CHECK_TIMEOUT: Duration = Duration::from_secs(600);
/// How often a running check looks whether the voter waits for the database's files.
const LEAVING_POLL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct IntegrityMetrics {
    checks: Counter,
    corrupt: Gauge,
    incomplete: Gauge,
}

impl IntegrityMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Integrity checks of databases that the restore test has run";
        registry.register("integrity_checks", help, self.checks.clone());
        let help = "Databases that fail SQLite's integrity check, on this and on every other copy";
        registry.register("corrupt_databases", help, self.corrupt.clone());
        let help = "Databases whose last integrity check did not finish";
        registry.register("unchecked_databases", help, self.incomplete.clone());
    }

    /// Adds a result to the gauges, or takes it away with a `sign` of -1.
    fn count(&self, checked: &Checked, sign: i64) {
        self.corrupt.inc_by(sign * i64::from(checked.is_corrupt));
        self.incomplete
            .inc_by(sign * i64::from(checked.is_incomplete));
    }
}

/// The last check of a database.
#[derive(Clone, Copy, Debug)]
struct Checked {
    /// The check saw this position or a later one.
    position: Position,
    at: Instant,
    /// The last check that finished found problems.
    is_corrupt: bool,
    is_incomplete: bool,
}

impl Checked {
    fn is_due(&self, position: Position) -> bool {
        let is_old = self.at.elapsed() >= Duration::from_millis(TEST_INTERVAL_MS);
        match self.is_incomplete {
            true => is_old,
            // The alert should end soon after a database was mended.
            false => position != self.position && (is_old || self.is_corrupt),
        }
    }
}

impl Archive {
    /// Checks every database when it is due, for ever.
    pub(super) async fn check_integrity_regularly(&self, databases: &dyn Databases) {
        let mut results = CompactMap::default();
        sleep(STARTUP_DELAY).await;
        loop {
            self.check_due(databases, &mut results).await;
            sleep(ROUND_PAUSE).await;
        }
    }

    async fn check_due(
        &self,
        databases: &dyn Databases,
        results: &mut CompactMap<LocalId, Checked>,
    ) {
        let (written, metrics) = (written_databases(databases), &self.integrity);
        let is_gone = |id: &LocalId| written.binary_search_by_key(id, |it| it.0).is_err();
        for database in Vec::from_iter(results.keys().copied().filter(is_gone)) {
            results
                .remove(&database)
                .inspect(|gone| metrics.count(gone, -1));
        }
        for (database, position) in written {
            let last = results.get(&database).copied();
            if last.is_some_and(|last| !last.is_due(position)) {
                continue;
            }
            let begun = Instant::now();
            if let Some(integrity) = self.check_integrity(databases, database).await {
                log(
                    database,
                    databases.listed_name(database).as_deref(),
                    &integrity,
                );
                let is_incomplete = matches!(integrity, Integrity::Incomplete { .. });
                let checked = Checked {
                    position,
                    at: begun,
                    is_corrupt: matches!(integrity, Integrity::Corrupt { .. })
                        || is_incomplete && last.is_some_and(|last| last.is_corrupt),
                    is_incomplete,
                };
                metrics.checks.inc();
                metrics.count(&checked, 1);
                if let Some(last) = results.insert(database, checked) {
                    metrics.count(&last, -1);
                }
            }
            sleep(PAUSE.max(begun.elapsed() * SLEEP_FACTOR)).await;
        }
    }

    /// Returns `None` if the voter has no copy that it can read, or is about to remove it.
    async fn check_integrity(
        &self,
        databases: &dyn Databases,
        database: LocalId,
    ) -> Option<Integrity> {
        let open = databases.wake(database).await?;
        let until = Deadline::after(CHECK_TIMEOUT).expires.into_std();
        let leaves = async {
            while !open.is_leaving() && !open.is_damaged() {
                sleep(LEAVING_POLL).await;
            }
        };
        tokio::select! {
            biased;
            () = leaves => None,
            integrity = open.database().check_integrity(&*self.environment.threads, until) => Some(integrity),
        }
    }
}

fn log(database: LocalId, name: Option<&str>, integrity: &Integrity) {
    match integrity {
        Integrity::Sound => {}
        Integrity::Corrupt { problems } => {
            tracing::error!(%database, name, ?problems, "a database is corrupt. {CORRUPTION_ADVICE}");
        }
        Integrity::Incomplete { reason } => {
            tracing::warn!(%database, name, reason, "the integrity check of a database is incomplete");
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::Arc;

    use tidemark_host::TempDir;
    use tidemark_host::budget::Holder;

    use super::*;
    use crate::archive::restore_test::has_failed_test;
    use crate::test_voter::{INSERT, TABLE, TestDatabase, Voter};

    /// Returns the checks that ran, the corrupt databases, and the unchecked ones.
    fn figures(archive: &Archive) -> (u64, i64, i64) {
        let metrics = &archive.integrity;
        (
            metrics.checks.get(),
            metrics.corrupt.get(),
            metrics.incomplete.get(),
        )
    }

    /// Starts a voter with one corrupt database, and runs a round of checks. Also returns that database and the results.
    async fn check_corrupt_database(
        home: &TempDir,
    ) -> (Arc<Voter>, Arc<TestDatabase>, CompactMap<LocalId, Checked>) {
        let voter = Voter::start(home.path()).await;
        let orders = voter.create(None).await;
        voter.write(&orders, TABLE).await;
        voter.write_past_an_index(&orders).await;
        let mut results = CompactMap::default();
        voter.archive.check_due(&*voter, &mut results).await;
        (voter, orders, results)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn corrupt_database_is_counted_until_it_is_mended_and_nothing_else_changes() {
        let home = TempDir::new().unwrap();
        let (voter, orders, mut results) = check_corrupt_database(&home).await;
        let archive = &voter.archive;
        assert_eq!(figures(archive), (2, 1, 0));

        // No repair begins, and retention goes on.
        assert!(!voter.wake(orders.id()).await.unwrap().is_damaged());
        assert_eq!(archive.restore_test(&*voter, orders.id()).await, Some(true));
        assert!(!has_failed_test(&archive.directory(orders.id())).unwrap());

        // What has not changed is not read again.
        archive.check_due(&*voter, &mut results).await;
        assert_eq!(figures(archive), (2, 1, 0));
        voter.write(&orders, "REINDEX").await;
        archive.check_due(&*voter, &mut results).await;
        assert_eq!(figures(archive), (3, 0, 0));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn incomplete_check_clears_no_finding_and_a_deletion_does() {
        let home = TempDir::new().unwrap();
        let (voter, orders, mut results) = check_corrupt_database(&home).await;
        let archive = &voter.archive;
        voter.write(&orders, INSERT).await;

        let open = voter.wake(orders.id()).await.unwrap();
        let pool = &open.database().budget().statement_bytes;
        let _all = pool.reserve_anyway(Holder::NODE, pool.size() + pool.size() / 2);
        archive.check_due(&*voter, &mut results).await;
        assert_eq!(figures(archive), (3, 1, 1));

        voter.delete(orders.id()).await;
        archive.check_due(&*voter, &mut results).await;
        assert_eq!(figures(archive), (3, 0, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn sound_database_is_due_after_a_write_and_the_interval_and_an_unchecked_one_after_the_interval()
     {
        let position = tidemark_engine::genesis_position();
        let later = Position {
            seq: tidemark_protocol::Seq(1),
            ..position
        };
        let sound = Checked {
            position,
            at: Instant::now(),
            is_corrupt: false,
            is_incomplete: false,
        };
        let unchecked = Checked {
            is_incomplete: true,
            ..sound
        };
        assert!(!sound.is_due(later) && !unchecked.is_due(later));
        sleep(Duration::from_millis(TEST_INTERVAL_MS)).await;
        assert!(sound.is_due(later) && !sound.is_due(position) && unchecked.is_due(position));
    }
}
