//! Makes the files of a history again out of a copy: the folder that `tidemark restore` reads.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fs::{File, OpenOptions};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use tidemark_protocol::DatabaseId;
use tokio::sync::RwLock;
use tokio::time::sleep;

use super::names::{
    ELSEWHERE, REACH, database_of, front, is_batch, is_image, missing, part_of, says_complete,
    split_jurisdiction,
};
use super::{Offsite, OffsiteError, apart, batch, io};

/// Objects that are on their way at a time.
const AT_ONCE: usize = 8;
/// Pauses, in seconds, before an object that did not come is asked for again. A download of hours meets hiccups.
const PAUSES: [u64; 6] = [0, 1, 2, 4, 8, 16];

/// A copy, and the folder that it comes to.
#[derive(Debug)]
pub struct Fetch {
    copy: Arc<Objects>,
    name: String,
    written_ms: i64,
    folder: PathBuf,
    /// Of each file, what is in objects, and what was in batches and is in the folder by now.
    files: BTreeMap<String, Ranges>,
    /// Jurisdictions whose databases are in places that are not given.
    elsewhere: Vec<String>,
    /// Batches that cannot be read. What was in them may be in other objects by now.
    damaged: Vec<String>,
    unfinished: Vec<String>,
}

/// The objects of a copy.
#[derive(Debug)]
pub(super) struct Objects {
    place: Offsite,
    /// Shared by first tries. The link may be too slow for [`AT_ONCE`] objects, so later tries have it to themselves.
    /// True once an object has used up its tries: no other gets any then.
    link: RwLock<bool>,
}

impl Objects {
    pub(super) fn new(place: Offsite) -> Self {
        let link = RwLock::new(false);
        Self { place, link }
    }

    pub(super) async fn get(&self, name: &str) -> Result<Bytes, OffsiteError> {
        let may_pass = |got: &Result<_, _>| got.as_ref().is_err_and(OffsiteError::may_pass);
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

/// One of the copies in a place.
#[derive(Debug, Default)]
struct Listed {
    /// The newest epoch of the catalogue: a cluster that was restored has a later one than that before it.
    epoch: u32,
    is_complete: bool,
    written_ms: i64,
    files: BTreeMap<String, Ranges>,
    batches: Vec<String>,
    /// Jurisdictions that have a place of their own, and those whose places have something of this copy.
    elsewhere: BTreeSet<String>,
    found: BTreeSet<String>,
}

/// The copies in a place that have any file, each with its name.
async fn copies_in(place: &Offsite) -> Result<Vec<(String, Listed)>, OffsiteError> {
    let mut copies: BTreeMap<String, Listed> = BTreeMap::new();
    for (name, object) in place.list().await? {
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
            listed.is_complete |= says_complete(name);
            continue;
        }
        listed.found.extend(jurisdiction.map(str::to_owned));
        let written_ms = object.last_modified.timestamp_millis();
        listed.written_ms = listed.written_ms.max(written_ms);
    }
    copies.retain(|_, listed| !listed.files.is_empty());
    Ok(copies.into_iter().collect())
}

impl Fetch {
    /// Looks for the copy of the newest cluster that was written last. A complete copy goes before one whose first upload has not
    /// ended. `folder` gets what was added to it of late; the rest comes by database. Without all of its keys nothing is read, and
    /// nothing written.
    pub async fn begin(place: &Offsite, folder: &Path) -> Result<Self, OffsiteError> {
        Self::some(place, folder, None).await
    }

    /// The same for these files alone, if they are given.
    pub(crate) async fn some(
        place: &Offsite,
        folder: &Path,
        wanted: Option<&HashSet<String>>,
    ) -> Result<Self, OffsiteError> {
        let mut copies = copies_in(place).await?;
        copies.sort_by_key(|(_, listed)| (listed.epoch, listed.is_complete, listed.written_ms));
        let Some((name, listed)) = copies.pop() else {
            let place = place.to_string();
            return Err(OffsiteError::Empty { place });
        };
        copies.retain(|(_, other)| {
            other.epoch == listed.epoch && other.written_ms > listed.written_ms
        });
        let copy = if name.is_empty() {
            place.clone()
        } else {
            place.within(&name)
        };
        let parts = listed.files.values().flat_map(|ranges| &ranges.there);
        let parts = parts.map(|(_, name)| name);
        copy.check_keys(parts.chain(&listed.batches).map(String::as_str))?;
        let is_wanted = |file: &str| wanted.is_none_or(|wanted| wanted.contains(file));
        let files = listed.files.into_iter();
        let mut fetch = Self {
            copy: Arc::new(Objects::new(copy)),
            name,
            written_ms: listed.written_ms,
            folder: folder.to_owned(),
            files: files.filter(|(file, _)| is_wanted(file)).collect(),
            elsewhere: listed
                .elsewhere
                .difference(&listed.found)
                .cloned()
                .collect(),
            damaged: Vec::new(),
            unfinished: copies.into_iter().map(|(name, _)| name).collect(),
        };
        fetch.add_batches(listed.batches, &is_wanted).await?;
        Ok(fetch)
    }

