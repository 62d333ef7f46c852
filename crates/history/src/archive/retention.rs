//! Retention: a sweep, run at least hourly, deletes history that is older than the retention period. Deleted databases get the same
//! period. Ages are measured with `expiry_ms`, a clock that ignores wall clock jumps.
//!
//! A sweep skips histories that failed their last restore test ([`super::restore_test`]), and states that a branch needs
//! ([`super::pins`]). If the disk is nearly full, it halves the period repeatedly to free space for the Raft log and the databases.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidemark_archive::History;
use tidemark_host::{DiskPath, TempDir};
use tidemark_protocol::{LocalId, Position};
use tokio::time::{MissedTickBehavior, interval};

use super::files::{failed, remove_if_present};
use super::restore_test::has_failed_test;
use super::{Archive, HistoryError, PAGES, disk_space};
use crate::Databases;

/// This file marks the history of a deleted database, and holds the time at which the voter noticed the deletion.
const DELETED_FILE: &str = "deleted";
/// How often the task checks whether the disk is filling up.
const CHECK_EVERY: Duration = Duration::from_secs(600);
/// Expired history is removed at least on every sixth disk check, so once an hour.
const CHECKS_PER_SWEEP_MAX: u64 = 6;
/// The target number of sweeps per retention period, so that a short period is not overrun by much.
const SWEEPS_PER_PERIOD: u64 = 6;
/// History is kept at least this long, however full the disk is.
const RETENTION_MIN: Duration = Duration::from_secs(3600);

impl Archive {
    /// Loops forever: deletes expired history, and starts the histories of idle databases.
    pub(super) async fn maintain(&self, databases: &dyn Databases) {
        let mut tick = interval(CHECK_EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let checks_per_period = self.retention.as_secs() / CHECK_EVERY.as_secs();
        let checks_per_sweep =
            (checks_per_period / SWEEPS_PER_PERIOD).clamp(1, CHECKS_PER_SWEEP_MAX);
        for round in 0..u64::MAX {
            tick.tick().await;
            // Do not sweep on the first tick, to keep the load away from startup.
            let is_due = round > 0 && (round - 1) % checks_per_sweep == 0;
            if is_due || self.is_nearly_full().await {
                self.sweep(databases).await;
            }
            if round > 0 {
                self.record_idle_databases(databases).await;
            }
        }
    }

    async fn is_nearly_full(&self) -> bool {
        let root = self.root.clone();
        let scarce = self
            .on_thread(move || disk_space::is_nearly_full(&root))
            .await;
        matches!(scarce, Ok(Ok(true)))
    }

    async fn sweep(&self, databases: &dyn Databases) {
        let mut kept_for = self.retention;
        self.sweep_older(databases, kept_for).await;
        while kept_for > RETENTION_MIN && self.is_nearly_full().await {
            kept_for = (kept_for / 2).max(RETENTION_MIN);
            tracing::warn!(?kept_for, "the disk gets full: older history is removed");
            self.sweep_older(databases, kept_for).await;
        }
    }

    /// Removes what is older than `kept_for` from all histories, one after the other.
    pub fn sweep_older<'a>(
        &'a self,
        databases: &'a dyn Databases,
        kept_for: Duration,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let kept_ms = u64::try_from(kept_for.as_millis()).unwrap_or(u64::MAX);
            if !self.pins.wait_until_loaded().await {
                return;
            }
            let _exclusive = self.removing.lock().await;
            let folders = match self.pin_links().await {
                Ok(folders) => folders,
                Err(HistoryError::Stopped) => return,
                Err(error) => return tracing::warn!(%error, "cannot look through the history"),
            };
            for database in folders {
                let is_listed = databases.has(database);
                if !is_listed {
                    // Ignore the error: it means that the writer panicked, which is already logged.
                    let _ = self.on_writer(move |writer| writer.close(database)).await;
                }
                let is_cancelled = !is_listed && databases.is_cancelled_copy(database).await;
                let now_ms = self.now_ms();
                let horizon_ms = match is_cancelled {
                    true => now_ms,
                    false => self.expiry_ms().saturating_sub(kept_ms),
                };
                let swept = self
                    .sweep_one(
                        databases,
                        database,
                        is_listed,
                        SweepTimes { now_ms, horizon_ms },
                    )
                    .await;
                if let Err(error) = swept {
                    tracing::warn!(%database, %error, "old history of a database remains");
                }
            }
        })
    }

    async fn sweep_one(
        &self,
        databases: &dyn Databases,
        database: LocalId,
        is_listed: bool,
        moment: SweepTimes,
    ) -> Result<(), HistoryError> {
        let directory = self.directory(database);
        let scratch = self.scratch(database);
        for link in self.pins.links_to(database) {
            let branch = link.database;
            if databases.has(branch)
                && let Err(error) = self.detach_if_expired(link, moment.horizon_ms).await
            {
                tracing::warn!(%database, %branch, %error, "old history remains, because a branch needs it");
            }
        }
        // Take the lock exclusively, so that no file is removed while it is read.
        let exclusive = Arc::clone(&self.reading).write_owned().await;
        // Read the pins under the lock: creating a branch pins its origin first, and reads the history afterwards.
        let pinned = self.pins.oldest(database, databases);
        let shared = Arc::clone(&self.shared);
        let swept = self.on_thread(move || {
            // `scratch` is declared before the lock guard, so its folder is deleted after the unlock, or else at the next start.
            let scratch = TempDir::at(scratch);
            let _exclusive = exclusive;
            let swept = sweep_folder(&directory, scratch.path(), is_listed, pinned, moment);
            if !matches!(swept, Ok(None)) || !directory.exists() {
                shared.removals.fetch_add(1, Ordering::AcqRel);
            }
            swept.map(|begins| (begins, !directory.exists()))
        });
        let (begins, has_expired) = swept.await??;
        if has_expired {
            // Ignore the error: it means that the writer panicked, which is already logged.
            let _ = self
                .on_writer(move |writer| writer.remove_end_position(database))
                .await;
        }
        if let Some(begins) = begins {
            tracing::info!(%database, %begins, "old history was removed");
        }
        Ok(())
    }
}

