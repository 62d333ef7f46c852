//! Begins the history of a branch with a [`Link`] to its parent's, so that its content is not written twice.
//!
//! A link keeps retention from deleting its *origin*, the parent's state at which the branch was created. When the origin expires,
//! retention replaces the link by an image, and only then removes the parent's files. A deleted branch gets no image: its link stays
//! until its own history expires.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use tidemark_archive::{Appender, ArchiveError, History, Link, Start};
use tidemark_protocol::{LocalId, PAGE_SIZE};

use super::files::failed;
use super::retention::read_deleted_ms;
use super::{Archive, HistoryError, PAGES, disk_space};

impl Archive {
    /// Begins the history of a branch that was made at `clock_ms`, durably. Does nothing if it has begun already, or if the
    /// parent's history lacks the origin or depends on too many others.
    pub fn link(&self, link: Link, clock_ms: u64) -> BoxFuture<'_, Result<(), HistoryError>> {
        Box::pin(async move {
            let (database, origin) = (link.database, link.origin);
            self.pins.request(origin);
            let is_kept = self.read(origin.database, move |parent| {
                Ok(parent.page_count(origin.position).ok() == Some(link.pages)
                    && Link::origins(parent.directory())?.len() < Link::ANCESTORS_MAX)
            });
            if !is_kept.await? {
                return Ok(());
            }
            let exclusive = self.beginning.lock().await;
            let (directory, shared) = (self.directory(database), Arc::clone(&self.shared));
            let begun = self.on_thread(move || {
                if directory.exists() {
                    return Ok(None);
                }
                shared.report_synced(&link.write(&directory)?);
                let base = origin.first();
                Appender::begin(
                    &directory,
                    Start {
                        database,
                        base,
                        clock_ms,
                    },
                )
                .map(Some)
            });
            if let Some(end) = begun.await?? {
                self.pins
                    .links
                    .lock()
                    .insert((origin.database, database), link);
                self.continue_at(database, end);
            }
            drop(exclusive);
            // Sync all histories, which includes the parent's files.
            self.on_writer(|writer| writer.write_and_sync(None))
                .await
                .map_err(|_| HistoryError::Stopped)
        })
    }

    /// Records a gap if the branch has no history yet. Call it when a branch's first transaction commits without page data.
    pub async fn record_gap_if_no_history(&self, branch: LocalId) {
        let directory = self.directory(branch);
        let has_begun = self.on_thread(move || {
            History::open(&directory).is_ok_and(|own| !own.stretches().is_empty())
        });
        if !matches!(has_begun.await, Ok(true)) {
            self.shared.record_gap(branch, self.now_ms());
        }
    }

    /// Rebuilds the retention pins of links from the links on disk. Returns the databases that have a history.
    pub(super) async fn pin_links(&self) -> Result<Vec<LocalId>, HistoryError> {
        // Clear before listing: a link that is written from now on adds its own pin.
        self.pins.links.lock().clear();
        let databases = self.histories().await?;
        let folders = Vec::from_iter(databases.iter().map(|it| self.directory(*it)));
        let links = self.on_thread(move || {
            let links = folders.iter().filter_map(|it| Link::read(it).transpose());
            // A corrupt link pins nothing. The restore test reports it.
            let links = links.filter(|link| !matches!(link, Err(ArchiveError::Damaged { .. })));
            links.collect::<Result<Vec<_>, _>>()
        });
        let links = links.await??.into_iter();
        self.pins
            .links
            .lock()
            .extend(links.map(|link| ((link.origin.database, link.database), link)));
        Ok(databases)
    }

    /// Replaces a link with an image if the parent's state that it points to has expired as of `horizon_ms`.
    pub(super) async fn detach_if_expired(
        &self,
        link: Link,
        horizon_ms: u64,
    ) -> Result<(), HistoryError> {
        let origin = link.origin;
        let is_expired = self.read(origin.database, move |parent| {
            let folder = parent.directory();
            let deleted_ms =
                read_deleted_ms(folder).map_err(|error| failed("read", folder, error))?;
            Ok(deleted_ms.is_some_and(|ms| ms <= horizon_ms)
                || parent.horizon_keeping(origin.position, horizon_ms) < horizon_ms)
        });
        if !is_expired.await? {
            return Ok(());
        }
        self.detach(link).await
    }

    /// Replaces a link by an image.
    pub(super) async fn detach(&self, link: Link) -> Result<(), HistoryError> {
        let (database, origin) = (link.database, link.origin);
        let (directory, scratch) = (self.directory(database), self.scratch(database));
        let exclusive = Arc::clone(&self.reading).write_owned().await;
        let shared = Arc::clone(&self.shared);
        let detached = self.on_thread(move || {
            let _exclusive = exclusive;
            // The link is gone if retention has just pruned the branch's own history.
            if Link::read(&directory)?.is_none() {
                return Ok(());
            }
            disk_space::check(&directory, 2 * u64::from(link.pages) * PAGE_SIZE as u64)?;
            let image = link.detach(&directory, &scratch, PAGES);
            shared.removals.fetch_add(1, Ordering::AcqRel);
            image.map(|image| shared.report_synced(&image))
        });
        detached.await??;
        self.pins.links.lock().remove(&(origin.database, database));
        Ok(())
    }
}
