//! The file `applied`, which records the last Raft log entry whose effects are synced to the database files.
//!
//! It is replaced whole after every persist, before the log is purged. Startup replays the log from that entry on. The file also
//! holds the membership at that entry, and the manifest for a peer that is too far behind. The byte table is in
//! `docs/internals/formats/log.md`.

use std::io::{self, Write};

use bytes::Bytes;
use tidemark_host::{DiskPath, if_exists};

use crate::codec::{
    damaged, get_log_id, get_membership, put_log_id, put_membership, reject_flags, take,
};
use crate::types::{LogId, StoredMembership};

const MAGIC: [u8; 4] = *b"TMAP";
const VERSION: u16 = 1;
/// Bytes before those that the CRC covers.
const HEADER_BYTES: usize = 12;
/// The maximum size of the file, including the manifest.
const BYTES_MAX: usize = 64 << 20;
/// Largest manifest. The other fields need far less than the remainder.
pub(crate) const MANIFEST_BYTES_MAX: usize = BYTES_MAX - (1 << 20);

/// The content of the file `applied`: the state that is persisted outside the log.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Applied {
    /// The last entry whose effects are durable, if any.
    pub(crate) last: Option<LogId>,
    /// Membership as of `last`.
    pub(crate) membership: StoredMembership,
    /// The encoded manifest of the state as of `last`.
    pub(crate) manifest: Bytes,
}

impl Applied {
    /// Reads the file. If it is missing, returns the state of a new node.
    pub(crate) fn read(path: &DiskPath) -> io::Result<Self> {
        if_exists(path.read())?.map_or_else(|| Ok(Self::default()), |bytes| Self::decode(&bytes))
    }

    /// Replaces the file; it is durable when this returns.
    pub(crate) fn write(&self, path: &DiskPath) -> io::Result<()> {
        let head = self.encode_head()?;
        path.replace_with(|file| {
            file.write_all(&head)?;
            file.write_all(&self.manifest)
        })
    }

    /// Encodes what precedes the manifest, which is too large to be copied.
    pub(crate) fn encode_head(&self) -> io::Result<Vec<u8>> {
        let Self {
            last,
            membership,
            manifest,
        } = self;
        let mut bytes = vec![0; HEADER_BYTES];
        put_log_id(&mut bytes, last.as_ref())?;
        put_log_id(&mut bytes, membership.log_id().as_ref())?;
        put_membership(&mut bytes, membership.membership())?;
        let length = u32::try_from(manifest.len()).map_err(damaged)?;
        bytes.write_all(&length.to_le_bytes())?;
        let got = bytes.len() + manifest.len();
        if got > BYTES_MAX {
            return Err(damaged(format!(
                "{got} bytes to write, at most {BYTES_MAX}"
            )));
        }
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[4..6].copy_from_slice(&VERSION.to_le_bytes());
        let mut crc = crc32fast::Hasher::new();
        crc.update(&bytes[HEADER_BYTES..]);
        crc.update(manifest);
        bytes[8..12].copy_from_slice(&crc.finalize().to_le_bytes());
        Ok(bytes)
    }

    pub(crate) fn decode(bytes: &[u8]) -> io::Result<Self> {
        if bytes.len() > BYTES_MAX {
            let got = bytes.len();
            return Err(damaged(format!("{got} bytes, at most {BYTES_MAX}")));
        }
        let mut r = bytes;
        let magic: [u8; 4] = take(&mut r)?;
        if magic != MAGIC {
            return Err(damaged(format!(
                "starts with {magic:02x?}, not {MAGIC:02x?}"
            )));
        }
        let version = u16::from_le_bytes(take(&mut r)?);
        if version != VERSION {
            return Err(damaged(format!(
                "has version {version}, this build reads {VERSION}"
            )));
        }
        reject_flags(&mut r)?;
        let crc = u32::from_le_bytes(take(&mut r)?);
        let expected = crc32fast::hash(r);
        if crc != expected {
            return Err(damaged(format!(
                "has CRC {crc:08x}, its bytes give {expected:08x}"
            )));
        }
        let last = get_log_id(&mut r)?;
        let membership_at = get_log_id(&mut r)?;
        let membership = StoredMembership::new(membership_at, get_membership(&mut r)?);
        let length = u32::from_le_bytes(take(&mut r)?) as usize;
        if length != r.len() {
            let got = r.len();
            return Err(damaged(format!(
                "manifest of {got} bytes, expected {length}"
            )));
        }
        Ok(Self {
            last,
            membership,
            manifest: Bytes::copy_from_slice(r),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use tidemark_host::TempDir;
    use tidemark_protocol::Incarnation;

    use super::*;
    use crate::Member;
    use crate::types::{CommittedLeaderId, Membership};

    fn sample() -> Applied {
        let at = |term, index| LogId::new(CommittedLeaderId::new(term), index);
        let membership = Membership::new(
            vec![BTreeSet::from([1])],
            BTreeMap::from([(
                1,
                Member {
                    address: "https://one:7443".to_owned(),
                    incarnation: Incarnation(0x1e),
                },
            )]),
        );
        Applied {
            last: Some(at(3, 99)),
            membership: StoredMembership::new(Some(at(1, 0)), membership.expect("valid")),
            manifest: Bytes::from_static(b"manifest"),
        }
    }

    #[test]
    fn file_survives_a_round_trip() {
        let directory = TempDir::new().expect("temporary directory");
        let path = directory.path().join("applied");
        assert_eq!(Applied::read(&path).expect("no file"), Applied::default());
        sample().write(&path).expect("writes");
        assert_eq!(Applied::read(&path).expect("reads"), sample());
        Applied::default().write(&path).expect("writes");
        assert_eq!(Applied::read(&path).expect("reads"), Applied::default());
    }

    #[test]
    fn every_damaged_byte_and_every_cut_is_noticed() {
        let bytes = [
            sample().encode_head().expect("encodes"),
            sample().manifest.to_vec(),
        ]
        .concat();
        for cut in 0..bytes.len() {
            assert!(Applied::decode(&bytes[..cut]).is_err(), "cut at {cut}");
        }
        for at in 0..bytes.len() {
            let mut bytes = bytes.clone();
            bytes[at] ^= 1;
            assert!(Applied::decode(&bytes).is_err(), "damaged at {at}");
        }
    }
}
