//! Makes the files of a history again out of a copy: the folder that `tidemark restore` and `tidemark recover` read.
//!
//! The times of objects decide nothing: they change when a copy is moved. The caller compares copies by the positions in them.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::{File, OpenOptions};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tidemark_protocol::{DatabaseId, Epoch};
use tokio::sync::RwLock;
use tokio::time::sleep;

use super::gaps::{BatchGap, Batches};
use super::object_names::{
    ELSEWHERE, OBJECT_BYTES_MAX, REACH, database_of, front, is_batch, is_image, missing, part_of,
    split_jurisdiction,
};
use super::{BackupError, BackupStore, apart, batch, io};

/// Objects that are on their way at a time.
const AT_ONCE: usize = 8;
/// Pauses, in seconds, before an object that did not come is asked for again. A download of hours meets hiccups.
const PAUSES: [u64; 6] = [0, 1, 2, 4, 8, 16];

/// Fills the bytes that a copy lacks. Zeros would pass for an end that a crash has torn.
const FILLER: [u8; 4096] = [0xff; 4096];

/// A copy, and the folder that it comes to.
#[derive(Debug)]
pub struct Download {
    copy: Arc<Objects>,
    folder: PathBuf,
    /// Of each file, what is in objects, and what was in batches and is in the folder by now.
    files: BTreeMap<String, Ranges>,
    /// Jurisdictions whose databases are in places that are not given.
    elsewhere: Vec<String>,
    batches: Batches,
}

/// One of the copies in a place.
#[derive(Debug)]
pub struct FoundBackup {
    /// Its name. Empty if the place is that of this copy alone.
    pub name: String,
    /// The newest epoch in the names of the catalogue's files.
    pub epoch: Epoch,
    /// The copy, or which key it needs.
    pub fetch: Result<Download, BackupError>,
}

/// The objects of a copy.
#[derive(Debug)]
pub(super) struct Objects {
    place: BackupStore,
    /// Shared by first tries. The link may be too slow for [`AT_ONCE`] objects, so later tries have it to themselves.
    /// True once an object has used up its tries: no other gets any then.
    link: RwLock<bool>,
}

impl Objects {
    pub(super) fn new(place: BackupStore) -> Self {
        let link = RwLock::new(false);
        Self { place, link }
    }

    pub(super) async fn get(&self, name: &str) -> Result<Bytes, BackupError> {
        let may_pass = |got: &Result<_, _>| got.as_ref().is_err_and(BackupError::may_pass);
        let mut got = {
            let _shared = self.link.read().await;
            self.place.get(name).await
        };
        if !may_pass(&got) {
            return got;
        }
        let mut is_hopeless = self.link.write().await;
        for pause in PAUSES {
            if *is_hopeless || !may_pass(&got) {
                return got;
            }
            sleep(Duration::from_secs(pause)).await;
            got = self.place.get(name).await;
        }
        *is_hopeless = may_pass(&got);
        got
    }
}

#[derive(Clone, Debug, Default)]
struct Ranges {
    /// Each with the name of its object.
    there: Vec<(Range<u64>, String)>,
    here: Vec<Range<u64>>,
}

/// What the listing says of one copy.
#[derive(Debug, Default)]
struct Listed {
    /// The newest epoch of the catalogue: a cluster that was restored has a later one than that before it.
    epoch: u32,
    files: BTreeMap<String, Ranges>,
    batches: Vec<String>,
    /// Jurisdictions that have a place of their own, and those whose places have something of this copy.
    elsewhere: BTreeSet<String>,
    found: BTreeSet<String>,
}

