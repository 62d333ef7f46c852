//! Writes the database file of a new branch, from the parent's file or else from its history.

use std::io;
use std::sync::Arc;

use tidemark_archive::{Link, State};
use tidemark_engine::{Database, Prepared, write_back};
use tidemark_host::DiskPath;
use tidemark_protocol::PAGE_SIZE;

use super::files::failed;
use super::{Archive, HistoryError, PAGES, disk_space};

impl Archive {
    /// Writes the first state of a branch into `folder`, verified and synced. `parent` is the origin's database, if it is still
    /// there. `step` reports progress, and can abort the copy of the parent's file. After a failure the file is removed.
    ///
    /// The thread that writes holds `guard`, even if the caller is cancelled. The caller gets it back on success.
    pub async fn prepare_branch<G: Send + 'static>(
        &self,
        Link {
            database,
            origin,
            pages,
        }: Link,
        parent: Option<Arc<Database>>,
        folder: DiskPath,
        guard: G,
        step: impl Fn() -> io::Result<()> + Send + 'static,
    ) -> Result<(Prepared, G), HistoryError> {
        let (path, bytes) = (
            Prepared::path_in(&folder),
            u64::from(pages) * PAGE_SIZE as u64,
        );
        let disk = folder.clone();
        self.on_thread(move || disk_space::check(&disk, bytes))
            .await??;
        let finish = move |written: io::Result<()>, hashes: &[u64]| {
            let path = Prepared::path_in(&folder);
            let written = written.map_err(|error| failed("write", &path, error));
            // Create `prepared` before checking `written`: dropping it removes the file.
            let prepared =
                Prepared::received(&folder, path, database, origin.first(), hashes.to_vec())?;
            written?;
            Ok::<_, HistoryError>((prepared, guard))
        };
        if let Some(parent) = parent {
            let state = self
                .past_pages(origin.database, origin.position, Some(Arc::clone(&parent)))
                .await?;
            let copied = self.on_thread(move || {
                let read = |page, into: &mut _| state.page(page, into);
                finish(
                    parent.copy_state(&path, state.hashes(), read, step),
                    state.hashes(),
                )
            });
            return copied.await?;
        }
        let built = self.read(origin.database, move |history| {
            let state =
                State::build_with_progress(history, origin.position, &path, PAGES, &|| {
                    drop(step())
                })?;
            let synced = path
                .open()
                .and_then(|file| write_back(&file).and_then(|()| file.sync_all()));
            Ok(finish(synced, state.hashes()))
        });
        built.await?
    }
}
