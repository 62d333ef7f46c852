//! A file that SQLite has opened through our VFS. Its errors have the codes that SQLite's own VFS gives them.

use std::ffi::{c_int, c_void};
use std::io::{self, ErrorKind};
use std::slice;

use rustix::io::Errno;
use tidemark_host::DiskFile;
use tidemark_libsql as c;

use super::to_result_code;
use crate::files::genesis;

/// The sector size and device characteristics are those of SQLite's own VFS.
const SECTOR_BYTES: c_int = 4096;

static METHODS: c::sqlite3_io_methods = c::sqlite3_io_methods {
    iVersion: 1,
    xClose: Some(x_close),
    xRead: Some(x_read),
    xWrite: Some(x_write),
    xTruncate: Some(x_truncate),
    xSync: Some(x_nothing),
    xFileSize: Some(x_file_size),
    xLock: Some(x_nothing),
    xUnlock: Some(x_nothing),
    xCheckReservedLock: Some(x_check_reserved_lock),
    xFileControl: Some(x_file_control),
    xSectorSize: Some(x_sector_size),
    xDeviceCharacteristics: Some(x_device_characteristics),
    xShmMap: None,
    xShmLock: None,
    xShmBarrier: None,
    xShmUnmap: None,
    xFetch: None,
    xUnfetch: None,
};

/// Our subclass of `sqlite3_file`. SQLite sees only the first field.
#[repr(C)]
pub(super) struct VfsFile {
    base: c::sqlite3_file,
    /// `None` for the placeholder of a database file, which reads as an empty database.
    file: Option<DiskFile>,
}

impl VfsFile {
    pub(super) fn new(file: Option<DiskFile>) -> Self {
        let base = c::sqlite3_file {
            pMethods: &raw const METHODS,
        };
        Self { base, file }
    }

    fn on_disk<T>(&self, work: impl FnOnce(&DiskFile) -> io::Result<T>) -> io::Result<T> {
        work(self.file.as_ref().ok_or(ErrorKind::Unsupported)?)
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
        drop(unsafe { file.cast::<VfsFile>().read() });
        Ok(())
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
            if it.file.is_none() && offset == 0 && into.len() < genesis::PAGE.len() {
                into.copy_from_slice(&genesis::PAGE[..into.len()]);
                return Ok(());
            }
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

unsafe extern "C" fn x_file_size(file: *mut c::sqlite3_file, size: *mut i64) -> c_int {
    // SAFETY: see `with`. SQLite passes a valid out-pointer.
    unsafe {
        with(file, |it| {
            let bytes = (it.file.as_ref()).map_or(Ok(genesis::PAGE.len() as u64), DiskFile::size);
            *size = bytes.map_err(|_| c::SQLITE_IOERR_FSTAT)?.cast_signed();
            Ok(())
        })
    }
}

/// No file needs a lock or a sync: each belongs to one connection, and is either temporary or never written.
extern "C" fn x_nothing(_: *mut c::sqlite3_file, _: c_int) -> c_int {
    c::SQLITE_OK
}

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
