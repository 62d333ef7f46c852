//! The free space thresholds of a voter's disk.
//!
//! The *reserve* is emergency space that the voter preallocates ([`super::ReserveDisk`]), and the *margin* is free space on top of
//! it. As the disk fills, the least important writes stop first, so that the Raft log stays writable longest:
//!
//! | space left | what stops |
//! |---|---|
//! | reserve + margin | writes that grow a database |
//! | reserve + margin / 2 | temporary files and snapshot downloads |
//! | reserve / 2 | all other client writes, except deleting a database |
//! | reserve / 4 | appends to a follower's Raft log |

const MIB: u64 = 1 << 20;

/// The free, reserved and total space of a file system, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Space {
    /// The free bytes available to this process, excluding the reserve.
    pub free: u64,
    /// The bytes currently allocated to the node's reserve file.
    pub reserved: u64,
    pub all: u64,
}

impl Space {
    /// The value for a file system that does not report its size.
    pub const UNKNOWN: Self = Self {
        free: u64::MAX / 4,
        reserved: 0,
        all: u64::MAX / 4,
    };

    /// Returns the free space below which no database grows.
    pub fn margin(self) -> u64 {
        (self.all / 20).clamp(8 * MIB, 1024 * MIB)
    }

    /// Returns the target size of the reserve file.
    pub fn reserve_size(self) -> u64 {
        (self.margin() / 2).min(128 * MIB)
    }

    /// Returns the space that is left after writing `bytes` more.
    #[must_use]
    pub fn after(self, bytes: u64) -> Self {
        Self {
            free: self.free.saturating_sub(bytes),
            reserved: (self.reserved).saturating_sub(bytes.saturating_sub(self.free)),
            all: self.all,
        }
    }

    pub fn free_for_growth(self) -> u64 {
        self.above(self.reserve_size() + self.margin())
    }

    pub fn free_for_temp_files(self) -> u64 {
        self.free.saturating_sub(self.kept_from_temporary_files())
    }

    pub fn kept_from_temporary_files(self) -> u64 {
        self.margin() / 2
    }

    pub fn free_for_writes(self) -> u64 {
        self.above(self.reserve_size() / 2)
    }

    pub fn free_for_log(self) -> u64 {
        self.above(self.reserve_size() / 4)
    }

    fn above(self, kept: u64) -> u64 {
        (self.free + self.reserved).saturating_sub(kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_stops_in_the_order_of_the_table_on_any_disk() {
        for all in [64 * MIB, 4096 * MIB, 1 << 42] {
            let mut space = Space {
                free: all / 2,
                reserved: 0,
                all,
            };
            space.reserved = space.reserve_size();
            let uses = [
                Space::free_for_growth,
                Space::free_for_temp_files,
                Space::free_for_writes,
                Space::free_for_log,
            ];
            for (index, room) in uses.iter().enumerate() {
                assert!(room(space) > 0, "use {index} of {space:?}");
                space = space.after(room(space));
                assert_eq!(room(space), 0, "use {index} of {space:?}");
            }
            assert_eq!(space.reserved, space.reserve_size() / 4);
        }
    }
}
