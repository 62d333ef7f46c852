//! Makes applied transactions durable by syncing the WAL, for when long reads block a checkpoint.
//!
//! Once the WAL, the positions journal and their directory are synced, recovery no longer needs the Raft log up to that position:
//!
//! - The WAL restarts only after a checkpoint has synced its frames into the database file.
//! - Pages torn by an interrupted checkpoint are still in the WAL.
//! - Later frames may survive a power loss without their journal entries, but the Raft log still has those transactions.
//!
//! A corrupt frame makes WAL recovery stop early. So after reopening, the caller must check that the synced position was reached.

use tidemark_protocol::Position;

use super::Owner;
use crate::error::EngineError;
use crate::ffi::write_back;
use crate::files::{POSITIONS, WAL, at};

impl Owner {
    /// Syncs the WAL, and returns the applied position, which now survives a power loss. A database that is damaged or has no known
    /// position still needs the Raft log for repair, so the result is then [`Owner::durable`], which this call never advances.
    pub fn sync_wal(&mut self) -> Result<Position, EngineError> {
        self.check_poison()?;
        let applied = self.applied_position.filter(|_| !self.shared.is_damaged());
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
