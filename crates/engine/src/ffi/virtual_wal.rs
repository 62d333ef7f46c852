//! Takes the place of SQLite's WAL, through libSQL's virtual WAL interface.
//!
//! A [`VirtualWal`] claims to have every page. So a connection reads no file of a database, and can be attached to another one between
//! two transactions. The `x_` functions are the C callbacks: each locks the object, calls it, and turns errors and panics into result
//! codes. The lock is never contended, because only the thread that uses the connection takes it.
//!
//! Trap: `xUndo` calls back into the pager, which may re-enter these callbacks to read pages. So it releases the lock first.

use std::cell::{Cell, RefCell};
use std::ffi::{c_char, c_int, c_longlong, c_uchar, c_uint, c_void};
use std::fmt::Debug;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;
use std::sync::{Arc, Mutex};

use tidemark_libsql as c;
use tidemark_protocol::{PAGE_SIZE, PageNo};

use super::result_code::Code;
use crate::sabotage;

pub(crate) type AnyWal = Arc<Mutex<dyn VirtualWal>>;

/// The pages of a database, as a connection reads and writes them. The default methods refuse writes.
pub(crate) trait VirtualWal: Debug + Send + 'static {
    /// Starts a read transaction. Returns whether the page cache is stale.
    fn begin_read(&mut self) -> Result<bool, Code>;

    fn end_read(&mut self);

    /// Returns a number other than 0, by which [`VirtualWal::read_frame`] finds the page.
    fn find_frame(&mut self, page: PageNo) -> u32;

    fn read_frame(&mut self, frame: u32, into: &mut [u8; PAGE_SIZE]) -> Result<(), Code>;

    /// Returns the database's page count.
    fn pages(&mut self) -> u32;

    fn begin_write(&mut self) -> Result<(), Code> {
        Err(Code(Code::READONLY))
    }

    /// Receives pages that a transaction wrote. `commit` is set for the last call, which commits it.
    fn frames(
        &mut self,
        _pages: PageList<'_>,
        _pages_after: u32,
        _commit: bool,
    ) -> Result<(), Code> {
        Err(Code(Code::READONLY))
    }

    /// Drops the running transaction, and returns the pages that it had written.
    fn undo(&mut self) -> Vec<PageNo> {
        Vec::new()
    }

    /// Returns a mark to which the running transaction can roll back.
    fn savepoint(&mut self) -> u32 {
        0
    }

    fn savepoint_undo(&mut self, _mark: u32) -> Result<(), Code> {
        Ok(())
    }
}

/// The pages that SQLite passes to one `xFrames` call, borrowed for that call.
#[derive(Clone, Copy)]
pub(crate) struct PageList<'call> {
    next: *const c::libsql_pghdr,
    _lent: PhantomData<&'call c::libsql_pghdr>,
}

impl<'call> Iterator for PageList<'call> {
    type Item = (PageNo, &'call [u8; PAGE_SIZE]);

    fn next(&mut self) -> Option<Self::Item> {
        // SAFETY: SQLite hands over a null-terminated list linked through `pDirty`, valid during the
        // call that `'call` stands for; each `pData` is a page, and `frames` has checked its size.
        unsafe {
            let header = self.next.as_ref()?;
            self.next = header.pDirty;
            Some((
                PageNo(header.pgno),
                &*header.pData.cast::<[u8; PAGE_SIZE]>(),
            ))
        }
    }
}

/// Holds the WAL that a connection is attached to. libSQL's opaque pointers point here.
#[derive(Debug, Default)]
pub(super) struct WalSlot {
    wal: RefCell<Option<AnyWal>>,
    /// SQLite's page cache may still have the pages of another database.
    was_switched: Cell<bool>,
}

impl WalSlot {
    pub(super) fn set(&self, wal: Option<AnyWal>) {
        self.wal.replace(wal);
        self.was_switched.set(!sabotage::keeps_cached_pages());
    }

