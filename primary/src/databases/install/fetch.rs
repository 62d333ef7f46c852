//! The receiving side of a Raft snapshot install: fetches one database from a peer.
//!
//! This node sends its page hashes, and the peer returns the pages that differ. If the local copy is intact and few pages differ,
//! they are applied as one transaction. Otherwise a new file replaces the copy.
//!
//! For a damaged copy, the readable pages are first copied to the new file, because applying the Raft log may change them later. They
//! may be inconsistent with each other: the peer replaces each page that differs, and the checksum verifies the result.

use std::sync::Arc;

use bytes::Bytes;
use tidemark_consensus::{EncodedTable, RequestTable};
use tidemark_engine::{AssemblyError, Image, ImageReceiver, OldPages, Prepared};
use tidemark_protocol::{LocalId, PAGE_SIZE, PageNo, Position, Transaction, with_causes};

use super::download::{Download, Part};
use super::error::InstallError;
use super::{Installer, has_reached, persist};
use crate::databases::error::DatabasesError;
use crate::databases::replacement::CopyReservation;
use crate::pipeline::DatabaseHandle;

/// Pages of a damaged copy that its writer reads in one job.
const PAGES_AT_ONCE: usize = 256;

/// The fetch of one database. After an error it must be dropped. The pages that have arrived stay on disk.
pub(super) struct Fetch<'a> {
    installer: &'a Installer,
    database: LocalId,
    source_url: &'a str,
    /// The local copy, if it is intact. The peer's request table is merged into its own.
    intact: Option<Arc<DatabaseHandle>>,
    /// Receives the peer's request table if there is no intact local copy.
    requests: RequestTable,
    /// The files being written. `None` while a job on a SQL thread owns them, which may outlive the fetch.
    files: Option<(ImageReceiver, CopyReservation)>,
    /// Pages that the peer has sent.
    fetched: u64,
    /// Pages of the peer's copy.
    page_count: u32,
}

impl<'a> Fetch<'a> {
    /// Starts a fetch, resuming from the pages of earlier tries. Nothing else may write to the `intact` copy meanwhile.
    pub(super) async fn begin(
        installer: &'a Installer,
        database: LocalId,
        source_url: &'a str,
        intact: Option<Arc<DatabaseHandle>>,
    ) -> Result<Self, InstallError> {
        let databases = &installer.databases;
        let (reservation, directory) =
            (databases.reserve(database)?, databases.directory(database));
        databases.unfinished.lock().insert(database);
        let budget = &databases.context.environment.budget;
        let requests = RequestTable::empty(&directory, budget, database);
        let open = move || ImageReceiver::open(&directory, database).map(|it| (it, reservation));
        let files = databases.on_thread(open).await?;
        let mut fetch = Self {
            installer,
            database,
            source_url,
            intact,
            requests,
            files: Some(files.map_err(|source| InstallError::Rebuild { database, source })?),
            fetched: 0,
            page_count: 0,
        };
        if fetch.intact.is_none()
            && let Some(damaged) = databases.wake(database).await
        {
            fetch.salvage(&damaged).await?;
        }
        Ok(fetch)
    }

    /// Fills the holes of the new file with the readable pages of a damaged copy.
    async fn salvage(&mut self, damaged: &DatabaseHandle) -> Result<(), InstallError> {
        let present = self.offer().await?;
        let count = damaged.database().file_size() / PAGE_SIZE as u64;
        let pages = (1..=u32::try_from(count).unwrap_or(u32::MAX)).map(PageNo);
        let is_hole = |page: &PageNo| present.get(page.0 as usize - 1).is_none_or(|it| *it == 0);
        let holes: Vec<_> = pages.filter(is_hole).collect();
        for holes in holes.chunks(PAGES_AT_ONCE) {
            let pages = damaged.read_intact_pages(holes.to_vec()).await;
            self.with_receiver(move |receiver| {
                let mut pages = pages.iter();
                pages.try_for_each(|(page, image)| receiver.receive(*page, image))
            })
            .await?;
        }
        Ok(())
    }

    /// Fetches the pages that differ from the peer's newest state, and returns that state's position. Reconnects after a network
    /// error if the broken connection delivered any pages.
    pub(super) async fn fetch_round(&mut self) -> Result<Position, InstallError> {
        loop {
            let before = self.fetched;
            match self.download().await {
                Err(error) if error.is_network_error() && self.fetched > before => {
                    let (database, error) = (self.database, with_causes(&error));
                    tracing::warn!(%database, error, "an image broke off, and is resumed");
                }
                ended => return ended,
            }
        }
    }

    async fn download(&mut self) -> Result<Position, InstallError> {
        let (database, client) = (self.database, &self.installer.client);
        let hashes = self.offer().await?;
        let known = match &self.intact {
            Some(copy) => copy.with_requests(|table| table.newest()).await.flatten(),
            None => self.requests.newest(),
        };
        let download = Download::begin(client, self.source_url, database, &hashes, known);
        let Some(mut download) = download.await? else {
            self.installer.databases.remove(database);
            return Err(DatabasesError::Gone { database }.into());
        };
        while let Some(part) = download.next().await? {
            match part {
                Part::Pages(pages) => {
                    self.fetched += pages.iter().count() as u64;
                    self.with_receiver(move |receiver| {
                        for (page, image) in pages.iter() {
                            receiver.receive(page, image)?;
                            fail::fail_point!("primary::image_page");
                        }
                        Ok(())
                    })
                    .await?;
                }
                Part::Begin {
                    position,
                    page_count,
                } => {
                    self.page_count = page_count;
                    self.with_receiver(move |receiver| receiver.begin(position, page_count))
                        .await?;
                }
                Part::RequestsLength(_) => {}
                Part::Requests(table) => self.add_requests(table).await?,
            }
        }
        download.position()
    }

