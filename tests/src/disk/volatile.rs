//! Files in memory that track what was synced. After a power failure they hold what a journalling file system may leave, such
//! as ext4 with ordered data.
//!
//! - Synced content survives. Each later write or change of length survives or not, independently of the others. A write may
//!   survive in single sectors of 512 bytes. Where a file grew, zeros may replace what was written.
//! - Creations, renames and removals survive in order, up to some moment. Syncing a directory makes all earlier ones durable.
//!   So does syncing a file that has grown or has a new name.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ffi::{OsStr, OsString};

/// The size of an atomic disk write.
const SECTOR_BYTES: usize = 512;
/// The most unsynced changes per file. Beyond that, the oldest become durable without a sync.
const PENDING_MAX: usize = 8192;

/// An inode number.
pub(super) type Ino = u64;
/// The top directory.
pub(super) const ROOT: Ino = 1;

type Names = BTreeMap<OsString, Ino>;

/// An in-memory file system that can lose its unsynced changes.
#[derive(Debug)]
pub(super) struct Volatile {
    files: HashMap<Ino, File>,
    directories: HashMap<Ino, Names>,
    /// The durable directory entries.
    durable: HashMap<Ino, Names>,
    /// The unsynced directory changes.
    pending: VecDeque<NameChange>,
    next: Ino,
}

/// The content of a file.
#[derive(Clone, Debug, Default)]
struct File {
    now: Vec<u8>,
    /// The durable content.
    durable: Vec<u8>,
    /// The unsynced changes.
    pending: VecDeque<Change>,
}

#[derive(Clone, Debug)]
enum Change {
    Write(usize, Vec<u8>),
    Length(usize),
}

/// A directory change. It replaces any existing entry of the same name.
#[derive(Clone, Debug)]
enum NameChange {
    Directory(Ino),
    Put(Ino, OsString, Ino),
    Remove(Ino, OsString),
    Move((Ino, OsString), (Ino, OsString), Ino),
}

/// What was lost when the power failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Lost {
    /// File changes that were lost completely.
    pub changes: u64,
    /// Writes of which only some sectors survived.
    pub torn: u64,
    /// Directory changes that were lost.
    pub names: u64,
}

impl Lost {
    /// Adds the losses of another power failure.
    pub fn add(&mut self, other: Self) {
        let Self {
            changes,
            torn,
            names,
        } = other;
        self.changes += changes;
        self.torn += torn;
        self.names += names;
    }
}

impl Volatile {
    pub(super) fn new() -> Self {
        let empty = || HashMap::from([(ROOT, Names::new())]);
        Self {
            files: HashMap::new(),
            directories: empty(),
            durable: empty(),
            pending: VecDeque::new(),
            next: ROOT + 1,
        }
    }

    pub(super) fn look_up(&self, directory: Ino, name: &OsStr) -> Option<Ino> {
        self.directories.get(&directory)?.get(name).copied()
    }

    pub(super) fn is_directory(&self, ino: Ino) -> bool {
        self.directories.contains_key(&ino)
    }

    /// The length of a file. `None` if there is none of this number.
    pub(super) fn length(&self, ino: Ino) -> Option<usize> {
        Some(self.files.get(&ino)?.now.len())
    }

    /// What is in a directory.
    pub(super) fn names(&self, directory: Ino) -> Option<impl Iterator<Item = (&OsString, Ino)>> {
        let names = self.directories.get(&directory)?;
        Some(names.iter().map(|(name, ino)| (name, *ino)))
    }

    /// Makes an empty file, or a directory.
    pub(super) fn make(&mut self, directory: Ino, name: &OsStr, is_directory: bool) -> Ino {
        let ino = self.next;
        self.next += 1;
        if is_directory {
            self.directories.insert(ino, Names::new());
            self.pending.push_back(NameChange::Directory(ino));
        } else {
            self.files.insert(ino, File::default());
        }
        self.name(NameChange::Put(directory, name.to_owned(), ino));
        ino
    }

    pub(super) fn remove(&mut self, directory: Ino, name: &OsStr) {
        self.name(NameChange::Remove(directory, name.to_owned()));
    }

    /// Renames a file, replacing any at `to`. Returns false if `from` does not exist.
    pub(super) fn rename(&mut self, from: (Ino, &OsStr), to: (Ino, &OsStr)) -> bool {
        let Some(ino) = self.look_up(from.0, from.1) else {
            return false;
        };
        let (from, to) = ((from.0, from.1.to_owned()), (to.0, to.1.to_owned()));
        self.name(NameChange::Move(from, to, ino));
        true
    }

    fn name(&mut self, naming: NameChange) {
        naming.apply(&mut self.directories);
        self.pending.push_back(naming);
    }

