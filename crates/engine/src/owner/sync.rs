//! Makes the applied state durable in the WAL, while readers keep a checkpoint from copying it.
//!
//! Opening a database recovers the WAL's frames, and finds their state in the journal. So once both files and their names
//! are synced, that state needs no log:
//!
//! - The frames stay until the WAL starts over, and before that a checkpoint has synced them into the database file.
//! - A checkpoint that tears the database file has only written pages that the WAL has too.
//! - A power loss may keep later frames without their journal entries. The log still has those transactions.
//! - Damage to a frame ends the WAL early, at a state before the one that the caller recorded. The caller must compare them.

use tidemark_protocol::Position;

use super::Owner;
use crate::error::EngineError;
use crate::ffi::write_back;
use crate::files::{POSITIONS, WAL, at};

impl Owner {
    /// Returns the position that now survives a power loss. That is the applied one, unless the copy is damaged or
    /// unidentified: the log may yet repair it. [`Owner::durable`] does not change.
    pub fn sync_wal(&mut self) -> Result<Position, EngineError> {
        self.check_poison()?;
        let applied = self.acknowledged.filter(|_| !self.shared.is_damaged());
        let Some(applied) = applied.filter(|applied| *applied != self.durable()) else {
            return Ok(self.durable());
        };
        self.write_dirty_pages()?;
        let directory = self.shared.path.clone();
        for path in [directory.join(WAL), directory.join(POSITIONS), directory] {
            // SQLite locks none of these, so closing them releases no lock.
            let file = path.open().map_err(at("open", &path))?;
            if let Err(error) = write_back(&file).and_then(|()| file.sync_all()) {
                return Err(self.poison(at("sync", &path)(error)));
            }
        }
        Ok(applied)
    }
}
