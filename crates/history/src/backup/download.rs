//! Downloads a backup into a folder of histories, which `tidemark recover` then reads.
//!
//! The objects' timestamps are ignored, because copying a bucket changes them. The newest backup is the one with the latest database
//! positions.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::iter::{once, repeat_with};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tidemark_archive::Ends;
use tidemark_host::{Backoff, DiskPath, Mode};
use tidemark_protocol::{Epoch, LocalId};
use tokio::sync::RwLock;
use tokio::time::sleep;

use super::gaps::{BatchGap, Batches};
use super::object_names::{
    COVERAGE_FILE, OBJECT_BYTES_MAX, SEPARATE_STORE_PREFIX, database_of, is_batch,
    is_complete_marker, is_ends, is_image, key_of, missing, name_prefix, parse_part_name,
    split_jurisdiction,
};
use super::{BackupError, BackupStore, batch, blocking, ends, io};
use crate::archive::remove_if_present;

/// This many objects are downloaded at a time.
pub(super) const CONCURRENCY: usize = 8;
/// The retry limit for an object; the first retry is immediate. A download that takes hours will hit transient errors.
const RETRIES_MAX: usize = 6;
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(16);

/// The filler for bytes that a backup lacks. Zeros would be mistaken for a torn write.
const FILLER: [u8; 4096] = [0xff; 4096];

/// The download of one backup into a folder.
#[derive(Debug)]
pub struct Download {
    backup: Arc<ObjectReader>,
    folder: DiskPath,
    /// For each file, its byte ranges in the store, and those already written to the folder from batches.
    files: BTreeMap<String, Ranges>,
    /// The jurisdictions whose separate backup stores the operator did not specify.
    elsewhere: Vec<String>,
    batches: Batches,
    /// The names of the objects that list each history's last position.
    ends: Vec<String>,
    /// Whether the first upload of all databases had not ended.
    is_first_upload: bool,
    key: Option<String>,
}

/// One of the backups in a store.
#[derive(Debug)]
pub struct FoundBackup {
    /// The name is empty if the store holds only this backup.
    pub name: String,
    /// The newest epoch in the names of the catalogue's files.
    pub epoch: Epoch,
    /// The download, or an error that names the missing encryption key.
    pub fetch: Result<Download, BackupError>,
}

/// Reads the objects of a backup, with retries.
#[derive(Debug)]
pub(super) struct ObjectReader {
    store: BackupStore,
    /// First attempts share this lock. A retry takes it exclusively, because the network may be too slow for [`CONCURRENCY`] objects. The
    /// flag is set when an object has used up its retries; no other object is retried after that.
    link: RwLock<bool>,
}

impl ObjectReader {
    pub(super) fn new(store: BackupStore) -> Self {
        let link = RwLock::new(false);
        Self { store, link }
    }

    pub(super) async fn get(&self, name: &str) -> Result<Bytes, BackupError> {
        let is_transient = |got: &Result<_, _>| got.as_ref().is_err_and(BackupError::is_transient);
        let mut got = {
            let _shared = self.link.read().await;
            self.store.get(name).await
        };
        if !is_transient(&got) {
            return got;
        }
        let mut has_given_up = self.link.write().await;
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        let pauses = once(Duration::ZERO).chain(repeat_with(move || backoff.pause()));
        for pause in pauses.take(RETRIES_MAX) {
            if *has_given_up || !is_transient(&got) {
                return got;
            }
            sleep(pause).await;
            got = self.store.get(name).await;
        }
        *has_given_up = is_transient(&got);
        got
    }
}

#[derive(Clone, Debug, Default)]
struct Ranges {
    /// The byte ranges in the store, each with the name of its object.
    remote: Vec<(Range<u64>, String)>,
    local: Vec<Range<u64>>,
}

/// The objects of one backup, from the store's listing.
#[derive(Debug, Default)]
struct BackupObjects {
    /// The newest epoch of the catalogue. A recovered cluster has a later one than its predecessor.
    epoch: u32,
    files: BTreeMap<String, Ranges>,
    batches: Vec<String>,
    ends: Vec<String>,
    has_catalogue: bool,
    is_complete: bool,
    /// The jurisdictions that have a separate store. `found` lists those whose objects appeared in the listing.
    elsewhere: BTreeSet<String>,
    found: BTreeSet<String>,
}

