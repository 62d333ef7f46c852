//! Encrypts the data directory of a stopped node in place.
//!
//! Each file is replaced atomically by an encrypted copy. Files that already have an encryption header are skipped, so the work can
//! resume after a crash. The caller marks the directory as partly encrypted until all files are done.

use std::io;
use std::os::unix::fs::{MetadataExt as _, fchown};

use tidemark_host::data_directory::{SPOOL, is_node_file};
use tidemark_host::{DiskFile, DiskPath};

use crate::disk::{has_header, stays_plain};
use crate::file::OVERHEAD;
use crate::parse_keys;

/// The reason why a directory was not encrypted.
#[derive(Debug, thiserror::Error)]
pub enum InPlaceError {
    #[error("'{path}' is not one of a node's files: move it out of the data directory")]
    Foreign { path: DiskPath },
    #[error(
        "'{path}' is a link, and the file that it leads to would stay readable: put that file in its place"
    )]
    Link { path: DiskPath },
    #[error("that needs {needed} bytes of free disk, and there are {free}")]
    NoSpace { needed: u64, free: u64 },
    #[error("cannot read or write '{path}'")]
    Io { path: DiskPath, source: io::Error },
}

/// The files of a directory that are still to be encrypted.
#[derive(Debug)]
pub struct PlainFiles {
    files: Vec<DiskPath>,
    folders: Vec<DiskPath>,
    /// The sum of the files' sizes.
    pub bytes: u64,
    largest: u64,
}

/// Files up to this size are checked for being a key file, in any folder. Key files are refused.
const KEY_FILE_BYTES_MAX: u64 = 4000;
/// The suffix of a copy that is being written.
const UNFINISHED: &str = ".encrypting";

fn io_error_at(path: &DiskPath) -> impl FnOnce(io::Error) -> InPlaceError {
    let path = path.clone();
    |source| InPlaceError::Io { path, source }
}

impl PlainFiles {
    /// Lists the unencrypted files under `root`, a path on the raw disk, and deletes copies left by an interrupted run.
    ///
    /// An unknown file name is an error: it could be a key file, which must not be encrypted, or data, which must be.
    pub fn of(root: &DiskPath) -> Result<Self, InPlaceError> {
        let mut found = Self {
            files: Vec::new(),
            folders: Vec::new(),
            bytes: 0,
            largest: 0,
        };
        found.add_folder(root, Some(""))?;
        // A header and the padding may each take a block of the file system.
        let needed = found.largest + 2 * OVERHEAD * found.files.len() as u64;
        match root.space().map_err(io_error_at(root))?.free {
            free if free < needed => Err(InPlaceError::NoSpace { needed, free }),
            _ => Ok(found),
        }
    }

    /// Adds a folder recursively. `checked` is its name for [`is_node_file`], or `None` for the deeper folders of a database or cell.
    fn add_folder(&mut self, folder: &DiskPath, checked: Option<&str>) -> Result<(), InPlaceError> {
        self.folders.push(folder.clone());
        let real = folder.canonicalize().map_err(io_error_at(folder))?;
        for path in folder.list().map_err(io_error_at(folder))? {
            let (name, is_top) = (path.name(), checked == Some(""));
            // Skip the spool of temporary files: startup empties it, and a client's upload could imitate an encryption header.
            if name.starts_with('.') || name == "lost+found" || is_top && name == SPOOL {
                continue;
            }
            if checked
                .is_some_and(|folder| !is_node_file(folder, name.trim_end_matches(UNFINISHED)))
            {
                return Err(InPlaceError::Foreign { path });
            }
            let stat = path.metadata().map_err(io_error_at(&path))?;
            if stat.is_dir {
                self.add_folder(&path, is_top.then_some(name))?;
            } else if name.ends_with(UNFINISHED) {
                path.remove_file().map_err(io_error_at(&path))?;
            } else if stat.is_file
                && stat.size > 0
                && !stays_plain(&path)
                && !has_header(&path).map_err(io_error_at(&path))?
            {
                if path.canonicalize().map_err(io_error_at(&path))? != real.join(name) {
                    return Err(InPlaceError::Link { path });
                }
                if stat.size <= KEY_FILE_BYTES_MAX
                    && path
                        .read_to_string()
                        .is_ok_and(|it| parse_keys(&it).is_ok())
                {
                    return Err(InPlaceError::Foreign { path });
                }
                self.bytes += stat.size;
                self.largest = self.largest.max(stat.size);
                self.files.push(path);
            }
        }
        Ok(())
    }

