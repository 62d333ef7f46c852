//! A file that SQLite has opened through our VFS. Its errors have the codes that SQLite's own VFS gives them.

use std::ffi::{c_int, c_void};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};
use std::{mem, ptr, slice};

use rustix::io::Errno;
use tidemark_host::DiskFile;
use tidemark_host::budget::CachedFile;
use tidemark_libsql as c;

use super::to_result_code;
use crate::files::sqlite_files::{FILE_LOCK, HeldLocks, INDEX_LOCKS, SqliteFiles};

/// The sector size and device characteristics match SQLite's own VFS, because they affect what it writes to the WAL.
const SECTOR_BYTES: c_int = 4096;

static METHODS: c::sqlite3_io_methods = c::sqlite3_io_methods {
    iVersion: 2,
    xClose: Some(x_close),
    xRead: Some(x_read),
    xWrite: Some(x_write),
    xTruncate: Some(x_truncate),
    xSync: Some(x_sync),
    xFileSize: Some(x_file_size),
    xLock: Some(x_lock),
    xUnlock: Some(x_unlock),
    xCheckReservedLock: Some(x_check_reserved_lock),
    xFileControl: Some(x_file_control),
    xSectorSize: Some(x_sector_size),
    xDeviceCharacteristics: Some(x_device_characteristics),
    xShmMap: Some(x_shm_map),
    xShmLock: Some(x_shm_lock),
    xShmBarrier: Some(x_shm_barrier),
    xShmUnmap: Some(x_shm_unmap),
    xFetch: None,
    xUnfetch: None,
};

/// Our subclass of `sqlite3_file`. SQLite sees only the first field.
#[repr(C)]
pub(super) struct VfsFile {
    base: c::sqlite3_file,
    /// Owned by the VFS, which outlives this file.
    files: *const SqliteFiles,
    kind: Kind,
    /// Whether this handle has mapped the WAL index.
    is_mapped: bool,
    held: HeldLocks,
}

pub(super) enum Kind {
    Main(Arc<CachedFile>),
    Wal(Arc<CachedFile>),
    /// A temporary file, or a journal that another program has left.
    Other(DiskFile),
}

impl VfsFile {
    pub(super) fn new(files: *const SqliteFiles, kind: Kind) -> Self {
        Self {
            base: c::sqlite3_file {
                pMethods: &raw const METHODS,
            },
            files,
            kind,
            is_mapped: false,
            held: HeldLocks::default(),
        }
    }

    fn on_disk<T>(&self, work: impl FnOnce(&DiskFile) -> io::Result<T>) -> io::Result<T> {
        match &self.kind {
            Kind::Main(file) | Kind::Wal(file) => work(&**file.handle()?),
            Kind::Other(file) => work(file),
        }
    }

    fn unmap(&mut self) {
        if mem::take(&mut self.is_mapped) {
            self.files().index.lock().unmap();
        }
    }

    fn files<'f>(&self) -> &'f SqliteFiles {
        // SAFETY: the VFS owns the files and outlives `self`. Callers use the reference only during one SQLite callback.
        unsafe { &*self.files }
    }

    fn take(&mut self, locks: Range<usize>, exclusive: bool) -> Result<(), c_int> {
        let mut all = self.files().locks.lock();
        let is_taken = all.take(&mut self.held, locks, exclusive);
        is_taken.then_some(()).ok_or(c::SQLITE_BUSY)
    }

    fn release(&mut self, locks: Range<usize>) -> Result<(), c_int> {
        self.files().locks.lock().release(&mut self.held, locks);
        Ok(())
    }
}

/// Opens a second handle to a WAL. An I/O error that this handle returns may not be reported again by SQLite's sync.
///
/// # Safety
/// `file` is open, and nobody else uses it.
pub(in crate::ffi) unsafe fn open_again(file: *mut c::sqlite3_file) -> Option<DiskFile> {
    // SAFETY: by this function's contract. Only our files have these methods.
    unsafe {
        let ours = ptr::eq((*file).pMethods, &raw const METHODS).then(|| &*file.cast::<VfsFile>());
        match &ours?.kind {
            Kind::Wal(file) => file.path().open().ok(),
            Kind::Main(_) | Kind::Other(_) => None,
        }
    }
}

