//! The files of a deleted database go when nobody has them open any more, and not before.
//!
//! A writer whose files vanish in the middle of a flush, a checkpoint or a table of requests cannot tell that from a
//! broken disk, and a broken disk ends the node. So the database is marked first: from then on nobody opens it, and no
//! peer's copy of it begins to come in. Then its writer, its reads and a copy that was on its way come to their ends.
//! Only then the directory gets another name and is removed. Nobody waits for all that: it has a task of its own.
//!
//! The empty directory `UUID.deleted` says from the beginning that the files are to go. Should the process end before
//! they have, the next start removes them.

use std::collections::HashSet;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use parking_lot::MutexGuard;
use tidemark_host::on_thread;
use tidemark_protocol::DatabaseId;
use tokio::task::JoinHandle;

use super::slot::Slot;
use super::{CLOSE_CHECK, Databases, DatabasesError, READERS_WAIT, io};

/// Extension of the directory that says that a database was deleted, and that has its files in the end.
const DELETED: &str = "deleted";

/// Ends the removals that a process before this one began. Returns the databases.
pub(super) fn finish_removals(root: &Path) -> Result<HashSet<DatabaseId>, DatabasesError> {
    let mut removed = HashSet::new();
    for entry in std::fs::read_dir(root).map_err(io("list", root))? {
        let deleted = entry.map_err(io("list", root))?.path();
        if deleted.extension().is_none_or(|it| it != DELETED) {
            continue;
        }
        let directory = deleted.with_extension("");
        remove_directory(&directory)?;
        remove_directory(&deleted)?;
        let name = directory.file_name().and_then(|name| name.to_str());
        removed.extend(name.and_then(|name| name.parse::<DatabaseId>().ok()));
    }
    Ok(removed)
}

impl Databases {
    /// Removes a deleted database: nobody gets it from now on, and its files go when nobody uses them. The task of the
    /// first call ends with that.
    pub(crate) fn remove(self: &Arc<Self>, database: DatabaseId) -> JoinHandle<()> {
        self.mark_gone(database);
        let slot = self.slots_write().remove(&database);
        if let Some(Slot::Open(line)) = slot {
            line.deleted();
            // Closing is file work, too.
            self.threads().run(Box::new(move || drop(line)));
        }
        self.context.feed.forget(database);
        let databases = Arc::clone(self);
        let is_first = self.removing().insert(database);
        tokio::spawn(async move {
            if !is_first {
                return;
            }
            if let Err(error) = databases.remove_files(database).await {
                tracing::error!(%database, %error, "files of a deleted database remain until the next start");
            }
            databases.removing().remove(&database);
        })
    }

    async fn remove_files(&self, database: DatabaseId) -> Result<(), DatabasesError> {
        let directory = self.directory(database);
        let deleted = directory.with_extension(DELETED);
        let noted = deleted.clone();
        let noted = on_thread(&**self.threads(), move || std::fs::create_dir(noted)).await;
        if let Err(error) = noted.ok_or(DatabasesError::Stopped)?
            && error.kind() != ErrorKind::AlreadyExists
        {
            // On a full disk, say: all the more reason to go on.
            tracing::warn!(%database, %error, "a deletion is not noted, only done");
        }
        // Whoever opens it at this moment has not seen the mark, and may make files yet.
        drop(self.changing(database).lock().await);
        self.are_free(database).await?;
        let remove = move || {
            match std::fs::rename(&directory, &deleted) {
                // Nothing was ever written to it.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                renamed => renamed.map_err(io("move", &directory))?,
            }
            remove_directory(&deleted)
        };
        let removed = on_thread(&**self.threads(), remove).await;
        removed.ok_or(DatabasesError::Stopped)?
    }

    /// Waits until nobody has the files of a deleted database open, or makes new ones for it. All of those have
    /// deadlines of their own.
    async fn are_free(&self, database: DatabaseId) -> Result<(), DatabasesError> {
        let directory = self.directory(database);
        let free = async {
            while self.arriving().contains(&database) || tidemark_engine::is_open(&directory) {
                tokio::time::sleep(CLOSE_CHECK).await;
            }
        };
        let waited = READERS_WAIT;
        let free = tokio::time::timeout(waited, free).await;
        free.map_err(|_elapsed| DatabasesError::StillRead { database, waited })
    }

    /// Those whose files are being removed.
    pub(super) fn removing(&self) -> MutexGuard<'_, HashSet<DatabaseId>> {
        self.removing.lock()
    }
}

fn remove_directory(path: &Path) -> Result<(), DatabasesError> {
    match std::fs::remove_dir_all(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(io("remove", path)),
    }
}
