//! Starts the history of a database with a base image: a copy of all its current pages. An empty database needs none.
//!
//! A read snapshot is taken before the first recorded transaction is applied, and a thread writes the image from that snapshot. A
//! marker file exists until the image is complete. If the marker is found after a crash, the history starts over with a new image.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidemark_archive::image::{self, ImageHeader};
use tidemark_archive::{Appender, ArchiveError, Start};
use tidemark_engine::{OpenDatabase, Snapshot, genesis_position};
use tidemark_host::budget::{Holder, Reservation};
use tidemark_host::{Background, DiskPath};
use tidemark_protocol::{LocalId, Position};
use tokio::time::timeout;

use super::files::{failed, remove_if_present};
use super::{Archive, HistoryError, PAGES, disk_space};

/// Up to this database size, the base image is written synchronously, which takes a few milliseconds. Background jobs would each keep
/// a file open, and after an upgrade thousands of histories may start at once.
const SMALL_BYTES_MAX: u64 = 1 << 20;
/// The longest wait for the database to apply what was committed before.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(100);
/// The extension of the marker file.
const MARKER: &str = "imageless";

/// Whether a transaction continues the history on disk.
pub(super) enum Continuity {
    /// The transaction follows the end of the history, or is in it already.
    Continues(Appender),
    /// The history ends at another state, at `clock_ms`, or lacks its image. It can restart at `base`.
    Broken { base: Position, clock_ms: u64 },
}

