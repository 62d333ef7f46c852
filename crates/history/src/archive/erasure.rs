//! Erasure: deletes a database's history without waiting for it to expire, and notifies the backup uploader.
//!
//! The history of a surviving branch may start with a link into the erased history. Such a link is first replaced with a full image.

use std::collections::HashSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidemark_host::TempDir;
use tidemark_protocol::LocalId;

use super::files::failed;
use super::{Archive, HistoryError};
use crate::Databases;

/// This file holds the number of the newest erasure that is complete in the backup.
const BACKUP_ERASURE_FILE: &str = "copy-erased";

/// The erased databases whose local histories are gone.
#[derive(Clone, Debug, Default)]
pub(crate) struct ErasedSet {
    /// The number of the newest erasure in `databases`.
    pub(crate) number: u64,
    pub(crate) databases: Arc<HashSet<LocalId>>,
    /// Incremented whenever the uploader has erasure work to do.
    pub(crate) version: u64,
}

impl Archive {
    /// Removes the histories of `erased`, the databases of all erasures up to `number`. Their transactions must already be purged
    /// from the Raft log. Safe to retry.
    pub fn erase<'a>(
        &'a self,
        databases: &'a dyn Databases,
        number: u64,
        erased: HashSet<LocalId>,
    ) -> BoxFuture<'a, Result<(), HistoryError>> {
        Box::pin(async move {
            if !self.pins.wait_until_loaded().await {
                return Err(HistoryError::Busy);
            }
            let _exclusive = self.removing.lock().await;
            let mut found = self.histories().await?;
            found.retain(|database| erased.contains(database));
            if !found.is_empty() {
                self.pin_links().await?;
            }
            // A link may lead through several erased histories, so replace all links by images before removing any history.
            for database in &found {
                if databases.has(*database)
                    || !self.pins.pending_origins(*database, databases).is_empty()
                {
                    return Err(HistoryError::Busy);
                }
                for link in self.pins.links_to(*database) {
                    if !erased.contains(&link.database) {
                        self.detach(link).await?;
                    }
                }
            }
            for database in found {
                self.remove_history(database).await?;
            }
            let mut known = self.erased.lock();
            known.version += u64::from(number > known.number);
            (known.number, known.databases) = (number, Arc::new(erased));
            Ok(())
        })
    }

    async fn remove_history(&self, database: LocalId) -> Result<(), HistoryError> {
        let closed = self.on_writer(move |writer| writer.close(database));
        closed.await.map_err(|_| HistoryError::Stopped)?;
        self.wait_for_image(database).await;
        let (directory, scratch) = (self.directory(database), self.scratch(database));
        let exclusive = Arc::clone(&self.reading).write_owned().await;
        self.count_removal();
        let removed = self.on_thread(move || {
            // `scratch` is declared before the lock guard, so its folder is deleted after the unlock, or else at the next start.
            let scratch = TempDir::at(scratch);
            let _exclusive = exclusive;
            let renamed = directory.rename_durably(scratch.path());
            renamed.map_err(|error| failed("remove", &directory, error))
        });
        removed.await??;
        let noted = self.on_writer(move |writer| writer.remove_end_position(database));
        noted.await.map_err(|_| HistoryError::Stopped)?;
        tracing::info!(%database, "the history of an erased database was removed");
        self.drop_past_states(database).await
    }

    /// Whether the folder has a history or a temporary file of one of these databases.
    pub async fn has_any(&self, databases: &[LocalId]) -> Result<bool, HistoryError> {
        let (root, ids) = (
            self.root.clone(),
            Vec::from_iter(databases.iter().map(LocalId::to_string)),
        );
        let found = self.on_thread(move || {
            let paths = root.list().map_err(|error| failed("list", &root, error))?;
            Ok(paths
                .iter()
                .any(|path| ids.iter().any(|id| path.name().starts_with(id))))
        });
        found.await?
    }

    pub(crate) fn erased(&self) -> ErasedSet {
        self.erased.lock().clone()
    }

    /// Returns the number of the newest erasure that is complete in the backup, or 0.
    pub async fn backup_erasure(&self) -> Result<u64, HistoryError> {
        let path = self.root.join(BACKUP_ERASURE_FILE);
        let noted = self.on_thread(move || path.read_to_string().ok()?.trim().parse().ok());
        Ok(noted.await?.unwrap_or(0))
    }

    /// Makes the uploader redo all erasures in the backup, because the store has objects that the uploader missed.
    pub async fn erase_backup_again(&self) -> Result<(), HistoryError> {
        self.save_backup_erasure(0).await?;
        self.erased.lock().version += 1;
        Ok(())
    }

    pub(crate) async fn save_backup_erasure(&self, number: u64) -> Result<(), HistoryError> {
        let path = self.root.join(BACKUP_ERASURE_FILE);
        let noted = self.on_thread(move || {
            let written = path.replace(format!("{number}\n").as_bytes());
            written.map_err(|error| failed("write", &path, error))
        });
        Ok(noted.await??)
    }

    /// Whether this folder's history has ever been uploaded.
    pub fn has_had_backup(&self) -> bool {
        self.root.join(super::backup_status::NAME_FILE).exists()
    }

    /// Returns the reason why the uploader cannot remove objects, if one is known.
    pub fn backup_erasure_blocker(
        &self,
    ) -> BoxFuture<'_, Result<Option<&'static str>, HistoryError>> {
        Box::pin(async move {
            let status = self.upload_status();
            Ok(if status.stopped.get() != 0 {
                Some("the store fails or refuses")
            } else if !self.failed_backups().await?.is_empty() {
                Some(
                    "a restore test of the backup fails, so objects that other databases share are kept",
                )
            } else if status.keeps_erased.get() != 0 {
                Some(
                    "the store did not remove the objects, as when they are locked; the voter asks again each hour",
                )
            } else {
                None
            })
        })
    }
}
