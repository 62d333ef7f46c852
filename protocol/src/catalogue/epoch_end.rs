//! The position at which a restore ended an epoch of a database.

use serde::{Deserialize, Serialize};

use super::origin::parse_position;
use crate::id::LocalId;
use crate::position::{Epoch, Position};

/// The prefix of the settings that hold an [`EpochEnd`]. The rest of the key is `UUID/NEW_EPOCH`.
const ENDED: &str = "ended/";

/// Records where a restore ended a database's epoch: the restored state, and the new epoch that continues from it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EpochEnd {
    /// The database.
    pub database: LocalId,
    /// The position that the state had in its old epoch.
    pub position: Position,
    /// The new epoch that the restore began.
    pub next: Epoch,
}

impl EpochEnd {
    /// Returns the key and value of the catalogue setting that stores this record.
    pub fn setting(&self) -> (String, String) {
        let end = self.position;
        let key = format!("{ENDED}{}/{}", self.database, self.next);
        (key, format!("{} {} {}", end.epoch, end.seq, end.checksum))
    }

    /// Reads a setting. Returns `None` for one of another kind.
    pub fn parse(key: &str, value: &str) -> Option<Self> {
        let (database, next) = key.strip_prefix(ENDED)?.split_once('/')?;

        Some(Self {
            database: database.parse().ok()?,
            position: parse_position(&mut value.split(' '))?,
            next: Epoch(next.parse().ok()?),
        })
    }
}
