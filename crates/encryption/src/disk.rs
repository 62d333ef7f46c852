//! A disk that encrypts the content of files on another disk. Their names, sizes and times stay visible.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tidemark_host::data_directory::{DATABASES, IDENTITY, LISTEN, LOCK, RESERVE, SPOOL};
use tidemark_host::{Disk, DiskPath, Metadata, Mode, OpenFile, SlowDisk, Space};

use crate::DataKey;
use crate::cipher::{Cipher, MAGIC, Nonce};
use crate::file::{EncryptedFile, Shared, content_size};
use crate::keys::random;

/// The files that stay unencrypted. They are read without the key, and contain no database content.
const PLAIN: [&str; 4] = [IDENTITY, LISTEN, LOCK, RESERVE];
/// The maximum number of files that [`find_encrypted_file`] inspects.
const SAMPLE_FILES_MAX: usize = 16;

/// A disk that encrypts file contents. A process must write to a directory through only one instance.
#[derive(derive_more::Debug)]
#[debug("EncryptedDisk")]
pub struct EncryptedDisk {
    inner: Arc<dyn Disk>,
    cipher: Arc<Cipher>,
    open: Mutex<OpenFiles>,
}

struct OpenFiles {
    /// The state of each open file, keyed by device and inode, because a file may be renamed while it is open.
    shared: HashMap<(u64, u64), Weak<Shared>>,
    /// Entries of closed files are removed when `shared` reaches this size.
    sweep_at: usize,
    /// The last nonce issued. It starts at random and counts in the upper 64 bits, as sector numbers use the lower 64.
    last_nonce: u128,
}

impl EncryptedDisk {
    /// Returns the same path on a new disk, which encrypts with this key.
    pub fn over(path: &DiskPath, key: &DataKey) -> DiskPath {
        let disk = Self {
            inner: Arc::clone(path.disk()),
            cipher: Arc::new(Cipher::new(key)),
            open: Mutex::new(OpenFiles {
                shared: HashMap::new(),
                sweep_at: 0,
                last_nonce: u128::from_le_bytes(random()),
            }),
        };
        DiskPath::new(Arc::new(disk), path.to_path_buf())
    }

    /// Wraps an open file so that it is encrypted. Returns `None` for a directory.
    fn wrap_file(&self, file: &Arc<dyn OpenFile>) -> io::Result<Option<EncryptedFile>> {
        let stat = file.system_file().metadata()?;
        if !stat.is_file() {
            return Ok(None);
        }
        let shared = self.open.lock().share((stat.dev(), stat.ino()));
        let cipher = Arc::clone(&self.cipher);
        Ok(Some(EncryptedFile::new(shared, cipher, Arc::clone(file))))
    }
}

impl OpenFiles {
    fn share(&mut self, inode: (u64, u64)) -> Arc<Shared> {
        if let Some(shared) = self.shared.get(&inode).and_then(Weak::upgrade) {
            return shared;
        }
        if self.shared.len() >= self.sweep_at {
            self.shared.retain(|_, shared| shared.strong_count() > 0);
            self.sweep_at = 2 * self.shared.len() + 64;
        }
        self.last_nonce = self.last_nonce.wrapping_add(1 << 64);
        let shared = Arc::new(Shared::new(Nonce(self.last_nonce)));
        self.shared.insert(inode, Arc::downgrade(&shared));
        shared
    }
}

pub(crate) fn stays_plain(path: &Path) -> bool {
    let name = path.file_name().and_then(|it| it.to_str());
    name.is_some_and(|name| PLAIN.contains(&name.strip_suffix(".new").unwrap_or(name)))
}

/// Whether the file starts with an encryption header. `path` must be on the unencrypted disk. The header's second copy is ignored,
/// because a plain file may have client-chosen bytes there.
pub(crate) fn has_header(path: &DiskPath) -> io::Result<bool> {
    let mut magic = [0; MAGIC.len()];
    path.open()?.fill_at(&mut magic, 0)?;
    Ok(magic == MAGIC)
}

/// Returns an encrypted file under `folder`, if a small sample has one, so that a missing key is not mistaken for corruption.
/// `folder` is on the raw disk. Skips unreadable files, and the spool of client uploads, which could imitate a header.
pub fn find_encrypted_file(folder: &DiskPath) -> Option<DiskPath> {
    let (mut paths, mut files) = (vec![(folder.clone(), 0)], 0);
    while let Some((path, depth)) = paths.pop().filter(|_| files < SAMPLE_FILES_MAX) {
        if path.is_file() {
            files += 1;
            if has_header(&path).unwrap_or(false) {
                return Some(path);
            }
        } else if depth < 3 && path.name() != SPOOL {
            let inside = path.list().unwrap_or_default();
            paths.extend(inside.into_iter().map(|it| (it, depth + 1)));
        }
    }
    None
}

impl Disk for EncryptedDisk {
    fn open(&self, path: &Path, mode: Mode) -> io::Result<Arc<dyn OpenFile>> {
        if stays_plain(path) {
            return self.inner.open(path, mode);
        }
        // No append mode: an append rewrites the last block. No truncation: a crash could pair a new header with old content.
        let inner = Mode {
            appends: false,
            truncates: false,
            ..mode
        };
        let inner = self.inner.open(path, inner)?;
        let Some(file) = self.wrap_file(&inner)? else {
            return Ok(inner);
        };
        let is_database_file = path
            .ancestors()
            .nth(2)
            .is_some_and(|it| it.ends_with(DATABASES));
        match (file.is_foreign(is_database_file)?, mode.truncates) {
            (true, true) => inner.set_len(0)?,
            (true, false) => {
                let text = format!(
                    "'{}' is not encrypted with its directory's key. If a plain file was put there, set `encrypted` to \"partly\" \
                     in {IDENTITY}, and the next start encrypts it",
                    path.display()
                );
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            (false, true) => file.set_len(0)?,
            (false, false) => {}
        }
        Ok(Arc::new(file))
    }

    fn temporary_file(&self, directory: &Path) -> io::Result<Arc<dyn OpenFile>> {
        let file = self.wrap_file(&self.inner.temporary_file(directory)?)?;
        Ok(Arc::new(file.ok_or(io::ErrorKind::IsADirectory)?))
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let mut stat = self.inner.metadata(path)?;
        if stat.is_file && !stays_plain(path) {
            stat.size = content_size(stat.size);
        }
        Ok(stat)
    }

    fn temporary_dir(&self, directory: &Path, prefix: &str) -> io::Result<PathBuf> {
        self.inner.temporary_dir(directory, prefix)
    }

    fn list(&self, directory: &Path, each: &mut dyn FnMut(&OsStr)) -> io::Result<()> {
        self.inner.list(directory, each)
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        self.inner.canonicalize(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner.create_dir_all(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.hard_link(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.inner.remove_file(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        self.inner.remove_dir(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.inner.remove_dir_all(path)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.inner.space(path)
    }

    fn try_sync_file_system(&self, file: &tidemark_host::DiskFile) -> io::Result<bool> {
        self.inner.try_sync_file_system(file)
    }

    fn slow(self: Arc<Self>) -> Option<Arc<dyn SlowDisk>> {
        Arc::clone(&self.inner).slow()
    }
}
