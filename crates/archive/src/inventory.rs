//! What was there when a history was proved last.
//!
//! A history with a hole looks like one that was paused. So the file `proved` has a line for each file that states rest on:
//! its name, how many bytes of it were whole, and the newest moment that needs it. They are synced before they are listed,
//! and taken off the list before they are removed.

use std::collections::HashMap;
use std::fmt::Write as _;
use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};

use crate::error::{ArchiveError, at, damaged};
use crate::files::{self, NEW};
use crate::history::History;

/// Name of the list.
const PROVED: &str = "proved";

/// A file that was there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Item {
    /// How much of it was whole.
    bytes: u64,
    /// When the newest state was committed that needs it, in milliseconds since 1970.
    needed_ms: u64,
}

type Items = HashMap<String, Item>;

impl History {
    /// Its files, and how many bytes of each are whole.
    pub fn files(&self) -> Result<Vec<(String, u64)>, ArchiveError> {
        let segments = self.segments.iter();
        let segments =
            segments.map(|segment| Ok((name(&segment.path), segment.bytes - segment.torn)));
        let images = self.images.iter();
        let images = images.map(|(path, _)| Ok((name(path), length(path)?)));
        segments.chain(images).collect()
    }

    /// Fails if less is whole of one of these files of another history, which this is a copy of.
    pub fn check_has(&self, files: &[(String, u64)]) -> Result<(), ArchiveError> {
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

    /// Notes that all of it was proved: from now on [`History::check_files`] finds out if a part of it is missing.
    pub fn note_proved(&self) -> Result<(), ArchiveError> {
        let known = read(self.directory())?;
        let mut items = Items::new();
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
                let file = File::open(&path).map_err(at("open", &path))?;
                file.sync_all().map_err(at("sync", &path))?;
            }
        }
        write(self.directory(), &items)
    }

    /// Fails if something is missing that was there when the history was proved last, and that states since `horizon_ms`
    /// need.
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
                None if files::age(&path, files::SEGMENT).is_some() => 0,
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

/// The files that were there at the last proof, each with the number of its bytes that were whole.
pub(crate) fn proved_files(directory: &Path) -> Result<Vec<(String, u64)>, ArchiveError> {
    let items = read(directory)?.into_iter();
    Ok(items.map(|(name, item)| (name, item.bytes)).collect())
}

/// Takes files off the list that are about to be removed.
pub(crate) fn let_go<'p>(
    directory: &Path,
    removed: impl Iterator<Item = &'p Path>,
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

fn name(path: &Path) -> String {
    let name = path.file_name().unwrap_or_default();
    name.to_string_lossy().into_owned()
}

/// Bytes of a file. None if it is not there.
fn length(path: &Path) -> Result<u64, ArchiveError> {
    match std::fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
        read => Ok(read.map_err(at("measure", path))?.len()),
    }
}

fn read(directory: &Path) -> Result<Items, ArchiveError> {
    let path = directory.join(PROVED);
    let text = match std::fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Items::new()),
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

/// Replaces the list whole.
fn write(directory: &Path, items: &Items) -> Result<(), ArchiveError> {
    let mut lines: Vec<_> = items.iter().collect();
    lines.sort_unstable_by_key(|(name, _)| *name);
    let mut text = String::new();
    for (name, Item { bytes, needed_ms }) in lines {
        writeln!(text, "{name} {bytes} {needed_ms}").expect("a string takes all");
    }
    let path: PathBuf = directory.join(PROVED);
    let beside = path.with_extension(NEW);
    let written = File::create(&beside).and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all()
    });
    written.map_err(at("write", &beside))?;
    std::fs::rename(&beside, &path).map_err(at("put in place", &path))?;
    files::sync_directory(directory)
}