/// The copies in a place that have any file, each with its name.
async fn copies_in(place: &BackupStore) -> Result<Vec<(String, Listed)>, BackupError> {
    let mut copies: BTreeMap<String, Listed> = BTreeMap::new();
    for (name, _) in place.list().await? {
        let (jurisdiction, name) = split_jurisdiction(&name);
        let is_inside = part_of(name).is_some() || is_batch(name) || name.starts_with(ELSEWHERE);
        let (copy, name) = match name.split_once('/') {
            Some((copy, name)) if !is_inside => (copy, name),
            // The place is that of one copy.
            _ => ("", name),
        };
        let listed = copies.entry(copy.to_owned()).or_default();
        // As the copy itself has it.
        let full = format!("{}{name}", front(jurisdiction));
        if let Some((file, range)) = part_of(name) {
            if database_of(file) == Some(DatabaseId::CATALOGUE) {
                listed.epoch = listed.epoch.max(epoch_of(file));
            }
            let ranges = listed.files.entry(file.to_owned()).or_default();
            ranges.there.push((range, full));
        } else if is_batch(name) {
            listed.batches.push(full);
        } else if let Some(name) = name.strip_prefix(ELSEWHERE) {
            let (name, _key) = name.split_once('.').unwrap_or((name, ""));
            listed.elsewhere.insert(name.to_owned());
            continue;
        } else {
            continue;
        }
        listed.found.extend(jurisdiction.map(str::to_owned));
    }
    copies.retain(|_, listed| !listed.files.is_empty() || !listed.batches.is_empty());
    Ok(copies.into_iter().collect())
}

impl Download {
    /// Opens every copy in a place. Each gets a folder below `folder`, with what was added to it of late; the rest comes by
    /// database. Nothing is read of a copy without all of its keys.
    pub async fn all(place: &BackupStore, folder: &Path) -> Result<Vec<FoundBackup>, BackupError> {
        let mut found = Vec::new();
        for (name, listed) in copies_in(place).await? {
            let (epoch, folder) = (Epoch(listed.epoch), folder.join(found.len().to_string()));
            let fetch = match Self::open(place, &name, listed, &folder, None).await {
                Err(error) if !matches!(error, BackupError::Key { .. }) => return Err(error),
                fetch => fetch,
            };
            found.push(FoundBackup { name, epoch, fetch });
        }
        Ok(found)
    }

    /// Opens the copy in a place that has only one.
    #[cfg(test)]
    pub(crate) async fn begin(place: &BackupStore, folder: &Path) -> Result<Self, BackupError> {
        Self::some(place, folder, None).await
    }

    /// Opens the copy in a place that has only one, for the `wanted` files if they are given.
    pub(crate) async fn some(
        place: &BackupStore,
        folder: &Path,
        wanted: Option<&HashSet<String>>,
    ) -> Result<Self, BackupError> {
        let Some((name, listed)) = copies_in(place).await?.pop() else {
            let place = place.to_string();
            return Err(BackupError::Empty { place });
        };
        Self::open(place, &name, listed, folder, wanted).await
    }

    async fn open(
        place: &BackupStore,
        name: &str,
        listed: Listed,
        folder: &Path,
        wanted: Option<&HashSet<String>>,
    ) -> Result<Self, BackupError> {
        let copy = if name.is_empty() {
            place.clone()
        } else {
            place.within(name)
        };
        let parts = listed.files.values().flat_map(|ranges| &ranges.there);
        let parts = parts.map(|(_, name)| name);
        copy.check_keys(parts.chain(&listed.batches).map(String::as_str))?;
        let is_wanted = |file: &str| wanted.is_none_or(|wanted| wanted.contains(file));
        let files = listed.files.into_iter();
        let mut fetch = Self {
            copy: Arc::new(Objects::new(copy)),
            folder: folder.to_owned(),
            files: files.filter(|(file, _)| is_wanted(file)).collect(),
            elsewhere: listed
                .elsewhere
                .difference(&listed.found)
                .cloned()
                .collect(),
            batches: Batches::default(),
        };
        fetch.add_batches(listed.batches, &is_wanted).await?;
        Ok(fetch)
    }

    /// The folder that the files come to.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The databases of which the copy has any file.
    pub fn databases(&self) -> BTreeSet<DatabaseId> {
        let files = self.files.keys();
        files.filter_map(|file| database_of(file)).collect()
    }

    /// Jurisdictions whose databases are missing: they are in places of their own, which were not given, or are others.
    pub fn elsewhere(&self) -> &[String] {
        &self.elsewhere
    }

    /// The batches that are damaged or missing.
    pub fn gaps(&self) -> Vec<BatchGap> {
        // The batches of all places are numbered together.
        self.batches.gaps(self.elsewhere.is_empty())
    }

    /// When the newest transaction in a sound batch was committed, in milliseconds since 1970.
    pub fn newest_ms(&self) -> u64 {
        self.batches.newest_ms()
    }

