//! Traits for wall time, randomness and stored files, so that a simulation can replace them.

use std::fmt::Debug;
use std::fs::File;
use std::io;

/// Wall time. Used for timestamps and age limits, never for correctness decisions.
pub trait Clock: Send + Sync + 'static {
    /// Milliseconds since 1970-01-01T00:00:00Z.
    fn unix_ms(&self) -> u64;

    /// Returns milliseconds since some fixed instant, on a monotonic clock. The default suits a wall time that never jumps.
    fn monotonic_ms(&self) -> u64 {
        self.unix_ms()
    }

    /// Returns the clock used for expiring data. It lags [`Clock::unix_ms`] after a forward jump, which may be wrong.
    fn expiry_ms(&self) -> u64 {
        self.unix_ms()
    }
}

/// Randomness for identifiers and keys.
pub trait Random: Send + Sync + 'static {
    /// Sixteen unpredictable bytes.
    fn bytes16(&self) -> [u8; 16];
}

/// An open file of a node's disk, which may be encrypted.
pub trait StoredFile: Debug + Send + Sync + 'static {
    /// Returns the file's length in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Reads until `into` is full or the file ends. Returns the number of bytes read.
    fn fill_at(&self, into: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Returns the underlying file if it can be memory-mapped, which is when it is not encrypted.
    fn to_map(&self) -> Option<&File>;
}
