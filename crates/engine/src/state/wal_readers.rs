//! Tracks which frames of the WAL the open snapshots need, by the rules of SQLite's own WAL.
//!
//! A snapshot's *read mark* is the number of frames that it reads from the WAL. It reads all other pages from the database file. So no
//! frame after the lowest mark may be copied. The mark is 0 if the file had all frames, and only such snapshots let the WAL start over.

use crate::files::wal_format::WalEnd;

#[derive(Debug, Default)]
pub(crate) struct WalReaders {
    /// The end of the last commit that readers see.
    pub(crate) end: WalEnd,
    /// This many frames are synced in the database file.
    pub(crate) copied: u32,
    /// The read mark of each open snapshot.
    marks: Vec<u32>,
}

impl WalReaders {
    /// Registers a snapshot of the newest state, and returns its mark.
    pub(crate) fn begin_read(&mut self) -> u32 {
        let mark = if self.is_copied() {
            0
        } else {
            self.end.key.frames()
        };
        self.marks.push(mark);
        mark
    }

    pub(crate) fn end_read(&mut self, mark: u32) {
        let at = self.marks.iter().rposition(|it| *it == mark);
        self.marks.swap_remove(at.expect("each snapshot ends once"));
    }

    pub(crate) fn is_copied(&self) -> bool {
        self.copied == self.end.key.frames()
    }

    /// Returns the last frame that a checkpoint may copy. Later snapshots cannot lower it.
    pub(crate) fn last_to_copy(&self) -> u32 {
        self.marks
            .iter()
            .copied()
            .fold(self.end.key.frames(), u32::min)
            .max(self.copied)
    }

    /// Whether the database file has all frames, and no snapshot reads any from the WAL.
    pub(crate) fn may_start_over(&self) -> bool {
        self.is_copied() && self.marks.iter().all(|mark| *mark == 0)
    }

    /// Forgets the frames if nothing needs them. Returns the end after which the next commit goes.
    pub(crate) fn try_start_over(&mut self) -> WalEnd {
        if self.may_start_over() {
            (self.end, self.copied) = Default::default();
        }
        self.end
    }
}