    /// Returns a libSQL WAL manager that makes a connection use this slot, which must outlive it.
    pub(super) fn manager(&self) -> c::libsql_wal_manager {
        c::libsql_wal_manager {
            bUsesShm: 0,
            xOpen: Some(x_open),
            xClose: Some(x_close),
            xLogDestroy: Some(x_log_destroy),
            xLogExists: Some(x_log_exists),
            xDestroy: Some(x_destroy),
            pData: ptr::from_ref(self).cast_mut().cast(),
        }
    }
}

const METHODS: c::libsql_wal_methods = c::libsql_wal_methods {
    iVersion: 2,
    xLimit: Some(x_limit),
    xBeginReadTransaction: Some(x_begin_read),
    xEndReadTransaction: Some(x_end_read),
    xFindFrame: Some(x_find_frame),
    xReadFrame: Some(x_read_frame),
    xDbsize: Some(x_db_size),
    xBeginWriteTransaction: Some(x_begin_write),
    xEndWriteTransaction: Some(x_zero),
    xUndo: Some(x_undo),
    xSavepoint: Some(x_savepoint),
    xSavepointUndo: Some(x_savepoint_undo),
    xSavepointForget: Some(x_savepoint_forget),
    xFrames: Some(x_frames),
    xCheckpoint: Some(x_checkpoint),
    xCallback: Some(x_zero),
    xExclusiveMode: Some(x_exclusive_mode),
    xHeapMemory: Some(x_zero),
    // Only C functions that we do not call use these.
    xReadFrameRaw: None,
    xFrameCount: None,
    xFile: None,
    // Not compiled in: SQLITE_ENABLE_SNAPSHOT, ZIPVFS, SETLK_TIMEOUT.
    xSnapshotGet: None,
    xSnapshotOpen: None,
    xSnapshotRecover: None,
    xSnapshotCheck: None,
    xSnapshotUnlock: None,
    xFramesize: None,
    xWriteLock: None,
    xDb: None,
};

/// Runs `work` on the attached WAL. A panic or a poisoned lock becomes an error.
///
/// # Safety
/// SQLite has passed `slot` to one of [`METHODS`], so it points to the connection's [`WalSlot`].
unsafe fn with<R>(
    slot: *mut c::wal_impl,
    work: impl FnOnce(&mut dyn VirtualWal) -> Result<R, Code>,
) -> Result<R, Code> {
    // SAFETY: by this function's contract.
    let slot = unsafe { &*slot.cast::<WalSlot>() };
    catch_unwind(AssertUnwindSafe(|| {
        let attached = slot.wal.borrow();
        let wal = attached.as_ref().ok_or(Code(Code::MISUSE))?;
        // The panic that poisons the lock happened on this connection: its state is in doubt.
        let mut wal = wal.lock().map_err(|_| Code(Code::INTERNAL))?;
        work(&mut *wal)
    }))
    .unwrap_or(Err(Code(Code::INTERNAL)))
}

fn raw(result: Result<(), Code>) -> c_int {
    result.map_or_else(|code| code.0, |()| c::SQLITE_OK)
}

unsafe extern "C" fn x_open(
    slot: *mut c::wal_manager_impl,
    _vfs: *mut c::sqlite3_vfs,
    _file: *mut c::sqlite3_file,
    _no_shm: c_int,
    _size_max: c_longlong,
    _name: *const c_char,
    out: *mut c::libsql_wal,
) -> c_int {
    // SAFETY: `out` is a zeroed `libsql_wal` for us to fill in.
    unsafe {
        (*out).methods = METHODS;
        (*out).pData = slot.cast();
    }
    c::SQLITE_OK
}

/// Reports that the WAL exists. Otherwise SQLite's first read of page 1 would bypass it.
unsafe extern "C" fn x_log_exists(
    _: *mut c::wal_manager_impl,
    _: *mut c::sqlite3_vfs,
    _: *const c_char,
    exists: *mut c_int,
) -> c_int {
    // SAFETY: SQLite passes a valid out-pointer.
    unsafe { *exists = 1 };
    c::SQLITE_OK
}

unsafe extern "C" fn x_begin_read(slot: *mut c::wal_impl, changed: *mut c_int) -> c_int {
    // SAFETY: see `with`. SQLite passes a valid out-pointer.
    raw(unsafe {
        with(slot, |wal| {
            *changed =
                c_int::from(wal.begin_read()? | (*slot.cast::<WalSlot>()).was_switched.take());
            Ok(())
        })
    })
}

unsafe extern "C" fn x_end_read(slot: *mut c::wal_impl) {
    // SAFETY: see `with`. A failure here shows in the next call.
    let _ = unsafe {
        with(slot, |wal| {
            wal.end_read();
            Ok(())
        })
    };
}

unsafe extern "C" fn x_find_frame(
    slot: *mut c::wal_impl,
    page: c_uint,
    frame: *mut c_uint,
) -> c_int {
    // SAFETY: see `with`. SQLite passes a valid out-pointer.
    raw(unsafe { with(slot, |wal| Ok(wal.find_frame(PageNo(page)))).map(|found| *frame = found) })
}

unsafe extern "C" fn x_read_frame(
    slot: *mut c::wal_impl,
    frame: c_uint,
    length: c_int,
    into: *mut c_uchar,
) -> c_int {
    if usize::try_from(length) != Ok(PAGE_SIZE) {
        return c::SQLITE_NOTADB;
    }
    // SAFETY: see `with`. SQLite lends a buffer of `length` bytes.
    raw(unsafe { with(slot, |wal| wal.read_frame(frame, &mut *into.cast())) })
}

unsafe extern "C" fn x_db_size(slot: *mut c::wal_impl) -> c_uint {
    // SAFETY: see `with`.
    unsafe { with(slot, |wal| Ok(wal.pages())) }.unwrap_or(0)
}

unsafe extern "C" fn x_begin_write(slot: *mut c::wal_impl) -> c_int {
    // SAFETY: see `with`.
    raw(unsafe { with(slot, |wal| wal.begin_write()) })
}

unsafe extern "C" fn x_undo(
    slot: *mut c::wal_impl,
    undo: Option<unsafe extern "C" fn(*mut c_void, c_uint) -> c_int>,
    context: *mut c_void,
) -> c_int {
    // SAFETY: see `with`. `undo` and `context` belong together. The lock is free again when `undo` runs.
    raw(unsafe {
        let undo = |page: PageNo| undo.map_or(Ok(()), |undo| Code::check(undo(context, page.0)));
        with(slot, |wal| Ok(wal.undo())).and_then(|pages| pages.into_iter().try_for_each(undo))
    })
}

unsafe extern "C" fn x_savepoint(slot: *mut c::wal_impl, data: *mut c_uint) {
    // SAFETY: see `with`. `data` has room for four numbers.
    unsafe {
        if let Ok(mark) = with(slot, |wal| Ok(wal.savepoint())) {
            *data = mark;
        }
    }
}

unsafe extern "C" fn x_savepoint_undo(slot: *mut c::wal_impl, data: *mut c_uint) -> c_int {
    // SAFETY: see `with`. `data` is what `x_savepoint` filled in.
    raw(unsafe { with(slot, |wal| wal.savepoint_undo(*data)) })
}

unsafe extern "C" fn x_frames(
    slot: *mut c::wal_impl,
    page_size: c_int,
    pages: *mut c::libsql_pghdr,
    pages_after: c_uint,
    commit: c_int,
    _sync_flags: c_int,
    frames: *mut c_int,
) -> c_int {
    if usize::try_from(page_size) != Ok(PAGE_SIZE) {
        return c::SQLITE_MISUSE;
    }
    // SAFETY: see `with`. The list is valid during this call, and `frames` is null or an out-pointer.
    unsafe {
        if !frames.is_null() {
            *frames = 0;
        }
        let list = PageList {
            next: pages,
            _lent: PhantomData,
        };
        raw(with(slot, |wal| wal.frames(list, pages_after, commit != 0)))
    }
}

// The remaining callbacks have nothing to do, because the connection has no WAL file.

extern "C" fn x_checkpoint(
    _: *mut c::wal_impl,
    _: *mut c::sqlite3,
    _: c_int,
    _: Option<unsafe extern "C" fn(*mut c_void) -> c_int>,
    _: *mut c_void,
    _: c_int,
    _: c_int,
    _: *mut c_uchar,
    _: *mut c_int,
    _: *mut c_int,
    _: Option<
        unsafe extern "C" fn(*mut c_void, c_int, *const c_uchar, c_int, c_int, c_int) -> c_int,
    >,
    _: *mut c_void,
) -> c_int {
    c::SQLITE_READONLY
}

extern "C" fn x_close(
    _: *mut c::wal_manager_impl,
    _: *mut c::wal_impl,
    _: *mut c::sqlite3,
    _: c_int,
    _: c_int,
    _: *mut c_uchar,
) -> c_int {
    c::SQLITE_OK
}

extern "C" fn x_log_destroy(
    _: *mut c::wal_manager_impl,
    _: *mut c::sqlite3_vfs,
    _: *const c_char,
) -> c_int {
    c::SQLITE_OK
}

extern "C" fn x_exclusive_mode(_: *mut c::wal_impl, _: c_int) -> c_int {
    0
}

extern "C" fn x_zero(_: *mut c::wal_impl) -> c_int {
    0
}

extern "C" fn x_destroy(_: *mut c::wal_manager_impl) {}

extern "C" fn x_savepoint_forget(_: *mut c::wal_impl, _: *mut c_uint) {}

extern "C" fn x_limit(_: *mut c::wal_impl, _: c_longlong) {}
