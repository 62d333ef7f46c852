//! Keeps emergency disk space, so that a voter can still write its Raft log and databases on a full disk.
//!
//! The leader rejects writes well before the disk fills ([`Space`]), but another program can fill it at any time. So the voter
//! preallocates space in the file `reserve`. A write that fails with ENOSPC releases some of that space and is retried. Once the
//! reserve is used up, the write blocks until space is free. A failed fsync is never retried, because the kernel may have dropped the
//! dirty pages.
//!
//! The space is allocated past the end of the file, so backups see an empty file. It survives restarts, so a voter can start on a
//! full disk. It is refilled when enough space is free again.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;

use super::{Disk, DiskPath, Metadata, Mode, OpenFile, Space, SystemDisk};
use crate::data_directory::{ARCHIVE, IMAGE_NEW, IMAGE_PART, LOG, RESERVE, SPOOL};

/// The reserve releases only this much more than a write needs, because another program may take the freed space.
const SPARE_BYTES: u64 = 8 << 10;
/// The smallest amount by which the reserve is refilled.
const FILL_BYTES_MIN: u64 = 256 << 10;
/// A non-essential file checks the free space each time this many bytes were written.
const CHECK_EVERY_BYTES: u64 = 256 << 10;
/// The retry interval of a write that waits for free space.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// A disk counts as broken if it has this much spare space, yet reports being full `FALSE_ENOSPC_MAX` times in a row.
const ROOM_BYTES_MIN: u64 = 1 << 20;
const FALSE_ENOSPC_MAX: u32 = 3;

/// A disk with reserved emergency space in one data directory. It wraps the encryption layer, if any, so that a write holds none of
/// that layer's locks while it waits for free space.
#[derive(Debug)]
pub struct ReserveDisk(Arc<Reserve>);

#[derive(derive_more::Debug)]
struct Reserve {
    /// The underlying disk, which reads and writes file content.
    #[debug(skip)]
    inner: Arc<dyn Disk>,
    /// The data directory's path, as given and canonicalized.
    roots: [PathBuf; 2],
    /// The bytes allocated to the reserve file. The file changes only under this lock.
    held: Mutex<u64>,
    #[debug(skip)]
    may_wait: Box<dyn Fn() -> bool + Send + Sync>,
}

/// A file in the data directory, whose writes handle a full disk according to `kind`.
struct GuardedFile {
    file: Arc<dyn OpenFile>,
    reserve: Arc<Reserve>,
    kind: Kind,
    /// The bytes written so far. Counted only for images and temporary files.
    written: AtomicU64,
}

#[derive(Clone, Copy)]
enum Kind {
    /// A file that the voter cannot run without. It may use the reserve, and waits for free space.
    Essential,
    /// A snapshot that will become a database file. It is essential while small, because it may be a newly created database.
    Image,
    /// A file that will replace an essential one. It may use the reserve, but does not wait.
    Replacement,
    /// A temporary file. It never uses the reserve: another program could take that space once the file is closed.
    Temporary,
}

impl ReserveDisk {
    /// Opens the reserve of a data directory that this process has locked, and fills it as far as free space allows. On a full disk,
    /// a write waits for as long as `may_wait` returns true.
    pub fn open(
        directory: &DiskPath,
        may_wait: impl Fn() -> bool + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let held = SystemDisk.metadata(&directory.join(RESERVE));
        let disk = Self(Arc::new(Reserve {
            inner: Arc::clone(directory.disk()),
            roots: [directory.to_path_buf(), SystemDisk.canonicalize(directory)?],
            held: Mutex::new(held.map_or(0, |it| it.allocated)),
            may_wait: Box::new(may_wait),
        }));
        disk.space(directory)?;
        Ok(disk)
    }

    fn guard(&self, file: Arc<dyn OpenFile>, kind: Kind) -> Arc<dyn OpenFile> {
        Arc::new(GuardedFile {
            file,
            reserve: Arc::clone(&self.0),
            kind,
            written: AtomicU64::new(0),
        })
    }

