//! Finds the databases when a voter starts.

use std::sync::Arc;

use tidemark_engine::{ImageReceiver, genesis_position, opens_quickly};
use tidemark_protocol::{CompactMap, LocalId, Position};

use super::Databases;
use super::error::DatabasesError;

/// A start looks at the files of this many databases, because each costs some reads of the disk. Of the others, a large one
/// without current hashes is read at its first use, and an unfinished image stays until the next fetch of its database.
const EXAMINED_MAX: usize = 4096;

impl Databases {
    /// Registers the databases that have files, at their positions in the manifest. Those that may take long to open
    /// are opened now.
    pub(crate) async fn recover(
        self: &Arc<Self>,
        durable: &CompactMap<LocalId, Position>,
    ) -> Result<(), DatabasesError> {
        for (count, database) in self.on_disk()?.into_iter().enumerate() {
            let at = durable.get(&database).copied();
            self.register(database, at.unwrap_or_else(genesis_position));
            // Check a database that is already open, which is the catalogue. The others are checked when they open.
            if let (Some(handle), Some(at)) = (self.peek(database), at) {
                self.check_reached(&handle, at, false);
            }
            if count < EXAMINED_MAX {
                self.examine(database).await?;
            }
        }
        Ok(())
    }

    async fn examine(self: &Arc<Self>, database: LocalId) -> Result<(), DatabasesError> {
        let directory = self.directory(database);
        if ImageReceiver::path_in(&directory).exists() {
            self.unfinished.lock().insert(database);
        }
        if !opens_quickly(&directory) {
            self.make_room_for(database).await;
            self.open(database).await?;
        }
        Ok(())
    }
}