    pub fn contains(&self, path: &DiskPath) -> bool {
        self.files.contains(path)
    }

    pub fn count(&self) -> usize {
        self.files.len()
    }

    /// Durably encrypts the files through the disk of `encrypted`. Calls `should_continue` before each file, and stops and returns `false` if
    /// the callback does.
    pub fn encrypt(
        self,
        encrypted: &DiskPath,
        mut should_continue: impl FnMut() -> bool,
    ) -> Result<bool, InPlaceError> {
        for path in &self.files {
            if !should_continue() {
                return Ok(false);
            }
            let copy = encrypted.with_path(path);
            let copy = copy.with_file_name(format!("{}{UNFINISHED}", path.name()));
            let copied = copy_durably(path, &copy);
            let copied = copied.inspect_err(|_| _ = copy.remove_file());
            copied
                .and_then(|()| copy.rename(path))
                .map_err(io_error_at(path))?;
        }
        let sync = |folder: &DiskPath| folder.sync().map_err(io_error_at(folder));
        self.folders.iter().try_for_each(sync).map(|()| true)
    }
}

fn copy_durably(from: &DiskPath, to: &DiskPath) -> io::Result<()> {
    let copy = from.copy(to)?;
    copy_permissions(&from.open()?, &copy)?;
    copy.sync_all()
}

/// Gives a file the permissions and the owner of another, as far as this process and the file system can.
pub fn copy_permissions(from: &DiskFile, to: &DiskFile) -> io::Result<()> {
    let stat = from.system_file().metadata()?;
    let _ = fchown(to.system_file(), Some(stat.uid()), Some(stat.gid()));
    let _ = to.system_file().set_permissions(stat.permissions());
    Ok(())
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
        let database = "databases/00000000-0000-0000-0000-000000000000/main.db";
        let (plain, names) = (home.path(), ["chain", "log/r-1.wal", database]);
        for name in names.iter().chain(&["node.toml"]) {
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
            assert_eq!(ended.unwrap(), left == 1);
        }
        for name in names {
            assert!(has_header(&plain.join(name)).unwrap());
            assert_eq!(encrypted.join(name).read_to_string().unwrap(), name);
        }
        assert_eq!(plain.join("node.toml").read().unwrap(), b"node.toml");
        assert!(find_encrypted_file(plain).is_some());
    }

    #[test]
    fn plain_file_is_known_as_plain_whatever_its_rows_are() {
        let home = TempDir::new().unwrap();
        let content = [b"TMREQ\0\0\x01".to_vec(), crate::cipher::MAGIC.repeat(1000)];
        home.path().join("chain").write(content.concat()).unwrap();
        assert_eq!(find_encrypted_file(home.path()), None);
        assert_eq!(PlainFiles::of(home.path()).unwrap().count(), 1);
    }

    #[test]
    fn file_of_the_operator_is_refused() {
        for name in [
            "data.key",
            "archive/data.key",
            "archive/node-2/reach",
            "log/notes",
            "probe/data.key",
        ] {
            let home = TempDir::new().unwrap();
            let path = home.path().join(name);
            path.parent().unwrap().create_dir_all().unwrap();
            let content = if name.ends_with(".key") { "7" } else { "mine" };
            path.write(content.repeat(64)).unwrap();
            let refused = PlainFiles::of(home.path()).unwrap_err();
            assert!(matches!(refused, InPlaceError::Foreign { .. }), "{refused}");
        }
    }

    #[test]
    fn link_to_a_file_is_refused_and_a_private_file_stays_private() {
        let home = TempDir::new().unwrap();
        let (private, link) = (home.path().join("chain"), home.path().join("applied"));
        let mode = tidemark_host::Mode::CREATE.private();
        private.open_with(mode).unwrap().append(b"mine").unwrap();
        std::os::unix::fs::symlink(&private, &link).unwrap();
        let refused = PlainFiles::of(home.path()).unwrap_err();
        assert!(matches!(refused, InPlaceError::Link { .. }), "{refused}");
        link.remove_file().unwrap();
        let encrypted = EncryptedDisk::over(home.path(), &DataKey::generate());
        let files = PlainFiles::of(home.path()).unwrap();
        assert!(files.contains(&private) && files.encrypt(&encrypted, || true).unwrap());
        assert_eq!(std::fs::metadata(&private).unwrap().mode() & 0o777, 0o600);
    }
}
