//! Sends an image (one complete state of a database) to another node. Only pages whose hashes differ from the receiver's are sent.
//!
//! An open read snapshot makes the WAL grow, so none is held while waiting for the receiver. The transfer has two phases:
//!
//! 1. Before `ImageBegin`, if the receiver supports it, the differing pages are sent in batches, each read from the newest state.
//!    Pages change meanwhile, so this pass repeats as long as each one is clearly shorter than the last.
//! 2. The remaining pages come from one snapshot, which fixes the image's position. If they exceed one batch, they are first copied
//!    to a temporary file. So the transfer finishes even if writes outpace the network.
//!
//! If the disk has no space for that file, the transfer fails as soon as an unsent page changes.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use tidemark_engine::{Database, EngineError, SavedPages, Snapshot, page_hash};
use tidemark_host::{Threads, on_thread};
use tidemark_protocol::{Failure, FailureKind, LocalId, PAGE_SIZE, PageNo, Term};

use crate::stream::{PAGES_PER_MESSAGE_MAX, PagesBuilder, SourceMessage};

/// The most pages that one call of `step` returns.
const STEP_PAGES: usize = 256;
/// The most pages that one call of `step` copies to the temporary file.
const SAVE_PAGES: usize = 4096;
/// With fewer differing pages than this, the sender skips the early passes and sends them from the final snapshot.
const PASS_PAGES_MIN: usize = 8;

/// The reason why an image cannot be made.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    #[error(transparent)]
    Read(#[from] EngineError),
    #[error("read the temporary file of an image")]
    Saved(#[from] io::Error),
    #[error(
        "page {page} changed before it was sent: check that the disk has room for a copy of the database"
    )]
    Changed { page: PageNo },
    #[error("the node is shutting down")]
    Stopped,
}

impl From<ImageError> for Failure {
    fn from(error: ImageError) -> Self {
        let text = match matches!(error, ImageError::Stopped) {
            true => "this node is shutting down".to_owned(),
            false => format!("the database cannot be read: {error}"),
        };
        Self::new(FailureKind::Unavailable, text)
    }
}

/// Makes one image, step by step.
#[derive(Debug)]
pub struct ImageSender {
    term: Term,
    /// The hashes of the receiver's pages, updated as pages are sent ahead of `ImageBegin`.
    theirs: Vec<u64>,
    /// The pages that this pass has yet to send, with the hashes that they had when it began.
    unsent: VecDeque<(PageNo, u64)>,
    /// Another pass ahead of `ImageBegin` runs only if at most this many pages differ.
    pass_pages_max: usize,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Early,
    /// The pages in `unsent` are being copied to the temporary file. The number counts those copied so far.
    Saving(Box<Snapshot>, SavedPages, usize),
    /// `ImageBegin` was sent. The temporary file has the remaining pages, if there was disk space for it.
    Rest(Option<SavedPages>),
    Ended,
}

type Messages = Result<Vec<SourceMessage>, ImageError>;

impl ImageSender {
    /// `theirs` has the hashes of the receiver's pages. `resumes` is whether it accepts pages before `ImageBegin`.
    pub fn new(term: Term, theirs: Vec<u64>, resumes: bool) -> Self {
        Self {
            term,
            theirs,
            unsent: VecDeque::new(),
            pass_pages_max: if resumes { usize::MAX } else { 0 },
            stage: Stage::Early,
        }
    }

    /// Sends the whole image. `open` returns the database before each step. An error from `open` or `sink` aborts the transfer.
    ///
    /// `sink` frames the messages of one step, and waits for the receiver. It must return quickly when given an empty list, because a
    /// snapshot is held during that call.
    pub async fn send<E, O, S>(
        mut self,
        threads: &dyn Threads,
        open: impl Fn() -> O,
        mut sink: impl FnMut(Vec<SourceMessage>) -> S,
    ) -> Result<(), E>
    where
        E: From<ImageError>,
        O: Future<Output = Result<Arc<Database>, E>>,
        S: Future<Output = Result<(), E>>,
    {
        while !matches!(self.stage, Stage::Ended) {
            let copy = open().await?;
            let stepped = on_thread(threads, move || (self.step(&copy), self));
            let messages;
            (messages, self) = stepped.await.ok_or(ImageError::Stopped)?;
            sink(messages?.unwrap_or_default()).await?;
        }
        Ok(())
    }

    /// Returns the next messages, or `None` after the image's end. It blocks. Do not call it after an error.
    fn step(&mut self, database: &Database) -> Result<Option<Vec<SourceMessage>>, ImageError> {
        let id = database.id();
        let messages = match std::mem::replace(&mut self.stage, Stage::Ended) {
            Stage::Early if self.unsent.is_empty() => self.next_pass(database),
            Stage::Early => self.read_early_pages(id, database.snapshot()?),
            Stage::Saving(snapshot, file, saved) => self.save(id, snapshot, file, saved),
            Stage::Rest(Some(mut file)) => {
                let messages = self.read_remaining(id, |_, into| Ok(file.pop(into)?));
                if let Stage::Rest(kept) = &mut self.stage {
                    *kept = Some(file);
                }
                messages
            }
            Stage::Rest(None) => self.read_remaining_from(id, database.snapshot()?),
            Stage::Ended => return Ok(None),
        };
        messages.map(Some)
    }