/// Lists the backups in a store that have any file, with their names.
async fn list_backups(store: &BackupStore) -> Result<Vec<(String, BackupObjects)>, BackupError> {
    let mut backups: BTreeMap<String, BackupObjects> = BTreeMap::new();
    for (name, _) in store.list().await? {
        let (jurisdiction, name) = split_jurisdiction(&name);
        let is_inside = parse_part_name(name).is_some()
            || is_batch(name)
            || is_ends(name)
            || name.starts_with(SEPARATE_STORE_PREFIX);
        let (backup, name) = match name.split_once('/') {
            Some((backup, name)) if !is_inside => (backup, name),
            // The store's URL points at a single backup, so the object's name has no backup prefix.
            _ => ("", name),
        };
        let listed = backups.entry(backup.to_owned()).or_default();
        // The object's name relative to the backup, with its jurisdiction prefix.
        let full = format!("{}{name}", name_prefix(jurisdiction));
        if let Some((file, range)) = parse_part_name(name) {
            if database_of(file) == Some(LocalId::CATALOGUE) {
                listed.has_catalogue = true;
                listed.epoch = listed.epoch.max(epoch_of(file));
            }
            let ranges = listed.files.entry(file.to_owned()).or_default();
            ranges.remote.push((range, full));
        } else if is_batch(name) {
            listed.batches.push(full);
        } else if is_ends(name) {
            listed.ends.push(full);
            continue;
        } else if let Some(name) = name.strip_prefix(SEPARATE_STORE_PREFIX) {
            let (name, _key) = name.split_once('.').unwrap_or((name, ""));
            listed.elsewhere.insert(name.to_owned());
            continue;
        } else {
            listed.is_complete |= is_complete_marker(name);
            continue;
        }
        listed.found.extend(jurisdiction.map(str::to_owned));
    }
    backups.retain(|_, listed| !listed.files.is_empty() || !listed.batches.is_empty());
    Ok(backups.into_iter().collect())
}

impl Download {
    /// Opens every backup in a store, and unpacks its batch objects into its own subfolder of `folder`. [`Download::database`]
    /// downloads the other objects later. A backup is not read if one of its encryption keys is missing.
    pub async fn all(
        store: &BackupStore,
        folder: &DiskPath,
    ) -> Result<Vec<FoundBackup>, BackupError> {
        let mut found = Vec::new();
        for (name, listed) in list_backups(store).await? {
            let (epoch, folder) = (Epoch(listed.epoch), folder.join(found.len().to_string()));
            let download = match Self::open(store, &name, listed, &folder, None).await {
                Err(error) if !matches!(error, BackupError::Key { .. }) => return Err(error),
                download => download,
            };
            found.push(FoundBackup {
                name,
                epoch,
                fetch: download,
            });
        }
        Ok(found)
    }

    /// Opens the backup in a store that has only one.
    #[cfg(test)]
    pub(crate) async fn begin(store: &BackupStore, folder: &DiskPath) -> Result<Self, BackupError> {
        Self::open_only(store, folder, None).await
    }

    /// Opens the backup in a store that has only one, for the `wanted` files if they are given.
    pub(crate) async fn open_only(
        store: &BackupStore,
        folder: &DiskPath,
        wanted: Option<&HashSet<String>>,
    ) -> Result<Self, BackupError> {
        let Some((name, listed)) = list_backups(store).await?.pop() else {
            let store = store.to_string();
            return Err(BackupError::Empty { store });
        };
        Self::open(store, &name, listed, folder, wanted).await
    }

