//! libSQL's own WAL object of one connection, with safe methods.

use std::ffi::{CStr, c_int};
use std::ptr;
use std::time::{Duration, Instant};

use tidemark_host::DiskFile;
use tidemark_libsql as c;
use tidemark_protocol::{PAGE_SIZE, PageNo};

use super::result_code::Code;
use super::write_back::{begin_write_back, completed_blocks};
use super::write_buffer::WriteBuffer;
use super::write_hook::{DURABLE_SYNC, OriginalFile, with_writes_diverted};
use crate::files::wal_format::wal_bytes;

/// Flags for `xFrames` and `xCheckpoint` that amount to `synchronous=NORMAL`: no sync at a commit, a
/// sync of the WAL header when the WAL starts over (bits 2 and 3 are for everything but commits).
pub(super) const SYNC_NORMAL: c_int = DURABLE_SYNC << 2;
/// The most pages per `xFrames` call. It limits the memory of the page list that SQLite needs.
const FRAMES_AT_ONCE: usize = 16_384;
/// How long to retry for the WAL write lock. A reader holds that lock briefly when it rereads the WAL header.
const WRITE_LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const PAGE_SIZE_C: c_int = 4096;
const _: () = assert!(PAGE_SIZE_C as usize == PAGE_SIZE);

/// Identifies a WAL snapshot by the salt, which changes at each WAL restart, and the last committed frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct WalKey {
    salt: [u32; 2],
    frames: u32,
}

impl WalKey {
    pub(crate) fn new([a, b, c, d, e, f, g, h]: [u8; 8], frames: u32) -> Self {
        let salt = [[a, b, c, d], [e, f, g, h]].map(u32::from_ne_bytes);
        Self { salt, frames }
    }

    /// Returns the salt from the WAL header, which identifies the WAL's generation.
    pub(crate) fn salt(self) -> [u8; 8] {
        let [[a, b, c, d], [e, f, g, h]] = self.salt.map(u32::to_ne_bytes);
        [a, b, c, d, e, f, g, h]
    }

    /// Number of the last committed frame.
    pub(crate) fn frames(self) -> u32 {
        self.frames
    }

    /// Whether this is the empty start of the WAL generation after `older`'s. SQLite restarts the WAL only after a complete
    /// checkpoint, and increments the first salt (big-endian) each time.
    pub(crate) fn begins_after(self, older: Self) -> bool {
        let generation = |key: Self| u32::from_be(key.salt[0]);
        self.frames == 0 && generation(self) == generation(older).wrapping_add(1)
    }

    /// Whether this snapshot is in the same WAL generation as `newer`, and not later. Different generations cannot be ordered,
    /// because the first salt after a start is random.
    pub(crate) fn is_within(self, newer: Self) -> bool {
        self.salt == newer.salt && self.frames <= newer.frames
    }

    #[cfg(test)]
    pub(crate) fn at(generation: u32, frames: u32) -> Self {
        Self {
            salt: [generation.to_be(), 4711],
            frames,
        }
    }
}

/// libSQL's own WAL object of one connection. Lives from `xOpen` to `xClose`.
#[derive(derive_more::Debug)]
#[debug("InnerWal {{ key: {:?} }}", self.key())]
pub(crate) struct InnerWal {
    wal: c::libsql_wal,
}

// SAFETY: the object has no thread affinity; whoever holds the `InnerWal` holds it exclusively, and the
// connection it belongs to is used by one thread at a time.
unsafe impl Send for InnerWal {}

/// Calls a method of the inner WAL object.
macro_rules! call {
    ($self:ident.$method:ident($($argument:expr),*)) => {{
        let method = $self.wal.methods.$method.expect("libSQL fills in every method of its own WAL");
        // SAFETY: `pData` is the object these methods belong to, alive until `xClose` takes it, and
        // `&mut self` makes this the only use of it. The arguments' own needs are met at each call.
        unsafe { method($self.wal.pData, $($argument),*) }
    }};
}

impl InnerWal {
    /// Wraps what the built-in manager's `xOpen` filled in.
    pub(super) fn new(wal: c::libsql_wal) -> Self {
        Self { wal }
    }

    /// Returns the C object, for `xClose` and for methods that are forwarded unchanged.
    pub(super) fn raw(&self) -> &c::libsql_wal {
        &self.wal
    }