/// Runs a callback.
///
/// # Safety
/// SQLite has passed `file` to one of [`METHODS`]. It then is ours and open, and one thread has its connection.
unsafe fn with(
    file: *mut c::sqlite3_file,
    work: impl FnOnce(&mut VfsFile) -> Result<(), c_int>,
) -> c_int {
    // SAFETY: by this function's contract.
    to_result_code(|| work(unsafe { &mut *file.cast() }))
}

fn to_usize(number: c_int) -> Result<usize, c_int> {
    usize::try_from(number).map_err(|_| c::SQLITE_MISUSE)
}

fn is_errno(error: &io::Error, any_of: &[Errno]) -> bool {
    Errno::from_io_error(error).is_some_and(|errno| any_of.contains(&errno))
}

unsafe extern "C" fn x_close(file: *mut c::sqlite3_file) -> c_int {
    to_result_code(|| {
        // SAFETY: the file is ours, and SQLite does not use it again.
        let mut file = unsafe { file.cast::<VfsFile>().read() };
        file.unmap();
        file.release(INDEX_LOCKS.start..FILE_LOCK.end)
    })
}

unsafe extern "C" fn x_read(
    file: *mut c::sqlite3_file,
    into: *mut c_void,
    length: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: see `with`. SQLite lends `length` bytes, which are only written.
    unsafe {
        with(file, |it| {
            let into = slice::from_raw_parts_mut(into.cast::<u8>(), to_usize(length)?);
            match it.on_disk(|file| file.fill_at(into, offset.cast_unsigned())) {
                Ok(read) if read == into.len() => Ok(()),
                Ok(read) => {
                    into[read..].fill(0);
                    Err(c::SQLITE_IOERR_SHORT_READ)
                }
                Err(error) if is_errno(&error, &[Errno::IO, Errno::NXIO, Errno::RANGE]) => {
                    Err(c::SQLITE_IOERR_CORRUPTFS)
                }
                Err(_) => Err(c::SQLITE_IOERR_READ),
            }
        })
    }
}

unsafe extern "C" fn x_write(
    file: *mut c::sqlite3_file,
    from: *const c_void,
    length: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: see `with`. SQLite lends `length` bytes.
    unsafe {
        with(file, |it| {
            let bytes = slice::from_raw_parts(from.cast(), to_usize(length)?);
            match it.on_disk(|file| file.write_all_at(bytes, offset.cast_unsigned())) {
                Err(error) if error.kind() == ErrorKind::StorageFull => Err(c::SQLITE_FULL),
                written => written.map_err(|_| c::SQLITE_IOERR_WRITE),
            }
        })
    }
}

unsafe extern "C" fn x_truncate(file: *mut c::sqlite3_file, size: i64) -> c_int {
    let truncate = |it: &mut VfsFile| it.on_disk(|file| file.set_len(size.cast_unsigned()));
    // SAFETY: see `with`.
    unsafe {
        with(file, |it| {
            truncate(it).map_err(|_| c::SQLITE_IOERR_TRUNCATE)
        })
    }
}

unsafe extern "C" fn x_sync(file: *mut c::sqlite3_file, _flags: c_int) -> c_int {
    let sync = |it: &mut VfsFile| {
        it.on_disk(|file| file.sync_all())
            .map_err(|_| c::SQLITE_IOERR_FSYNC)?;
        if let Kind::Wal(file) = &it.kind
            && it.files().wal_may_be_new.swap(false, Ordering::Relaxed)
            && let Some(directory) = file.path().parent()
        {
            // SQLite's own VFS ignores this failure too.
            let _ = directory.sync();
        }
        Ok(())
    };
    // SAFETY: see `with`.
    unsafe { with(file, sync) }
}

unsafe extern "C" fn x_file_size(file: *mut c::sqlite3_file, size: *mut i64) -> c_int {
    // SAFETY: see `with`. SQLite passes a valid out-pointer.
    unsafe {
        with(file, |it| {
            let bytes = (it.on_disk(DiskFile::size)).map_err(|_| c::SQLITE_IOERR_FSTAT)?;
            // Never report an empty database file: SQLite would treat it as new and delete its WAL. Ours is empty only if damaged.
            let least = u64::from(matches!(it.kind, Kind::Main(_)));
            *size = bytes.max(least).cast_signed();
            Ok(())
        })
    }
}

