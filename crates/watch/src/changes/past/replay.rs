//! Goes through the history of a database, and shows the states before and after each transaction.
//!
//! Each state consists of the starting state plus the pages written since. Those pages are stored in an unnamed temporary file, which
//! has at most one version of each page and one block of the history. Memory grows with some 30 bytes for each page.
//!
//! - The checksum is verified after each transaction, and the page hash on each read.
//! - The starting state may hold a snapshot of the live database, which blocks WAL resets. So the caller works in cycles:
//!   [`Replay::load`], some [`Replay::step`]s on a thread, [`Replay::release`]. Only then may it wait for a consumer.
//! - If the starting state cannot be reopened after a release, the state reached so far replaces it.
//! - After a failure, the replay must be dropped.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use tidemark_engine::{Owner, Spill, genesis_position, page_hash};
use tidemark_host::DiskPath;
use tidemark_protocol::transaction::Backing;
use tidemark_protocol::{DatabaseId, Failure, FailureKind, PAGE_SIZE, PageNo, Position};

use super::{Blocks, Commit, HistoryStep, Pages, Past, PastState, no_page};

/// Replays a database's history, from a past state towards the current one.
#[derive(Debug)]
pub struct Replay {
    past: Arc<dyn Past>,
    database: DatabaseId,
    position: Position,
    /// The position of `store.first` while it is ahead of `position`: a branch's initial state, which the next step reaches.
    first_position: Option<Position>,
    store: PageStore,
    /// The pages of the state at `position`, page 1 first.
    pages: Vec<Version>,
    undo: Undo,
    /// The rest of the block that was read last, with the pages of each transaction.
    block: VecDeque<(Commit, Vec<(PageNo, Version)>)>,
    /// The blocks that are left, and the position at which they were loaded.
    loaded: Option<(Box<dyn Blocks>, Position)>,
}

/// One transaction of a replay.
#[derive(Debug)]
pub struct Step<'r> {
    /// The position of `old`.
    pub base: Position,
    pub commit: Commit,
    pub old: ReplayPages<'r>,
    pub new: ReplayPages<'r>,
    /// The pages that the transaction wrote, in ascending order.
    pub written: &'r [PageNo],
}

/// The pages of one state of a replay.
#[derive(Clone, Copy, Debug)]
pub struct ReplayPages<'r> {
    store: &'r PageStore,
    pages: &'r [Version],
    /// If set, the last transaction is undone on reading, which gives the state before it.
    undo: Option<&'r Undo>,
}

/// One version of a page. The default is a page that was never written.
#[derive(Clone, Copy, Debug, Default)]
struct Version {
    hash: u64,
    /// The page's index in the temporary file, or `None` if it is read from the replay's first state.
    slot: Option<u32>,
}

/// The page versions that the last transaction overwrote or truncated.
#[derive(Debug, Default)]
struct Undo {
    page_count: u32,
    written: Vec<PageNo>,
    /// The old version of each page in `written`.
    replaced: Vec<Version>,
    truncated: Vec<Version>,
}

#[derive(Debug)]
struct PageStore {
    first: Box<dyn PastState>,
    folder: DiskPath,
    file: Option<Spill>,
    free_slots: Vec<u32>,
}

impl Replay {
    /// Begins at a state, which is readable until [`Replay::release`]. The temporary file will be in `folder`.
    pub async fn begin(
        past: Arc<dyn Past>,
        database: DatabaseId,
        at: Position,
        folder: &DiskPath,
    ) -> Result<Self, Failure> {
        let first = past.state(database, at).await?;
        Ok(Self {
            past,
            database,
            position: at,
            first_position: None,
            pages: versions(&*first).collect(),
            store: PageStore {
                first,
                folder: folder.to_owned(),
                file: None,
                free_slots: Vec::new(),
            },
            undo: Undo::default(),
            block: VecDeque::new(),
            loaded: None,
        })
    }

    /// Returns the position that the replay has reached.
    pub fn position(&self) -> Position {
        self.position
    }