impl Archive {
    /// Begins or continues the history of a database, for a transaction from `base` to `next`. If the two are equal, there
    /// is no transaction.
    ///
    /// `newest_ms` is a time by which the database had reached `base`. It is long ago if a new voter is replaying the Raft log.
    // The future is boxed because it is large and rarely needed, and `record` is awaited for every transaction.
    #[inline(never)]
    pub(super) fn begin(
        &self,
        open: Arc<dyn OpenDatabase>,
        base: Position,
        next: Position,
        newest_ms: u64,
    ) -> BoxFuture<'_, Result<(), HistoryError>> {
        Box::pin(self.begin_unboxed(open, base, next, newest_ms))
    }

    async fn begin_unboxed(
        &self,
        open: Arc<dyn OpenDatabase>,
        base: Position,
        next: Position,
        newest_ms: u64,
    ) -> Result<(), HistoryError> {
        let _exclusive = self.beginning.lock().await;
        let database = open.database().id();
        if self.shared.is_recording(database) {
            return Ok(());
        }
        let directory = self.directory(database);
        let since_ms = self.shared.coverage.lock().since_ms.min(newest_ms);
        let start = move |base, clock_ms: u64| Start {
            database,
            base,
            clock_ms: clock_ms.max(since_ms),
        };
        let found = self.on_thread(move || match continuity(&directory, base, next)? {
            Continuity::Broken { base, clock_ms } if base == genesis_position() => {
                Appender::begin(&directory, start(base, clock_ms)).map(Continuity::Continues)
            }
            found @ (Continuity::Continues(_) | Continuity::Broken { .. }) => Ok(found),
        });
        let (base, clock_ms) = match found.await?? {
            Continuity::Continues(end) => {
                self.continue_at(database, end);
                return Ok(());
            }
            Continuity::Broken { base, clock_ms } => (base, clock_ms),
        };
        let is_small = open.database().file_size() <= SMALL_BYTES_MAX;
        let images = &self.environment.budget.history_images;
        let permit = match images.try_reserve(Holder::of(database), 1) {
            None if !is_small => return Err(HistoryError::Busy),
            permit => permit.filter(|_| !is_small),
        };
        // Wait for the database to apply earlier commits; a busy one always lags a little. The timeout is short, because its writer
        // may be slow and this blocks the state machine.
        let _ = timeout(CATCH_UP_TIMEOUT, open.caught_up()).await;
        let source = Arc::clone(open.database());
        let (directory, root) = (self.directory(database), self.root.clone());
        let shared = Arc::clone(&self.shared);
        let begun = self.on_thread(move || {
            // The size of the database file is an upper bound for the compressed image.
            disk_space::check(&root, source.file_size()).map_err(HistoryError::Large)?;
            let pinned = source.snapshot()?;
            if !pinned.position().reached(&base) {
                // Earlier transactions are not applied yet. A later transaction tries again.
                return Err(HistoryError::Busy);
            }
            if shared
                .images_in_progress
                .lock()
                .contains(&(database, pinned.position()))
            {
                // Another thread is already writing this image file.
                return Err(HistoryError::Busy);
            }
            let marker = create_marker(&directory, base)?;
            let end = Appender::begin(&directory, start(base, clock_ms))?;
            Ok((pinned, marker, end))
        });
        let (pinned, marker, end) = begun.await??;
        tracing::info!(%database, position = %pinned.position(), "history begins with an image");
        // Start recording before the image is written, so that a failed image can stop the recording again.
        self.continue_at(database, end);
        let write = self.image_job(open, pinned, marker, permit);
        if is_small {
            self.on_thread(write).await?;
        } else {
            self.environment.threads.run(Box::new(write));
        }
        Ok(())
    }

    /// Makes a database's history start over with a new base image soon. Call it when its newest state, `at`, cannot be restored.
    pub(super) async fn restart(
        &self,
        database: LocalId,
        at: Position,
    ) -> Result<(), HistoryError> {
        let _exclusive = self.beginning.lock().await;
        let directory = self.directory(database);
        self.on_thread(move || create_marker(&directory, at))
            .await??;
        // Ignore the error: it means that the writer panicked, which is already logged.
        let _ = self
            .on_writer(move |writer| writer.interrupt(database))
            .await;
        Ok(())
    }

    pub(super) fn continue_at(&self, database: LocalId, end: Appender) {
        // Notify the writer first, because `record` sends it transactions as soon as the database is in `recording`. An error means
        // that the writer panicked, which is already logged.
        let _ = self
            .writer
            .post(move |writer| writer.continue_at(database, end));
        self.shared.recording.lock().insert(database, ());
    }

    /// Returns the job that writes an image.
    fn image_job(
        &self,
        open: Arc<dyn OpenDatabase>,
        mut of: Snapshot,
        marker: DiskPath,
        permit: Option<Reservation>,
    ) -> impl FnOnce() + Send + use<> {
        let database = open.database().id();
        let directory = self.directory(database);
        let shared = Arc::clone(&self.shared);
        let clock = Arc::clone(&self.environment.clock);
        let budget = Arc::clone(&self.environment.budget);
        let state = (database, of.position());
        shared.images_in_progress.lock().push(state);
        move || {
            // Throttle only large images, which have a permit. A transaction is waiting for a small one.
            let mut background = permit.as_ref().map(|_| Background::begin(&budget));
            let header = ImageHeader {
                database,
                position: of.position(),
                pages: of.page_count(),
            };
            let page = |page, into: &mut _| {
                if open.is_leaving() {
                    // Abort, because the voter waits for this job before it deletes or replaces the database's files.
                    return Err(HistoryError::Busy);
                }
                if let Some(background) = &mut background {
                    background.pause_if_due();
                }
                of.page(page, into).map_err(HistoryError::from)
            };
            let written = image::write(&directory, &header, PAGES, page).and_then(|path| {
                shared.report_synced(&path);
                Ok(remove_marker(&marker)?)
            });
            if let Err(error) = written {
                if matches!(error, HistoryError::Busy) {
                    tracing::debug!(%database, "an image is aborted: its database is closing");
                } else {
                    tracing::error!(%database, %error, "no image for the history of a database");
                }
                // The next transaction finds the marker, and restarts the history.
                shared.record_gap(database, clock.unix_ms());
            }
            drop(open);
            shared
                .images_in_progress
                .lock()
                .retain(|other| *other != state);
            shared.image_done.notify_waiters();
        }
    }
}