    async fn open(
        store: &BackupStore,
        name: &str,
        listed: BackupObjects,
        folder: &DiskPath,
        wanted: Option<&HashSet<String>>,
    ) -> Result<Self, BackupError> {
        let backup = if name.is_empty() {
            store.clone()
        } else {
            store.within(name)
        };
        let parts = listed.files.values().flat_map(|ranges| &ranges.remote);
        let parts = parts.map(|(_, name)| name);
        let names = parts.chain(&listed.batches).chain(&listed.ends);
        backup.check_keys(names.clone().map(String::as_str))?;
        let key = names.rev().find_map(|name| key_of(name)).map(str::to_owned);
        let is_wanted = |file: &str| wanted.is_none_or(|wanted| wanted.contains(file));
        let files = listed.files.into_iter();
        let mut download = Self {
            backup: Arc::new(ObjectReader::new(backup)),
            folder: folder.to_owned(),
            files: files.filter(|(file, _)| is_wanted(file)).collect(),
            elsewhere: listed
                .elsewhere
                .difference(&listed.found)
                .cloned()
                .collect(),
            batches: Batches::default(),
            ends: listed.ends,
            // A jurisdiction's store has no catalogue and no such marker. Its first list of all databases follows a pass.
            is_first_upload: listed.has_catalogue && !listed.is_complete,
            key,
        };
        download.add_batches(listed.batches, &is_wanted).await?;
        Ok(download)
    }

    /// Returns the folder that receives the files.
    pub fn folder(&self) -> &DiskPath {
        &self.folder
    }

    /// Returns the name of a key that the backup is encrypted with, if it has an encrypted object.
    pub fn key(&self) -> Option<&str> {
        self.key.as_deref()
    }

    /// The databases of which the backup has any file.
    pub fn databases(&self) -> BTreeSet<LocalId> {
        let files = self.files.keys();
        files.filter_map(|file| database_of(file)).collect()
    }

    /// Returns the jurisdictions whose databases are missing, because their stores were not given or are the wrong ones.
    pub fn elsewhere(&self) -> &[String] {
        &self.elsewhere
    }

    /// The batches that are damaged or missing.
    pub fn gaps(&self) -> Vec<BatchGap> {
        // All stores share one batch numbering, so a missing number shows a loss only if every store was given.
        self.batches.gaps(self.elsewhere.is_empty())
    }

    /// Downloads the expected last position of each history. Also returns a message for each corrupt `ends` object.
    pub async fn ends(&self) -> Result<(Ends, Vec<String>), BackupError> {
        ends::read(&self.backup, self.ends.clone(), self.is_first_upload).await
    }

    /// Returns the time when the newest transaction in a valid batch was committed, in milliseconds since 1970.
    pub fn newest_ms(&self) -> u64 {
        self.batches.newest_ms()
    }

