//! The limits of a node's streams of changes.

use std::time::Duration;

use tidemark_host::DiskPath;

/// The limits of a node's streams of changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangesConfig {
    /// The folder for temporary files, which have no names.
    pub folder: DiskPath,
    /// The size of a message, unless one row is larger. A larger transaction comes in parts, from a file.
    pub part_bytes: usize,
    /// The recent changes that one decoder keeps.
    pub buffer_bytes: usize,
    /// The pages that may wait for one decoder. Beyond it the decoder skips them, and consumers use the history.
    pub inbox_bytes: usize,
    /// Files leave this much of the disk free, which the history needs to record. Snapshots leave twice as much, because
    /// below that old history is removed.
    pub free_bytes_min: u64,
    /// On a small disk they leave one of so many parts instead.
    pub free_part_min: u64,
    /// How long a request waits for the copy, for its decoder, or for its turn.
    pub wait_max: Duration,
    /// How often a replay whose consumer takes nothing looks whether another stream needs its turn.
    pub replay_idle: Duration,
    /// The shortest time after which a busy replay gives its turn to a stream that waits.
    pub replay_turn: Duration,
    /// The longest time between two messages.
    pub heartbeat: Duration,
    /// How often a decoder looks whether its copy is stale or gone.
    pub poll: Duration,
    /// How long a decoder lives after its last consumer.
    pub linger: Duration,
}

impl ChangesConfig {
    /// Returns the defaults.
    pub fn new(folder: DiskPath) -> Self {
        Self {
            folder,
            part_bytes: 1 << 20,
            buffer_bytes: 8 << 20,
            inbox_bytes: 64 << 20,
            free_bytes_min: 1 << 30,
            free_part_min: 20,
            wait_max: Duration::from_secs(4),
            replay_idle: Duration::from_secs(1),
            replay_turn: Duration::from_secs(2),
            heartbeat: Duration::from_secs(15),
            poll: Duration::from_millis(500),
            linger: Duration::from_secs(300),
        }
    }
}
