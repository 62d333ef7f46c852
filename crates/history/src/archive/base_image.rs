//! Where the history of a database begins: with an image of the state that its first kept transaction finds, or of the one
//! that it rests in.
//!
//! That state is pinned, by a reader's snapshot, before the transaction reaches the database's files; the image is written
//! meanwhile. Until it is in place a marker lies in the folder, and a history that a crash left with its marker is begun
//! anew. The empty database needs no image.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidemark_archive::image::{self, ImageHeader};
use tidemark_archive::{Appender, ArchiveError, Start, sync_directory};
use tidemark_engine::{Snapshot, genesis_position};
use tidemark_protocol::{DatabaseId, Position};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

use super::{Archive, HistoryError, PAGES, disk_space};
use crate::OpenDatabase;

/// Images of large databases that are written at a time. Each keeps a thread, and the WAL of its database from starting
/// over.
pub(super) const IMAGES_MAX: usize = 16;
/// Up to this size a database's first transaction waits for the image, a few milliseconds: thousands of them may begin at
/// once, after an upgrade, and would keep as many files open.
const SMALL_BYTES_MAX: u64 = 1 << 20;
/// Longest wait for the database's files to have what was committed before.
const BEHIND_WAIT: Duration = Duration::from_millis(100);
/// Extension of the marker.
const IMAGELESS: &str = "imageless";

/// What a folder holds as a transaction comes.
pub(super) enum Found {
    /// What it joins, or repeats.
    Joined(Appender),
    /// Something else, and the newest of that is as old as this.
    Apart { clock_ms: u64 },
}

impl Archive {
    /// Begins the history of a database, or goes on with it, for a transaction from `base` to `next`. Where these are the
    /// same, it is for none. `base` was the newest state at `newest_ms` or before: a new voter repeats the log much later.
    // Boxed: it is rare and large, and `record` is awaited for every transaction.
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
        let _alone = self.beginning.lock().await;
        let database = open.database().id();
        if self.common.joined().contains(&database) {
            return Ok(());
        }
        let directory = self.directory(database);
        let since_ms = self.common.reach().since_ms.min(newest_ms);
        let start = move |clock_ms: u64| Start {
            database,
            base,
            clock_ms: clock_ms.max(since_ms),
        };
        let found = self.on_thread(move || match look(&directory, base, next)? {
            Found::Apart { clock_ms } if base == genesis_position() => {
                Appender::begin(&directory, start(clock_ms)).map(Found::Joined)
            }
            found @ (Found::Joined(_) | Found::Apart { .. }) => Ok(found),
        });
        let clock_ms = match found.await?? {
            Found::Joined(end) => {
                self.adopt(database, end);
                return Ok(());
            }
            Found::Apart { clock_ms } => clock_ms,
        };
        let is_small = open.database().file_size() <= SMALL_BYTES_MAX;
        let permit = match Arc::clone(&self.images).try_acquire_owned() {
            Err(_) if !is_small => return Err(HistoryError::Busy),
            permit => permit.ok().filter(|_| !is_small),
        };
        // A busy database is always a little behind. What the writer is at may take long, though, and the log waits here.
        let _ = timeout(BEHIND_WAIT, open.caught_up()).await;
        let source = Arc::clone(open.database());
        let (directory, root) = (self.directory(database), self.root.clone());
        let common = Arc::clone(&self.common);
        let begun = self.on_thread(move || {
            // Packed it takes less.
            disk_space::check(&root, source.file_size()).map_err(HistoryError::Large)?;
            let pinned = source.snapshot()?;
            if !pinned.position().reached(&base) {
                // What is between is on its way to the files: a later transaction finds it there.
                return Err(HistoryError::Busy);
            }
            if common.imaging().contains(&(database, pinned.position())) {
                // Both would write one file.
                return Err(HistoryError::Busy);
            }
            let marker = mark(&directory, base)?;
            let end = Appender::begin(&directory, start(clock_ms))?;
            Ok((pinned, marker, end))
        });
        let (pinned, marker, end) = begun.await??;
        tracing::info!(%database, position = %pinned.position(), "history begins with an image");
        // Before the image, which takes it back if it fails.
        self.adopt(database, end);
        let write = self.image(open, pinned, marker, permit);
        if is_small {
            self.on_thread(write).await?;
        } else {
            self.environment.threads.run(Box::new(write));
        }
        Ok(())
    }

    /// Has the history of a database begin anew, with its next transaction or a little later: its newest state, at this
    /// position, is lost.
    pub(super) async fn begin_anew(
        &self,
        database: DatabaseId,
        at: Position,
    ) -> Result<(), HistoryError> {
        let _alone = self.beginning.lock().await;
        let directory = self.directory(database);
        self.on_thread(move || mark(&directory, at)).await??;
        // One that is gone has said so.
        let _ = self.ask(move |keeper| keeper.break_off(database)).await;
        Ok(())
    }

    fn adopt(&self, database: DatabaseId, end: Appender) {
        // The keeper first: what is joined is handed over to it at once. One that is gone has said so.
        let _ = self.keeper.post(move |keeper| keeper.adopt(database, end));
        self.common.joined().insert(database);
    }

    /// The job of writing an image.
    fn image(
        &self,
        open: Arc<dyn OpenDatabase>,
        mut of: Snapshot,
        marker: PathBuf,
        permit: Option<OwnedSemaphorePermit>,
    ) -> impl FnOnce() + Send + use<> {
        let database = open.database().id();
        let directory = self.directory(database);
        let common = Arc::clone(&self.common);
        let clock = Arc::clone(&self.environment.clock);
        let state = (database, of.position());
        common.imaging().push(state);
        move || {
            let _held = permit;
            let header = ImageHeader {
                database,
                position: of.position(),
                pages: of.page_count(),
            };
            let page = |page, into: &mut _| {
                if open.is_leaving() {
                    // Who lets go of the files waits for this.
                    return Err(HistoryError::Busy);
                }
                of.page(page, into).map_err(HistoryError::from)
            };
            let written = image::write(&directory, &header, PAGES, page).and_then(|path| {
                common.is_on_disk(&path);
                Ok(unmark(&marker)?)
            });
            if let Err(error) = written {
                tracing::error!(%database, %error, "no image for the history of a database");
                // Its next transaction finds the marker, and begins anew.
                common.missed(database, clock.unix_ms());
            }
            drop(open);
            common.imaging().retain(|other| *other != state);
            common.imaged.notify_waiters();
        }
    }
}