    pub(super) fn read(&self, ino: Ino, offset: usize, count: usize) -> Option<&[u8]> {
        let now = &self.files.get(&ino)?.now;
        let from = offset.min(now.len());
        Some(&now[from..from.saturating_add(count).min(now.len())])
    }

    /// False if there is no such file.
    pub(super) fn write(&mut self, ino: Ino, offset: usize, bytes: &[u8]) -> bool {
        self.change(ino, Change::Write(offset, bytes.to_owned()))
    }

    /// Truncates a file, or extends it with zeros. Returns false if it does not exist.
    pub(super) fn set_length(&mut self, ino: Ino, length: usize) -> bool {
        self.change(ino, Change::Length(length))
    }

    fn change(&mut self, ino: Ino, change: Change) -> bool {
        let Some(file) = self.files.get_mut(&ino) else {
            return false;
        };
        change.apply(&mut file.now);
        file.pending.push_back(change);
        if file.pending.len() > PENDING_MAX
            && let Some(oldest) = file.pending.pop_front()
        {
            oldest.apply(&mut file.durable);
        }
        true
    }

    /// Makes the content of a file durable. False if there is none.
    pub(super) fn sync(&mut self, ino: Ino) -> bool {
        let Some(file) = self.files.get_mut(&ino) else {
            return false;
        };
        let length = file.durable.len();
        for change in file.pending.drain(..) {
            change.apply(&mut file.durable);
        }
        let is_longer = file.durable.len() > length;
        let is_named = |naming: &NameChange| match naming {
            NameChange::Put(_, _, named) | NameChange::Move(_, _, named) => *named == ino,
            NameChange::Directory(_) | NameChange::Remove(..) => false,
        };
        if is_longer || self.pending.iter().any(is_named) {
            self.sync_names();
        }
        true
    }

    /// Makes all names durable.
    pub(super) fn sync_names(&mut self) {
        for naming in self.pending.drain(..) {
            naming.apply(&mut self.durable);
        }
    }

    /// Simulates a power failure: a random part of the unsynced changes is lost.
    pub(super) fn fail(&mut self, random: &mut fastrand::Rng) -> Lost {
        let mut lost = Lost::default();
        let names = random.usize(0..=self.pending.len());
        lost.names = (self.pending.len() - names) as u64;
        for naming in self.pending.drain(..).take(names) {
            naming.apply(&mut self.durable);
        }
        self.directories = self.durable.clone();
        // The probability that an unsynced change survives varies from one failure to the next.
        let chance = random.choice([0.0, 0.1, 0.5, 0.9]).unwrap_or(0.0);
        let named: Vec<_> = self.durable.values().flat_map(BTreeMap::values).collect();
        let named: std::collections::HashSet<_> = named.into_iter().copied().collect();
        self.files.retain(|ino, _| named.contains(ino));
        // Sort by inode, so that the result depends only on the seed.
        let mut files: Vec<_> = self.files.iter_mut().collect();
        files.sort_unstable_by_key(|(ino, _)| **ino);
        for (_, file) in files {
            let pending = std::mem::take(&mut file.pending);
            for change in pending {
                change.survive(&mut file.durable, chance, random, &mut lost);
            }
            file.now.clone_from(&file.durable);
        }
        lost
    }
}

impl Change {
    fn apply(&self, content: &mut Vec<u8>) {
        match self {
            Self::Write(offset, bytes) => {
                let end = offset + bytes.len();
                if content.len() < end {
                    content.resize(end, 0);
                }
                content[*offset..end].copy_from_slice(bytes);
            }
            Self::Length(length) => content.resize(*length, 0),
        }
    }

    /// Randomly applies all, part or none of this change.
    fn survive(
        self,
        content: &mut Vec<u8>,
        chance: f64,
        random: &mut fastrand::Rng,
        lost: &mut Lost,
    ) {
        let fate = random.f64();
        if fate < chance {
            return self.apply(content);
        }
        // A quarter of the writes that do not survive whole are torn.
        if let Self::Write(offset, bytes) = &self
            && random.u8(..4) == 0
        {
            lost.torn += 1;
            if random.bool() && content.len() < offset + bytes.len() {
                content.resize(offset + bytes.len(), 0);
            }
            let mut at = 0;
            while at < bytes.len() {
                // Sector boundaries are relative to the file, not to the write.
                let end = ((offset + at) / SECTOR_BYTES + 1) * SECTOR_BYTES - offset;
                let end = end.min(bytes.len());
                if random.bool() {
                    Self::Write(offset + at, bytes[at..end].to_owned()).apply(content);
                }
                at = end;
            }
            return;
        }
        lost.changes += 1;
    }
}

