//! What is older than is asked for goes, an hour late at most; nothing of a history that failed its last proof
//! ([`super::restore_test`]), and no state that a branch needs ([`super::pins`]). Databases that were deleted keep their history for as
//! long as others. Where the disk gets full, the time for which history is kept is halved until there is room: it may
//! take what nobody else needs, and no more.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tidemark_archive::{ArchiveError, History, sync_directory};
use tidemark_protocol::{DatabaseId, Position};
use tokio::time::{MissedTickBehavior, interval};

use super::files::folders;
use super::restore_test::is_unproved;
use super::{Archive, Folder, HistoryError, PAGES, disk_space};
use crate::Databases;

/// File in the folder of a deleted database that says since when it is known to be deleted.
const DELETED: &str = "deleted";
/// How often it is looked whether the disk gets full.
const LOOK_EVERY: Duration = Duration::from_secs(600);
/// Looks between two sweeps: an hour.
const LOOKS_PER_SWEEP: u64 = 6;
/// The least time for which history is kept, however full the disk is.
const KEPT_MIN: Duration = Duration::from_secs(3600);

impl Archive {
    /// Removes what is too old, and begins what has not begun, for ever.
    pub(super) async fn look_after(&self, databases: &dyn Databases) {
        let mut tick = interval(LOOK_EVERY);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for look in 0_u64.. {
            tick.tick().await;
            // Not at once: a start has enough to do.
            if look % LOOKS_PER_SWEEP == 1 || self.is_scarce().await {
                self.sweep(databases).await;
            }
            if look > 0 {
                self.begin_all(databases).await;
            }
        }
    }

    async fn is_scarce(&self) -> bool {
        let root = self.root.clone();
        let scarce = self.on_thread(move || disk_space::is_scarce(&root)).await;
        matches!(scarce, Ok(Ok(true)))
    }

    async fn sweep(&self, databases: &dyn Databases) {
        let mut kept_for = self.kept_for;
        self.sweep_older(databases, kept_for).await;
        while kept_for > KEPT_MIN && self.is_scarce().await {
            kept_for = (kept_for / 2).max(KEPT_MIN);
            tracing::warn!(?kept_for, "the disk gets full: older history is removed");
            self.sweep_older(databases, kept_for).await;
        }
    }

    /// Looks at all databases, one after the other.
    pub async fn sweep_older(&self, databases: &dyn Databases, kept_for: Duration) {
        if !self.pins.are_known().await {
            return;
        }
        let root = self.root.clone();
        let found = self.on_thread(move || folders(&root)).await;
        let folders = match found {
            Ok(Ok(folders)) => folders,
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot look through the history");
                return;
            }
            Err(_) => return,
        };
        for database in folders {
            let is_listed = databases.has(database);
            if !is_listed {
                // One that is gone has said so.
                let _ = self.ask(move |keeper| keeper.close(database)).await;
            }
            let swept = self
                .sweep_one(databases, database, is_listed, kept_for)
                .await;
            if let Err(error) = swept {
                tracing::warn!(%database, %error, "old history of a database remains");
            }
        }
    }

    async fn sweep_one(
        &self,
        databases: &dyn Databases,
        database: DatabaseId,
        is_listed: bool,
        kept_for: Duration,
    ) -> Result<(), HistoryError> {
        let directory = self.directory(database);
        let scratch = self.scratch(database);
        let kept_ms = u64::try_from(kept_for.as_millis()).unwrap_or(u64::MAX);
        let now_ms = self.now_ms();
        // Who reads files wants them to stay.
        let alone = Arc::clone(&self.reading).write_owned().await;
        // Under the lock: a request for a branch asks first, and reads afterwards.
        let spared = self.pins.oldest(database, databases);
        let common = Arc::clone(&self.common);
        let swept = self.on_thread(move || {
            // Declared first: it is removed when the lock is released, or else at the next start.
            let scratch = Folder::new(scratch);
            let _alone = alone;
            let moment = Moment {
                now_ms,
                horizon_ms: now_ms.saturating_sub(kept_ms),
            };
            let swept = sweep_folder(&directory, scratch.path(), is_listed, spared, moment);
            if !matches!(swept, Ok(None)) || !directory.exists() {
                common.removals.fetch_add(1, Ordering::AcqRel);
            }
            swept
        });
        if let Some(begins) = swept.await?? {
            tracing::info!(%database, %begins, "old history was removed");
        }
        Ok(())
    }
}

