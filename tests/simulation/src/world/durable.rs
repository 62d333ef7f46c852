//! Tracks which parts of a node's folder are durable, to simulate a power failure.
//!
//! The only guarantees: syncing a file persists its content, syncing a folder persists its entries, and sector writes and renames are
//! atomic. Directory changes reach the disk in order, unless a sync persists some early.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::path::Path;

const SECTOR_BYTES: usize = 512;

/// Identifies a file or a folder, whatever its name.
pub(crate) type Id = usize;
const ROOT: Id = 0;

#[derive(Debug, Default)]
pub(crate) struct Durable {
    entries: Vec<Entry>,
    /// The unsynced directory operations, oldest first. Each is atomic.
    unsynced: Vec<Vec<NameChange>>,
}

/// A file or a folder.
#[derive(Debug, Default)]
struct Entry {
    is_folder: bool,
    /// The names that the node sees.
    names: BTreeMap<OsString, Id>,
    synced_names: BTreeMap<OsString, Id>,
    synced: Vec<u8>,
    unsynced: Vec<Change>,
}

/// A directory entry is created, replaced or removed.
#[derive(Debug)]
struct NameChange {
    folder: Id,
    name: OsString,
    target: Option<Id>,
}

#[derive(Debug)]
pub(crate) enum Change {
    Write { offset: usize, bytes: Vec<u8> },
    Resize(usize),
}

impl Durable {
    /// Takes all that is in `folder` as durable.
    pub(crate) fn read(folder: &Path) -> io::Result<Self> {
        let mut this = Self::default();
        this.read_entry(folder)?;
        Ok(this)
    }

    fn read_entry(&mut self, path: &Path) -> io::Result<Id> {
        let id = self.add(path.is_dir());
        if !self.entries[id].is_folder {
            self.entries[id].synced = std::fs::read(path)?;
            return Ok(id);
        }
        for entry in std::fs::read_dir(path)? {
            let entry = entry?;
            let inner = self.read_entry(&entry.path())?;
            self.entries[id].names.insert(entry.file_name(), inner);
        }
        self.entries[id].synced_names = self.entries[id].names.clone();
        Ok(id)
    }

    fn add(&mut self, is_folder: bool) -> Id {
        self.entries.push(Entry {
            is_folder,
            ..Entry::default()
        });
        self.entries.len() - 1
    }

    /// Looks up a path, which is relative to the node's folder like all others here.
    pub(crate) fn find(&self, path: &Path) -> Option<Id> {
        let step = |id: Id, name| self.entries[id].names.get(name).copied();
        path.iter().try_fold(ROOT, step)
    }

    /// Registers a file or a folder, unless it is tracked already.
    pub(crate) fn create(&mut self, path: &Path, is_folder: bool) -> Id {
        self.find(path).unwrap_or_else(|| {
            let id = self.add(is_folder);
            self.name(&[(path, Some(id))]);
            id
        })
    }

    /// Records an atomic change of directory entries. `None` removes a path.
    pub(crate) fn name(&mut self, paths: &[(&Path, Option<Id>)]) {
        let naming = |&(path, target): &(&Path, Option<Id>)| {
            let (folder, name) = (self.find(path.parent()?)?, path.file_name()?.to_owned());
            Some(NameChange {
                folder,
                name,
                target,
            })
        };
        let namings: Option<Vec<_>> = paths.iter().map(naming).collect();
        let namings = namings.expect("its folder was made through the disk");
        for naming in &namings {
            naming.apply(&mut self.entries[naming.folder].names);
        }
        self.unsynced.push(namings);
    }

    pub(crate) fn change(&mut self, file: Id, change: Change) {
        self.entries[file].unsynced.push(change);
    }

    pub(crate) fn sync(&mut self, id: Id) {
        let entry = &mut self.entries[id];
        if !entry.is_folder {
            return entry.keep(|_| usize::MAX, usize::MAX);
        }
        // Persisting a rename across folders also persists the other folder's earlier changes.
        let (mut folders, mut synced) = (BTreeSet::from([id]), Vec::new());
        for at in (0..self.unsynced.len()).rev() {
            let touched = self.unsynced[at].iter().map(|naming| naming.folder);
            if touched.clone().any(|folder| folders.contains(&folder)) {
                folders.extend(touched);
                synced.push(self.unsynced.remove(at));
            }
        }
        self.keep_names(synced.iter().rev());
    }

    pub(crate) fn sync_all(&mut self) {
        (0..self.entries.len()).for_each(|id| self.sync(id));
    }

    fn keep_names<'n>(&mut self, namings: impl Iterator<Item = &'n Vec<NameChange>>) {
        for naming in namings.flatten() {
            naming.apply(&mut self.entries[naming.folder].synced_names);
        }
    }

    /// Writes what a power failure leaves into the new folder `to`.
    pub(crate) fn lose_power(mut self, to: &Path, random: &mut fastrand::Rng) -> io::Result<()> {
        let namings = std::mem::take(&mut self.unsynced);
        self.keep_names(namings.iter().take(some_of(namings.len(), random)));
        self.write_entry(ROOT, to, random)
    }

    fn write_entry(&mut self, id: Id, to: &Path, random: &mut fastrand::Rng) -> io::Result<()> {
        let entry = &mut self.entries[id];
        if entry.is_folder {
            std::fs::create_dir(to)?;
            for (name, inner) in entry.synced_names.clone() {
                self.write_entry(inner, &to.join(name), random)?;
            }
            return Ok(());
        }
        // In a torn file, each sector persists a different prefix of the writes.
        let (all, mut random) = (entry.unsynced.len(), random.fork());
        let (kept, is_torn) = (some_of(all, &mut random), random.bool());
        let mut sectors = BTreeMap::new();
        let of_sector = |sector| match is_torn {
            true => *(sectors.entry(sector)).or_insert_with(|| some_of(all, &mut random)),
            false => kept,
        };
        entry.keep(of_sector, kept);
        std::fs::write(to, &entry.synced)
    }
}

/// How many of `all` changes have reached the disk: often none, and often all.
fn some_of(all: usize, random: &mut fastrand::Rng) -> usize {
    [0, all, random.usize(..=all)][random.usize(..3)]
}

impl Entry {
    /// Persists a prefix of the unsynced changes, and discards the rest. `of_sector` gives the prefix length for writes to a sector,
    /// and `of_size` for resizes.
    fn keep(&mut self, mut of_sector: impl FnMut(usize) -> usize, of_size: usize) {
        for (number, change) in std::mem::take(&mut self.unsynced).into_iter().enumerate() {
            match change {
                Change::Resize(size) if number < of_size => self.synced.resize(size, 0),
                Change::Resize(_) => {}
                Change::Write { offset, bytes } => {
                    let end = offset + bytes.len();
                    for sector in offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES) {
                        let from = offset.max(sector * SECTOR_BYTES);
                        let to = end.min((sector + 1) * SECTOR_BYTES);
                        if number < of_sector(sector) {
                            self.synced.resize(self.synced.len().max(to), 0);
                            self.synced[from..to]
                                .copy_from_slice(&bytes[from - offset..to - offset]);
                        }
                    }
                }
            }
        }
    }
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<OsString, Id>) {
        match self.target {
            Some(id) => names.insert(self.name.clone(), id),
            None => names.remove(&self.name),
        };
    }
}
