//! A path together with the disk that it is on.

use std::cmp::Ordering;
use std::ffi::OsStr;
use std::hash::{Hash, Hasher};
use std::io::{self, BufReader, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::io::Errno;

use super::{Disk, DiskFile, Metadata, Mode, Space, SystemDisk};
use crate::block_until;

/// A large file is synced each time this much was written. A single large sync would stall the Raft log's writes.
const SYNC_EVERY_BYTES: usize = 1 << 20;
/// The maximum number of attempts, and their interval, to open a file while the process is out of file handles.
const TRIES_MAX: u32 = 2500;
const RETRY_INTERVAL: Duration = Duration::from_millis(2);

/// A path on a [`Disk`]. Each method behaves like the one of the same name in [`std::fs`] or [`Path`].
///
/// It dereferences to a [`Path`]. Comparisons use only the path, and ignore the disk.
#[derive(Clone, derive_more::Debug, derive_more::Display, derive_more::Deref)]
#[debug("{path:?}")]
#[display("{}", path.display())]
pub struct DiskPath {
    disk: Arc<dyn Disk>,
    #[deref(forward)]
    path: PathBuf,
}

/// Other paths on the same disk.
impl DiskPath {
    pub fn new(disk: Arc<dyn Disk>, path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        Self { disk, path }
    }

    /// Returns a path on the machine's disk, for tests and commands. A node takes the disk of its environment.
    pub fn system(path: impl Into<PathBuf>) -> Self {
        Self::new(Arc::new(SystemDisk), path)
    }

    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    pub fn with_path(&self, path: impl Into<PathBuf>) -> Self {
        Self::new(Arc::clone(&self.disk), path)
    }

    pub fn join(&self, name: impl AsRef<Path>) -> Self {
        self.with_path(self.path.join(name))
    }

    pub fn with_file_name(&self, name: impl AsRef<OsStr>) -> Self {
        self.with_path(self.path.with_file_name(name))
    }

    pub fn with_extension(&self, extension: impl AsRef<OsStr>) -> Self {
        self.with_path(self.path.with_extension(extension))
    }

    /// Returns the parent directory, which is `.` for a bare name.
    pub fn parent(&self) -> Option<Self> {
        let parent = self.path.parent()?;
        let is_bare = parent.as_os_str().is_empty();
        Some(self.with_path(if is_bare { Path::new(".") } else { parent }))
    }

    /// Returns the last component, or an empty string if it is not Unicode. All of Tidemark's own file names are Unicode.
    pub fn name(&self) -> &str {
        let name = self.path.file_name();
        name.and_then(OsStr::to_str).unwrap_or_default()
    }

    pub fn canonicalize(&self) -> io::Result<Self> {
        Ok(self.with_path(self.disk.canonicalize(self)?))
    }

    /// Returns the paths in this directory, in any order.
    pub fn list(&self) -> io::Result<Vec<Self>> {
        self.list_with(|name| Some(self.join(name)))
    }

    /// Returns the names in this directory that are a `T`, in order. A million take no more memory than the result.
    pub fn list_parsed<T: FromStr + Ord>(&self) -> io::Result<Vec<T>> {
        let mut found = self.list_with(|name| name.to_str()?.parse().ok())?;
        found.sort_unstable();
        Ok(found)
    }

    /// Returns the paths in this directory that have one of these extensions, in any order.
    pub fn list_extensions(&self, extensions: &[&str]) -> io::Result<Vec<Self>> {
        self.list_with(|name| {
            let extension = Path::new(name).extension()?.to_str()?;
            extensions.contains(&extension).then(|| self.join(name))
        })
    }

    fn list_with<T>(&self, select: impl Fn(&OsStr) -> Option<T>) -> io::Result<Vec<T>> {
        retry_on_emfile(|| {
            let mut found = Vec::new();
            self.disk
                .list(self, &mut |name| found.extend(select(name)))?;
            Ok(found)
        })
    }
}

/// Metadata.
impl DiskPath {
    pub fn metadata(&self) -> io::Result<Metadata> {
        self.disk.metadata(self)
    }

    /// Returns the file's length in bytes.
    pub fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.size)
    }

    pub fn exists(&self) -> bool {
        self.metadata().is_ok()
    }

    pub fn try_exists(&self) -> io::Result<bool> {
        match self.metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            seen => seen.map(|_| true),
        }
    }

    pub fn is_file(&self) -> bool {
        self.metadata().is_ok_and(|it| it.is_file)
    }

    pub fn is_dir(&self) -> bool {
        self.metadata().is_ok_and(|it| it.is_dir)
    }

    /// Returns the total and free space of this path's file system.
    pub fn space(&self) -> io::Result<Space> {
        self.disk.space(self)
    }
}