#[derive(Clone, Copy)]
struct SweepTimes {
    now_ms: u64,
    /// States older than this may be removed.
    horizon_ms: u64,
}

/// Prunes one history, and returns its new first position if that changed. A folder that has expired as a whole is moved to
/// `scratch`.
fn sweep_folder(
    directory: &DiskPath,
    scratch: &DiskPath,
    is_listed: bool,
    pinned: Option<Position>,
    SweepTimes { now_ms, horizon_ms }: SweepTimes,
) -> Result<Option<Position>, HistoryError> {
    let io = |source| failed("look after", directory, source);
    if is_listed {
        remove_if_present(&directory.join(DELETED_FILE)).map_err(io)?;
    } else if deleted_ms(directory, now_ms).map_err(io)? <= horizon_ms && pinned.is_none() {
        // Move the folder away atomically: a partly deleted one would look like a complete history that ends earlier.
        directory.rename_durably(scratch).map_err(io)?;
        return Ok(None);
    }
    if has_failed_test(directory).map_err(io)? || !History::is_due(directory, horizon_ms)? {
        return Ok(None);
    }
    let history = History::open(directory)?;
    let horizon_ms = pinned.map_or(horizon_ms, |at| history.horizon_keeping(at, horizon_ms));
    // Pruning needs space for two copies: it rebuilds the new first state, and then writes its image.
    disk_space::check(directory, 2 * history.state_bytes_max())?;
    Ok(history.prune_before(horizon_ms, scratch, PAGES)?)
}

/// Returns when the voter first noticed the database's deletion. Records `now_ms` if no time is recorded yet.
fn deleted_ms(directory: &DiskPath, now_ms: u64) -> io::Result<u64> {
    let noted = read_deleted_ms(directory)?;
    if noted.is_none() {
        mark_deleted(directory, now_ms)?;
    }
    Ok(noted.unwrap_or(now_ms))
}

/// Returns the time when the database of this history was found to be deleted, if it was.
pub(super) fn read_deleted_ms(directory: &DiskPath) -> io::Result<Option<u64>> {
    match directory.join(DELETED_FILE).read_to_string() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        // Treat a file that a crash left empty as missing. The next sweep rewrites it, which only delays expiry.
        text => Ok(text?.trim().parse().ok()),
    }
}

/// Whether a voter has marked the history in this folder as that of a deleted database.
pub fn is_history_marked_deleted(directory: &DiskPath) -> bool {
    directory.join(DELETED_FILE).exists()
}

pub(super) fn mark_deleted(directory: &DiskPath, deleted_ms: u64) -> io::Result<()> {
    directory
        .join(DELETED_FILE)
        .replace(deleted_ms.to_string().as_bytes())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)] // Tests reach files directly.
    #![allow(clippy::unwrap_used)]

    use tidemark_host::TempDir;

    use super::*;

    /// The history is the only way to recover a database that was deleted by mistake.
    #[test]
    fn folder_of_a_deleted_database_stays_for_as_long_as_others_keep_theirs() {
        let home = TempDir::new().unwrap();
        let directory = home.path().join("database");
        std::fs::create_dir(&directory).unwrap();
        let scratch = home.path().join("scratch");
        let sweep = |is_listed, now_ms| {
            let moment = SweepTimes {
                now_ms,
                horizon_ms: now_ms - 100,
            };
            sweep_folder(&directory, &scratch, is_listed, None, moment).unwrap();
            directory.exists()
        };
        assert!(sweep(true, 1000));
        assert!(sweep(false, 1100), "deleted since now, as far as is known");
        assert!(sweep(false, 1199));
        assert!(sweep(true, 1200), "back again");
        assert!(sweep(false, 1300));
        assert!(!sweep(false, 1400));
    }

    /// A crash must not leave a history that never expires, nor a partial one from which an undelete restores a stale state.
    #[test]
    fn folder_of_a_deleted_database_goes_in_one_step_though_a_kill_left_its_marker_empty() {
        let home = TempDir::new().unwrap();
        let directory = home.path().join("database");
        std::fs::create_dir(&directory).unwrap();
        let names = [DELETED_FILE, "first.log", "second.log"];
        for name in names {
            std::fs::write(directory.join(name), "").unwrap();
        }
        let scratch = home.path().join("scratch");
        for (now_ms, whole) in [(1000, &directory), (1099, &directory), (1100, &scratch)] {
            let moment = SweepTimes {
                now_ms,
                horizon_ms: now_ms - 100,
            };
            sweep_folder(&directory, &scratch, false, None, moment).unwrap();
            assert_eq!(names.map(|name| whole.join(name).exists()), [true; 3]);
        }
        assert!(!directory.exists());
    }
}
