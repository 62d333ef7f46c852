//! Encrypts the files of a data directory in which no node runs.
//!
//! Each file is copied, synced, and renamed over the plain one. Its header tells which of the two it is, so after a crash the
//! work goes on where it was. The caller marks the directory as partly encrypted before, and as wholly encrypted after.

use std::io;

use tidemark_host::DiskPath;
use tidemark_host::data_directory::{NAMES, SPOOL};

use crate::disk::{has_header, stays_plain};
use crate::file::OVERHEAD;

/// Why a directory was not encrypted.
#[derive(Debug, thiserror::Error)]
pub enum InPlaceError {
    #[error("'{path}' is not one of a node's files: move it out of the data directory")]
    Foreign { path: DiskPath },
    #[error("that needs {needed} bytes of free disk, and there are {free}")]
    Room { needed: u64, free: u64 },
    #[error("the node was stopped; its next start continues")]
    Stopped,
    #[error("cannot read or write '{path}'")]
    Io { path: DiskPath, source: io::Error },
}

/// The files of a directory that are still to be encrypted.
#[derive(Debug)]
pub struct PlainFiles {
    root: DiskPath,
    files: Vec<DiskPath>,
    folders: Vec<DiskPath>,
    /// The sum of the files' sizes.
    pub bytes: u64,
    largest: u64,
}

/// The suffix of a copy that is being written.
const UNFINISHED: &str = ".encrypting";

fn at(path: &DiskPath) -> impl FnOnce(io::Error) -> InPlaceError {
    let path = path.clone();
    |source| InPlaceError::Io { path, source }
}

impl PlainFiles {
    /// Lists them, and changes nothing but to remove unfinished copies. `root` is on the plain disk.
    ///
    /// A name that no node writes is refused. If it is the operator's key, it must not be encrypted. If it is a node's file
    /// after all, it must not be left out.
    pub fn of(root: &DiskPath) -> Result<Self, InPlaceError> {
        let mut found = Self {
            root: root.clone(),
            files: Vec::new(),
            folders: vec![root.clone()],
            bytes: 0,
            largest: 0,
        };
        for path in root.list().map_err(at(root))? {
            let name = path.name().trim_end_matches(UNFINISHED);
            match name.trim_end_matches(".new") {
                name if name.starts_with('.') || [SPOOL, "lost+found"].contains(&name) => {}
                name if NAMES.contains(&name) => found.add(&path)?,
                _ => return Err(InPlaceError::Foreign { path }),
            }
        }
        // A header and the padding may each take a block of the file system.
        let needed = found.largest + 2 * OVERHEAD * found.files.len() as u64;
        match root.space().map_err(at(root))?.free {
            free if free < needed => Err(InPlaceError::Room { needed, free }),
            _ => Ok(found),
        }
    }

    fn add(&mut self, path: &DiskPath) -> Result<(), InPlaceError> {
        let seen = path.metadata().map_err(at(path))?;
        if seen.is_dir && path.name() != "lost+found" {
            self.folders.push(path.clone());
            let inside = path.list().map_err(at(path))?;
            return inside.iter().try_for_each(|it| self.add(it));
        }
        if path.name().ends_with(UNFINISHED) {
            return path.remove_file().map_err(at(path));
        }
        let has_content = seen.is_file && seen.size > 0 && !stays_plain(path);
        if has_content && !has_header(path).map_err(at(path))? {
            self.files.push(path.clone());
            self.bytes += seen.size;
            self.largest = self.largest.max(seen.size);
        }
        Ok(())
    }

    pub fn count(&self) -> usize {
        self.files.len()
    }

    /// Encrypts them durably, with the disk of `encrypted`. It asks `goes_on` before each file.
    pub fn encrypt(
        self,
        encrypted: &DiskPath,
        mut goes_on: impl FnMut() -> bool,
    ) -> Result<(), InPlaceError> {
        // Every start empties the spool. Its files are the only ones that begin with what a client chose.
        let spool = self.root.join(SPOOL);
        for path in spool.list().unwrap_or_default() {
            let removed = path.remove_file().or_else(|_| path.remove_dir_all());
            removed.map_err(at(&path))?;
        }
        for path in &self.files {
            if !goes_on() {
                return Err(InPlaceError::Stopped);
            }
            let copy = encrypted.with_path(path);
            let copy = copy.with_file_name(format!("{}{UNFINISHED}", path.name()));
            let copied = path.copy(&copy).and_then(|file| file.sync_all());
            let copied = copied.inspect_err(|_| _ = copy.remove_file());
            copied.and_then(|()| copy.rename(path)).map_err(at(path))?;
        }
        let sync = |folder: &DiskPath| folder.sync().map_err(at(folder));
        self.folders.iter().try_for_each(sync)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use tidemark_host::TempDir;

    use super::*;
    use crate::{DataKey, EncryptedDisk, find_encrypted_file};

    #[test]
    fn work_that_is_broken_off_after_each_file_ends_with_all_files_encrypted_once() {
        let home = TempDir::new().unwrap();
        let (plain, names) = (home.path(), ["chain", "log/1", "databases/a/main.db"]);
        for name in names.iter().chain(&["spool/upload", "node.toml"]) {
            let path = plain.join(name);
            path.parent().unwrap().create_dir_all().unwrap();
            path.write(name).unwrap();
        }
        assert_eq!(find_encrypted_file(plain), None);
        let encrypted = EncryptedDisk::over(plain, &DataKey::generate());
        for left in (1..=names.len()).rev() {
            plain.join("chain.encrypting").write("torn").unwrap();
            let (files, mut is_first) = (PlainFiles::of(plain).unwrap(), true);
            assert_eq!(files.count(), left);
            let ended = files.encrypt(&encrypted, || std::mem::take(&mut is_first));
            assert_eq!(ended.is_ok(), left == 1);
        }
        for name in names {
            assert!(has_header(&plain.join(name)).unwrap());
            assert_eq!(encrypted.join(name).read_to_string().unwrap(), name);
        }
        assert_eq!(plain.join("node.toml").read().unwrap(), b"node.toml");
        assert!(!plain.join("spool/upload").exists());
        assert!(find_encrypted_file(plain).is_some());
    }

    #[test]
    fn file_of_the_operator_is_refused() {
        let home = TempDir::new().unwrap();
        home.path().join("data.key").write("mine").unwrap();
        let refused = PlainFiles::of(home.path()).unwrap_err();
        assert!(matches!(refused, InPlaceError::Foreign { .. }), "{refused}");
    }
}