    /// Runs a directory operation. On a full disk it uses the reserve, if the reserve covers `path`.
    fn change<T>(&self, path: &Path, change: impl Fn() -> io::Result<T>) -> io::Result<T> {
        match self.0.covers(path) {
            true => self.0.retry(0, change),
            false => change(),
        }
    }
}

impl Reserve {
    fn relative_path<'p>(&self, path: &'p Path) -> Option<&'p Path> {
        let mut roots = self.roots.iter();
        roots.find_map(|root| path.strip_prefix(root).ok())
    }

    /// Whether writes to `path` may use the reserve. History and spool files may not: they check for space, and are not essential.
    fn covers(&self, path: &Path) -> bool {
        let is_apart = |inside: &Path| {
            let rest = [ARCHIVE, SPOOL].map(|folder| inside.strip_prefix(folder).ok());
            rest.iter().flatten().any(|it| !it.as_os_str().is_empty())
        };
        self.relative_path(path)
            .is_some_and(|inside| !is_apart(inside))
    }

    fn file(&self) -> io::Result<Arc<dyn OpenFile>> {
        SystemDisk.open(&self.roots[0].join(RESERVE), Mode::WRITE.or_create())
    }

    /// Grows the reserve file to `bytes`, as far as possible, and returns its allocated size.
    fn fill(&self, bytes: u64) -> io::Result<u64> {
        let file = self.file()?;
        if file.metadata()?.size > 0 {
            file.set_len(0)?;
        }
        // A file system that cannot allocate ahead leaves the voter without a reserve.
        let _ = file.try_allocate(bytes);
        Ok(file.metadata()?.allocated)
    }

    /// Shrinks the reserve file to `kept` bytes, and returns its allocated size.
    fn free(&self, kept: u64) -> io::Result<u64> {
        let file = self.file()?;
        // Space beyond the end of a file is freed only when the file shrinks.
        file.set_len(kept + 1)?;
        file.set_len(kept)?;
        Ok(file.metadata()?.allocated)
    }

    /// Runs `write` again while the disk is full, until it succeeds or the node stops.
    fn retry<T>(&self, bytes: usize, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let (mut refusals, mut has_waited) = (0, false);
        loop {
            let error = match self.with_reserve(bytes, &mut write) {
                Err(error) if is_full(&error) => error,
                outcome => return outcome,
            };
            let free = SystemDisk.space(&self.roots[0])?.free;
            // The free space does not show a user's quota.
            let has_room =
                free >= bytes as u64 + ROOM_BYTES_MIN && error.kind() != ErrorKind::QuotaExceeded;
            refusals = if has_room { refusals + 1 } else { 0 };
            if refusals == FALSE_ENOSPC_MAX || !(self.may_wait)() {
                return Err(error);
            }
            if !has_room && !std::mem::replace(&mut has_waited, true) {
                tracing::error!(
                    "the disk is full and the reserve is used up, so this voter writes nothing until there is room"
                );
            }
            #[allow(clippy::disallowed_methods)] // No event says that a disk has room again.
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    /// Runs `write` again while the disk is full and the reserve can free space for its bytes.
    fn with_reserve<T>(
        &self,
        bytes: usize,
        mut write: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        let mut step = bytes as u64 + SPARE_BYTES;
        loop {
            let error = match write() {
                Err(error) if is_full(&error) => error,
                outcome => return outcome,
            };
            let mut held = self.held.lock();
            let before = *held;
            *held = self.free(before.saturating_sub(step)).unwrap_or(before);
            if *held >= before && step >= before {
                return Err(error);
            }
            if held.checked_ilog2() != before.checked_ilog2() {
                tracing::warn!(
                    left = *held,
                    "the disk is full, so the voter uses its reserve"
                );
            }
            // Release more next time: another program may have taken the space, or the file system needs more for itself.
            step = step.saturating_mul(2);
        }
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
    )
}

impl Disk for ReserveDisk {
    fn open(&self, path: &Path, mode: Mode) -> io::Result<Arc<dyn OpenFile>> {
        if !mode.writes || !self.0.covers(path) {
            return self.0.inner.open(path, mode);
        }
        let file = self.0.retry(0, || self.0.inner.open(path, mode))?;
        let is_image = path.ends_with(IMAGE_PART) || path.ends_with(IMAGE_NEW);
        let kind = match (is_image, mode.may_fail) {
            (true, _) => Kind::Image,
            (false, true) => Kind::Replacement,
            (false, false) => Kind::Essential,
        };
        Ok(self.guard(file, kind))
    }

    /// Creates a temporary file. In the Raft log's directory it is essential, because it holds an accepted transaction.
    fn temporary_file(&self, directory: &Path) -> io::Result<Arc<dyn OpenFile>> {
        let make = || self.0.inner.temporary_file(directory);
        Ok(match self.0.relative_path(directory) {
            Some(inside) if inside == Path::new(LOG) => {
                self.guard(self.0.retry(0, make)?, Kind::Essential)
            }
            Some(_) => self.guard(make()?, Kind::Temporary),
            None => make()?,
        })
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        self.0.inner.metadata(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.change(path, || SystemDisk.create_dir(path))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.change(path, || SystemDisk.create_dir_all(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.change(to, || SystemDisk.rename(from, to))
    }

    /// Measures the free space, and refills the reserve if possible.
    fn space(&self, path: &Path) -> io::Result<Space> {
        if self.0.relative_path(path).is_none() {
            return SystemDisk.space(path);
        }
        let mut held = self.0.held.lock();
        let mut space = SystemDisk.space(path)?;
        let missing = space.reserve_size().saturating_sub(*held);
        let more = missing.min(space.free_for_temp_files());
        if more >= FILL_BYTES_MIN {
            *held = self.0.fill(*held + more).unwrap_or(*held);
            space = SystemDisk.space(path)?;
        }
        space.reserved = *held;
        Ok(space)
    }
}

impl GuardedFile {
    fn write<T>(&self, bytes: usize, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        match self.kind {
            Kind::Essential => self.reserve.retry(bytes, write),
            Kind::Image if self.written.load(Relaxed) < CHECK_EVERY_BYTES => {
                self.reserve.retry(bytes, write)
            }
            Kind::Image | Kind::Replacement => self.reserve.with_reserve(bytes, write),
            Kind::Temporary => write(),
        }
    }

    /// Fails a write to an image or temporary file if it would take the space that the Raft log and the databases need.
    fn admit(&self, bytes: usize) -> io::Result<()> {
        if matches!(self.kind, Kind::Essential | Kind::Replacement) {
            return Ok(());
        }
        let (written, bytes) = (&self.written, bytes as u64);
        let before = written.load(Relaxed);
        if before / CHECK_EVERY_BYTES != (before + bytes) / CHECK_EVERY_BYTES {
            let space = SystemDisk.space(&self.reserve.roots[0])?;
            if space.free_for_temp_files() < bytes + CHECK_EVERY_BYTES {
                let free = space.free;
                let text = format!("the disk is full: its last {free} bytes are kept for the log");
                return Err(io::Error::new(ErrorKind::StorageFull, text));
            }
        }
        written.fetch_add(bytes, Relaxed);
        Ok(())
    }
}

impl OpenFile for GuardedFile {
    fn system_file(&self) -> &File {
        self.file.system_file()
    }

    fn key_id(&self) -> Option<u128> {
        self.file.key_id()
    }

    fn read_at(&self, into: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(into, offset)
    }

    fn set_len(&self, size: u64) -> io::Result<()> {
        self.write(0, || self.file.set_len(size))
    }

    fn metadata(&self) -> io::Result<Metadata> {
        self.file.metadata()
    }

    fn try_share_blocks(&self, from: &dyn OpenFile) -> bool {
        self.file.try_share_blocks(from)
    }

    fn try_allocate(&self, bytes: u64) -> io::Result<bool> {
        self.file.try_allocate(bytes)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.admit(bytes.len())?;
        self.write(bytes.len(), || self.file.write_all_at(bytes, offset))
    }

    /// Appends all bytes, resuming after a partial write to a full disk.
    fn append(&self, mut bytes: &[u8]) -> io::Result<()> {
        self.admit(bytes.len())?;
        while !bytes.is_empty() {
            match self.write(bytes.len(), || self.file.append_some(bytes)) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => bytes = &bytes[written..],
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
