//! The status of the archive's backup: its name, its stores, how current it is, and whether it could be restored.
//!
//! [`crate::backup`] updates the status. It lives in the archive so that the metrics exist even if no backup is configured.

use std::collections::BTreeMap;
use std::io;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tidemark_host::{DiskPath, if_exists, redact};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::files::{failed, remove_if_present};
use super::{Archive, HistoryError};

/// This file holds the name of the folder's backup.
pub(super) const NAME_FILE: &str = "copy";

/// This file lists the backup stores that were configured at the last startup, one per line.
const STORES_FILE: &str = "copy-places";

/// This file lists the databases that could not be restored from the backup. A line has a UUID, a space, and the reason.
const FAILED_FILE: &str = "copy-unproved";

/// This file holds a time up to which everything was uploaded, in seconds since 1970.
const UPLOADED_UNTIL_FILE: &str = "copy-until";

/// The time of a backup that is not complete up to any time. Zero would say that there is no backup, and raise no alert.
const NEVER_COMPLETE: i64 = 1;

/// The state of the backup.
#[derive(Debug, Default)]
pub(super) struct BackupStatus {
    until: Gauge,
    /// Counts the upload rounds after which the backup had everything.
    rounds: watch::Sender<u64>,
    tests: BackupTestMetrics,
    status: UploadStatus,
}

/// The status that the uploader reports.
#[derive(Debug, Default)]
pub(crate) struct UploadStatus {
    /// 1 while uploads are stopped because the last attempt failed.
    pub(crate) stopped: Gauge,
    /// Counts the old objects that the store did not remove in the last pass.
    pub(crate) unremoved: Gauge,
    /// 1 if the store failed to remove objects with erased data in the last pass.
    pub(crate) keeps_erased: Gauge,
    pub(crate) batches: watch::Sender<NeededBatches>,
    /// Cancelled after the voter's last commit, to ask for a last upload.
    pub(crate) stopping: CancellationToken,
    /// Cancelled when that upload has ended, or when the uploader has given up.
    pub(crate) finished: CancellationToken,
}

/// The batch objects that a restore still needs: those written since the last complete upload pass began.
#[derive(Clone, Debug, Default)]
pub(crate) struct NeededBatches {
    /// The name of the first needed batch. The names of the others sort after it.
    pub(crate) first: String,
    pub(crate) bytes: u64,
}

/// The results of the backup's restore tests.
#[derive(Debug, Default)]
pub(crate) struct BackupTestMetrics {
    done: Counter,
    failures: Counter,
    failed_databases: Gauge,
    newest: Gauge,
}

impl BackupStatus {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help =
            "Up to when the backup has all writes, in seconds since 1970; 0 without a backup";
        registry.register("copied_timestamp_seconds", help, self.until.clone());
        let help = "1 while the backup is stopped, because the store refuses, fails or is away";
        registry.register("copy_stopped", help, self.status.stopped.clone());
        let help =
            "Old objects of the backup that the store did not remove when it was last asked to";
        registry.register(
            "copy_unremoved_objects",
            help,
            self.status.unremoved.clone(),
        );
        let tests = &self.tests;
        let help = "Databases that were restored out of the backup and found to be as they were";
        registry.register("copy_proofs", help, tests.done.clone());
        let help = "Databases that could not be restored out of the backup";
        registry.register("copy_proof_failures", help, tests.failures.clone());
        let help = "Databases whose backup failed its last proof";
        registry.register(
            "copy_unproved_databases",
            help,
            tests.failed_databases.clone(),
        );
        let help = "When a database was last restored out of the backup, in seconds since 1970, or else when the node started; 0: there is no backup";
        registry.register("copy_proved_timestamp_seconds", help, tests.newest.clone());
    }
}

impl BackupTestMetrics {
    /// Sets the time of the last test to the node's start, so that the alert for overdue tests counts from the start.
    pub(crate) fn begin(&self, now_ms: u64) {
        self.newest.set(seconds(now_ms));
    }

    pub(crate) fn succeeded(&self, now_ms: u64) {
        self.done.inc();
        self.newest.set(seconds(now_ms));
    }

    pub(crate) fn failed(&self) {
        self.failures.inc();
    }
}

fn seconds(ms: u64) -> i64 {
    i64::try_from(ms / 1000).unwrap_or(i64::MAX)
}

impl Archive {
    /// Returns the random name under which this archive folder is backed up, creating it on first use.
    pub async fn backup_name(&self) -> Result<String, HistoryError> {
        let path = self.backup_name_file();
        let new = format!("{:032x}", u128::from_be_bytes(self.random_bytes()));
        let name = self.on_thread(move || match path.read_to_string() {
            Ok(name) => Ok(name.trim().to_owned()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let written = path.replace(format!("{new}\n").as_bytes());
                written
                    .map(|()| new)
                    .map_err(|error| failed("write", &path, error))
            }
            Err(error) => Err(failed("read", &path, error)),
        });
        Ok(name.await??)
    }