    async fn add_batches(
        &mut self,
        mut names: Vec<String>,
        is_wanted: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<(), BackupError> {
        names.sort_unstable();
        let backup = Arc::clone(&self.backup);
        let read = |name: String| {
            let backup = &backup;
            async move {
                match backup.get(&name).await {
                    Err(BackupError::Damaged { reason, .. }) => Ok((name, Err(reason))),
                    content => content.map(|content| (name, Ok(content))),
                }
            }
        };
        let mut read = stream::iter(names).map(read).buffered(CONCURRENCY);
        while let Some((name, content)) = read.try_next().await? {
            let mut pieces = self.batches.read(&name, content);
            pieces.retain(|piece| {
                let is_ours = piece.file == COVERAGE_FILE || database_of(&piece.file).is_some();
                is_ours && is_wanted(&piece.file)
            });
            let folder = self.folder.clone();
            let written = blocking("write what is in", &name, move || {
                for batch::Piece { file, from, bytes } in &pieces {
                    write(&folder.join(file), *from, bytes)?;
                }
                Ok::<_, BackupError>(pieces)
            });
            for batch::Piece { file, from, bytes } in written.await?? {
                let ranges = self.files.entry(file).or_default();
                ranges.local.push(from..from + bytes.len() as u64);
            }
        }
        Ok(())
    }

    /// Downloads the history of a database. Returns a message for each missing part; an intact backup has none.
    pub async fn database(&self, database: LocalId) -> Result<Vec<String>, BackupError> {
        let mut lacking = Vec::new();
        for (file, ranges) in self.files_of(database) {
            lacking.extend(self.download_file(file, ranges).await?);
        }
        Ok(lacking)
    }

    /// Downloads only the last segment of a database, which has the backup's last position. Returns its path, if there is one.
    pub async fn last_segment(&self, database: LocalId) -> Result<Option<DiskPath>, BackupError> {
        let mut files = self.files_of(database).into_iter();
        let Some((file, ranges)) = files.rfind(|(file, _)| !is_image(file)) else {
            return Ok(None);
        };
        self.download_file(file, ranges).await?;
        Ok(Some(self.folder.join(file)))
    }

    fn files_of(&self, database: LocalId) -> Vec<(&String, &Ranges)> {
        // `0` is the character after `/`.
        let names = format!("{database}/")..format!("{database}0");
        let files = self.files.range(names);
        files
            .filter(|(file, _)| database_of(file).is_some())
            .collect()
    }

    /// Downloads one file. Returns a message for each missing part.
    async fn download_file(&self, file: &str, ranges: &Ranges) -> Result<Vec<String>, BackupError> {
        let path = self.folder.join(file);
        let remote = ranges.remote.iter().map(|(range, _)| range);
        let all = remote.chain(&ranges.local);
        let length = all.clone().map(|range| range.end).max().unwrap_or(0);
        if is_image(file) && all.clone().all(|range| range.start > 0) {
            // The upload of this image had not finished.
            remove_if_present(&path).map_err(io("remove", &path))?;
            return Ok(Vec::new());
        }
        let read = |(range, name): (Range<u64>, String)| async move {
            match self.backup.get(&name).await {
                Ok(content) if content.len() as u64 == range.end - range.start => {
                    Ok(Ok((range, content)))
                }
                Ok(content) => Ok(Err(format!("'{name}', which has {} bytes", content.len()))),
                Err(BackupError::Damaged { reason, .. }) => {
                    Ok(Err(format!("'{name}', which is damaged: {reason}")))
                }
                Err(error) => Err(error),
            }
        };
        let mut read = stream::iter(ranges.remote.clone())
            .map(read)
            .buffer_unordered(CONCURRENCY);
        let (mut have, mut lacking) = (ranges.local.clone(), Vec::new());
        while let Some(part) = read.try_next().await? {
            match part {
                Ok((range, content)) => {
                    let (path, from) = (path.clone(), range.start);
                    blocking("write", file, move || write(&path, from, &content)).await??;
                    have.push(range);
                }
                Err(damaged) => lacking.push(damaged),
            }
        }
        for hole in missing(&have, length) {
            lacking.push(format!("bytes {} to {} of {file}", hole.start, hole.end));
            let path = path.clone();
            blocking("write", file, move || fill(&path, hole)).await??;
        }
        Ok(lacking)
    }
}

/// Writes filler over a range that the backup lacks. The data after it may still be usable together with another source.
fn fill(path: &DiskPath, hole: Range<u64>) -> Result<(), BackupError> {
    let end = hole.end.min(hole.start.saturating_add(OBJECT_BYTES_MAX));
    for from in (hole.start..end).step_by(FILLER.len()) {
        let length = usize::try_from(end - from).unwrap_or(usize::MAX);
        write(path, from, &FILLER[..length.min(FILLER.len())])?;
    }
    Ok(())
}

/// The epoch in the name of a file.
fn epoch_of(file: &str) -> u32 {
    let name = file.split_once('/').map(|(_, name)| name);
    let epoch = name
        .and_then(|name| name.split_once('-'))
        .map(|(epoch, _)| epoch);
    epoch
        .and_then(|epoch| u32::from_str_radix(epoch, 16).ok())
        .unwrap_or(0)
}

fn write(path: &DiskPath, from: u64, bytes: &[u8]) -> Result<(), BackupError> {
    if let Some(folder) = path.parent() {
        folder.create_dir_all().map_err(io("make", &folder))?;
    }
    let file = path.open_with(Mode::WRITE.or_create());
    file.and_then(|file| file.write_all_at(bytes, from))
        .map_err(io("write", path))
}