    /// The name of the copy in its place.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The databases that have a history in the copy.
    pub fn databases(&self) -> BTreeSet<DatabaseId> {
        let files = self.files.keys();
        files.filter_map(|file| database_of(file)).collect()
    }

    /// When it was written last, in milliseconds since 1970.
    pub fn written_ms(&self) -> i64 {
        self.written_ms
    }

    /// Jurisdictions whose databases are missing: they are in places of their own, which were not given, or are others.
    pub fn elsewhere(&self) -> &[String] {
        &self.elsewhere
    }

    /// What is wrong with the copy as a whole: batches that were passed over.
    pub fn damaged(&self) -> &[String] {
        &self.damaged
    }

    /// Names of copies that were written later than this one, but whose first upload has not ended.
    pub fn unfinished(&self) -> &[String] {
        &self.unfinished
    }

    async fn add_batches(
        &mut self,
        mut names: Vec<String>,
        is_wanted: &(dyn Fn(&str) -> bool + Sync),
    ) -> Result<(), OffsiteError> {
        names.sort_unstable();
        let copy = Arc::clone(&self.copy);
        let read = |name: String| {
            let copy = &copy;
            async move {
                let content = copy.get(&name).await;
                let pieces = content.and_then(|content| {
                    let name = name.clone();
                    let damaged = |reason| OffsiteError::Damaged { name, reason };
                    batch::read(content).map_err(damaged)
                });
                match pieces {
                    Err(error @ OffsiteError::Damaged { .. }) => Ok(Err(error.to_string())),
                    pieces => pieces.map(|pieces| Ok((name, pieces))),
                }
            }
        };
        let mut read = stream::iter(names).map(read).buffered(AT_ONCE);
        while let Some(read) = read.try_next().await? {
            let (name, mut pieces) = match read {
                Ok(read) => read,
                Err(damaged) => {
                    self.damaged.push(damaged);
                    continue;
                }
            };
            pieces.retain(|piece| {
                let is_ours = piece.file == REACH || database_of(&piece.file).is_some();
                is_ours && is_wanted(&piece.file)
            });
            let folder = self.folder.clone();
            let written = apart("write what is in", &name, move || {
                for batch::Piece { file, from, bytes } in &pieces {
                    write(&folder.join(file), *from, bytes)?;
                }
                Ok::<_, OffsiteError>(pieces)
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
    pub async fn database(&self, database: DatabaseId) -> Result<Vec<String>, OffsiteError> {
        let mut lacking = Vec::new();
        let files = self.files.iter();
        let files = files.filter(|(file, _)| database_of(file) == Some(database));
        for (file, ranges) in files.collect::<Vec<_>>() {
            let path = self.folder.join(file);
            let there = ranges.there.iter().map(|(range, _)| range);
            let all = there.chain(&ranges.here);
            let length = all.clone().map(|range| range.end).max().unwrap_or(0);
            let first = missing(all, length).first().cloned();
            if is_image(file) && first.as_ref().is_some_and(|first| first.start == 0) {
                // It was on its way.
                remove(&path)?;
                continue;
            }
            let read = |(range, name): (Range<u64>, String)| async move {
                let content = self.copy.get(&name).await?;
                if content.len() as u64 != range.end - range.start {
                    let reason = format!("it has {} bytes", content.len());
                    return Err(OffsiteError::Damaged { name, reason });
                }
                Ok((range.start, content))
            };
            let mut read = stream::iter(ranges.there.clone())
                .map(read)
                .buffer_unordered(AT_ONCE);
            while let Some((from, content)) = read.try_next().await? {
                let path = path.clone();
                let written = apart("write", file, move || write(&path, from, &content));
                written.await??;
            }
            if let Some(Range { start, end }) = first {
                // What follows a hole leads nowhere.
                let cut = OpenOptions::new().write(true).open(&path);
                cut.and_then(|file| file.set_len(start))
                    .map_err(io("cut", &path))?;
                lacking.push(format!("bytes {start} to {end} of {file}"));
            }
        }
        Ok(lacking)
    }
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

fn write(path: &Path, from: u64, bytes: &Bytes) -> Result<(), OffsiteError> {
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

fn remove(path: &Path) -> Result<(), OffsiteError> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(io("remove", path)),
    }
}