    /// Returns the file that has the name of the backup. It exists once a backup has begun.
    pub(crate) fn backup_name_file(&self) -> DiskPath {
        self.root.join(NAME_FILE)
    }

    /// Returns the stores of the last start, if they were recorded. Call it at the start.
    pub(crate) fn last_stores(&self) -> io::Result<Option<String>> {
        let noted = if_exists(self.root.join(STORES_FILE).read())?;
        // Earlier releases recorded the secrets in an address too.
        Ok(noted.map(|noted| redact::secrets(&String::from_utf8_lossy(&noted))))
    }

    /// Records that this node starts with these stores.
    pub(crate) fn save_stores(&self, stores: &str) -> io::Result<()> {
        self.root.join(STORES_FILE).replace(stores.as_bytes())
    }

    /// Loads the time up to which the backup was complete before this start.
    pub(crate) async fn load_upload_progress(&self) -> Result<(), HistoryError> {
        let path = self.root.join(UPLOADED_UNTIL_FILE);
        let noted = self.on_thread(move || path.read_to_string().ok()?.trim().parse().ok());
        let until = noted.await?.unwrap_or(NEVER_COMPLETE);
        self.backup.until.set(until.min(seconds(self.now_ms())));
        Ok(())
    }

    /// Records that the backup is not complete up to any time, because it is new or a store has lost it.
    pub(crate) async fn reset_upload_progress(&self) -> Result<(), HistoryError> {
        self.backup.until.set(NEVER_COMPLETE);
        let path = self.root.join(UPLOADED_UNTIL_FILE);
        if let Err(error) = self.on_thread(move || remove_if_present(&path)).await? {
            tracing::warn!(%error, "cannot note that the backup begins anew");
        }
        Ok(())
    }

    /// Records a time up to which everything is uploaded. It is persisted once a minute, so that a restart does not make a stalled
    /// backup look current.
    pub(crate) async fn save_upload_progress(&self, complete_ms: u64) -> Result<(), HistoryError> {
        // Just after a start, the history may know only an earlier time than the one that was loaded.
        let until = seconds(complete_ms).max(self.backup.until.get());
        let until = until.min(seconds(self.now_ms()));
        let path = self.root.join(UPLOADED_UNTIL_FILE);
        if self.backup.until.set(until) / 60 != until / 60 {
            // Ignore a write error: the backup only looks older than it is after the next start.
            let write = move || path.replace(format!("{until}\n").as_bytes());
            let _ = self.on_thread(write).await?;
        }
        Ok(())
    }

    /// Records that an upload round has uploaded all that it can.
    pub(crate) fn count_upload_round(&self) {
        self.backup.rounds.send_modify(|rounds| *rounds += 1);
    }

    #[cfg(test)]
    pub(crate) fn uploaded_until(&self) -> i64 {
        self.backup.until.get()
    }

    pub(crate) fn upload_status(&self) -> &UploadStatus {
        &self.backup.status
    }

    /// Resolves when the backup has all that is in the history now.
    pub(crate) async fn wait_for_upload(&self) {
        let mut rounds = self.backup.rounds.subscribe();
        // A round that began earlier may still be running, so wait for two.
        let enough = *rounds.borrow() + 2;
        // This cannot fail, because `self` owns the sender.
        let _ = rounds.wait_for(|rounds| *rounds >= enough).await;
    }

    pub(crate) fn backup_tests(&self) -> &BackupTestMetrics {
        &self.backup.tests
    }

    /// Returns the databases whose backup failed its last restore test, with the reasons.
    pub(crate) async fn failed_backups(&self) -> Result<BTreeMap<String, String>, HistoryError> {
        let path = self.root.join(FAILED_FILE);
        let read = self.on_thread(move || match path.read_to_string() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
            read => read.map_err(|error| failed("read", &path, error)),
        });
        let text = read.await??;
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        let failed_databases: BTreeMap<_, _> = lines
            .map(|(database, why)| (database.to_owned(), why.to_owned()))
            .collect();
        self.count_failed(failed_databases.len());
        Ok(failed_databases)
    }

    /// Replaces the list that [`Archive::failed_backups`] returns.
    pub(crate) async fn save_failed_backups(
        &self,
        failed_databases: BTreeMap<String, String>,
    ) -> Result<(), HistoryError> {
        self.count_failed(failed_databases.len());
        let path = self.root.join(FAILED_FILE);
        let lines = failed_databases
            .iter()
            .map(|(database, why)| format!("{database} {}\n", why.replace('\n', " ")));
        let text: String = lines.collect();
        let noted = self.on_thread(move || {
            let noted = if text.is_empty() {
                remove_if_present(&path)
            } else {
                path.replace(text.as_bytes())
            };
            noted.map_err(|error| failed("write", &path, error))
        });
        Ok(noted.await??)
    }

    fn count_failed(&self, count: usize) {
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        self.backup.tests.failed_databases.set(count);
    }
}
