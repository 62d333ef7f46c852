//! Keeps the file `ends`, which has the last position of each history ([`Ends`]).
//!
//! Updates are appended, so idle databases cost no I/O. The file is compacted when the updates outgrow the full list. It may lag
//! behind the histories, but is never ahead of them.

use std::collections::BTreeSet;
use std::io::{self, Write as _};

use tidemark_archive::Ends;
use tidemark_host::{DiskPath, Mode};
use tidemark_protocol::LocalId;

use super::files::folders;

/// At least this many changes may be appended before the file is rewritten.
const APPENDED_MIN: usize = 4096;

/// The file `ends`, and its content in memory.
#[derive(Debug)]
pub(super) struct EndsFile {
    path: DiskPath,
    ends: Ends,
    /// The number of changes appended after the first record. `None` if the next update must rewrite the file.
    appended: Option<usize>,
    is_synced: bool,
}

impl EndsFile {
    /// Reads the file in `root`. Also returns the databases that it may lack, whose last positions the first update must supply.
    pub(super) fn open(root: &DiskPath) -> io::Result<(Self, BTreeSet<LocalId>)> {
        let (path, mut ends) = (root.join(Ends::FILE), Ends::default());
        // If the file is unreadable, its content is rebuilt from the histories.
        let is_sound = path.read().is_ok_and(|bytes| ends.read(&bytes).is_ok());
        let mut unknown = folders(root)?;
        unknown.retain(|database| !is_sound || !ends.positions.contains_key(database));
        ends.is_whole = true;
        if !ends.is_confirmed {
            // Later records must not repeat an earlier release's time as a confirmed one.
            ends.complete_ms = 0;
        }
        let file = Self {
            path,
            ends,
            // The first change after a start rewrites the file, so restarts do not let it grow without bound.
            appended: None,
            is_synced: true,
        };
        Ok((file, unknown.into_iter().collect()))
    }

    /// Writes the file for histories that no voter has opened yet.
    pub(super) fn create(root: &DiskPath, now_ms: u64) -> io::Result<()> {
        let (mut file, unknown) = Self::open(root)?;
        let mut changes = Ends {
            complete_ms: now_ms,
            is_confirmed: true,
            ..Ends::default()
        };
        for database in unknown {
            let end = Ends::find(&root.join(database.to_string())).map_err(io::Error::other)?;
            changes.positions.extend(end.map(|end| (database, end)));
        }
        file.update(changes)
    }

    pub(super) fn ends(&self) -> &Ends {
        &self.ends
    }

    /// Records changes. If the write fails, the next update writes them too.
    pub(super) fn update(&mut self, changes: Ends) -> io::Result<()> {
        let (record, count) = (changes.encode(), changes.positions.len().max(1));
        self.ends.apply(changes);
        let most = APPENDED_MIN.max(self.ends.positions.len());
        match self.appended.take().filter(|before| before + count <= most) {
            Some(before) => {
                let mut file = self.path.open_with(Mode::APPEND)?;
                file.write_all(&record)?;
                (self.appended, self.is_synced) = (Some(before + count), false);
            }
            None => {
                self.path.replace(&self.ends.encode())?;
                (self.appended, self.is_synced) = (Some(0), true);
            }
        }
        Ok(())
    }

    pub(super) fn sync(&mut self) -> io::Result<()> {
        if !self.is_synced {
            self.path.sync()?;
            self.is_synced = true;
        }
        Ok(())
    }
}
