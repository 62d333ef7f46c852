//! Checks the files of a stopped voter without changing them: the log, `applied` and `chain`. The engine checks the
//! databases.

use std::collections::BTreeMap;
use std::io;

use tidemark_engine::Finding;
use tidemark_host::DiskPath;
use tidemark_host::data_directory::MANIFEST;
use tidemark_protocol::{CompactMap, LocalId, NodeId, Position};

use super::log_check::{LogReport, check_log};
use crate::Manifest;

/// The result of checking a voter's files.
#[derive(Debug)]
pub struct VoterFiles {
    /// The findings, in the order of the files.
    pub findings: Vec<Finding>,
    /// The number of valid records in the log.
    pub records: u64,
    /// Bytes of the log.
    pub log_bytes: u64,
    /// The other voters of the newest membership in the log, by id: their base URLs.
    pub others: BTreeMap<NodeId, String>,
    /// The position of each database at the last persist. Its files must be at that position or later.
    pub durable: CompactMap<LocalId, Position>,
}

/// Checks all files of the voter `node` in `directory`, except the databases.
pub fn inspect(directory: &DiskPath, node: NodeId) -> VoterFiles {
    let LogReport {
        mut findings,
        records,
        bytes,
        others,
        manifest,
    } = check_log(directory, node);
    let path = directory.join(MANIFEST);
    let durable = inspect_file(&path, &mut findings, Manifest::decode);
    if let Some(manifest) = manifest {
        findings.extend(check_not_older(&path, durable.as_ref(), &manifest));
    }
    VoterFiles {
        findings,
        records,
        log_bytes: bytes,
        others,
        durable: durable.map_or_else(CompactMap::default, |stored| stored.positions),
    }
}

/// Checks that the manifest file `chain` exists and is not older than its copy in `applied`, which is written later.
fn check_not_older(path: &DiskPath, stored: Option<&Manifest>, manifest: &[u8]) -> Option<Finding> {
    let least = Manifest::decode(manifest).ok()?.index;
    let expected = format!("one of entry {least:?} or later, as `applied` has it");
    match stored {
        Some(stored) if stored.index < least => {
            let found = format!("the chain of entry {:?}", stored.index);
            Some(Finding::damage(path, 0, found, expected))
        }
        None if !path.exists() => Some(Finding::damage(path, 0, "no file", expected)),
        _ => None,
    }
}

/// Decodes a file that ends with the CRC of the rest, and adds any damage to `findings`. A missing file is no finding.
pub(crate) fn inspect_file<T, E: std::fmt::Display>(
    path: &DiskPath,
    findings: &mut Vec<Finding>,
    decode: impl FnOnce(&[u8]) -> Result<T, E>,
) -> Option<T> {
    let bytes = match path.read() {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => {
            findings.push(Finding::unread(path, &error));
            return None;
        }
    };
    let error = match decode(&bytes) {
        Ok(decoded) => return Some(decoded),
        Err(error) => error,
    };
    let crc = bytes.split_last_chunk::<4>().map(|(covered, crc)| {
        let found = u32::from_le_bytes(*crc);
        (found, crc32fast::hash(covered))
    });
    findings.push(match crc {
        Some((found, expected)) if found != expected => {
            let offset = bytes.len() as u64 - 4;
            let found = format!("CRC {found:08x} of {} bytes", bytes.len());
            Finding::damage(path, offset, found, format!("CRC {expected:08x}"))
        }
        _ => {
            let found = format!("{} bytes: {error}", bytes.len());
            Finding::damage(path, 0, found, "a file of ours")
        }
    });
    None
}

#[cfg(test)]
mod tests {
    #![allow(clippy::disallowed_methods)] // Tests reach files directly.
    #![allow(clippy::unwrap_used)]

    use tidemark_host::TempDir;

    use super::*;
    use crate::LogIndex;

    #[test]
    fn a_manifest_that_is_missing_or_older_than_applied_is_damage() {
        let directory = TempDir::new().unwrap();
        let path = directory.path().join("chain");
        let of = |index| Manifest {
            index: Some(LogIndex(index)),
            ..Manifest::default()
        };
        let manifest = of(5).encode();
        assert!(check_not_older(&path, None, &manifest).is_some(), "missing");
        std::fs::write(&path, "what is told already").unwrap();
        assert_eq!(check_not_older(&path, None, &manifest), None);
        assert!(check_not_older(&path, Some(&of(4)), &manifest).is_some());
        for index in [5, 6] {
            assert_eq!(check_not_older(&path, Some(&of(index)), &manifest), None);
        }
    }
}
