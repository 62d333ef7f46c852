//! The folder that holds all histories: which ones it has, and what failed in it.

use std::io;
use std::path::Path;

use tidemark_archive::ArchiveError;
use tidemark_protocol::DatabaseId;

/// The databases that have a history.
pub(super) fn folders(root: &Path) -> io::Result<Vec<DatabaseId>> {
    let mut found: Vec<DatabaseId> = Vec::new();
    for entry in std::fs::read_dir(root)? {
        if let Some(Ok(database)) = entry?.file_name().to_str().map(str::parse) {
            found.push(database);
        }
    }
    // In an order that does not depend on the disk.
    found.sort_unstable_by_key(|database| database.to_bytes());
    Ok(found)
}

pub(super) fn failed(doing: &'static str, path: &Path, source: io::Error) -> ArchiveError {
    ArchiveError::Io {
        doing,
        path: path.to_owned(),
        source,
    }
}
