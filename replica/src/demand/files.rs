//! The files of copies on demand: `settings` in the data directory, and `listing` beside each copy.
//!
//! These and the files of [`crate::restrictions`] have a magic with a version, JSON, and a CRC. A damaged one counts as none, and is fetched again.

use std::collections::BTreeMap;
use std::io;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tidemark_directory::{ClusterSettings, Listing};
use tidemark_engine::{Finding, ImageReceiver};
use tidemark_host::data_directory::DATABASES;
use tidemark_host::{DiskPath, if_exists};
use tidemark_protocol::checked_json::{decode, encode};
use tidemark_protocol::{LocalId, PAGE_SIZE};
use tidemark_replication::stream::Restricted;

use crate::cell_stream::CELLS;
use crate::copy::old_pages::MAIN_FILE;
use crate::copy::set_aside::supersede;
use crate::state::ReplicaState;

const SETTINGS: &str = "settings";
const LISTING: &str = "listing";
pub(crate) const REVOKED: &str = "revoked";
pub(crate) const RESTRICTIONS: &str = "restrictions";
const MAGIC: &[u8; 8] = b"TMCPY\0\0\x01";
/// The extension of a directory that is being removed.
const DELETED: &str = "deleted";

#[derive(PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct StoredListing {
    pub(super) listing: Listing,
    /// The time when replication of the copy was paused, in milliseconds since 1970.
    pub(super) paused_ms: Option<u64>,
}

/// Returns the listing of the copy on demand in this directory, if it has an intact one. Blocks.
pub fn stored_listing(directory: &DiskPath) -> io::Result<Option<Listing>> {
    Ok(load::<StoredListing>(&directory.join(LISTING))?.map(|it| it.listing))
}

pub(super) fn load_settings(data: &DiskPath) -> io::Result<Option<ClusterSettings>> {
    load(&data.join(SETTINGS))
}

pub(super) fn store_settings(data: &DiskPath, settings: &ClusterSettings) -> io::Result<()> {
    replace(&data.join(SETTINGS), settings)
}

/// Lists the databases that are on disk but not loaded, with their listings. Cleans up after a crash or `--copies asked`. Blocks.
pub(super) fn load_all(state: &ReplicaState) -> io::Result<Vec<(LocalId, Option<StoredListing>)>> {
    let whole_cell = state.own.holds_catalogue.then(|| state.cell_of(&state.own));
    let mut found = Vec::new();
    for id in state.resources.on_disk()? {
        let path = state.resources.directory_of(id).join(LISTING);
        let mut stored = load::<StoredListing>(&path)?;
        let is_unusable = |it: &mut StoredListing| {
            let listing = &it.listing;
            Some(listing.cell) == whole_cell
                || listing.entry.id != id
                || Some(listing.cluster) != state.cluster()
        };
        if stored.take_if(is_unusable).is_some() {
            if_exists(path.remove_file())?;
        }
        if state.copy(id).is_none() {
            found.push((id, stored));
        }
    }
    for path in state.resources.directory.list()? {
        if path.extension().is_some_and(|it| it == DELETED) {
            if_exists(path.remove_dir_all())?;
        }
    }
    if whole_cell.is_some() {
        if_exists(state.config.directory.join(SETTINGS).remove_file())?;
    }
    Ok(found)
}

/// Queues the writing of a listing.
pub(super) fn store(state: &ReplicaState, stored: StoredListing) {
    state
        .copy_set
        .queue_file_job([stored.listing.entry.id], move |[directory]| {
            directory.create_dir_all()?;
            replace(&directory.join(LISTING), &stored)
        });
}

/// Queues the removal of a database's files, unless they are in use by a `DatabaseCopy`.
pub(super) fn remove(state: &ReplicaState, id: LocalId) {
    state.copy_set.queue_file_job([id], |[directory]| {
        // The directory is renamed first, so that a crash cannot leave half a copy.
        let deleted = directory.with_extension(DELETED);
        if_exists(deleted.remove_dir_all())?;
        if_exists(directory.rename(&deleted))?;
        if_exists(deleted.remove_dir_all()).map(drop)
    });
}