#[derive(Clone, Copy)]
struct Moment {
    now_ms: u64,
    /// What is older than this can go.
    horizon_ms: u64,
}

/// Where the history of the folder begins from now on, if that moved. A folder that has to go altogether is moved to `scratch`.
fn sweep_folder(
    directory: &Path,
    scratch: &Path,
    is_listed: bool,
    spared: Option<Position>,
    Moment { now_ms, horizon_ms }: Moment,
) -> Result<Option<Position>, HistoryError> {
    let io = |source| ArchiveError::Io {
        doing: "look after",
        path: directory.to_owned(),
        source,
    };
    if is_listed {
        remove(&directory.join(DELETED)).map_err(io)?;
    } else if deleted_ms(directory, now_ms).map_err(io)? <= horizon_ms && spared.is_none() {
        // In one step: a part of the files would pass for the whole history of a database that ended earlier.
        std::fs::rename(directory, scratch).map_err(io)?;
        directory.parent().map(sync_directory).transpose()?;
        return Ok(None);
    }
    if is_unproved(directory).map_err(io)? || !History::is_due(directory, horizon_ms)? {
        return Ok(None);
    }
    let history = History::open(directory)?;
    let horizon_ms = spared.map_or(horizon_ms, |at| history.sparing(at, horizon_ms));
    // The state at which the rest begins is made again, and then its image.
    disk_space::check(directory, 2 * history.state_bytes_max())?;
    Ok(history.forget_before(horizon_ms, scratch, PAGES)?)
}

/// Since when it is known that the database is deleted, which may be now.
fn deleted_ms(directory: &Path, now_ms: u64) -> io::Result<u64> {
    let noted = noted_deleted(directory)?;
    if noted.is_none() {
        note_deleted(directory, now_ms)?;
    }
    Ok(noted.unwrap_or(now_ms))
}

/// When the database of this history was found to be deleted, if it was.
pub(super) fn noted_deleted(directory: &Path) -> io::Result<Option<u64>> {
    match std::fs::read_to_string(directory.join(DELETED)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        // A kill may have left it empty. Then the history stays longer, and not for ever.
        text => Ok(text?.trim().parse().ok()),
    }
}

/// Whether a voter has marked the history in this folder as that of a deleted database.
pub fn history_is_of_deleted(directory: &Path) -> bool {
    directory.join(DELETED).exists()
}

pub(super) fn note_deleted(directory: &Path, deleted_ms: u64) -> io::Result<()> {
    tidemark_host::replace_file(&directory.join(DELETED), deleted_ms.to_string().as_bytes())
}

fn remove(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// What is at stake: a database that was deleted by mistake is in its history alone.
    #[test]
    fn folder_of_a_deleted_database_stays_for_as_long_as_others_keep_theirs() {
        let home = tempfile::tempdir().unwrap();
        let directory = home.path().join("database");
        std::fs::create_dir(&directory).unwrap();
        let scratch = home.path().join("scratch");
        let sweep = |is_listed, now_ms| {
            let moment = Moment {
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

    /// What is at stake: a kill leaves a history that never goes, or a part of one, from which an undeletion brings an older state.
    #[test]
    fn folder_of_a_deleted_database_goes_in_one_step_though_a_kill_left_its_marker_empty() {
        let home = tempfile::tempdir().unwrap();
        let directory = home.path().join("database");
        std::fs::create_dir(&directory).unwrap();
        let names = [DELETED, "first.log", "second.log"];
        for name in names {
            std::fs::write(directory.join(name), "").unwrap();
        }
        let scratch = home.path().join("scratch");
        for (now_ms, whole) in [(1000, &directory), (1099, &directory), (1100, &scratch)] {
            let moment = Moment {
                now_ms,
                horizon_ms: now_ms - 100,
            };
            sweep_folder(&directory, &scratch, false, None, moment).unwrap();
            assert_eq!(names.map(|name| whole.join(name).exists()), [true; 3]);
        }
        assert!(!directory.exists());
    }
}
