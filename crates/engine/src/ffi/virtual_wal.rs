//! Lets Rust code intercept the calls from SQLite's pager to the WAL, through libSQL's virtual WAL interface.
//!
//! The writing connection and the read connections each implement [`VirtualWal`]. The `x_` functions are its C callbacks: each locks
//! the object, calls it, and turns errors and panics into result codes. The lock is never contended, because only the thread that
//! uses the connection takes it.
//!
//! Trap: `xUndo` calls back into the pager, which may re-enter these callbacks to read pages. So it releases the lock first.

use std::ffi::{c_char, c_int, c_longlong, c_uchar, c_uint, c_void};
use std::io::ErrorKind;
use std::marker::PhantomData;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;
use std::sync::{Arc, Mutex};

use tidemark_libsql as c;
use tidemark_protocol::{PAGE_SIZE, PageNo};

use super::inner_wal::{InnerWal, SYNC_NORMAL};
use super::result_code::Code;
use super::write_back::{with_periodic_sync, write_back};

const METHOD_IS_SET: &str = "libSQL fills in every method of its own WAL and manager";

/// Replaces libSQL's WAL. The default methods pass reads through and refuse writes. A WAL that takes writes implements all
/// methods from [`VirtualWal::begin_write`] on, except `end_write`.
pub(crate) trait VirtualWal: Send + 'static {
    /// Whether to report even an empty WAL as existing. Otherwise SQLite's first read of page 1 bypasses the WAL.
    const ALWAYS_EXISTS: bool = false;

    /// Where the inner WAL is kept: filled when the connection opens it, emptied when it closes.
    fn inner_slot(&mut self) -> &mut Option<InnerWal>;

    fn inner(&mut self) -> Result<&mut InnerWal, Code> {
        self.inner_slot().as_mut().ok_or(Code(c::SQLITE_MISUSE))
    }

    /// Starts a read transaction. Returns whether the page cache is stale.
    fn begin_read(&mut self) -> Result<bool, Code> {
        self.inner()?.begin_read()
    }

    fn end_read(&mut self) {
        if let Ok(inner) = self.inner() {
            inner.end_read();
        }
    }

    /// A number by which [`VirtualWal::read_frame`] finds the page; 0 if the database file has it.
    fn find_frame(&mut self, page: PageNo) -> Result<u32, Code> {
        self.inner()?.find_frame(page)
    }

    /// Reads the page that [`VirtualWal::find_frame`] found.
    fn read_frame(&mut self, frame: u32, into: &mut [u8]) -> Result<(), Code> {
        self.inner()?.read_frame(frame, into)
    }

    /// Returns the database's page count, or 0 if SQLite should use the file size.
    fn pages(&mut self) -> u32 {
        self.inner().map_or(0, InnerWal::pages)
    }

    fn begin_write(&mut self) -> Result<(), Code> {
        Err(Code(Code::READONLY))
    }

    fn end_write(&mut self) {
        if let Ok(inner) = self.inner() {
            inner.end_write();
        }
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

    /// Runs a checkpoint. Only the owner connection may: a checkpoint concurrent with a commit of another connection can lose data
    /// (SQLite's WAL-reset bug, unfixed in this version).
    fn checkpoint(&mut self, _call: CheckpointCall) -> Result<(), Code> {
        Err(Code(Code::READONLY))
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

/// The arguments of SQLite's `xCheckpoint` call, to be forwarded to the inner WAL.
#[derive(Debug)]
pub(crate) struct CheckpointCall {
    db: *mut c::sqlite3,
    mode: c_int,
    busy: Option<unsafe extern "C" fn(*mut c_void) -> c_int>,
    busy_argument: *mut c_void,
    sync_flags: c_int,
    buffer_bytes: c_int,
    buffer: *mut c_uchar,
    frames: *mut c_int,
    backfilled: *mut c_int,
}

impl CheckpointCall {
    /// Runs the checkpoint on libSQL's own WAL, flushing the WAL and the database file in small steps. Stops before the first page
    /// that `check` rejects.
    pub(crate) fn run(
        self,
        inner: &mut InnerWal,
        check: impl Fn(PageNo, &[u8; PAGE_SIZE]) -> Result<(), Code>,
    ) -> Result<(), Code> {
        let check_write = |bytes: &[u8], offset: i64| {
            let page = u32::try_from(offset / PAGE_SIZE as i64 + 1);
            match (page, bytes.try_into()) {
                (Ok(page), Ok(image)) => check(PageNo(page), image),
                // A checkpoint writes whole pages.
                _ => Err(Code(Code::INTERNAL)),
            }
        };
        // Flush the WAL in small steps. Otherwise the checkpoint's first sync would write it all at once.
        let written = inner.open_again().map(|wal| write_back(&wal));
        if matches!(written, Some(Err(error)) if error.kind() != ErrorKind::Unsupported) {
            return Err(Code(c::SQLITE_IOERR_FSYNC));
        }
        let file = inner.file();
        let wal = inner.raw();
        let method = wal.methods.xCheckpoint.expect(METHOD_IS_SET);
        // SAFETY: the arguments are those that SQLite passed to our `xCheckpoint`, which is still on
        // the stack; the object is alive and `inner` is exclusive, and with it the file.
        let checkpoint = || unsafe {
            method(
                wal.pData,
                self.db,
                self.mode,
                self.busy,
                self.busy_argument,
                self.sync_flags | SYNC_NORMAL,
                self.buffer_bytes,
                self.buffer,
                self.frames,
                self.backfilled,
                None,
                ptr::null_mut(),
            )
        };
        // SAFETY: the file belongs to the object, which a checkpoint leaves open.
        Code::check(unsafe { with_periodic_sync(file, check_write, checkpoint) })
    }
}

/// The Rust object that the opaque `wal_manager_impl` and `wal_impl` pointers point to.
struct WalHandle<W> {
    wal: Arc<Mutex<W>>,
}

/// Returns a libSQL WAL manager that makes a connection use `wal`. SQLite owns its `pData`, and frees it through `xDestroy`.
pub(super) fn manager<W: VirtualWal>(wal: Arc<Mutex<W>>) -> c::libsql_wal_manager {
    c::libsql_wal_manager {
        bUsesShm: 1,
        xOpen: Some(x_open::<W>),
        xClose: Some(x_close::<W>),
        xLogDestroy: Some(x_log_destroy),
        xLogExists: Some(x_log_exists::<W>),
        xDestroy: Some(x_destroy::<W>),
        pData: Box::into_raw(Box::new(WalHandle { wal })).cast(),
    }
}

fn methods<W: VirtualWal>() -> c::libsql_wal_methods {
    c::libsql_wal_methods {
        iVersion: 2,
        xLimit: Some(x_limit::<W>),
        xBeginReadTransaction: Some(x_begin_read::<W>),
        xEndReadTransaction: Some(x_end_read::<W>),
        xFindFrame: Some(x_find_frame::<W>),
        xReadFrame: Some(x_read_frame::<W>),
        xReadFrameRaw: Some(x_read_frame_raw),
        xDbsize: Some(x_db_size::<W>),
        xBeginWriteTransaction: Some(x_begin_write::<W>),
        xEndWriteTransaction: Some(x_end_write::<W>),
        xUndo: Some(x_undo::<W>),
        xSavepoint: Some(x_savepoint::<W>),
        xSavepointUndo: Some(x_savepoint_undo::<W>),
        xFrameCount: Some(x_frame_count),
        xFrames: Some(x_frames::<W>),
        xCheckpoint: Some(x_checkpoint::<W>),
        xCallback: Some(x_callback),
        xExclusiveMode: Some(x_exclusive_mode::<W>),
        xHeapMemory: Some(x_heap_memory::<W>),
        // Not compiled in: SQLITE_ENABLE_SNAPSHOT, ZIPVFS, SETLK_TIMEOUT.
        xSnapshotGet: None,
        xSnapshotOpen: None,
        xSnapshotRecover: None,
        xSnapshotCheck: None,
        xSnapshotUnlock: None,
        xFramesize: None,
        xFile: Some(x_file::<W>),
        xWriteLock: None,
        xDb: Some(x_db::<W>),
        xSavepointForget: Some(x_savepoint_forget),
    }
}

/// Runs `work` on the object behind `wal`; a panic or a poisoned lock becomes an error.
///
/// # Safety
/// `wal` must be a pointer made by [`manager`] or [`x_open`] for the same `W`, not yet given back.
unsafe fn with<W, P, R>(
    wal: *mut P,
    work: impl FnOnce(&mut W) -> Result<R, Code>,
) -> Result<R, Code> {
    // SAFETY: by this function's contract.
    let slot = unsafe { &*wal.cast::<WalHandle<W>>() };
    catch_unwind(AssertUnwindSafe(|| {
        // The panic that poisons the lock happened on this connection: its state is in doubt.
        let mut wal = slot.wal.lock().map_err(|_| Code(c::SQLITE_INTERNAL))?;
        work(&mut wal)
    }))
    .unwrap_or(Err(Code(c::SQLITE_INTERNAL)))
}

/// Runs `work` on libSQL's own WAL.
///
/// # Safety
///
/// As for [`with`].
unsafe fn with_inner<W: VirtualWal, R>(
    wal: *mut c::wal_impl,
    work: impl FnOnce(&c::libsql_wal) -> R,
) -> Result<R, Code> {
    // SAFETY: by this function's contract.
    unsafe { with(wal, |wal: &mut W| Ok(work(wal.inner()?.raw()))) }
}

fn raw(result: Result<(), Code>) -> c_int {
    result.map_or_else(|code| code.0, |()| c::SQLITE_OK)
}

unsafe extern "C" fn x_open<W: VirtualWal>(
    manager: *mut c::wal_manager_impl,
    vfs: *mut c::sqlite3_vfs,
    file: *mut c::sqlite3_file,
    no_shm: c_int,
    size_max: c_longlong,
    name: *const c_char,
    out: *mut c::libsql_wal,
) -> c_int {
    // SAFETY: SQLite passes arguments that its own manager would be given; `out` is a zeroed
    // `libsql_wal` that we fill in on success. `manager` came from `manager::<W>`.
    unsafe {
        let built_in = c::sqlite3_wal_manager;
        let mut inner = std::mem::zeroed::<c::libsql_wal>();
        let open = built_in.xOpen.expect(METHOD_IS_SET);
        let code = open(
            built_in.pData,
            vfs,
            file,
            no_shm,
            size_max,
            name,
            &mut inner,
        );
        if code != c::SQLITE_OK {
            return code;
        }
        let stored = with::<W, _, _>(manager, |wal| {
            *wal.inner_slot() = Some(InnerWal::new(inner));
            Ok(())
        });
        if let Err(code) = stored {
            return code.0; // the inner object leaks: its lock is poisoned and nothing is usable
        }
        let wal = (*manager.cast::<WalHandle<W>>()).wal.clone();
        (*out).methods = methods::<W>();
        (*out).pData = Box::into_raw(Box::new(WalHandle { wal })).cast();
    }
    c::SQLITE_OK
}

unsafe extern "C" fn x_close<W: VirtualWal>(
    _manager: *mut c::wal_manager_impl,
    wal: *mut c::wal_impl,
    db: *mut c::sqlite3,
    sync_flags: c_int,
    buffer_bytes: c_int,
    buffer: *mut c_uchar,
) -> c_int {
    // SAFETY: SQLite closes a WAL once, with the pointer that `x_open` made, and does not use it again.
    unsafe {
        let inner = with::<W, _, _>(wal, |wal| Ok(wal.inner_slot().take()));
        drop(Box::from_raw(wal.cast::<WalHandle<W>>()));
        match inner {
            Ok(Some(inner)) => {
                let built_in = c::sqlite3_wal_manager;
                let close = built_in.xClose.expect(METHOD_IS_SET);
                let data = inner.raw().pData;
                close(built_in.pData, data, db, sync_flags, buffer_bytes, buffer)
            }
            Ok(None) => c::SQLITE_MISUSE,
            Err(code) => code.0,
        }
    }
}

unsafe extern "C" fn x_destroy<W>(manager: *mut c::wal_manager_impl) {
    // SAFETY: SQLite destroys a manager once, with the pointer that `manager` made.
    unsafe { drop(Box::from_raw(manager.cast::<WalHandle<W>>())) };
}

unsafe extern "C" fn x_log_destroy(
    _manager: *mut c::wal_manager_impl,
    vfs: *mut c::sqlite3_vfs,
    name: *const c_char,
) -> c_int {
    // SAFETY: the arguments are those SQLite would give its own manager.
    unsafe {
        let built_in = c::sqlite3_wal_manager;
        built_in.xLogDestroy.expect(METHOD_IS_SET)(built_in.pData, vfs, name)
    }
}

unsafe extern "C" fn x_log_exists<W: VirtualWal>(
    _manager: *mut c::wal_manager_impl,
    vfs: *mut c::sqlite3_vfs,
    name: *const c_char,
    exists: *mut c_int,
) -> c_int {
    // SAFETY: the arguments are those SQLite would give its own manager.
    unsafe {
        if W::ALWAYS_EXISTS {
            *exists = 1;
            return c::SQLITE_OK;
        }
        let built_in = c::sqlite3_wal_manager;
        built_in.xLogExists.expect(METHOD_IS_SET)(built_in.pData, vfs, name, exists)
    }
}

unsafe extern "C" fn x_begin_read<W: VirtualWal>(
    wal: *mut c::wal_impl,
    changed: *mut c_int,
) -> c_int {
    // SAFETY: `wal` came from `x_open::<W>`, `changed` is an out parameter of SQLite.
    unsafe {
        match with(wal, W::begin_read) {
            Ok(is_changed) => {
                *changed = c_int::from(is_changed);
                c::SQLITE_OK
            }
            Err(code) => code.0,
        }
    }
}

unsafe extern "C" fn x_end_read<W: VirtualWal>(wal: *mut c::wal_impl) {
    // SAFETY: `wal` came from `x_open::<W>`. A failure here shows in the next call.
    let _ = unsafe {
        with(wal, |wal: &mut W| {
            wal.end_read();
            Ok(())
        })
    };
}

unsafe extern "C" fn x_find_frame<W: VirtualWal>(
    wal: *mut c::wal_impl,
    page: c_uint,
    frame: *mut c_uint,
) -> c_int {
    // SAFETY: `wal` came from `x_open::<W>`, `frame` is an out parameter of SQLite.
    unsafe {
        match with(wal, |wal: &mut W| wal.find_frame(PageNo(page))) {
            Ok(found) => {
                *frame = found;
                c::SQLITE_OK
            }
            Err(code) => code.0,
        }
    }
}

unsafe extern "C" fn x_read_frame<W: VirtualWal>(
    wal: *mut c::wal_impl,
    frame: c_uint,
    length: c_int,
    into: *mut c_uchar,
) -> c_int {
    let Ok(length) = usize::try_from(length) else {
        return c::SQLITE_MISUSE;
    };
    // SAFETY: `wal` came from `x_open::<W>`; SQLite lends a buffer of `length` bytes.
    unsafe {
        let into = std::slice::from_raw_parts_mut(into, length);
        raw(with(wal, |wal: &mut W| wal.read_frame(frame, into)))
    }
}

/// Unsupported: only libSQL's replication API reads raw frames, and we do not use it.
unsafe extern "C" fn x_read_frame_raw(
    _wal: *mut c::wal_impl,
    _frame: c_uint,
    _length: c_int,
    _into: *mut c_uchar,
) -> c_int {
    c::SQLITE_MISUSE
}

unsafe extern "C" fn x_db_size<W: VirtualWal>(wal: *mut c::wal_impl) -> c_uint {
    // SAFETY: `wal` came from `x_open::<W>`.
    unsafe { with(wal, |wal: &mut W| Ok(wal.pages())) }.unwrap_or(0)
}

unsafe extern "C" fn x_begin_write<W: VirtualWal>(wal: *mut c::wal_impl) -> c_int {
    // SAFETY: `wal` came from `x_open::<W>`.
    raw(unsafe { with(wal, W::begin_write) })
}

unsafe extern "C" fn x_end_write<W: VirtualWal>(wal: *mut c::wal_impl) -> c_int {
    // SAFETY: `wal` came from `x_open::<W>`.
    raw(unsafe {
        with(wal, |wal: &mut W| {
            wal.end_write();
            Ok(())
        })
    })
}

unsafe extern "C" fn x_undo<W: VirtualWal>(
    wal: *mut c::wal_impl,
    undo: Option<unsafe extern "C" fn(*mut c_void, c_uint) -> c_int>,
    context: *mut c_void,
) -> c_int {
    // SAFETY: `wal` came from `x_open::<W>`; `undo` and `context` belong together. The lock is free
    // again when `undo` runs, because it reads pages through this table.
    unsafe {
        let pages = match with(wal, |wal: &mut W| Ok(wal.undo())) {
            Ok(pages) => pages,
            Err(code) => return code.0,
        };
        if let Some(undo) = undo {
            for page in pages {
                let code = undo(context, page.0);
                if code != c::SQLITE_OK {
                    return code;
                }
            }
        }
    }
    c::SQLITE_OK
}

unsafe extern "C" fn x_savepoint<W: VirtualWal>(wal: *mut c::wal_impl, data: *mut c_uint) {
    // SAFETY: `wal` came from `x_open::<W>`; `data` has room for four numbers.
    unsafe {
        if let Ok(mark) = with(wal, |wal: &mut W| Ok(wal.savepoint())) {
            *data = mark;
        }
    }
}

unsafe extern "C" fn x_savepoint_undo<W: VirtualWal>(
    wal: *mut c::wal_impl,
    data: *mut c_uint,
) -> c_int {
    // SAFETY: `wal` came from `x_open::<W>`; `data` is what `x_savepoint` filled in.
    unsafe {
        let mark = *data;
        raw(with(wal, |wal: &mut W| wal.savepoint_undo(mark)))
    }
}

unsafe extern "C" fn x_savepoint_forget(_wal: *mut c::wal_impl, _data: *mut c_uint) {}

/// Unsupported: only libSQL's replication API counts frames, and we do not use it.
unsafe extern "C" fn x_frame_count(
    _wal: *mut c::wal_impl,
    _locked: c_int,
    _count: *mut c_uint,
) -> c_int {
    c::SQLITE_MISUSE
}

unsafe extern "C" fn x_frames<W: VirtualWal>(
    wal: *mut c::wal_impl,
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
    // SAFETY: `wal` came from `x_open::<W>`; the list is SQLite's and valid during this call;
    // `frames` is null or an out parameter.
    unsafe {
        if !frames.is_null() {
            *frames = 0;
        }
        let list = PageList {
            next: pages,
            _lent: PhantomData,
        };
        raw(with(wal, |wal: &mut W| {
            wal.frames(list, pages_after, commit != 0)
        }))
    }
}

unsafe extern "C" fn x_checkpoint<W: VirtualWal>(
    wal: *mut c::wal_impl,
    db: *mut c::sqlite3,
    mode: c_int,
    busy: Option<unsafe extern "C" fn(*mut c_void) -> c_int>,
    busy_argument: *mut c_void,
    sync_flags: c_int,
    buffer_bytes: c_int,
    buffer: *mut c_uchar,
    frames: *mut c_int,
    backfilled: *mut c_int,
    _each: Option<
        unsafe extern "C" fn(*mut c_void, c_int, *const c_uchar, c_int, c_int, c_int) -> c_int,
    >,
    _each_argument: *mut c_void,
) -> c_int {
    let call = CheckpointCall {
        db,
        mode,
        busy,
        busy_argument,
        sync_flags,
        buffer_bytes,
        buffer,
        frames,
        backfilled,
    };
    // SAFETY: `wal` came from `x_open::<W>`.
    raw(unsafe { with(wal, |wal: &mut W| wal.checkpoint(call)) })
}

/// Always returns 0, since no WAL hook is set.
unsafe extern "C" fn x_callback(_wal: *mut c::wal_impl) -> c_int {
    0
}

unsafe extern "C" fn x_limit<W: VirtualWal>(wal: *mut c::wal_impl, limit: c_longlong) {
    // SAFETY: `wal` came from `x_open::<W>`; the inner object is alive while it is in its slot.
    let _ = unsafe {
        with_inner::<W, _>(wal, |it| {
            it.methods.xLimit.expect(METHOD_IS_SET)(it.pData, limit)
        })
    };
}

unsafe extern "C" fn x_exclusive_mode<W: VirtualWal>(wal: *mut c::wal_impl, op: c_int) -> c_int {
    // SAFETY: `wal` came from `x_open::<W>`; the inner object is alive while it is in its slot.
    unsafe {
        with_inner::<W, _>(wal, |it| {
            it.methods.xExclusiveMode.expect(METHOD_IS_SET)(it.pData, op)
        })
    }
    .unwrap_or(0)
}

unsafe extern "C" fn x_heap_memory<W: VirtualWal>(wal: *mut c::wal_impl) -> c_int {
    // SAFETY: `wal` came from `x_open::<W>`; the inner object is alive while it is in its slot.
    unsafe {
        with_inner::<W, _>(wal, |it| {
            it.methods.xHeapMemory.expect(METHOD_IS_SET)(it.pData)
        })
    }
    .unwrap_or(0)
}

unsafe extern "C" fn x_file<W: VirtualWal>(wal: *mut c::wal_impl) -> *mut c::sqlite3_file {
    // SAFETY: `wal` came from `x_open::<W>`; the inner object is alive while it is in its slot.
    unsafe { with_inner::<W, _>(wal, |it| it.methods.xFile.expect(METHOD_IS_SET)(it.pData)) }
        .unwrap_or(ptr::null_mut())
}

unsafe extern "C" fn x_db<W: VirtualWal>(wal: *mut c::wal_impl, db: *mut c::sqlite3) {
    // SAFETY: `wal` came from `x_open::<W>`; the inner object is alive while it is in its slot.
    let _ =
        unsafe { with_inner::<W, _>(wal, |it| it.methods.xDb.expect(METHOD_IS_SET)(it.pData, db)) };
}