/// Whatever led to `base` was synced before the log was cut there, or written by this process.
pub(super) fn look(
    directory: &Path,
    base: Position,
    next: Position,
) -> Result<Found, ArchiveError> {
    let Some(end) = Appender::open(directory, &base)? else {
        return Ok(Found::Apart { clock_ms: 0 });
    };
    // What the log repeats after a restart may be there already.
    let joins = end.last() == base || end.last().reached(&next);
    Ok(if joins && markers(directory)?.is_empty() {
        Found::Joined(end)
    } else {
        Found::Apart {
            clock_ms: end.clock_ms(),
        }
    })
}

/// Leaves a durable marker for the history that begins at `base`. Those of earlier tries go: their histories have ended.
fn mark(directory: &Path, base: Position) -> Result<PathBuf, ArchiveError> {
    std::fs::create_dir_all(directory).map_err(|error| io("create", directory, error))?;
    let marker = directory.join(format!("{}.{IMAGELESS}", base.seq));
    let made = File::create(&marker).and_then(|file| file.sync_all());
    made.map_err(|error| io("create", &marker, error))?;
    for old in markers(directory)?.iter().filter(|old| **old != marker) {
        unmark(old)?;
    }
    sync_directory(directory)?;
    Ok(marker)
}

/// After a gap two images may be written at once. Whichever comes first removes the older marker: its image, or the later [`mark`].
fn unmark(marker: &Path) -> Result<(), ArchiveError> {
    match std::fs::remove_file(marker) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(|error| io("remove", marker, error)),
    }
}

pub(super) fn markers(directory: &Path) -> Result<Vec<PathBuf>, ArchiveError> {
    let mut found = Vec::new();
    let entries = std::fs::read_dir(directory).map_err(|error| io("list", directory, error))?;
    for entry in entries {
        let path = entry.map_err(|error| io("list", directory, error))?.path();
        if path
            .extension()
            .is_some_and(|extension| extension == IMAGELESS)
        {
            found.push(path);
        }
    }
    Ok(found)
}

fn io(doing: &'static str, path: &Path, source: std::io::Error) -> ArchiveError {
    ArchiveError::Io {
        doing,
        path: path.to_owned(),
        source,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::test_voter::{INSERT, TABLE, Voter};

    /// At stake: each image that ends would have another one begin, for as long as the database is written to.
    #[tokio::test(flavor = "multi_thread")]
    async fn an_image_that_ends_leaves_a_later_beginning_alone() {
        let home = tempfile::tempdir().unwrap();
        let voter = Voter::start(home.path()).await;
        let orders = voter.create(None).await;
        let (archive, id) = (&voter.archive, orders.id());
        let begin_after = async |sql| {
            let base = voter.write(&orders, sql).await;
            let marker = mark(&archive.directory(id), base).unwrap();
            let pinned = orders.database().snapshot().unwrap();
            archive.image(orders.clone(), pinned, marker, None)
        };
        let (earlier, later) = (begin_after(TABLE).await, begin_after(INSERT).await);
        earlier();
        assert!(archive.common.joined().contains(&id));
        let newest = orders.database().position().unwrap();
        assert_eq!(*archive.common.imaging(), [(id, newest)]);

        archive.common.joined().clear();
        let twice = archive
            .begin(orders.clone(), newest, newest, u64::MAX)
            .await;
        assert!(matches!(twice, Err(HistoryError::Busy)), "{twice:?}");
        later();
        assert!(archive.common.imaging().is_empty());
        assert!(markers(&archive.directory(id)).unwrap().is_empty());
    }
}
