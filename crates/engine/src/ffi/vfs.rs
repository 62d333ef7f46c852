//! The VFS through which SQLite reaches its temporary files on the node's [`Disk`](tidemark_host::Disk).
//!
//! A database's pages come from the virtual WAL, so its file is only a placeholder with a header.
//!
//! Each connection has its own VFS, because the VFS is the only context that SQLite passes when it opens a temporary file. Time,
//! sleep and randomness are those of SQLite's default VFS.

mod file;

use std::cell::UnsafeCell;
use std::ffi::{CStr, CString, c_char, c_int};
use std::io::{self, ErrorKind};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;
use std::sync::Arc;

use rustix::io::Errno;
use tidemark_host::{DiskFile, DiskPath};
use tidemark_libsql as c;

use self::file::VfsFile;
use super::connection::initialize;
use super::result_code::Code;

/// Names a directory for SQLite's temporary files.
const TMPDIR_ENV_VAR: &str = "SQLITE_TMPDIR";

/// The VFS of one connection. It must outlive that connection.
#[derive(Debug)]
pub(super) struct Vfs {
    raw: Box<UnsafeCell<c::sqlite3_vfs>>,
    name: CString,
    /// Keeps alive the path that `raw` points to.
    _directory: Arc<DiskPath>,
}

// SAFETY: `raw` changes only in `with_registered`, under SQLite's lock. It points to `name` and the path, which any thread may use.
unsafe impl Send for Vfs {}

impl Vfs {
    /// Makes a VFS for the database in `directory`, and for those beside it.
    pub(super) fn new(directory: &DiskPath) -> Result<Self, Code> {
        let directory = Arc::new(directory.parent().unwrap_or_else(|| directory.clone()));
        initialize()?;
        // SAFETY: SQLite is initialised, so it has a default VFS, which is a static. Only its link to the next one changes,
        // and that is not read.
        let raw = unsafe {
            let default = c::sqlite3_vfs_find(ptr::null());
            c::sqlite3_vfs {
                iVersion: 2,
                szOsFile: c_int::try_from(size_of::<VfsFile>()).expect("it is small"),
                mxPathname: (*default).mxPathname,
                pNext: ptr::null_mut(),
                zName: ptr::null(),
                pAppData: Arc::as_ptr(&directory).cast_mut().cast(),
                xOpen: Some(x_open),
                xDelete: Some(x_delete),
                xAccess: Some(x_access),
                xFullPathname: Some(x_full_pathname),
                xDlOpen: (*default).xDlOpen,
                xDlError: (*default).xDlError,
                xDlSym: (*default).xDlSym,
                xDlClose: (*default).xDlClose,
                xRandomness: (*default).xRandomness,
                xSleep: (*default).xSleep,
                xCurrentTime: (*default).xCurrentTime,
                xGetLastError: (*default).xGetLastError,
                xCurrentTimeInt64: (*default).xCurrentTimeInt64,
                xSetSystemCall: None,
                xGetSystemCall: None,
                xNextSystemCall: None,
            }
        };
        let mut raw = Box::new(UnsafeCell::new(raw));
        // The address makes the name unique among live VFS objects.
        let name = CString::new(format!("disk-{raw:p}")).expect("it has no zero");
        raw.get_mut().zName = name.as_ptr();
        Ok(Self {
            raw,
            name,
            _directory: directory,
        })
    }

    /// Registers this VFS while `work` runs, and passes it the VFS's name. Opening and attaching look a VFS up by name.
    ///
    /// The lookup is linear, so a node with thousands of connections must not keep them all registered.
    pub(super) fn with_registered<R>(&self, work: impl FnOnce(*const c_char) -> R) -> R {
        struct Registration(*mut c::sqlite3_vfs);

        impl Drop for Registration {
            fn drop(&mut self) {
                // SAFETY: the VFS is still borrowed. An open connection keeps its pointer, and needs no registration.
                unsafe { c::sqlite3_vfs_unregister(self.0) };
            }
        }

        let listed = Registration(self.raw.get());
        // SAFETY: the VFS does not move, and is unregistered before the borrow ends.
        unsafe { c::sqlite3_vfs_register(listed.0, 0) };
        work(self.name.as_ptr())
    }
}

/// Turns the outcome of a callback into SQLite's code.
fn to_result_code(work: impl FnOnce() -> Result<(), c_int>) -> c_int {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(outcome) => outcome.err().unwrap_or(c::SQLITE_OK),
        Err(_panic) => c::SQLITE_IOERR,
    }
}

/// Makes a file for what SQLite cannot keep in memory, such as a large sort.
///
/// It lies beside the database's directory. `/tmp` is often in memory, and would count against the node's memory.
fn temporary_file(directory: &DiskPath) -> io::Result<DiskFile> {
    let named = std::env::var_os(TMPDIR_ENV_VAR).map(|it| directory.with_path(it));
    named
        .filter(DiskPath::is_dir)
        .as_ref()
        .unwrap_or(directory)
        .temporary_file()
}