    /// Returns the hashes of the pages that need not be sent.
    async fn offer(&mut self) -> Result<Arc<Vec<u64>>, InstallError> {
        let intact = self.intact.as_ref().map(|copy| Arc::clone(copy.database()));
        self.with_receiver(move |receiver| {
            let snapshot = intact.map(|copy| copy.snapshot()).transpose();
            let snapshot = snapshot.map_err(|error| AssemblyError::Old(error.into()))?;
            Ok(receiver.offer(snapshot.map(OldPages::known).unwrap_or_default()))
        })
        .await
    }

    async fn add_requests(&mut self, table: Bytes) -> Result<(), InstallError> {
        let (database, bytes) = (self.database, table.len() as u64);
        let databases = &self.installer.databases;
        let peers = databases
            .on_thread(move || EncodedTable::check(table))
            .await?;
        let peers = peers.ok_or(InstallError::Requests { database, bytes })?;
        if let Some(copy) = &self.intact {
            let added = copy.with_requests(move |table| table.extend(&peers));
            return added.await.ok_or(InstallError::Stopped);
        }
        let mut table = std::mem::take(&mut self.requests);
        let added = databases.on_thread(move || {
            table.extend(&peers);
            table
        });
        self.requests = added.await?;
        Ok(())
    }

    /// Durably advances the local copy to `position`, the result of the last round, unless it is already further.
    pub(super) async fn finish(mut self, position: Position) -> Result<(), InstallError> {
        let (database, databases) = (self.database, &self.installer.databases);
        if let Some(copy) = self.intact.take_if(|copy| has_reached(copy, position)) {
            // The pages were up to date. Only entries of the request table were missing.
            self.discard().await?;
            return persist(&copy, position).await;
        }
        let fetched = self.fetched;
        let kept = u64::from(self.page_count).saturating_sub(fetched);
        let (receiver, reservation) = self.files.take().ok_or(InstallError::Stopped)?;
        let in_place = self.intact.is_some();
        let finish = move || receiver.finish(in_place).map(|it| (it.result, reservation));
        let finished = databases.on_thread(finish).await?;
        let (image, reservation) =
            finished.map_err(|source| InstallError::Rebuild { database, source })?;
        match image {
            Image::File(file) => self.replace(file, reservation).await?,
            Image::Delta(delta) => self.apply(delta).await?,
            Image::Same => unreachable!("the copy has not reached the position"),
        }
        databases.context.metrics.record_install(fetched, kept);
        tracing::info!(%database, %position, fetched, kept, "took over a peer's copy; page counts");
        Ok(())
    }

    async fn apply(self, delta: Transaction) -> Result<(), InstallError> {
        let copy = self.intact.expect("only a sound copy gets a delta");
        let header = *delta.header();
        // The request table must be durable before the transactions that it describes.
        fail::fail_point!("primary::before_adopt");
        persist(&copy, header.base).await?;
        fail::fail_point!("primary::before_install");
        copy.enqueue_committed(delta).await;
        self.installer
            .databases
            .context
            .feed
            .begin(self.database, header.next);
        persist(&copy, header.next).await
    }

    async fn replace(
        self,
        file: Prepared,
        reservation: CopyReservation,
    ) -> Result<(), InstallError> {
        let (database, databases) = (self.database, &self.installer.databases);
        // This match drops the database handle, which would otherwise block the replacement.
        let table = match self.intact {
            Some(copy) => copy.requests().await,
            None => Some(self.requests.snapshot()),
        };
        let (table, directory) = (
            table.ok_or(InstallError::Stopped)?,
            databases.directory(database),
        );
        let kept = databases.on_thread(move || {
            let kept = table.keep_fetched(&directory);
            (kept, (file, reservation))
        });
        let (kept, new) = kept.await?;
        kept.map_err(|source| InstallError::Files { database, source })?;
        let (file, reservation) = new;
        Ok(databases.replace(reservation, file).await?)
    }

    /// Removes the pages that have arrived, because the copy does not need them.
    pub(super) async fn discard(self) -> Result<(), InstallError> {
        let (databases, files) = (&self.installer.databases, self.files);
        let directory = databases.directory(self.database);
        let discarded = databases.on_thread(move || {
            ImageReceiver::discard(&directory);
            drop(files);
        });
        Ok(discarded.await?)
    }

    /// Runs a job on a SQL thread. No thread waits for the peer.
    async fn with_receiver<T: Send + 'static>(
        &mut self,
        job: impl FnOnce(&mut ImageReceiver) -> Result<T, AssemblyError> + Send + 'static,
    ) -> Result<T, InstallError> {
        let (database, databases) = (self.database, &self.installer.databases);
        if databases.is_gone(database) {
            return Err(DatabasesError::Gone { database }.into());
        }
        let mut files = self.files.take().ok_or(InstallError::Stopped)?;
        let (done, files) = databases
            .on_thread(move || (job(&mut files.0), files))
            .await?;
        self.files = Some(files);
        done.map_err(|source| InstallError::Rebuild { database, source })
    }
}
