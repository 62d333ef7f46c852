//! Types for libSQL's embedded replicas: database copies inside client programs, which poll for new WAL frames.
//!
//! A client's sync position is a generation number and a frame count. A generation is one series of WAL frames, numbered from 1. If
//! the server reports a newer generation, the client advances by exactly one generation and restarts at frame 1.

use std::str::FromStr;

use crate::id::LocalId;
use crate::position::{Epoch, Position, Seq, StateChecksum};

/// The data that an embedded replica requests to update its copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PullTarget {
    /// The number of the newest generation.
    Generation,
    /// All pages as a file, with which the client starts a generation.
    File {
        /// The generation's number, starting at 1.
        generation: u32,
    },
    /// The frames of a generation, starting at `from`.
    Frames {
        /// The generation's number, starting at 1.
        generation: u32,
        /// The first frame that the client lacks, from 1.
        from: u32,
    },
}

/// The result of an embedded replica's pull.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PullResult {
    /// Nothing was sent. The value is the newest generation, and a client at that generation is up to date.
    Newest(u32),
    /// The file, or the frames, were written.
    Written,
}

/// The embedded replica generations of one database name. Numbers only rise, even if the database is deleted and recreated: a client
/// with a higher number would consider its copy up to date.
#[derive(Clone, Copy, PartialEq, Eq, Debug, derive_more::Display)]
#[display("{database} {full} {newest} {} {} {}", since.epoch, since.seq, since.checksum)]
pub struct Generations {
    /// The database that these generations belong to.
    pub database: LocalId,
    /// The generation that starts with a full copy of all pages.
    pub full: u32,
    /// The newest generation.
    pub newest: u32,
    /// The oldest state that a client can have once it has data of generation `full` or later.
    pub since: Position,
}

/// The text cannot be parsed as [`Generations`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("not the generations of a database")]
pub struct GenerationsError;

impl FromStr for Generations {
    type Err = GenerationsError;

    fn from_str(text: &str) -> Result<Self, GenerationsError> {
        let parts: Vec<&str> = text.split(' ').collect();
        let [database, full, newest, epoch, seq, checksum] = parts[..] else {
            return Err(GenerationsError);
        };
        let number = |text: &str| text.parse::<u32>().map_err(|_| GenerationsError);
        let checksum = u64::from_str_radix(checksum, 16).map_err(|_| GenerationsError)?;
        Ok(Self {
            database: database.parse().map_err(|_| GenerationsError)?,
            full: number(full)?,
            newest: number(newest)?,
            since: Position {
                epoch: Epoch(number(epoch)?),
                seq: Seq(seq.parse().map_err(|_| GenerationsError)?),
                checksum: StateChecksum(checksum),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generations_are_read_as_they_were_written() {
        let generations = Generations {
            database: LocalId::from_bytes([7; 16]),
            full: 3,
            newest: u32::MAX,
            since: Position {
                epoch: Epoch(2),
                seq: Seq(u64::MAX),
                checksum: StateChecksum(0xab),
            },
        };
        let text = "07070707-0707-0707-0707-070707070707 3 4294967295 2 18446744073709551615 00000000000000ab";
        assert_eq!(generations.to_string(), text);
        assert_eq!(text.parse(), Ok(generations));
        for bad in ["", "a b c", &text[1..], &format!("{text} 1")] {
            assert_eq!(bad.parse::<Generations>(), Err(GenerationsError), "{bad}");
        }
    }
}
