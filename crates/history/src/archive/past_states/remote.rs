//! Downloads a past state from another cell's history.
//!
//! Only the pages that differ from the live database are sent. The page hashes must match the checksum in the position, and each page
//! must match its hash. So neither the other cell nor the network can cause a wrong state.

use std::sync::{Arc, Weak};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use tidemark_archive::State;
use tidemark_engine::{Database, Options, page_hash};
use tidemark_host::{DiskFile, DiskPath};
use tidemark_protocol::{Failure, LocalId, PAGE_SIZE, PageNo, Position, StateChecksum};

use super::pages::snapshot_of;
use super::{PastPages, PastState, StateRequest};
use crate::archive::files::failed;
use crate::archive::{Archive, HistoryError, disk_space};

/// The page limit of one request to a [`RemoteState`]: 4 MiB.
pub const REMOTE_PAGES_MAX: usize = 1024;

/// A past state in the history of another cell. Each call has a deadline of its own.
#[async_trait]
pub trait RemoteState: Send + Sync + 'static {
    /// Returns the local id under which the other cell keeps the state, and its position.
    fn key(&self) -> (LocalId, Position);

    /// Returns the hash of each page, page 1 first.
    async fn hashes(&self) -> Result<Vec<u64>, Failure>;

    /// Returns the content of these pages, one after the other.
    async fn pages(&self, pages: &[PageNo]) -> Result<Bytes, Failure>;
}

impl Archive {
    /// Like [`Archive::past_pages`], for a state in another cell.
    pub fn remote_pages<'a>(
        &'a self,
        remote: &'a dyn RemoteState,
        present: Weak<Database>,
    ) -> BoxFuture<'a, Result<PastPages, HistoryError>> {
        Box::pin(async move {
            let downloads = &self.environment.budget.history_downloads;
            let _permit = downloads.reserve(1).await;
            self.download_state(remote, present).await
        })
    }

    /// Like [`Archive::past_state`], for a state in another cell.
    pub fn remote_state(
        self: &Arc<Self>,
        remote: Box<dyn RemoteState>,
        present: Weak<Database>,
        options: Options,
    ) -> BoxFuture<'_, Result<PastState, HistoryError>> {
        Box::pin(async move {
            let (database, position) = remote.key();
            let wanted = StateRequest::new(database, position, None);
            if let Some(state) = self.cached_state(&wanted).await {
                return Ok(state);
            }
            let downloads = &self.environment.budget.history_downloads;
            let permit = downloads.reserve(1).await;
            // The last holder of the permit may have downloaded the same state.
            if let Some(state) = self.cached_state(&wanted).await {
                return Ok(state);
            }
            let archive = Arc::clone(self);
            let downloading = tokio::spawn(async move {
                let _permit = permit;
                let pages = archive.download_state(&*remote, present).await?;
                archive.open_past_state(database, pages, options).await
            });
            downloading.await.map_err(|_| HistoryError::Stopped)?
        })
    }

    async fn download_state(
        &self,
        remote: &dyn RemoteState,
        present: Weak<Database>,
    ) -> Result<PastPages, HistoryError> {
        let (database, position) = remote.key();
        let hashes = remote.hashes().await.map_err(HistoryError::Remote)?;
        if StateChecksum::of(&hashes) != position.checksum {
            return Err(corruption_error("the table of hashes"));
        }
        let (root, path) = (self.root.clone(), self.scratch(database));
        let begun = self.on_thread(move || {
            let draft = PartialDownload::create(&root, path, hashes)?;
            draft
                .copy_unchanged_pages(&present)
                .map(|missing| (draft, missing))
        });
        let (mut draft, missing) = begun.await??;
        for pages in missing.chunks(REMOTE_PAGES_MAX).map(<[_]>::to_vec) {
            let content = remote.pages(&pages).await.map_err(HistoryError::Remote)?;
            self.note_progress(pages.len());
            let added = self.on_thread(move || draft.add(&pages, &content).map(|()| draft));
            draft = added.await??;
        }
        Ok(State::of_file(draft.path, draft.file, position, draft.hashes).into())
    }
}

/// A state that is being downloaded into an unlinked temporary file.
struct PartialDownload {
    path: DiskPath,
    file: DiskFile,
    hashes: Vec<u64>,
}

impl PartialDownload {
    fn create(root: &DiskPath, path: DiskPath, hashes: Vec<u64>) -> Result<Self, HistoryError> {
        disk_space::check(root, hashes.len() as u64 * PAGE_SIZE as u64)?;
        let file = path
            .create_new()
            .map_err(|error| failed("create", &path, error))?;
        path.remove_file()
            .map_err(|error| failed("remove", &path, error))?;
        Ok(Self { path, file, hashes })
    }