/// Checks whether the transaction from `base` to `next` continues a history. The blocks up to `base` are trusted: they were synced
/// before the Raft log was purged, or were written by this process.
pub(super) fn continuity(
    directory: &DiskPath,
    base: Position,
    next: Position,
) -> Result<Continuity, ArchiveError> {
    let Some(end) = Appender::open(directory, &base)? else {
        return Ok(Continuity::Broken { base, clock_ms: 0 });
    };
    // After a restart, the Raft log replays transactions that the history may have already.
    let joins = end.last() == base || end.last().reached(&next);
    Ok(if joins && markers(directory)?.is_empty() {
        Continuity::Continues(end)
    } else {
        Continuity::Broken {
            // The Raft log may replay from before the last segment. The new segment must not start earlier, or it would not sort last.
            base: std::cmp::max_by(end.start().base, base, Position::age),
            clock_ms: end.clock_ms(),
        }
    })
}

/// Durably marks the history that begins at `base` as lacking its image. Removes the markers of earlier attempts, whose histories
/// have ended.
fn create_marker(directory: &DiskPath, base: Position) -> Result<DiskPath, ArchiveError> {
    directory
        .create_dir_all()
        .map_err(|error| failed("create", directory, error))?;
    let marker = directory.join(format!("{}.{MARKER}", base.seq));
    let made = marker.create().and_then(|file| file.sync_all());
    made.map_err(|error| failed("create", &marker, error))?;
    for old in markers(directory)?.iter().filter(|old| **old != marker) {
        remove_marker(old)?;
    }
    directory
        .sync()
        .map_err(|error| failed("sync", directory, error))?;
    Ok(marker)
}

/// Removes a marker, if it is still there. After a gap two images may be written at once: then both the earlier image and
/// the later [`create_marker`] remove the older marker.
fn remove_marker(marker: &DiskPath) -> Result<(), ArchiveError> {
    remove_if_present(marker).map_err(|error| failed("remove", marker, error))
}

pub(super) fn markers(directory: &DiskPath) -> Result<Vec<DiskPath>, ArchiveError> {
    let mut found = directory
        .list()
        .map_err(|error| failed("list", directory, error))?;
    found.retain(|path| path.extension().is_some_and(|it| it == MARKER));
    Ok(found)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tidemark_host::TempDir;

    use super::*;
    use crate::test_voter::{INSERT, TABLE, Voter};

    /// Regression guard: each finished image must not trigger another image while the database is being written.
    #[tokio::test(flavor = "multi_thread")]
    async fn an_image_that_ends_leaves_a_later_beginning_alone() {
        let home = TempDir::new().unwrap();
        let voter = Voter::start(home.path()).await;
        let orders = voter.create(None).await;
        let (archive, id) = (&voter.archive, orders.id());
        let begin_after = async |sql| {
            let base = voter.write(&orders, sql).await;
            let marker = create_marker(&archive.directory(id), base).unwrap();
            let pinned = orders.database().snapshot().unwrap();
            archive.image_job(orders.clone(), pinned, marker, None)
        };
        let (earlier, later) = (begin_after(TABLE).await, begin_after(INSERT).await);
        earlier();
        assert!(archive.shared.is_recording(id));
        let newest = orders.database().position().unwrap();
        assert_eq!(*archive.shared.images_in_progress.lock(), [(id, newest)]);

        *archive.shared.recording.lock() = Default::default();
        let twice = archive
            .begin(orders.clone(), newest, newest, u64::MAX)
            .await;
        assert!(matches!(twice, Err(HistoryError::Busy)), "{twice:?}");
        later();
        assert!(archive.shared.images_in_progress.lock().is_empty());
        assert!(markers(&archive.directory(id)).unwrap().is_empty());
    }
}