    async fn add_batches(
        &mut self,
        mut names: Vec<String>,
        is_wanted: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<(), BackupError> {
        names.sort_unstable();
        let copy = Arc::clone(&self.copy);
        let read = |name: String| {
            let copy = &copy;
            async move {
                match copy.get(&name).await {
                    Err(BackupError::Damaged { reason, .. }) => Ok((name, Err(reason))),
                    content => content.map(|content| (name, Ok(content))),
                }
            }
        };
        let mut read = stream::iter(names).map(read).buffered(AT_ONCE);
        while let Some((name, content)) = read.try_next().await? {
            let mut pieces = self.batches.read(&name, content);
            pieces.retain(|piece| {
                let is_ours = piece.file == REACH || database_of(&piece.file).is_some();
                is_ours && is_wanted(&piece.file)
            });
            let folder = self.folder.clone();
            let written = apart("write what is in", &name, move || {
                for batch::Piece { file, from, bytes } in &pieces {
                    write(&folder.join(file), *from, bytes)?;
                }
                Ok::<_, BackupError>(pieces)
            });
            for batch::Piece { file, from, bytes } in written.await?? {
                let ranges = self.files.entry(file).or_default();
                ranges.here.push(from..from + bytes.len() as u64);
            }
        }
        Ok(())
    }

    /// Gets the history of a database into the folder. Returns what is missing of it, which is nothing unless the copy is
    /// damaged.
    pub async fn database(&self, database: DatabaseId) -> Result<Vec<String>, BackupError> {
        let mut lacking = Vec::new();
        for (file, ranges) in self.files_of(database) {
            lacking.extend(self.file(file, ranges).await?);
        }
        Ok(lacking)
    }

    /// Gets only the last segment of a database, which tells how far the copy goes. Returns its path, if there is one.
    pub async fn last_segment(&self, database: DatabaseId) -> Result<Option<PathBuf>, BackupError> {
        let mut files = self.files_of(database).into_iter();
        let Some((file, ranges)) = files.rfind(|(file, _)| !is_image(file)) else {
            return Ok(None);
        };
        self.file(file, ranges).await?;
        Ok(Some(self.folder.join(file)))
    }

    fn files_of(&self, database: DatabaseId) -> Vec<(&String, &Ranges)> {
        // `0` is the character after `/`.
        let names = format!("{database}/")..format!("{database}0");
        let files = self.files.range(names);
        files
            .filter(|(file, _)| database_of(file).is_some())
            .collect()
    }

    /// Gets one file. Returns what is missing of it.
    async fn file(&self, file: &str, ranges: &Ranges) -> Result<Vec<String>, BackupError> {
        let path = self.folder.join(file);
        let there = ranges.there.iter().map(|(range, _)| range);
        let all = there.chain(&ranges.here);
        let length = all.clone().map(|range| range.end).max().unwrap_or(0);
        if is_image(file) && all.clone().all(|range| range.start > 0) {
            // It was on its way.
            remove(&path)?;
            return Ok(Vec::new());
        }
        let read = |(range, name): (Range<u64>, String)| async move {
            match self.copy.get(&name).await {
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
        let mut read = stream::iter(ranges.there.clone())
            .map(read)
            .buffer_unordered(AT_ONCE);
        let (mut have, mut lacking) = (ranges.here.clone(), Vec::new());
        while let Some(part) = read.try_next().await? {
            match part {
                Ok((range, content)) => {
                    let (path, from) = (path.clone(), range.start);
                    apart("write", file, move || write(&path, from, &content)).await??;
                    have.push(range);
                }
                Err(damaged) => lacking.push(damaged),
            }
        }
        for hole in missing(&have, length) {
            lacking.push(format!("bytes {} to {} of {file}", hole.start, hole.end));
            let path = path.clone();
            apart("write", file, move || fill(&path, hole)).await??;
        }
        Ok(lacking)
    }
}

/// Marks bytes that the copy lacks. What follows them may still help another source.
fn fill(path: &Path, hole: Range<u64>) -> Result<(), BackupError> {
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

fn write(path: &Path, from: u64, bytes: &[u8]) -> Result<(), BackupError> {
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder).map_err(io("make", folder))?;
    }
    let file: std::io::Result<File> = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .open(path);
    file.and_then(|file| file.write_all_at(bytes, from))
        .map_err(io("write", path))
}

fn remove(path: &Path) -> Result<(), BackupError> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(io("remove", path)),
    }
}
