//! The `ends` file, which lists the last position of each database's history so that data loss can be detected.
//!
//! Without the file, a history that lost its last block would look like that of an idle database, and a history that lost its folder
//! would look like that of an empty database. The file is therefore stored outside the history folders.
//!
//! The file is a sequence of records. The first lists every database, and each later record lists the databases that changed.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut};
use tidemark_host::DiskPath;
use tidemark_protocol::{Epoch, LocalId, Seq};

use crate::Salvage;
use crate::error::ArchiveError;
use crate::files::{self, SEGMENT};

/// The magic, and version 1.
const MAGIC: &[u8; 6] = b"TMHN\x01\0";
const HEADER_BYTES: usize = 20;
const ENTRY_BYTES: usize = 28;
/// The flags of a record. A reader ignores those that it does not know.
const WHOLE: u16 = 1;
const CONFIRMED: u16 = 2;

/// The last position of each database's history.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Ends {
    /// The last time at which the histories had the newest state of every database, in milliseconds since 1970, or zero.
    pub complete_ms: u64,
    /// Whether the voter has checked that it had all that its cell had committed by `complete_ms`. Releases before 0.5.0 did not.
    pub is_confirmed: bool,
    /// Whether `positions` lists every history that has a write, rather than only some.
    pub is_whole: bool,
    /// The last position of each history. In a record of changes, sequence number 0 means that the history has expired.
    pub positions: BTreeMap<LocalId, (Epoch, Seq)>,
}

impl Ends {
    /// The name of the file, which lies beside the folders of the histories.
    pub const FILE: &str = "ends";

    /// Finds the last position of the history in a folder. It reads the headers of one segment.
    pub fn find(directory: &DiskPath) -> Result<Option<(Epoch, Seq)>, ArchiveError> {
        let last = files::list(directory, SEGMENT)?.pop();
        let newest = last.and_then(|path| Salvage::of_segment(&path).newest);
        Ok(newest.filter(|(_, seq)| *seq != Seq::ZERO))
    }

    /// Encodes the list as one record.
    pub fn encode(&self) -> Vec<u8> {
        let mut to = Vec::with_capacity(HEADER_BYTES + self.positions.len() * ENTRY_BYTES + 4);
        to.put_slice(MAGIC);
        to.put_u16_le(WHOLE * u16::from(self.is_whole) + CONFIRMED * u16::from(self.is_confirmed));
        to.put_u64_le(self.complete_ms);
        let count = self.positions.len().try_into();
        to.put_u32_le(count.expect("each database has a folder"));
        for (database, (epoch, seq)) in &self.positions {
            to.put_slice(&database.to_bytes());
            to.put_u32_le(epoch.0);
            to.put_u64_le(seq.0);
        }
        let crc = crc32fast::hash(&to);
        to.put_u32_le(crc);
        to
    }

    /// Applies `records` in order, and stops at the first corrupt record. The error describes the corruption.
    pub fn read(&mut self, mut records: &[u8]) -> Result<(), &'static str> {
        loop {
            self.apply(Self::decode(&mut records)?);
            if records.is_empty() {
                return Ok(());
            }
        }
    }

    /// Applies a later record.
    pub fn apply(&mut self, later: Self) {
        (self.complete_ms, self.is_confirmed) = (later.complete_ms, later.is_confirmed);
        if later.is_whole {
            self.is_whole = true;
            // Taking the map over keeps it compact. Inserting in order would leave its nodes half empty.
            self.positions = later.positions;
            self.positions.retain(|_, (_, seq)| *seq != Seq::ZERO);
            return;
        }
        for (database, end) in later.positions {
            match end {
                (_, Seq::ZERO) => self.positions.remove(&database),
                _ => self.positions.insert(database, end),
            };
        }
    }

    fn decode(records: &mut &[u8]) -> Result<Self, &'static str> {
        const TRUNCATED: &str = "it ends within a record";
        let header = records.get(..HEADER_BYTES).ok_or(TRUNCATED)?;
        let mut header = header
            .strip_prefix(MAGIC)
            .ok_or("a record has an unknown magic or version")?;
        let (flags, complete_ms) = (header.get_u16_le(), header.get_u64_le());
        let length = HEADER_BYTES + header.get_u32_le() as usize * ENTRY_BYTES;
        let (record, mut rest) = records.split_at_checked(length).ok_or(TRUNCATED)?;
        if rest.try_get_u32_le().map_err(|_| TRUNCATED)? != crc32fast::hash(record) {
            return Err("the CRC of a record does not fit");
        }
        *records = rest;
        let entries = record[HEADER_BYTES..].chunks(ENTRY_BYTES).map(|mut from| {
            let database = LocalId::from_bytes(from.get_u128().to_be_bytes());
            (database, (Epoch(from.get_u32_le()), Seq(from.get_u64_le())))
        });
        Ok(Self {
            complete_ms,
            is_confirmed: flags & CONFIRMED != 0,
            is_whole: flags & WHOLE != 0,
            positions: entries.collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const GOLDEN: &[u8] = include_bytes!("../testdata/ends-1");

    fn list(complete_ms: u64, is_whole: bool, ends: &[(u8, u64)]) -> Ends {
        let entry = |&(id, seq)| (LocalId::from_bytes([id; 16]), (Epoch(7), Seq(seq)));
        Ends {
            complete_ms,
            is_confirmed: false,
            is_whole,
            positions: ends.iter().map(entry).collect(),
        }
    }

    #[test]
    fn stored_records_are_read_up_to_the_first_damage() {
        let first = list(1000, true, &[(1, 5), (2, 6)]);
        let second = list(2000, false, &[(1, 0), (3, 9)]);
        assert_eq!([first.encode(), second.encode()].concat(), GOLDEN);
        let mut both = Ends::default();
        both.read(GOLDEN).unwrap();
        assert_eq!(both, list(2000, true, &[(2, 6), (3, 9)]));

        let border = first.encode().len();
        for at in 0..GOLDEN.len() {
            let sound = (at >= border).then(|| first.clone());
            let mut flipped = GOLDEN.to_vec();
            flipped[at] ^= 0x80;
            for (bytes, is_ok) in [(&flipped[..], false), (&GOLDEN[..at], at == border)] {
                let mut read = Ends::default();
                assert_eq!(read.read(bytes).is_ok(), is_ok, "{at}");
                assert_eq!(read, sound.clone().unwrap_or_default(), "{at}");
            }
        }
    }
}