/// Treats every level above SHARED as EXCLUSIVE. That is enough in WAL mode, where a connection just keeps its SHARED lock.
unsafe extern "C" fn x_lock(file: *mut c::sqlite3_file, level: c_int) -> c_int {
    let lock = |it: &mut VfsFile| {
        let Kind::Main(file) = &it.kind else {
            return Ok(());
        };
        match file.lock() {
            Ok(()) => it.take(FILE_LOCK, level > c::SQLITE_LOCK_SHARED),
            Err(error) if is_errno(&error, &[Errno::AGAIN, Errno::ACCESS]) => Err(c::SQLITE_BUSY),
            Err(_) => Err(c::SQLITE_IOERR_LOCK),
        }
    };
    // SAFETY: see `with`.
    unsafe { with(file, lock) }
}

unsafe extern "C" fn x_unlock(file: *mut c::sqlite3_file, level: c_int) -> c_int {
    let unlock = |it: &mut VfsFile| {
        let mut all = it.files().locks.lock();
        all.release(&mut it.held, FILE_LOCK);
        if level == c::SQLITE_LOCK_SHARED && matches!(it.kind, Kind::Main(_)) {
            all.take(&mut it.held, FILE_LOCK, false);
        }
        Ok(())
    };
    // SAFETY: see `with`.
    unsafe { with(file, unlock) }
}

/// Always reports false: the caller holds the shared lock, which here excludes every higher lock.
unsafe extern "C" fn x_check_reserved_lock(_: *mut c::sqlite3_file, is_held: *mut c_int) -> c_int {
    // SAFETY: SQLite passes a valid out-pointer.
    unsafe { *is_held = 0 };
    c::SQLITE_OK
}

extern "C" fn x_file_control(_: *mut c::sqlite3_file, _: c_int, _: *mut c_void) -> c_int {
    c::SQLITE_NOTFOUND
}

extern "C" fn x_sector_size(_: *mut c::sqlite3_file) -> c_int {
    SECTOR_BYTES
}

extern "C" fn x_device_characteristics(_: *mut c::sqlite3_file) -> c_int {
    c::SQLITE_IOCAP_POWERSAFE_OVERWRITE
}

unsafe extern "C" fn x_shm_map(
    file: *mut c::sqlite3_file,
    number: c_int,
    bytes: c_int,
    _extend: c_int,
    region: *mut *mut c_void,
) -> c_int {
    // SAFETY: see `with`. SQLite passes a valid out-pointer. The region consists of atomics, so SQLite may write to it.
    unsafe {
        with(file, |it| {
            let mut index = it.files().index.lock();
            if !mem::replace(&mut it.is_mapped, true) {
                index.map();
            }
            let found = index.region(to_usize(number)?, to_usize(bytes)?);
            *region = found.cast_mut().cast();
            Ok(())
        })
    }
}

unsafe extern "C" fn x_shm_lock(
    file: *mut c::sqlite3_file,
    first: c_int,
    number: c_int,
    flags: c_int,
) -> c_int {
    let change = |it: &mut VfsFile| {
        let locks = to_usize(first)?..to_usize(first + number)?;
        if flags & c::SQLITE_SHM_UNLOCK != 0 {
            return it.release(locks);
        }
        it.take(locks, flags & c::SQLITE_SHM_EXCLUSIVE != 0)
    };
    // SAFETY: see `with`.
    unsafe { with(file, change) }
}

extern "C" fn x_shm_barrier(_: *mut c::sqlite3_file) {
    fence(Ordering::SeqCst);
}

unsafe extern "C" fn x_shm_unmap(file: *mut c::sqlite3_file, _delete: c_int) -> c_int {
    // SAFETY: see `with`.
    unsafe {
        with(file, |it| {
            it.unmap();
            it.release(INDEX_LOCKS)
        })
    }
}