    fn data(&self) -> &c::sqlite3_wal {
        // SAFETY: behind `pData` of libSQL's own WAL is a `sqlite3_wal`, whose layout the bindings take
        // from the same header the C code is compiled with; it lives as long as `self`.
        unsafe { &*self.wal.pData.cast::<c::sqlite3_wal>() }
    }

    /// The database file.
    pub(super) fn file(&self) -> *mut c::sqlite3_file {
        self.data().pDbFd
    }

    /// Opens a second handle to the WAL file.
    pub(super) fn open_again(&mut self) -> Option<DiskFile> {
        // SAFETY: the WAL object keeps the file open, and `&mut self` gives exclusive access.
        unsafe { super::vfs::open_again(self.data().pWalFd) }
    }

    pub(crate) fn path(&self) -> String {
        let name = self.data().zWalName;
        if name.is_null() {
            return String::new();
        }
        // SAFETY: SQLite's own copy of the name, with a zero at its end, which lives as long as the WAL object.
        let name = unsafe { CStr::from_ptr(name) };
        name.to_string_lossy().into_owned()
    }

    /// Generation and last frame of the snapshot this connection has, or had last.
    pub(crate) fn key(&self) -> WalKey {
        let header = &self.data().hdr;
        WalKey {
            salt: header.aSalt,
            frames: header.mxFrame,
        }
    }

    /// Starts a read transaction. Returns whether the content changed since this connection's last one.
    pub(crate) fn begin_read(&mut self) -> Result<bool, Code> {
        let mut changed = 0;
        Code::check(call!(self.xBeginReadTransaction(&mut changed)))?;
        Ok(changed != 0)
    }

    /// Ends the read transaction, and a write transaction on top of it.
    pub(crate) fn end_read(&mut self) {
        call!(self.xEndReadTransaction());
    }

    /// Takes the write lock. A read transaction must be open. There is no other writer, but a reader that saw a half-written WAL
    /// header briefly holds the lock to reread it, so BUSY is retried.
    pub(crate) fn begin_write(&mut self) -> Result<(), Code> {
        let begun = Instant::now();
        loop {
            match Code::check(call!(self.xBeginWriteTransaction())) {
                Err(Code(Code::BUSY)) if begun.elapsed() < WRITE_LOCK_TIMEOUT => {
                    std::thread::yield_now()
                }
                done => return done,
            }
        }
    }

    /// Releases the write lock.
    pub(crate) fn end_write(&mut self) {
        let _always_ok = call!(self.xEndWriteTransaction());
    }

    /// The frame that holds `page` in the current snapshot; 0 if the database file does.
    pub(crate) fn find_frame(&mut self, page: PageNo) -> Result<u32, Code> {
        let mut frame = 0;
        Code::check(call!(self.xFindFrame(page.0, &mut frame)))?;
        Ok(frame)
    }

    /// Reads a frame's page.
    pub(crate) fn read_frame(&mut self, frame: u32, into: &mut [u8]) -> Result<(), Code> {
        let length = c_int::try_from(into.len()).map_err(|_| Code(c::SQLITE_MISUSE))?;
        Code::check(call!(self.xReadFrame(frame, length, into.as_mut_ptr())))
    }

    /// Returns the page count of the current snapshot, or 0 if the WAL does not record it.
    pub(crate) fn pages(&mut self) -> u32 {
        call!(self.xDbsize())
    }

    /// Writes `pages`, each once, as one committed WAL transaction. Read and write transactions must be open. Many pages are written
    /// in batches, and the last batch commits them all.
    pub(crate) fn write_commit(
        &mut self,
        pages: &[(PageNo, &[u8; PAGE_SIZE])],
        pages_after: u32,
    ) -> Result<(), Code> {
        if pages.is_empty() || pages_after == 0 {
            return Err(Code(c::SQLITE_MISUSE));
        }
        let last = (pages.len() - 1) / FRAMES_AT_ONCE;
        for (index, piece) in pages.chunks(FRAMES_AT_ONCE).enumerate() {
            self.write_frames(piece, (index == last).then_some(pages_after))?;
        }
        let frames = self.key().frames() as usize;
        let written = wal_bytes(frames.saturating_sub(pages.len()))..wal_bytes(frames);
        if let Some(filled) = completed_blocks(written)
            // Early writeback is optional: if this fails, the checkpoint only has more to write.
            && let Some(wal) = self.open_again()
        {
            begin_write_back(&wal, filled);
        }
        Ok(())
    }

