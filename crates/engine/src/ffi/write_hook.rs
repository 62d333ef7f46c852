//! Redirects SQLite's writes to one of its files to a closure for a while.

use std::cell::RefCell;
use std::ffi::{c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};

use tidemark_libsql as c;

use super::result_code::Code;

/// Every sync has this flag. Without it, macOS leaves the data in the drive's cache. On Linux it changes nothing.
pub(super) const DURABLE_SYNC: c_int = c::SQLITE_SYNC_FULL;

/// A SQLite file with its original I/O methods.
pub(super) struct OriginalFile {
    file: *mut c::sqlite3_file,
    methods: *const c::sqlite3_io_methods,
}

impl OriginalFile {
    pub(super) fn write(&self, bytes: &[u8], offset: i64) -> Result<(), Code> {
        let length = c_int::try_from(bytes.len()).map_err(|_| Code(Code::MISUSE))?;
        // SAFETY: the file is open as long as this is lent, and its methods are a constant of its VFS.
        Code::check(unsafe {
            let write = (*self.methods).xWrite.expect("every VFS can write");
            write(self.file, bytes.as_ptr().cast(), length, offset)
        })
    }

    pub(super) fn sync(&self) -> Result<(), Code> {
        // SAFETY: as above.
        Code::check(unsafe {
            let sync = (*self.methods).xSync.expect("every VFS can sync");
            sync(self.file, DURABLE_SYNC)
        })
    }
}

/// A closure that handles a file's writes. It gets the bytes and their offset.
pub(super) type Write<'w> = &'w mut dyn FnMut(&OriginalFile, &[u8], i64) -> Result<(), Code>;

/// A file's method table with `xWrite` replaced. SQLite sees only the first field.
#[repr(C)]
struct HookedFile<'w> {
    methods: c::sqlite3_io_methods,
    own: OriginalFile,
    write: RefCell<Write<'w>>,
}

impl Drop for HookedFile<'_> {
    fn drop(&mut self) {
        // SAFETY: the file is still open, by the contract of `with_writes_diverted`.
        unsafe { (*self.own.file).pMethods = self.own.methods };
    }
}

/// Runs `work`, during which `write` gets what SQLite writes to the file.
///
/// # Safety
/// `file` is open, and nobody uses it meanwhile but `work`, which does not close it.
pub(super) unsafe fn with_writes_diverted<R>(
    file: *mut c::sqlite3_file,
    write: Write<'_>,
    work: impl FnOnce() -> R,
) -> R {
    // SAFETY: by this function's contract. `diverted` stays in place until it has put the file's own methods back.
    unsafe {
        let methods = (*file).pMethods;
        let diverted = HookedFile {
            methods: c::sqlite3_io_methods {
                xWrite: Some(x_write),
                ..*methods
            },
            own: OriginalFile { file, methods },
            write: RefCell::new(write),
        };
        (*file).pMethods = (&raw const diverted).cast();
        work()
    }
}

unsafe extern "C" fn x_write(
    file: *mut c::sqlite3_file,
    from: *const c_void,
    length: c_int,
    offset: c::sqlite3_int64,
) -> c_int {
    let Ok(length) = usize::try_from(length) else {
        return c::SQLITE_MISUSE;
    };
    // SAFETY: `with_writes_diverted` put these methods there, and waits for the call that uses them. SQLite lends `length` bytes.
    let (diverted, bytes) = unsafe {
        let bytes = std::slice::from_raw_parts(from.cast(), length);
        (&*(*file).pMethods.cast::<HookedFile<'_>>(), bytes)
    };
    let write = || diverted.write.borrow_mut()(&diverted.own, bytes, offset);
    match catch_unwind(AssertUnwindSafe(write)) {
        Ok(Ok(())) => c::SQLITE_OK,
        Ok(Err(code)) => code.0,
        Err(_panic) => c::SQLITE_IOERR_WRITE,
    }
}
