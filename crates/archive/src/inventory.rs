//! The inventory (the file `proved`) lists the files that a history had at its last restore test, so that a lost file is detected.
//!
//! Without it, a lost file would look like a period in which archiving was paused. Each line has a file's name, its valid length, and
//! the time of the newest state that needs it. A file is synced before it is listed, and unlisted before it is deleted.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::io::ErrorKind;

use tidemark_host::{DiskPath, if_exists};
use tidemark_protocol::Position;

use crate::error::{ArchiveError, at, damaged};
use crate::files::{self, IMAGE, SEGMENT};
use crate::history::History;
use crate::link::Link;

/// The name of the inventory file.
const INVENTORY: &str = "proved";

/// The inventory's entry for one file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Item {
    /// The valid length of the file at the last restore test.
    bytes: u64,
    /// The commit time of the newest state that needs the file, in milliseconds since 1970.
    needed_ms: u64,
}

type Inventory = HashMap<String, Item>;

/// A file of a history, and the states that it covers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileInfo {
    /// The first state. The file is named by it.
    pub first: Position,
    /// The last state of a segment. `None`: the file is an image.
    pub last: Option<Position>,
    /// The valid length of the file, without a torn tail.
    pub bytes: u64,
}

impl FileInfo {
    /// The name of the file.
    pub fn name(&self) -> String {
        let kind = self.last.map_or(IMAGE, |_| SEGMENT);
        files::name(&self.first, kind)
    }

    /// Whether a file of a history can have this name.
    pub fn is_name(name: &str) -> bool {
        let is_of = |kind| files::age(name.as_ref(), kind).is_some();
        !name.contains('/') && (is_of(IMAGE) || is_of(SEGMENT) || name == Link::FILE)
    }
}

impl History {
    /// Lists the history's segments, then its images, each oldest first. A link is left out.
    pub fn file_infos(&self) -> Result<Vec<FileInfo>, ArchiveError> {
        let segments = self.segments.iter();
        let segments = segments.map(|segment| (segment.start.base, Some(segment.last())));
        let images = self.images.iter().map(|(_, image)| (image.position, None));
        let parts = segments.chain(images).zip(self.files()?);
        let parts = parts.filter(|(_, (name, _))| name != Link::FILE);
        let parts = parts.map(|((first, last), (_, bytes))| FileInfo { first, last, bytes });
        Ok(parts.collect())
    }

    /// Returns the name and the valid length of each file.
    pub fn files(&self) -> Result<Vec<(String, u64)>, ArchiveError> {
        let segments = self.segments.iter();
        let segments =
            segments.map(|segment| Ok((name(&segment.path), segment.bytes - segment.torn)));
        let images = self.images.iter();
        let images = images.map(|(path, _)| Ok((name(path), length(path)?)));
        segments.chain(images).collect()
    }

    /// Fails unless this history has each of `files` with at least the given length. Used to check a backup against its original.
    pub fn check_has_files(&self, files: &[(String, u64)]) -> Result<(), ArchiveError> {
        self.check_headers()?;
        let here: HashMap<_, _> = self.files()?.into_iter().collect();
        for (name, bytes) in files {
            let got = here.get(name).copied().unwrap_or(0);
            if got < *bytes {
                let reason = format!("{bytes} bytes of it were copied, and {got} are whole");
                return Err(damaged(&self.directory().join(name), reason));
            }
        }
        Ok(())
    }