/// The content of files.
impl DiskPath {
    pub fn open_with(&self, mode: Mode) -> io::Result<DiskFile> {
        let file = retry_on_emfile(|| self.disk.open(self, mode))?;
        Ok(DiskFile::new(file, mode.appends))
    }

    pub fn open(&self) -> io::Result<DiskFile> {
        self.open_with(Mode::READ)
    }

    pub fn create(&self) -> io::Result<DiskFile> {
        self.open_with(Mode::CREATE)
    }

    pub fn create_new(&self) -> io::Result<DiskFile> {
        self.open_with(Mode::CREATE_NEW)
    }

    /// Makes a file without a name in this directory.
    pub fn temporary_file(&self) -> io::Result<DiskFile> {
        let file = retry_on_emfile(|| self.disk.temporary_file(self))?;
        Ok(DiskFile::new(file, false))
    }

    pub fn read(&self) -> io::Result<Vec<u8>> {
        let file = self.open()?;
        let size = usize::try_from(file.size()?).map_err(io::Error::other)?;
        let mut bytes = vec![0; size];
        let read = file.fill_at(&mut bytes, 0)?;
        bytes.truncate(read);
        Ok(bytes)
    }

    pub fn read_to_string(&self) -> io::Result<String> {
        io::read_to_string(self.open()?)
    }

    pub fn write(&self, content: impl AsRef<[u8]>) -> io::Result<()> {
        self.create()?.write_all(content.as_ref())
    }

    /// Copies the file's content, and returns the open copy.
    pub fn copy(&self, to: &Self) -> io::Result<DiskFile> {
        let (from, mut to) = (self.open()?, to.create()?);
        if !to.try_share_blocks(&*from) {
            io::copy(
                &mut BufReader::with_capacity(SYNC_EVERY_BYTES, from),
                &mut to,
            )?;
        }
        Ok(to)
    }
}

/// Creating, renaming and removing directory entries.
impl DiskPath {
    pub fn create_dir(&self) -> io::Result<()> {
        self.disk.create_dir(self)
    }

    pub fn create_dir_all(&self) -> io::Result<()> {
        self.disk.create_dir_all(self)
    }

    pub fn rename(&self, to: &Self) -> io::Result<()> {
        self.disk.rename(self, to)
    }

    pub fn hard_link(&self, to: &Self) -> io::Result<()> {
        self.disk.hard_link(self, to)
    }

    pub fn remove_file(&self) -> io::Result<()> {
        self.disk.remove_file(self)
    }

    pub fn remove_dir(&self) -> io::Result<()> {
        self.disk.remove_dir(self)
    }

    pub fn remove_dir_all(&self) -> io::Result<()> {
        self.disk.remove_dir_all(self)
    }
}

/// Durability.
impl DiskPath {
    /// Makes the content of a file durable, or the names in a directory.
    pub fn sync(&self) -> io::Result<()> {
        self.open()?.sync_all()
    }

    /// Replaces the content of a file durably. A crash leaves the old file or the new one, whole.
    ///
    /// It is written as `<name>.new`, synced, and renamed. Then its directory is synced.
    pub fn replace(&self, content: &[u8]) -> io::Result<()> {
        self.replace_with(|file| file.write_all(content))
    }

    /// Does what [`Self::replace`] does, with the content that `write` writes.
    pub fn replace_with(
        &self,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        self.replace_in_mode(Mode::CREATE, write)
    }

    /// Like [`Self::replace_with`], but fails on a full disk instead of waiting. Use it for large files whose old content is still
    /// usable: several half-written ones could wait for each other's space forever.
    pub fn try_replace_with(
        &self,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        let mode = Mode {
            may_fail: true,
            ..Mode::CREATE
        };
        self.replace_in_mode(mode, write)
    }

