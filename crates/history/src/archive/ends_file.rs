//! Keeps the file `ends`, which has the last position of each history ([`Ends`]).
//!
//! Changes are appended. The file is written anew when they take more space than the list itself, so its cost does not depend
//! on the number of idle databases. It may lag behind the histories, and never names a position that they did not have.

use std::collections::BTreeSet;
use std::io::{self, Write as _};

use tidemark_archive::Ends;
use tidemark_host::{DiskPath, Mode};
use tidemark_protocol::LocalId;

use super::files::folders;

/// This many changes are appended in any case before the file is written anew.
const APPENDED_MIN: usize = 4096;

/// The file, and its content.
#[derive(Debug)]
pub(super) struct EndsFile {
    path: DiskPath,
    ends: Ends,
    /// Counts the changes after the first record. It is `None` if the next update must write the file anew.
    appended: Option<usize>,
    is_synced: bool,
}

impl EndsFile {
    /// Reads the file in `root`. Also returns the histories that it may not know. The first update must have their ends.
    pub(super) fn open(root: &DiskPath) -> io::Result<(Self, BTreeSet<LocalId>)> {
        let (path, mut ends) = (root.join(Ends::FILE), Ends::default());
        // What cannot be read is found again in the histories.
        let is_sound = path.read().is_ok_and(|bytes| ends.read(&bytes).is_ok());
        let mut unknown = folders(root)?;
        unknown.retain(|database| !is_sound || !ends.positions.contains_key(database));
        ends.is_whole = true;
        let file = Self {
            path,
            ends,
            // The first change after a start writes the file anew, so restarts do not let it grow without bound.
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

    /// Records changes. After an error the next update makes up for them.
    pub(super) fn update(&mut self, changes: Ends) -> io::Result<()> {
        let (record, count) = (changes.encode(), changes.positions.len());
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
