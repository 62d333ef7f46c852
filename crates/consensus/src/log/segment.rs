//! The files of the log: their names, and the records in them.

use std::io;

use tidemark_host::DiskPath;

use super::record::{Record, Salt};

/// Extension of a purged segment whose file waits to be reused.
pub(super) const SPARE: &str = "spare";

/// How far to search a reused segment for its salt. More than the length of its longest record.
const SALT_SEARCH_BYTES: usize = 2 << 20;

/// The path of the segment that begins at this offset. Its name has twenty digits, in groups of three.
pub(crate) fn path(log: &DiskPath, begins: u64) -> DiskPath {
    let mut digits = format!("{begins:020}");
    for at in (2..20).step_by(3).rev() {
        digits.insert(at, '_');
    }
    log.join(format!("r-{digits}.wal"))
}

/// The offset at which a segment begins. `None`: the file is no segment.
pub(crate) fn begins(segment: &DiskPath) -> Option<u64> {
    let name = segment.file_name()?.to_str()?;
    let digits = name.strip_prefix("r-")?.strip_suffix(".wal")?;
    let begins = digits.replace('_', "").parse().ok()?;
    (path(&segment.parent()?, begins) == *segment).then_some(begins)
}

/// The segments, oldest first, each with the offset at which it begins.
pub(crate) fn list(log: &DiskPath) -> io::Result<Vec<(u64, DiskPath)>> {
    let mut segments = Vec::new();
    for path in log.list()? {
        segments.extend(begins(&path).map(|begins| (begins, path)));
    }
    segments.sort_unstable();
    Ok(segments)
}

/// The records of a segment, each with its byte offset. Ends after the first incomplete or corrupt record.
pub(super) fn records(bytes: &[u8]) -> impl Iterator<Item = (usize, io::Result<Record>)> {
    let (mut next, mut salt) = (Some(0), None);
    std::iter::from_fn(move || {
        let at = next.filter(|at| *at < bytes.len())?;
        let decoded = Record::decode(&bytes[at..], &mut salt);
        next = decoded.as_ref().ok().map(|(_, size)| at + size);
        Some((at, decoded.map(|(record, _)| record)))
    })
}

/// The salt of a segment, or `None` if its first record is incomplete or corrupt.
pub(super) fn salt(bytes: &[u8]) -> Option<Salt> {
    let mut salt = None;
    Record::decode(bytes, &mut salt).ok().and(salt)
}

/// Whether `rest`, the bytes after a segment's valid records, is unused space. In a new file that means zeros. In a reused file it
/// means that no record with this segment's salt ends there, not even a corrupt one.
pub(crate) fn is_unused(rest: &[u8], salt: Option<Salt>) -> bool {
    match salt.filter(|salt| *salt != Salt::default()) {
        None => rest.iter().all(|byte| *byte == 0),
        Some(Salt(salt)) => {
            let mut near = rest.windows(4).take(SALT_SEARCH_BYTES);
            near.all(|bytes| bytes != salt.to_be_bytes())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_segments_name_has_an_offset() {
        let log = &DiskPath::system("log");
        let named = path(log, 67_108_901);
        assert_eq!(named, log.join("r-00_000_000_000_067_108_901.wal"));
        assert_eq!(begins(&named), Some(67_108_901));
        assert_eq!(begins(&path(log, u64::MAX)), Some(u64::MAX));
        for other in [
            named.with_extension(SPARE),
            log.join("r-7.wal"),
            log.join("LOCK"),
        ] {
            assert_eq!(begins(&other), None, "{other:?}");
        }
    }
}
