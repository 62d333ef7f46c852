//! A small database that is received in memory, for a node that has no files of it.

use std::collections::BTreeMap;

use tidemark_host::DiskPath;
use tidemark_protocol::{LocalId, PAGE_SIZE, PageNo, Position, StateChecksum};

use crate::error::RebuildError;
use crate::files::hash::page_hash;
use crate::files::positions_journal::Journal;
use crate::files::{MAIN, POSITIONS, at, main_path};

/// The pages that have arrived.
#[derive(Debug, Default)]
pub struct SmallCopy(BTreeMap<PageNo, Box<[u8; PAGE_SIZE]>>);

impl SmallCopy {
    /// The files that [`Self::write_unsynced`] writes.
    pub const FILES: [&str; 2] = [MAIN, POSITIONS];

    /// Takes a page, in any order. It replaces an earlier one of that number.
    pub fn receive(&mut self, page: PageNo, image: &[u8; PAGE_SIZE]) {
        self.0.insert(page, Box::new(*image));
    }

    /// Returns the size of the pages so far.
    pub fn bytes(&self) -> u64 {
        (self.0.len() * PAGE_SIZE) as u64
    }

    /// Verifies the first `page_count` pages against `target`, and writes them into a new directory. The caller must sync the files before
    /// the directory gets the database's name.
    pub fn write_unsynced(
        &self,
        directory: &DiskPath,
        id: LocalId,
        (target, page_count): (Position, u32),
    ) -> Result<(), RebuildError> {
        let (mut content, mut computed) = (Vec::new(), StateChecksum::default());
        let pages = (1..=page_count).map(PageNo);
        for (page, image) in pages.map_while(|page| self.0.get_key_value(&page)) {
            computed.0 ^= page_hash(*page, image);
            content.extend_from_slice(&**image);
        }
        if computed != target.checksum || content.is_empty() {
            return Err(RebuildError::Checksum { computed, target });
        }
        directory.create_dir().map_err(at("create", directory))?;
        let main = main_path(directory);
        main.write(content).map_err(at("write", &main))?;
        Ok(Journal::create_unsynced(directory, id, target)?)
    }
}