impl NameChange {
    fn apply(&self, directories: &mut HashMap<Ino, Names>) {
        match self {
            Self::Directory(ino) => {
                directories.entry(*ino).or_default();
            }
            Self::Put(directory, name, ino) => {
                let names = directories.entry(*directory).or_default();
                names.insert(name.clone(), *ino);
            }
            Self::Remove(directory, name) => {
                directories.entry(*directory).or_default().remove(name);
            }
            Self::Move(from, to, ino) => {
                directories.entry(from.0).or_default().remove(&from.1);
                let names = directories.entry(to.0).or_default();
                names.insert(to.1.clone(), *ino);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn name(text: &str) -> &OsStr {
        OsStr::new(text)
    }

    fn content(disk: &Volatile, text: &str) -> Option<Vec<u8>> {
        let ino = disk.look_up(ROOT, name(text))?;
        Some(disk.read(ino, 0, usize::MAX).unwrap().to_owned())
    }

    /// Returns the possible contents of a file after a power failure, over many seeds.
    fn fates(make: impl Fn(&mut Volatile), text: &str) -> Vec<Option<Vec<u8>>> {
        let mut fates: Vec<_> = (0..500)
            .map(|seed| {
                let mut disk = Volatile::new();
                make(&mut disk);
                disk.fail(&mut fastrand::Rng::with_seed(seed));
                content(&disk, text)
            })
            .collect();
        fates.sort_unstable();
        fates.dedup();
        fates
    }

    #[test]
    fn what_was_synced_is_there_and_nothing_else_is_sure() {
        let written = |synced: bool| {
            move |disk: &mut Volatile| {
                let ino = disk.make(ROOT, name("a"), false);
                disk.write(ino, 0, b"one");
                disk.sync(ino);
                disk.write(ino, 0, b"two");
                if synced {
                    disk.sync(ino);
                }
            }
        };
        assert_eq!(fates(written(true), "a"), [Some(b"two".to_vec())]);
        let unsure = [Some(b"one".to_vec()), Some(b"two".to_vec())];
        assert_eq!(fates(written(false), "a"), unsure);
    }

    #[test]
    fn writes_are_lost_in_any_order_and_torn_between_sectors() {
        let both = |disk: &mut Volatile| {
            let ino = disk.make(ROOT, name("a"), false);
            disk.write(ino, 0, &[1; 2 * SECTOR_BYTES]);
            disk.sync(ino);
            disk.write(ino, 0, &[2; 2 * SECTOR_BYTES]);
            disk.write(ino, SECTOR_BYTES, &[3; SECTOR_BYTES]);
        };
        let fates = fates(both, "a");
        let has = |first: u8, second: u8| {
            let halves = [[first; SECTOR_BYTES], [second; SECTOR_BYTES]].concat();
            fates.contains(&Some(halves))
        };
        assert!(has(1, 1) && has(2, 2) && has(2, 3) && has(1, 3) && has(2, 1) && has(1, 2));
        assert_eq!(fates.len(), 6, "no sector is a mixture");
    }

    #[test]
    fn a_file_that_replaces_another_is_the_old_or_the_new_one_if_it_was_synced() {
        let replaced = |synced: bool| {
            move |disk: &mut Volatile| {
                let old = disk.make(ROOT, name("a"), false);
                disk.write(old, 0, b"old");
                disk.sync(old);
                let new = disk.make(ROOT, name("b"), false);
                disk.write(new, 0, b"new");
                if synced {
                    disk.sync(new);
                }
                assert!(disk.rename((ROOT, name("b")), (ROOT, name("a"))));
            }
        };
        let whole = [Some(b"new".to_vec()), Some(b"old".to_vec())];
        assert_eq!(fates(replaced(true), "a"), whole);
        let fates = fates(replaced(false), "a");
        assert!(fates.contains(&Some(Vec::new())), "a name without content");
    }

    #[test]
    fn names_go_back_in_order_and_stay_once_their_directory_was_synced() {
        let made = |synced: bool| {
            move |disk: &mut Volatile| {
                disk.make(ROOT, name("a"), false);
                disk.make(ROOT, name("b"), false);
                if synced {
                    disk.sync_names();
                }
            }
        };
        assert_eq!(fates(made(true), "b"), [Some(Vec::new())]);
        assert_eq!(fates(made(false), "b"), [None, Some(Vec::new())]);
        for seed in 0..100 {
            let mut disk = Volatile::new();
            made(false)(&mut disk);
            disk.fail(&mut fastrand::Rng::with_seed(seed));
            let (a, b) = (content(&disk, "a"), content(&disk, "b"));
            assert!(a.is_some() || b.is_none(), "the second without the first");
        }
    }
}