    /// Returns the state that the replay has reached.
    pub fn state(&self) -> ReplayPages<'_> {
        ReplayPages {
            store: &self.store,
            pages: &self.pages,
            undo: None,
        }
    }

    /// Loads more history for `step`, and makes the state readable. Cancel-safe. Returns false, holding no snapshot, if this voter
    /// has applied no later transaction.
    pub async fn load(&mut self) -> Result<bool, Failure> {
        if self.block.is_empty() && self.loaded.is_none() {
            // Release the snapshot first, because the lookup may wait for another node.
            self.release();
            match self.past.following(self.database, self.position).await? {
                HistoryStep::Nothing => return Ok(false),
                HistoryStep::Blocks(blocks) => self.loaded = Some((blocks, self.position)),
                HistoryStep::Epoch(next) => self.queue(next, self.state().page_count(), Vec::new()),
                HistoryStep::FirstState(next) => {
                    let first = self.past.state(self.database, next).await?;
                    let pages = (1..).map(PageNo).zip(versions(&*first)).collect();
                    self.queue(next, first.page_count(), pages);
                    (self.store.first, self.first_position) = (first, Some(next));
                }
            }
        }
        self.resume().await.map(|()| true)
    }

    /// Makes the state readable again, until the next [`Replay::release`].
    pub async fn resume(&mut self) -> Result<(), Failure> {
        if !self.store.first.resume().await {
            let at = self.first_position.unwrap_or(self.position);
            self.store.first = self.past.state(self.database, at).await?;
        }
        Ok(())
    }

    /// Applies the next transaction. Returns `None` when [`Replay::load`] is needed. It blocks.
    pub fn step(&mut self) -> Result<Option<Step<'_>>, Failure> {
        let Undo {
            replaced,
            truncated,
            ..
        } = std::mem::take(&mut self.undo);
        let unused = replaced.iter().chain(&truncated).filter_map(|old| old.slot);
        self.store.free_slots.extend(unused);
        if self.block.is_empty() {
            self.read_block()?;
        }
        let Some((commit, pages)) = self.block.pop_front() else {
            return Ok(None);
        };
        let base = self.position;
        self.apply(&commit, pages)?;
        let new = self.state();
        let undo = Some(&self.undo);
        Ok(Some(Step {
            base,
            commit,
            old: ReplayPages { undo, ..new },
            new,
            written: &self.undo.written,
        }))
    }

    /// Drops the snapshot of the live database, until the next [`Replay::load`].
    pub fn release(&mut self) {
        self.store.first.release();
    }

    /// Queues a synthetic commit for a state change that has no transaction: a new epoch, or a branch's initial state.
    fn queue(&mut self, position: Position, page_count: u32, pages: Vec<(PageNo, Version)>) {
        let commit = Commit {
            position,
            page_count,
            ts_ms: None,
            request: None,
        };
        self.block.push_back((commit, pages));
    }

    fn read_block(&mut self) -> Result<(), Failure> {
        let Some((mut loaded, loaded_at)) = self.loaded.take() else {
            return Ok(());
        };
        let mut pages: Vec<Vec<_>> = Vec::new();
        let commits = loaded.read_block(&mut |index, page, content| {
            pages.resize_with(pages.len().max(index + 1), Vec::new);
            pages[index].push((page, self.store.add(page, content)?));
            Ok(())
        });
        let commits = match commits {
            // Defer the error: the next `load` starts at this block, and fetches it from another voter if it is damaged.
            Err(_) if self.position != loaded_at => return Ok(()),
            commits => commits?,
        };
        pages.resize_with(commits.len(), Vec::new);
        self.block = commits.into_iter().zip(pages).collect();
        self.loaded = (!loaded.is_done()).then_some((loaded, loaded_at));
        Ok(())
    }

    fn apply(&mut self, commit: &Commit, pages: Vec<(PageNo, Version)>) -> Result<(), Failure> {
        let count = commit.page_count as usize;
        self.undo.page_count = self.state().page_count();
        self.undo.truncated = self.pages.split_off(count.min(self.pages.len()));
        self.pages.resize(count, Version::default());
        let truncated = self.undo.truncated.iter();
        let mut checksum = truncated.fold(self.position.checksum.0, |sum, old| sum ^ old.hash);
        for (page, new) in pages {
            let Some(version) = self.pages.get_mut(index(page)) else {
                self.store.free_slots.extend(new.slot);
                continue;
            };
            checksum ^= version.hash ^ new.hash;
            self.undo.written.push(page);
            self.undo.replaced.push(std::mem::replace(version, new));
        }
        if checksum != commit.position.checksum.0 {
            let text = format!(
                "the history of database {} does not lead from position {} to {}: try another node",
                self.database, self.position, commit.position
            );
            return Err(Failure::new(FailureKind::Damaged, text));
        }
        (self.position, self.first_position) = (commit.position, None);
        Ok(())
    }
}

impl ReplayPages<'_> {
    fn version(&self, page: PageNo) -> Option<Version> {
        if !(1..=self.page_count()).contains(&page.0) {
            return None;
        }
        let old = self
            .undo
            .and_then(|undo| match undo.written.binary_search(&page) {
                Ok(place) => undo.replaced.get(place),
                Err(_) => undo
                    .truncated
                    .get(index(page).checked_sub(self.pages.len())?),
            });
        old.or(self.pages.get(index(page))).copied()
    }
}

impl Pages for ReplayPages<'_> {
    fn page_count(&self) -> u32 {
        let newest = u32::try_from(self.pages.len()).expect("page numbers are 32 bits wide");
        self.undo.map_or(newest, |undo| undo.page_count)
    }

    fn page(&self, page: PageNo, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        let version = self.version(page).ok_or_else(|| no_page(page))?;
        self.store.read(page, version, into)
    }
}

impl PageStore {
    fn add(&mut self, page: PageNo, content: &[u8; PAGE_SIZE]) -> io::Result<Version> {
        let file = match &mut self.file {
            Some(file) => file,
            none @ None => {
                self.folder.create_dir_all()?;
                none.insert(Spill::new(&self.folder)?)
            }
        };
        let slot = if let Some(slot) = self.free_slots.pop() {
            file.overwrite(slot as usize * PAGE_SIZE, content)?;
            slot
        } else {
            let slot = u32::try_from(file.bytes().len() / PAGE_SIZE).map_err(io::Error::other)?;
            file.extend(content)?;
            slot
        };
        Ok(Version {
            hash: page_hash(page, content),
            slot: Some(slot),
        })
    }

    fn read(&self, page: PageNo, version: Version, into: &mut [u8; PAGE_SIZE]) -> io::Result<()> {
        match self.file.as_ref().zip(version.slot) {
            Some((file, slot)) => *into = file.bytes().as_chunks().0[slot as usize],
            // This is the page with SQLite's lock bytes, which is never written.
            None if version.hash == 0 => into.fill(0),
            // Page 1 of the empty database. `first` may already have been replaced by a branch's initial state.
            None if page.0 == 1 && version.hash == genesis_position().checksum.0 => {
                *into = *Owner::EMPTY_PAGE
            }
            None => return self.first.page(page, into),
        }
        if page_hash(page, into) != version.hash {
            let text = format!("page {page} of the past state changed on disk");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(())
    }
}

fn versions(state: &dyn PastState) -> impl Iterator<Item = Version> {
    state
        .hashes()
        .iter()
        .map(|&hash| Version { hash, slot: None })
}

fn index(page: PageNo) -> usize {
    (page.0 as usize).wrapping_sub(1)
}
