//! What a node takes from the world, as handles, so that a simulated cluster can own them: wall time, randomness, and the files
//! that its operations name.

use std::fmt::Debug;
use std::fs::File;
use std::io;

/// Wall time. Used for labels and for bounding ages, never for deciding who is right.
pub trait Clock: Send + Sync + 'static {
    /// Milliseconds since 1970-01-01T00:00:00Z.
    fn unix_ms(&self) -> u64;

    /// Returns milliseconds since some fixed instant, by a clock that nobody can set. The default suits a wall time that never jumps.
    fn monotonic_ms(&self) -> u64 {
        self.unix_ms()
    }

    /// Returns the time by which data expires. It lags behind [`Clock::unix_ms`] while that may be ahead.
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
    /// Returns its length in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Reads until `into` is full or the file ends. Returns the number of bytes read.
    fn fill_at(&self, into: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Returns the machine's file, if that shows the content when it is mapped into memory.
    fn to_map(&self) -> Option<&File>;
}