/// Reuses the pages of a moved database as a partial image under its new local id, and removes its other files.
///
/// The pages get no position, because the new cell's history lacks the states before the move.
pub(super) fn reuse_pages(state: &ReplicaState, from: LocalId, to: LocalId) {
    state.copy_set.queue_file_job([from, to], |[from, to]| {
        let has_pages = |path: &DiskPath| path.size().is_ok_and(|size| size > PAGE_SIZE as u64);
        let pages = [from.join(MAIN_FILE), ImageReceiver::path_in(&from)];
        let Some(pages) = pages
            .iter()
            .find(|path| has_pages(path))
            .filter(|_| !to.exists())
        else {
            return Ok(());
        };
        to.create_dir()?;
        pages.rename(&ImageReceiver::path_in(&to))?;
        // Mark the copy as superseded, so that it fetches only differing pages and not the move's transaction, which has all pages.
        supersede(&to)
    });
    remove(state, from);
}

/// Returns the bytes in a database's directory, without the holes of an unfinished image. Blocks.
pub(super) fn size(directory: &DiskPath) -> Option<u64> {
    let partial = ImageReceiver::path_in(directory);
    let bytes = |file: DiskPath| {
        let seen = file.metadata().ok()?;
        let filled = if file == partial {
            seen.allocated
        } else {
            u64::MAX
        };
        Some(seen.size.min(filled))
    };
    Some(directory.list().ok()?.into_iter().filter_map(bytes).sum())
}

/// Checks the files of this format in a stopped replica for damage.
pub(crate) fn inspect(data: &DiskPath) -> Vec<Finding> {
    let copies = data.join(DATABASES).list().unwrap_or_default();
    let cells = data.join(CELLS).list().unwrap_or_default();
    let paths = copies
        .iter()
        .flat_map(|copy| [copy.join(LISTING), copy.join(RESTRICTIONS)])
        .chain(cells.iter().chain([data]).map(|it| it.join(REVOKED)))
        .chain([data.join(SETTINGS)]);
    let look = |path: &DiskPath| match path.read() {
        Ok(bytes) if is_stored_file(&bytes) => None,
        Ok(_) => Some(Finding::damage(
            path,
            0,
            "other bytes; the replica fetches the file again",
            "JSON and its CRC",
        )),
        Err(error) => Some(Finding::unread(path, &error)),
    };
    paths
        .filter(|path| path.exists())
        .filter_map(|path| look(&path))
        .collect()
}

/// Whether the bytes are an intact file `settings`, `listing`, `revoked` or `restrictions`.
pub fn is_stored_file(bytes: &[u8]) -> bool {
    decode::<StoredListing>(MAGIC, bytes).is_some()
        || decode::<ClusterSettings>(MAGIC, bytes).is_some()
        || decode::<Restricted>(MAGIC, bytes).is_some()
        || decode::<BTreeMap<String, Option<u64>>>(MAGIC, bytes).is_some()
}

pub(crate) fn replace(path: &DiskPath, value: &impl Serialize) -> io::Result<()> {
    path.replace(&encode(MAGIC, value))
}

pub(crate) fn load<T: DeserializeOwned>(path: &DiskPath) -> io::Result<Option<T>> {
    let Some(bytes) = if_exists(path.read())? else {
        return Ok(None);
    };
    let decoded = decode(MAGIC, &bytes);
    if decoded.is_none() {
        tracing::warn!(path = %path.display(), "a damaged file is ignored");
    }
    Ok(decoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: [&[u8]; 2] = [
        include_bytes!("../../testdata/listing-1"),
        include_bytes!("../../testdata/settings-1"),
    ];

    #[test]
    fn files_of_version_1_are_read_and_written_alike() {
        let stored: StoredListing = decode(MAGIC, GOLDEN[0]).expect("a listing");
        let settings: ClusterSettings = decode(MAGIC, GOLDEN[1]).expect("settings");
        assert_eq!(
            [&stored.listing.entry.name, &settings.revoked[0].id],
            ["shop", "lost"]
        );
        assert_eq!([encode(MAGIC, &stored), encode(MAGIC, &settings)], GOLDEN);
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_noticed() {
        for golden in GOLDEN {
            for bit in 0..golden.len() * 8 {
                let mut bytes = golden.to_vec();
                bytes[bit / 8] ^= 1 << (bit % 8);
                assert!(!is_stored_file(&bytes), "bit {bit}");
                assert!(!is_stored_file(&golden[..bit / 8]), "cut at {}", bit / 8);
            }
        }
    }
}
