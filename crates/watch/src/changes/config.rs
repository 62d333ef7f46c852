//! The limits of a node's change streams.

use std::time::Duration;

use tidemark_host::DiskPath;

/// The limits of a node's change streams.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangesConfig {
    /// The folder for temporary files, which have no names.
    pub folder: DiskPath,
    /// The size limit of a message, unless one row is larger. A larger transaction is spooled to a file and sent in parts.
    pub part_bytes: usize,
    /// The size limit of one decoder's buffer of recent changes.
    pub buffer_bytes: usize,
    /// The size limit of the pages queued for one decoder. Beyond it the decoder skips them, and consumers use the history.
    pub inbox_bytes: usize,
    /// The disk space that temporary files must leave free for writing the history. Snapshot files must leave twice as much, because
    /// the node starts deleting old history at that level.
    pub free_bytes_min: u64,
    /// Caps `free_bytes_min` on a small disk, at the disk's size divided by this number.
    pub free_part_min: u64,
    /// How long a request waits for the local copy, for its decoder, or for a replay or snapshot permit.
    pub wait_max: Duration,
    /// How often a replay with a stalled consumer checks whether another stream is waiting for its permit.
    pub replay_idle: Duration,
    /// The minimum time that a busy replay runs before it yields its permit to a waiting stream.
    pub replay_turn: Duration,
    /// The longest time between two messages.
    pub heartbeat: Duration,
    /// How often a decoder checks whether the local copy is stale or gone.
    pub poll: Duration,
    /// How long a decoder keeps running after its last consumer has left.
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