    fn next_pass(&mut self, database: &Database) -> Messages {
        let (id, snapshot) = (database.id(), database.snapshot()?);
        let ours = snapshot.known_hashes();
        // Never shrink the list: the receiver keeps pages beyond the database's end, and the database may grow again.
        self.theirs.resize(self.theirs.len().max(ours.len()), 0);
        let pages = (1..).map(PageNo).zip(ours).zip(&self.theirs);
        let differing = pages.filter(|((_, ours), theirs)| ours != *theirs);
        self.unsent = differing.map(|(page, _)| page).collect();
        let count = self.unsent.len();
        if (PASS_PAGES_MIN..=self.pass_pages_max).contains(&count) {
            self.pass_pages_max = count - count / 4;
            return self.read_early_pages(id, snapshot);
        }
        if count <= STEP_PAGES {
            let mut messages = vec![self.begin_message(id, &snapshot)];
            messages.extend(self.read_remaining_from(id, snapshot)?);
            return Ok(messages);
        }
        match SavedPages::new(database, count) {
            Ok(file) => self.save(id, Box::new(snapshot), file, 0),
            Err(error) => Ok(self.begin_unsaved(id, &snapshot, &error)),
        }
    }

    fn read_early_pages(&mut self, database: LocalId, mut snapshot: Snapshot) -> Messages {
        self.stage = Stage::Early;
        let within = self
            .unsent
            .partition_point(|(page, _)| page.0 <= snapshot.page_count());
        self.unsent.truncate(within);
        read_batch(database, &mut self.unsent, |page, _, into| {
            snapshot.page(page, into)?;
            self.theirs[page.0 as usize - 1] = page_hash(page, into);
            Ok(())
        })
    }

    fn save(
        &mut self,
        database: LocalId,
        mut snapshot: Box<Snapshot>,
        mut file: SavedPages,
        saved: usize,
    ) -> Messages {
        let mut image = [0; PAGE_SIZE];
        for (page, _) in self.unsent.range(saved..).take(SAVE_PAGES) {
            snapshot.page(*page, &mut image)?;
            if let Err(error) = file.push(&image) {
                return Ok(self.begin_unsaved(database, &snapshot, &error));
            }
        }
        if saved + SAVE_PAGES < self.unsent.len() {
            self.stage = Stage::Saving(snapshot, file, saved + SAVE_PAGES);
            return Ok(Vec::new());
        }
        self.stage = Stage::Rest(Some(file));
        Ok(vec![self.begin_message(database, &snapshot)])
    }

    fn begin_unsaved(
        &mut self,
        database: LocalId,
        snapshot: &Snapshot,
        error: &io::Error,
    ) -> Vec<SourceMessage> {
        tracing::warn!(%database, %error, "an image has no temporary file, so a write may break it off");
        self.stage = Stage::Rest(None);
        vec![self.begin_message(database, snapshot)]
    }

    fn begin_message(&self, database: LocalId, snapshot: &Snapshot) -> SourceMessage {
        SourceMessage::ImageBegin {
            database,
            term: self.term,
            position: snapshot.position(),
            page_count: snapshot.page_count(),
        }
    }

    fn read_remaining_from(&mut self, database: LocalId, mut snapshot: Snapshot) -> Messages {
        self.read_remaining(database, |page, into| {
            if page.0 > snapshot.page_count() {
                return Err(ImageError::Changed { page });
            }
            Ok(snapshot.page(page, into)?)
        })
    }

    /// Returns the next pages after `ImageBegin`, followed by `ImageEnd` if they are the last.
    fn read_remaining(
        &mut self,
        database: LocalId,
        mut read: impl FnMut(PageNo, &mut [u8; PAGE_SIZE]) -> Result<(), ImageError>,
    ) -> Messages {
        let mut messages = read_batch(database, &mut self.unsent, |page, hash, into| {
            read(page, into)?;
            if page_hash(page, into) != hash {
                return Err(ImageError::Changed { page });
            }
            Ok(())
        })?;
        if self.unsent.is_empty() {
            messages.push(SourceMessage::ImageEnd { database });
        } else {
            self.stage = Stage::Rest(None);
        }
        Ok(messages)
    }
}

/// Removes up to `STEP_PAGES` pages from `unsent`, and reads them into messages.
fn read_batch(
    database: LocalId,
    unsent: &mut VecDeque<(PageNo, u64)>,
    mut read: impl FnMut(PageNo, u64, &mut [u8; PAGE_SIZE]) -> Result<(), ImageError>,
) -> Messages {
    let step: Vec<_> = unsent.drain(..unsent.len().min(STEP_PAGES)).collect();
    let mut image = [0; PAGE_SIZE];
    let mut messages = Vec::new();
    for part in step.chunks(PAGES_PER_MESSAGE_MAX) {
        let mut pages = PagesBuilder::default();
        for (page, hash) in part {
            read(*page, *hash, &mut image)?;
            pages.push(*page, &image);
        }
        let pages = pages.take();
        messages.push(SourceMessage::Pages { database, pages });
    }
    Ok(messages)
}