    /// Copies the pages that are unchanged in the live database. Returns the numbers of the other pages.
    fn copy_unchanged_pages(&self, present: &Weak<Database>) -> Result<Vec<PageNo>, HistoryError> {
        let mut present = snapshot_of(present);
        let known = present.as_ref().map(|(_, now)| now.known_hashes());
        let known = known.into_iter().flatten().chain(std::iter::repeat(0));
        let (mut missing, mut content) = (Vec::new(), [0; PAGE_SIZE]);
        for (page, (then, now)) in (1..).map(PageNo).zip(self.hashes.iter().zip(known)) {
            // This is the page with SQLite's lock bytes, which is never written.
            if *then == 0 {
                continue;
            }
            let same = present.as_mut().filter(|_| *then == now);
            if same.is_some_and(|(_, now)| now.page(page, &mut content).is_ok()) {
                self.write(page, &content)?;
            } else {
                missing.push(page);
            }
        }
        Ok(missing)
    }

    fn add(&self, pages: &[PageNo], content: &[u8]) -> Result<(), HistoryError> {
        let mut contents = content.as_chunks().0.iter();
        for page in pages {
            let hash = self.hashes[page.0 as usize - 1];
            let content = contents.next().filter(|it| page_hash(*page, it) == hash);
            self.write(
                *page,
                content.ok_or_else(|| corruption_error(&format!("page {page}")))?,
            )?;
        }
        Ok(())
    }

    fn write(&self, page: PageNo, content: &[u8; PAGE_SIZE]) -> Result<(), HistoryError> {
        let offset = (u64::from(page.0) - 1) * PAGE_SIZE as u64;
        let written = self.file.write_all_at(content, offset);
        Ok(written.map_err(|error| failed("write", &self.path, error))?)
    }
}

fn corruption_error(what: &str) -> HistoryError {
    let text = format!("{what} of the past state arrived damaged from another voter: try again");
    HistoryError::Remote(Failure::unavailable(text))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use parking_lot::Mutex;
    use tidemark_host::TempDir;

    use tidemark_engine::OpenDatabase;

    use super::*;
    use crate::test_voter::{INSERT, TABLE, Voter};

    #[derive(Clone, Copy, PartialEq, Debug)]
    enum Fault {
        Hash,
        Page,
        Short,
    }

    struct OtherCell {
        state: PastPages,
        fault: Option<Fault>,
        sent: Mutex<Vec<PageNo>>,
    }

    #[async_trait]
    impl RemoteState for OtherCell {
        fn key(&self) -> (LocalId, Position) {
            (LocalId::from_bytes([7; 16]), self.state.position())
        }

        async fn hashes(&self) -> Result<Vec<u64>, Failure> {
            let mut hashes = self.state.hashes().to_vec();
            hashes[1] ^= u64::from(self.fault == Some(Fault::Hash));
            Ok(hashes)
        }

        async fn pages(&self, pages: &[PageNo]) -> Result<Bytes, Failure> {
            self.sent.lock().extend(pages);
            let mut content = self.state.read_all(pages).unwrap();
            content[200] ^= u8::from(self.fault == Some(Fault::Page));
            content.truncate(content.len() - usize::from(self.fault == Some(Fault::Short)));
            Ok(content.into())
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_pages_that_differ_travel_and_damage_is_refused() {
        let home = TempDir::new().unwrap();
        let voter = Voter::start(home.path()).await;
        let (archive, open) = (&voter.archive, voter.create(None).await);
        voter.write(&open, TABLE).await;
        let past = voter
            .write(&open, "CREATE TABLE u AS SELECT zeroblob(100000)")
            .await;
        voter.write(&open, INSERT).await;
        let mut other = OtherCell {
            state: archive.past_pages(open.id(), past, None).await.unwrap(),
            fault: None,
            sent: Mutex::default(),
        };
        let all = Vec::from_iter((1..).map(PageNo).take(other.state.hashes().len()));
        for (present, sent_max) in [
            (Arc::downgrade(open.database()), 2),
            (Weak::new(), all.len()),
        ] {
            let got = archive.remote_pages(&other, present).await.unwrap();
            assert!(got.read_all(&all).unwrap() == other.state.read_all(&all).unwrap());
            assert!(other.sent.lock().drain(..).count() <= sent_max);
        }
        for fault in [Fault::Hash, Fault::Page, Fault::Short] {
            other.fault = Some(fault);
            let error = archive.remote_pages(&other, Weak::new()).await.unwrap_err();
            assert!(
                error.to_string().contains("arrived damaged"),
                "{fault:?}: {error}"
            );
        }
    }
}