    fn replace_in_mode(
        &self,
        mode: Mode,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        let Some(name) = self.file_name() else {
            let text = format!("'{}' names no file", self.display());
            return Err(io::Error::new(ErrorKind::InvalidInput, text));
        };
        let mut name = name.to_owned();
        name.push(".new");
        let temporary = self.with_file_name(name);
        let mut steps = SyncingWriter {
            file: temporary.open_with(mode)?,
            unsynced: 0,
        };
        // If removing the temporary file fails, the next attempt truncates it.
        write(&mut steps).inspect_err(|_| _ = temporary.remove_file())?;
        temporary.sync_and_rename(steps.file, self)
    }

    /// Syncs a file or directory that is complete, and gives it its final name durably.
    pub fn rename_durably(&self, to: &Self) -> io::Result<()> {
        self.sync_and_rename(self.open()?, to)
    }

    fn sync_and_rename(&self, file: DiskFile, to: &Self) -> io::Result<()> {
        file.sync_all()?;
        // Close the file first: syncing the directory needs a free file handle.
        drop(file);
        self.rename(to)?;
        to.parent().map_or(Ok(()), |directory| directory.sync())
    }
}

/// Retries `open` for a while on EMFILE, which is often brief: hundreds of threads may each hold a file to sync it.
fn retry_on_emfile<T>(open: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let mut tries = 1;
    loop {
        match open() {
            Err(error)
                if tries < TRIES_MAX && Errno::from_io_error(&error) == Some(Errno::MFILE) =>
            {
                tries += 1;
                block_until(
                    Instant::now() + RETRY_INTERVAL,
                    std::future::pending::<()>(),
                );
            }
            opened => return opened,
        }
    }
}

/// Syncs a file after each [`SYNC_EVERY_BYTES`].
struct SyncingWriter {
    file: DiskFile,
    unsynced: usize,
}

impl Write for SyncingWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.unsynced == SYNC_EVERY_BYTES {
            self.file.sync_data()?;
            self.unsynced = 0;
        }
        let written = self
            .file
            .write(&bytes[..bytes.len().min(SYNC_EVERY_BYTES - self.unsynced)])?;
        self.unsynced += written;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl AsRef<Path> for DiskPath {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}

impl AsRef<OsStr> for DiskPath {
    fn as_ref(&self) -> &OsStr {
        self.path.as_os_str()
    }
}

impl PartialEq for DiskPath {
    fn eq(&self, other: &Self) -> bool {
        self.path == other.path
    }
}

impl Eq for DiskPath {}

impl Hash for DiskPath {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.path.hash(state);
    }
}

impl PartialOrd for DiskPath {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for DiskPath {
    fn cmp(&self, other: &Self) -> Ordering {
        self.path.cmp(&other.path)
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Seek, SeekFrom};

    use super::*;
    use crate::TempDir;

    #[test]
    fn replaced_file_has_the_new_content_and_nothing_is_left_beside_it() {
        let home = TempDir::new().expect("a directory");
        let path = home.path().join("state");
        for content in ["old".repeat(SYNC_EVERY_BYTES), "new".to_owned()] {
            path.replace(content.as_bytes()).expect("replaced");
            assert_eq!(path.read_to_string().expect("read"), content);
        }
        assert_eq!(home.path().list().expect("listed"), [path]);
    }

    #[test]
    fn opening_waits_for_a_free_handle_and_for_nothing_else() {
        for (errno, expected) in [(Errno::MFILE, Some(3)), (Errno::NOENT, None)] {
            let tries = std::cell::Cell::new(0);
            let open = || match tries.replace(tries.get() + 1) {
                0..3 => Err(errno.into()),
                failed => Ok(failed),
            };
            assert_eq!(retry_on_emfile(open).ok(), expected);
        }
    }

    #[test]
    fn each_clone_of_a_file_has_its_own_position_and_appends_ignore_it() -> io::Result<()> {
        let home = TempDir::new()?;
        let path = home.path().join("file");
        let mut file = path.create_new()?;
        file.write_all(b"abcd")?;
        file.at(1).write_all(b"B")?;
        file.write_all(b"e")?;
        path.open_with(Mode::APPEND)?.write_all(b"f")?;
        assert_eq!(path.copy(&home.path().join("copy"))?.size()?, 6);
        assert_eq!(home.path().join("copy").read()?, b"aBcdef");
        assert_eq!(file.seek(SeekFrom::End(-2))?, 4);
        assert_eq!(io::read_to_string(&mut file)?, "ef");
        let short = file.read_exact_at(&mut [0; 3], 4).expect_err("it ends");
        assert_eq!(short.kind(), ErrorKind::UnexpectedEof);
        Ok(())
    }
}