    /// Records that all files passed a restore test. From now on [`History::check_files`] detects if one is lost or truncated.
    pub fn mark_tested(&self) -> Result<(), ArchiveError> {
        let known = read(self.directory())?;
        let mut items = Inventory::new();
        for stretch in self.stretches() {
            if stretch.restorable.is_none() {
                continue;
            }
            let needed_ms = stretch.last_ms;
            let inside =
                |position| stretch.last.reached(position) && stretch.first.age(position).is_le();
            let segments = self.segments.iter();
            let segments = segments.filter(|segment| inside(&segment.start.base));
            let segments = segments.map(|segment| (&segment.path, segment.bytes - segment.torn));
            let images = self.images.iter();
            let images = images.filter(|(_, image)| inside(&image.position));
            for (path, bytes) in segments {
                items.insert(name(path), Item { bytes, needed_ms });
            }
            for (path, _) in images {
                let bytes = length(path)?;
                items.insert(name(path), Item { bytes, needed_ms });
            }
        }
        if items == known {
            return Ok(());
        }
        for (name, item) in &items {
            if known
                .get(name)
                .is_none_or(|known| known.bytes != item.bytes)
            {
                let path = self.directory().join(name);
                let file = path.open().map_err(at("open", &path))?;
                file.sync_all().map_err(at("sync", &path))?;
            }
        }
        write(self.directory(), &items)
    }

    /// Fails if a file was lost or truncated since the last restore test. Ignores files only needed before `horizon_ms`.
    pub fn check_files(&self, horizon_ms: u64) -> Result<(), ArchiveError> {
        self.check_headers()?;
        let segments = self.segments.iter();
        let segments: HashMap<_, _> = segments
            .map(|segment| (name(&segment.path), segment.bytes - segment.torn))
            .collect();
        for (name, Item { bytes, needed_ms }) in read(self.directory())? {
            let path = self.directory().join(&name);
            let got = match segments.get(&name) {
                Some(whole) => *whole,
                None if files::age(&path, SEGMENT).is_some() => 0,
                None => length(&path)?,
            };
            if got < bytes && needed_ms >= horizon_ms {
                let reason = format!("{bytes} bytes of it were proved, and {got} are left");
                return Err(damaged(&path, reason));
            }
        }
        Ok(())
    }
}

/// Returns the name and the valid length of each file as of the last restore test.
pub(crate) fn tested_files(directory: &DiskPath) -> Result<Vec<(String, u64)>, ArchiveError> {
    let items = read(directory)?.into_iter();
    Ok(items.map(|(name, item)| (name, item.bytes)).collect())
}

/// Removes the inventory's entries for files that are about to be deleted.
pub(crate) fn unlist<'p>(
    directory: &DiskPath,
    removed: impl Iterator<Item = &'p DiskPath>,
) -> Result<(), ArchiveError> {
    let mut items = read(directory)?;
    let count = items.len();
    for path in removed {
        items.remove(&name(path));
    }
    if items.len() == count {
        return Ok(());
    }
    write(directory, &items)
}

fn name(path: &DiskPath) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

/// Returns the length of a file, or zero if it is missing.
fn length(path: &DiskPath) -> Result<u64, ArchiveError> {
    let size = if_exists(path.size()).map_err(at("measure", path))?;
    Ok(size.unwrap_or(0))
}

fn read(directory: &DiskPath) -> Result<Inventory, ArchiveError> {
    let path = directory.join(INVENTORY);
    let text = match path.read_to_string() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Inventory::new()),
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            return Err(damaged(&path, "it is no text"));
        }
        read => read.map_err(at("read", &path))?,
    };
    let item = |line: &str| {
        let mut fields = line.split(' ');
        let name = fields.next()?.to_owned();
        let mut number = || fields.next()?.parse().ok();
        let (bytes, needed_ms) = (number()?, number()?);
        Some((name, Item { bytes, needed_ms }))
    };
    let items = text.lines().map(|line| {
        item(line).ok_or_else(|| damaged(&path, format!("'{line}' is no file, bytes and time")))
    });
    items.collect()
}

/// Replaces the inventory file durably.
fn write(directory: &DiskPath, items: &Inventory) -> Result<(), ArchiveError> {
    let mut lines: Vec<_> = items.iter().collect();
    lines.sort_unstable_by_key(|(name, _)| *name);
    let mut text = String::new();
    for (name, Item { bytes, needed_ms }) in lines {
        writeln!(text, "{name} {bytes} {needed_ms}").expect("a string takes all");
    }
    let path = directory.join(INVENTORY);
    path.replace(text.as_bytes()).map_err(at("write", &path))
}
