//! The names of a history's files.

use std::path::Path;

use tidemark_host::{DiskPath, if_exists};
use tidemark_protocol::{Epoch, Position, Seq};

use crate::error::{ArchiveError, at};

/// The extension of an image.
pub(crate) const IMAGE: &str = "image";
/// The extension of a segment.
pub(crate) const SEGMENT: &str = "log";
/// The extension of a file under construction.
pub(crate) const NEW: &str = "new";

/// Returns the path of the file of this kind that begins at `position`. Names sort by age.
pub(crate) fn path(directory: &DiskPath, position: &Position, kind: &str) -> DiskPath {
    directory.join(name(position, kind))
}

pub(crate) fn name(Position { epoch, seq, .. }: &Position, kind: &str) -> String {
    format!("{:08x}-{:016x}.{kind}", epoch.0, seq.0)
}

/// Returns the epoch and sequence number in the name of a file of this kind, or `None` for any other file.
pub(crate) fn age(path: &Path, kind: &str) -> Option<(Epoch, Seq)> {
    if path.extension()? != kind {
        return None;
    }
    let (epoch, seq) = path.file_stem()?.to_str()?.split_once('-')?;
    let fits = epoch.len() == 8 && seq.len() == 16;
    let epoch = u32::from_str_radix(epoch, 16).ok().filter(|_| fits)?;
    let seq = u64::from_str_radix(seq, 16).ok()?;
    Some((Epoch(epoch), Seq(seq)))
}

/// Lists the files of this kind in a directory, oldest first. A missing directory has none.
pub(crate) fn list(directory: &DiskPath, kind: &str) -> Result<Vec<DiskPath>, ArchiveError> {
    let entries = if_exists(directory.list()).map_err(at("list", directory))?;
    let entries = entries.unwrap_or_default();
    let mut found = Vec::new();
    for path in entries {
        found.extend(age(&path, kind).map(|age| (age, path)));
    }
    found.sort_unstable();
    Ok(found.into_iter().map(|(_, path)| path).collect())
}