    /// Appends pages to the WAL. If `committed` has the new page count, also commits them and all earlier frames.
    fn write_frames(
        &mut self,
        pages: &[(PageNo, &[u8; PAGE_SIZE])],
        committed: Option<u32>,
    ) -> Result<(), Code> {
        let mut headers: Vec<c::libsql_pghdr> = pages
            .iter()
            .map(|(page, image)| c::libsql_pghdr {
                pPage: ptr::null_mut(),
                pData: image.as_ptr().cast_mut().cast(),
                pExtra: ptr::null_mut(),
                pCache: ptr::null_mut(),
                pDirty: ptr::null_mut(),
                pPager: ptr::null_mut(),
                pgno: page.0,
                pageHash: 0,
                flags: 0,
                nRef: 0,
                pDirtyNext: ptr::null_mut(),
                pDirtyPrev: ptr::null_mut(),
            })
            .collect();
        let first = headers.as_mut_ptr();
        for index in 1..headers.len() {
            // SAFETY: both indexes are within `headers`, which is not moved from here on.
            unsafe { (*first.add(index - 1)).pDirty = first.add(index) };
        }
        let wal_file = self.data().pWalFd;
        // SAFETY (of the list): it outlives the call; libSQL reads `pData`, `pgno` and `pDirty` and
        // writes `flags`, nothing else, when it has no encryption compiled in.
        // The frame count it could return is null on purpose: it is wrong after a spill.
        let append = || {
            call!(self.xFrames(
                PAGE_SIZE_C,
                first,
                committed.unwrap_or(0),
                c_int::from(committed.is_some()),
                SYNC_NORMAL,
                ptr::null_mut()
            ))
        };
        let mut gathered = WriteBuffer::new(pages.len());
        let mut gather = |file: &OriginalFile, bytes: &[u8], offset| {
            gathered.add(bytes, offset, |bytes, offset| file.write(bytes, offset))
        };
        // SAFETY: the WAL object keeps the file open, and `&mut self` gives exclusive access.
        Code::check(unsafe { with_writes_diverted(wal_file, &mut gather, append) })?;
        let is_written = gathered.is_written();
        is_written.then_some(()).ok_or(Code(Code::INTERNAL))
    }

    /// Reads a page of the database file, bypassing the WAL. Bytes beyond the end of the file are zero, as SQLite itself reads them.
    pub(crate) fn read_file(
        &mut self,
        page: PageNo,
        into: &mut [u8; PAGE_SIZE],
    ) -> Result<(), Code> {
        let file = self.file();
        let offset = i64::from(page.0 - 1) * i64::from(PAGE_SIZE_C);
        // SAFETY: the file is open as long as the WAL object is; `into` has PAGE_SIZE bytes.
        let raw = unsafe {
            let read = (*(*file).pMethods).xRead.expect("every VFS can read");
            read(file, into.as_mut_ptr().cast(), PAGE_SIZE_C, offset)
        };
        // A short read has zeroed the rest.
        if raw == c::SQLITE_IOERR_SHORT_READ {
            Ok(())
        } else {
            Code::check(raw)
        }
    }

    pub(crate) fn sync_file(&mut self) -> Result<(), Code> {
        let file = self.file();
        // SAFETY: the file is open as long as the WAL object is.
        Code::check(unsafe {
            let sync = (*(*file).pMethods).xSync.expect("every VFS can sync");
            sync(file, DURABLE_SYNC)
        })
    }

    /// Whole pages in the database file.
    pub(crate) fn file_pages(&mut self) -> Result<u32, Code> {
        let file = self.file();
        let mut bytes = 0;
        // SAFETY: the file is open as long as the WAL object is.
        Code::check(unsafe {
            let size = (*(*file).pMethods)
                .xFileSize
                .expect("every VFS can tell a file's size");
            size(file, &mut bytes)
        })?;
        u32::try_from(bytes / i64::from(PAGE_SIZE_C)).map_err(|_| Code(c::SQLITE_TOOBIG))
    }

    /// Reads a page as the current snapshot has it, from the WAL or the file.
    pub(crate) fn read_page(
        &mut self,
        page: PageNo,
        into: &mut [u8; PAGE_SIZE],
    ) -> Result<(), Code> {
        match self.find_frame(page)? {
            0 => self.read_file(page, into),
            frame => self.read_frame(frame, into),
        }
    }

    /// Pages of the database in the current snapshot, from the WAL or the file.
    pub(crate) fn snapshot_pages(&mut self) -> Result<u32, Code> {
        match self.pages() {
            0 => self.file_pages(),
            pages => Ok(pages),
        }
    }
}
