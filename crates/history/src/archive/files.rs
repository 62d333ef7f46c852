//! Lists the folders and files of the archive.

use std::io;
use std::sync::atomic::Ordering;

use tidemark_archive::{ArchiveError, Ends};
use tidemark_host::{DiskPath, if_exists};
use tidemark_protocol::LocalId;

use super::{Archive, HistoryError, SyncedFiles};

impl Archive {
    /// Returns the databases that have a history.
    pub async fn histories(&self) -> Result<Vec<LocalId>, HistoryError> {
        let root = self.root.clone();
        let found = self.on_thread(move || folders(&root)).await?;
        found.map_err(|error| failed("list", &self.root, error).into())
    }

    /// Returns the files of a history with their lengths, oldest first. All of these bytes are durable.
    pub(crate) async fn files_of(
        &self,
        database: LocalId,
    ) -> Result<Vec<(String, u64)>, HistoryError> {
        let files = self
            .on_writer(move |writer| writer.files_of(database))
            .await;
        Ok(files.map_err(|_| HistoryError::Stopped)??)
    }

    /// Syncs the histories. Returns the files synced since the previous call, and the last position of each changed history (of every
    /// history if `all` is set). Tracking starts at the first call, so the caller must then list the existing files itself.
    pub(crate) async fn take_synced_files(
        &self,
        all: bool,
    ) -> Result<(SyncedFiles, Ends), HistoryError> {
        // A stopping voter has asked for the last time before it left its cell.
        if !self.upload_status().stopping.is_cancelled() {
            self.confirm_date().await;
        }
        let applied_ms = self.applied_ms();
        let taken = self.on_writer(move |writer| writer.take_synced(all, applied_ms));
        taken.await.map_err(|_| HistoryError::Stopped)
    }

    /// Counts a removal, so that a running restore test can detect that files or objects were removed under it.
    pub(crate) fn count_removal(&self) {
        self.shared.removals.fetch_add(1, Ordering::AcqRel);
    }

    /// Returns how many times files were removed, as by retention or an erasure.
    pub(crate) fn removals(&self) -> usize {
        self.shared.removals.load(Ordering::Acquire)
    }
}

/// Returns the databases that have a folder in `root`, in order.
pub(super) fn folders(root: &DiskPath) -> io::Result<Vec<LocalId>> {
    root.list_parsed()
}

pub(super) fn failed(doing: &'static str, path: &DiskPath, source: io::Error) -> ArchiveError {
    ArchiveError::Io {
        doing,
        path: path.to_owned(),
        source,
    }
}

pub(crate) fn remove_if_present(path: &DiskPath) -> io::Result<()> {
    if_exists(path.remove_file()).map(drop)
}
