//! The file system abstraction through which a node does all file I/O, including SQLite's.
//!
//! A [`DiskPath`] pairs a path with its [`Disk`], and opens as a [`DiskFile`]. Encrypted and simulated disks implement [`Disk`] and
//! [`OpenFile`], whose default methods use the real file system.

mod file;
mod path;
mod reserve;
mod slow;
mod space;
mod temp_dir;

use std::ffi::OsStr;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use file::DiskFile;
pub use path::DiskPath;
pub use reserve::ReserveDisk;
pub use slow::{Flush, SlowDisk};
pub use space::Space;
pub use temp_dir::TempDir;

use crate::os;

/// Below this many free inodes, each counts for at most [`INODE_BYTES`] of free space, so running out looks like a full disk.
const INODES_FEW: u64 = 16 << 10;
const INODE_BYTES: u64 = 256 << 10;

/// A file system. Each method behaves like the function of the same name in [`std::fs`], and blocks.
pub trait Disk: Send + Sync + 'static {
    /// Opens a file, or a directory in order to sync it.
    fn open(&self, path: &Path, mode: Mode) -> io::Result<Arc<dyn OpenFile>> {
        let file = File::options()
            .read(true)
            .write(mode.writes)
            .append(mode.appends)
            .create(mode.creates)
            .create_new(mode.must_be_new)
            .truncate(mode.truncates)
            .mode(if mode.is_private { 0o600 } else { 0o666 })
            .open(path)?;
        Ok(Arc::new(file))
    }

    /// Makes a file without a name, which is gone when it is closed.
    fn temporary_file(&self, directory: &Path) -> io::Result<Arc<dyn OpenFile>> {
        Ok(Arc::new(tempfile::tempfile_in(directory)?))
    }

    /// Makes a directory in `directory` whose name begins with `prefix` and is new. Only this user may enter it, as it may get rows.
    fn temporary_dir(&self, directory: &Path, prefix: &str) -> io::Result<PathBuf> {
        let mut builder = tempfile::Builder::new();
        builder
            .prefix(prefix)
            .permissions(fs::Permissions::from_mode(0o700));
        Ok(builder.tempdir_in(directory)?.keep())
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        fs::metadata(path).map(Metadata::from)
    }

    /// Passes each name in a directory to `each`, in any order.
    fn list(&self, directory: &Path, each: &mut dyn FnMut(&OsStr)) -> io::Result<()> {
        fs::read_dir(directory)?.try_for_each(|it| it.map(|it| each(&it.file_name())))
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        fs::canonicalize(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        fs::create_dir(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    /// Measures the file system that `path` is on.
    fn space(&self, path: &Path) -> io::Result<Space> {
        let stat = rustix::fs::statvfs(path)?;
        if stat.f_blocks == 0 {
            return Ok(Space::UNKNOWN);
        }
        let [free, all] = [stat.f_bavail, stat.f_blocks].map(|it| it.saturating_mul(stat.f_frsize));
        // Some file systems allocate inodes on demand, and report a total of zero.
        let by_inodes =
            (stat.f_files > 0 && stat.f_favail < INODES_FEW).then(|| stat.f_favail * INODE_BYTES);
        Ok(Space {
            free: free.min(by_inodes.unwrap_or(free)),
            reserved: 0,
            all,
        })
    }

    /// Makes everything on the file system of `file` durable. After `false` the caller must sync each file.
    ///
    /// It fails if any write there has failed since `file` was opened. A newer handle would miss an error that another caller has seen.
    fn try_sync_file_system(&self, file: &DiskFile) -> io::Result<bool> {
        os::try_sync_file_system(file.system_file())
    }

    /// Returns the simulation's scheduler for Raft log flushes. With `None`, flushes are not delayed.
    fn slow(self: Arc<Self>) -> Option<Arc<dyn SlowDisk>> {
        None
    }
}

/// The operating system's file system, without any wrapper.
#[derive(Debug)]
pub struct SystemDisk;

impl Disk for SystemDisk {}

/// A file that a [`Disk`] has opened. Each method behaves like the [`File`] method of the same name.
pub trait OpenFile: Send + Sync + 'static {
    /// Returns the underlying operating system file.
    fn system_file(&self) -> &File;

    fn read_at(&self, into: &mut [u8], offset: u64) -> io::Result<usize> {
        FileExt::read_at(self.system_file(), into, offset)
    }

    /// Reads until `into` is full or the file ends. Returns the number of bytes read.
    fn fill_at(&self, into: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut done = 0;
        while done < into.len() {
            match self.read_at(&mut into[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(read) => done += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        FileExt::write_all_at(self.system_file(), bytes, offset)
    }

    /// Writes at the end of a file that was opened to append.
    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        self.system_file().write_all(bytes)
    }

    /// Like [`Self::append`], but may write only a part, and returns its length. On error, nothing was written.
    fn append_some(&self, bytes: &[u8]) -> io::Result<usize> {
        self.system_file().write(bytes)
    }

    fn set_len(&self, size: u64) -> io::Result<()> {
        self.system_file().set_len(size)
    }

    fn metadata(&self) -> io::Result<Metadata> {
        self.system_file().metadata().map(Metadata::from)
    }

    fn sync_all(&self) -> io::Result<()> {
        self.system_file().sync_all()
    }

    fn sync_data(&self) -> io::Result<()> {
        self.system_file().sync_data()
    }

    fn try_lock(&self) -> Result<(), TryLockError> {
        self.system_file().try_lock()
    }

    /// Makes this empty file a reflink copy of `from`. Returns `false` if it cannot, and the caller must copy the bytes.
    fn try_share_blocks(&self, from: &dyn OpenFile) -> bool {
        from.key_id().is_none() && os::try_share_blocks(from.system_file(), self.system_file())
    }

    /// Preallocates `bytes` from the file's start, without changing its length. Returns `false` if the file system cannot do that.
    fn try_allocate(&self, bytes: u64) -> io::Result<bool> {
        os::try_allocate(self.system_file(), bytes)
    }

    /// Identifies the key that encrypts the underlying file. `None` if it is not encrypted.
    fn key_id(&self) -> Option<u128> {
        None
    }
}

impl OpenFile for File {
    fn system_file(&self) -> &File {
        self
    }
}

/// How a file is opened. It can always be read.
#[derive(Clone, Copy, Debug)]
pub struct Mode {
    pub writes: bool,
    pub appends: bool,
    /// Create the file if it is missing.
    pub creates: bool,
    pub must_be_new: bool,
    pub truncates: bool,
    /// Make a newly created file readable only by its owner.
    pub is_private: bool,
    /// Let writes fail on a full disk. Otherwise a voter waits for free space ([`ReserveDisk`]).
    pub may_fail: bool,
}

impl Mode {
    pub const READ: Self = Self {
        writes: false,
        appends: false,
        creates: false,
        must_be_new: false,
        truncates: false,
        is_private: false,
        may_fail: false,
    };
    pub const WRITE: Self = Self {
        writes: true,
        ..Self::READ
    };
    pub const APPEND: Self = Self {
        appends: true,
        ..Self::WRITE
    };
    /// Makes a file, or empties the one that is there.
    pub const CREATE: Self = Self {
        truncates: true,
        ..Self::WRITE.or_create()
    };
    pub const CREATE_NEW: Self = Self {
        must_be_new: true,
        ..Self::WRITE.or_create()
    };

    pub const fn or_create(mut self) -> Self {
        self.creates = true;
        self
    }

    pub const fn private(mut self) -> Self {
        self.is_private = true;
        self
    }
}

/// The metadata of a file or directory.
#[derive(Clone, Copy, Debug)]
pub struct Metadata {
    /// The length in bytes.
    pub size: u64,
    /// The bytes allocated on disk, which excludes holes.
    pub allocated: u64,
    /// The number of hard links.
    pub links: u64,
    /// The modification time: seconds since 1970, and nanoseconds.
    pub modified: (i64, u32),
    pub is_file: bool,
    pub is_dir: bool,
}

impl From<fs::Metadata> for Metadata {
    fn from(stat: fs::Metadata) -> Self {
        Self {
            size: stat.len(),
            allocated: stat.blocks() * 512,
            links: stat.nlink(),
            modified: (stat.mtime(), u32::try_from(stat.mtime_nsec()).unwrap_or(0)),
            is_file: stat.is_file(),
            is_dir: stat.is_dir(),
        }
    }
}