unsafe extern "C" fn x_open(
    vfs: *mut c::sqlite3_vfs,
    name: *const c_char,
    file: *mut c::sqlite3_file,
    flags: c_int,
    flags_out: *mut c_int,
) -> c_int {
    let has = |flag| flags & flag != 0;
    // SAFETY: SQLite passes our VFS, a name or null, and `szOsFile` bytes, aligned to eight. It closes a file only if that
    // has methods, and before its connection is gone.
    to_result_code(|| unsafe {
        (*file).pMethods = ptr::null();
        let directory = &*(*vfs).pAppData.cast::<DiskPath>();
        let opened = match (name.is_null(), has(c::SQLITE_OPEN_MAIN_DB)) {
            (true, _) => temporary_file(directory).map(Some),
            (false, true) => Ok(None),
            (false, false) => return Err(c::SQLITE_CANTOPEN),
        };
        let opened = opened.map_err(|error| match Errno::from_io_error(&error) {
            // SQLite's text for CANTOPEN does not say that the disk is the cause.
            _ if error.kind() == ErrorKind::StorageFull => c::SQLITE_FULL,
            Some(Errno::IO) => c::SQLITE_IOERR,
            _ => c::SQLITE_CANTOPEN,
        })?;
        (file.cast::<VfsFile>()).write(VfsFile::new(opened));
        if !flags_out.is_null() {
            *flags_out = flags;
        }
        Ok(())
    })
}

extern "C" fn x_delete(_: *mut c::sqlite3_vfs, _name: *const c_char, _sync: c_int) -> c_int {
    c::SQLITE_IOERR_DELETE_NOENT
}

/// SQLite asks only whether a journal exists, which it never does.
unsafe extern "C" fn x_access(
    _: *mut c::sqlite3_vfs,
    _name: *const c_char,
    _question: c_int,
    exists: *mut c_int,
) -> c_int {
    // SAFETY: SQLite passes a valid out-pointer.
    unsafe { *exists = 0 };
    c::SQLITE_OK
}

/// Returns the path unchanged. A relative path stays valid, as the process never changes its working directory.
unsafe extern "C" fn x_full_pathname(
    _vfs: *mut c::sqlite3_vfs,
    name: *const c_char,
    room: c_int,
    into: *mut c_char,
) -> c_int {
    // SAFETY: SQLite passes a C string, and a buffer of `room` bytes that does not overlap it.
    unsafe {
        let length = CStr::from_ptr(name).count_bytes() + 1;
        if !usize::try_from(room).is_ok_and(|room| length <= room) {
            return c::SQLITE_CANTOPEN;
        }
        ptr::copy_nonoverlapping(name, into, length);
    }
    c::SQLITE_OK
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};
    use std::sync::Mutex;

    use tidemark_host::{Disk, OpenFile, SystemDisk, TempDir};

    use super::*;
    use crate::ffi::Step;
    use crate::read::readers::Reader;
    use crate::{Database, Options};

    /// A disk that records the directories in which temporary files are created.
    #[derive(Default)]
    struct RecordingDisk(Mutex<Vec<PathBuf>>);

    impl Disk for RecordingDisk {
        fn temporary_file(&self, directory: &Path) -> io::Result<Arc<dyn OpenFile>> {
            self.0.lock().expect("no panic").push(directory.to_owned());
            SystemDisk.temporary_file(directory)
        }
    }

    struct Failing(Errno);

    impl Disk for Failing {
        fn temporary_file(&self, _directory: &Path) -> io::Result<Arc<dyn OpenFile>> {
            Err(self.0.into())
        }
    }

    /// Begins a sort that needs a temporary file, in a new database below `home`.
    fn sort_on(disk: Arc<dyn Disk>, home: &TempDir) -> Result<Step, Code> {
        let directory = DiskPath::new(disk, home.path().join("database").to_path_buf());
        let opened = Database::open(
            &directory,
            tidemark_protocol::LocalId::CATALOGUE,
            &Options::default(),
        );
        let reader = Reader::open(opened.expect("opened").database.shared()).expect("connected");
        let connection = reader.sql.connection();
        let sort =
            c"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 40000)
                     SELECT randomblob(500) AS b FROM n ORDER BY b";
        let mut sort = connection.prepare_internal(sort).expect("valid");
        connection.internally(|| sort.step())
    }

    #[test]
    fn a_file_that_cannot_be_opened_tells_of_a_full_or_broken_disk() {
        for (errno, code) in [
            (Errno::NOSPC, Code::FULL),
            (Errno::IO, Code::IOERR),
            (Errno::NOENT, Code::CANTOPEN),
        ] {
            let home = TempDir::new().expect("made");
            assert_eq!(sort_on(Arc::new(Failing(errno)), &home), Err(Code(code)));
        }
    }

    /// In a container `/tmp` may be in memory, so a sort that spilled there would bypass the memory limit.
    #[test]
    fn a_large_sort_spills_onto_the_disk_beside_the_directory_of_its_database() {
        let (home, disk) = (
            TempDir::new().expect("made"),
            Arc::new(RecordingDisk::default()),
        );
        assert_eq!(sort_on(disk.clone(), &home), Ok(Step::Row));
        let named = std::env::var_os("SQLITE_TMPDIR").map(PathBuf::from);
        let expected = named.unwrap_or_else(|| home.path().to_path_buf());
        assert_eq!(disk.0.lock().expect("no panic").first(), Some(&expected));
    }
}
