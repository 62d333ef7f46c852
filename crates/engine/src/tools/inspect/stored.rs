//! The pages and positions in the files of a database, read without writing anything.

use std::io;

use tidemark_host::{DiskPath, if_exists};
use tidemark_protocol::{LocalId, PAGE_SIZE, PageNo, Position, StateChecksum};

use super::wal::Frames;
use super::{Content, read_if_there};
use crate::files::finding::Severity;
use crate::files::positions_journal;
use crate::files::{MAIN, POSITIONS, WAL, is_marked_damaged, set_aside};

/// A read-only view of a closed database's files. To find its position, match its checksum against `positions`.
#[derive(derive_more::Debug)]
#[debug("Stored {{ positions: {positions:?}, .. }}")]
pub struct Stored {
    /// The intact entries of the journal, oldest first. Each was committed.
    pub positions: Vec<Position>,
    /// Whether the journal is missing or damaged, so that the pages may be newer than its entries.
    pub is_journal_damaged: bool,
    content: io::Result<Content>,
}

impl Stored {
    /// Reads the positions journal and the WAL in `directory`. If the database is marked as damaged, reads the renamed `.damaged`
    /// files instead. Returns `None` if the database has no files.
    pub fn open(directory: &DiskPath, id: LocalId) -> Option<Self> {
        let path = |name| match set_aside(directory, name) {
            aside if is_marked_damaged(directory) && aside.exists() => aside,
            _ => directory.join(name),
        };
        let (main, positions) = (path(MAIN), path(POSITIONS));
        if !main.exists() && !positions.exists() {
            return None;
        }
        let journal = read_if_there(&positions).ok().flatten();
        let survey = positions_journal::inspect_journal(id, &journal.unwrap_or_default());
        let is_journal_damaged = survey
            .findings(&positions)
            .any(|finding| finding.severity != Severity::Unfinished);
        Some(Self {
            positions: survey.entries,
            is_journal_damaged,
            content: content(&main, &path(WAL)),
        })
    }

    /// The size of the database file and the WAL in `directory`, without reading them.
    pub fn bytes(directory: &DiskPath) -> u64 {
        let bytes = |name| directory.join(name).size().unwrap_or(0);
        bytes(MAIN) + bytes(WAL)
    }

    /// Whether the pages may be newer than the journal's last entry. A whole journal has an entry for the last checkpoint, and
    /// one for each commit in the WAL.
    pub fn may_be_ahead(&self) -> bool {
        let has_more = |content: &Content| content.frames.commits >= self.positions.len();
        self.is_journal_damaged || self.content.as_ref().is_ok_and(has_more)
    }

    /// Calls `take` with each page as SQLite would see it, page 1 first.
    pub fn each_page(
        &self,
        take: impl FnMut(PageNo, &[u8; PAGE_SIZE]) -> io::Result<()>,
    ) -> io::Result<()> {
        self.content()?.for_each_page(take)
    }

    /// Reads all pages for their checksum.
    pub fn checksum(&self) -> io::Result<StateChecksum> {
        self.content()?.checksum()
    }

    fn content(&self) -> io::Result<&Content> {
        let content = self.content.as_ref();
        content.map_err(|error| io::Error::new(error.kind(), error.to_string()))
    }
}

fn content(main: &DiskPath, wal: &DiskPath) -> io::Result<Content> {
    let main = main.open()?;
    let frames = match if_exists(wal.open())? {
        Some(file) => Frames::read(&file, wal)?,
        None => Frames::default(),
    };
    let whole = main.size()? / PAGE_SIZE as u64;
    let whole = u32::try_from(whole).map_err(io::Error::other)?;
    Ok(Content {
        pages: frames.pages.unwrap_or(whole),
        main,
        frames,
    })
}
