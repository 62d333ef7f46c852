//! The trait through which the history accesses a voter's databases.

use std::sync::Arc;

use async_trait::async_trait;
use tidemark_engine::OpenDatabase;
use tidemark_protocol::placement::CellId;
use tidemark_protocol::{Failure, LocalId, Position};

/// The databases of a voter, whether open or closed as idle.
#[async_trait]
pub trait Databases: Send + Sync + 'static {
    /// Whether the voter has this database. False for a deleted database.
    fn has(&self, database: LocalId) -> bool;

    /// Returns the position of a database without opening it. `None` means that it is absent or damaged.
    fn position(&self, database: LocalId) -> Option<Position>;

    /// Returns each database whose position is known, with that position, in any order.
    fn positions(&self) -> Vec<(LocalId, Position)>;

    /// Returns a database, and opens it if it was closed as idle. `None` means that it is absent or cannot be opened now.
    async fn wake(&self, database: LocalId) -> Option<Arc<dyn OpenDatabase>>;

    /// Returns the jurisdiction of a database, even of a deleted one. It decides which store gets the backup.
    async fn jurisdiction(&self, database: LocalId) -> Result<Option<String>, Failure>;

    /// Returns the name of a database that the catalogue lists now.
    fn listed_name(&self, _database: LocalId) -> Option<String> {
        None
    }

    /// Whether this voter may store the history of a database. False if the database was erased, or if it is deleted and the voter is
    /// outside its jurisdiction.
    async fn may_hold(&self, _database: LocalId) -> Result<bool, Failure> {
        Ok(true)
    }

    /// Resolves when this voter has received a message from a leader, and has applied all that was committed by then.
    async fn caught_up(&self) {}

    /// Returns an index of the Raft log that covers all that the cell had committed before the call, as for a linearizable read.
    /// Returns `None` if a majority does not confirm one within a few seconds.
    async fn read_index(&self) -> Option<u64>;

    /// Returns `None`, unless a test has sabotaged the read index. A follower then returns the age of the leader's last message in
    /// milliseconds, and the index that was committed according to that message.
    fn sabotaged_read_index(&self) -> Option<(u64, u64)> {
        None
    }

    /// Returns the index of the last entry that this voter has applied.
    fn applied_index(&self) -> Option<u64>;

    /// Whether the copy of some database is damaged, so that its history cannot begin.
    fn has_damaged_copy(&self) -> bool {
        false
    }

    /// Waits until the voter knows its cell. Returns `None` in a cluster of one cell.
    async fn cell(&self) -> Option<CellId> {
        None
    }

    /// Whether the database was the incoming copy of a cancelled move. No request can reach its history.
    async fn is_cancelled_copy(&self, _database: LocalId) -> bool {
        false
    }
}
