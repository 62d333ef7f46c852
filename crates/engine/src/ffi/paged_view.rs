//! Emulates `mmap` for encrypted files: a *view* is a slice whose chunks are decrypted on first access.
//!
//! Transactions and imports can be larger than memory, so they are read from mapped files, but the kernel cannot decrypt those. A
//! view maps an empty file instead, so reading it raises `SIGBUS`. The signal handler decrypts the chunk at the faulting address and
//! maps it there. If the process has more than [`LOADED_MAX`] chunks loaded, the oldest is evicted.
//!
//! The handler takes locks, allocates and reads the disk. To avoid deadlock, no code may read a view while it holds a lock that the
//! handler needs. The allocator and this module never read a view. A disk implementation may be given a view to write, so it must not
//! block its own reads while it copies those bytes.
//!
//! Trap: a system call on an unloaded chunk fails with `EFAULT` instead of raising the signal. So copy the bytes before writing them
//! to a socket or a plain file. For encoded transactions, [`RecordBytes`](tidemark_protocol::transaction::RecordBytes) enforces this.
//! No type enforces it for a transaction's pages and answer, for the content of a `Spill`, or for a `MappedText`. These may be
//! written to an encrypted file, because encryption copies them.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;

use parking_lot::Mutex;

/// Whether this operating system supports decrypted memory views of encrypted files.
pub const CAN_MAP_ENCRYPTED_FILES: bool = cfg!(target_os = "linux");

/// The bytes of a chunk, unless the system's pages are larger.
const CHUNK_MIN: usize = 32 << 10;
const LOADED_MAX: usize = 256;

/// Fills a buffer of zeros with the content at an offset. It must not read a view.
type Source = Box<dyn Fn(&mut [u8], usize) -> io::Result<()> + Send>;

/// The state of all views in the process. `None` until the first view is created.
static PAGER: Mutex<Option<Pager>> = Mutex::new(None);

struct Pager {
    memory: system::Memory,
    chunk: usize,
    /// The length and the source of each view, by its address.
    views: BTreeMap<usize, (usize, Source)>,
    /// The chunks that are in memory, oldest first: the address of the view, and the offset.
    loaded: VecDeque<(usize, usize)>,
}

#[derive(Debug)]
pub(crate) struct PagedView {
    address: usize,
    length: usize,
}

fn with_pager<T>(work: impl FnOnce(&mut Pager) -> T) -> T {
    work(PAGER.lock().as_mut().expect("there is a view"))
}

impl PagedView {
    /// Creates a view of `length` bytes that `source` fills on demand. If `source` fails, the process dies with `SIGBUS`.
    pub(crate) fn new(length: usize, source: Source) -> io::Result<Self> {
        let mut pager = PAGER.lock();
        let pager = match &mut *pager {
            Some(pager) => pager,
            none @ None => none.insert(Pager {
                memory: system::Memory::install_handler()?,
                chunk: CHUNK_MIN.max(rustix::param::page_size()),
                views: BTreeMap::new(),
                loaded: VecDeque::new(),
            }),
        };
        let span = length.max(1).next_multiple_of(pager.chunk);
        let address = pager.memory.reserve(span)?;
        pager.views.insert(address, (span, source));
        Ok(Self { address, length })
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        let start = std::ptr::with_exposed_provenance(self.address);
        // SAFETY: the range is mapped until `self` is dropped. Its content changes only in `forget`, which no slice outlives.
        unsafe { std::slice::from_raw_parts(start, self.length) }
    }

    /// Evicts the chunks that overlap `changed`, so that they are reloaded from the source.
    pub(crate) fn forget(&mut self, changed: Range<usize>) -> io::Result<()> {
        with_pager(|pager| {
            let (view, chunk) = (self.address, pager.chunk);
            let is_changed = |(address, offset): &(usize, usize)| {
                *address == view && *offset < changed.end && changed.start < offset + chunk
            };
            while let Some(index) = pager.loaded.iter().position(is_changed) {
                pager.unload(index)?;
            }
            Ok(())
        })
    }
}

impl Drop for PagedView {
    fn drop(&mut self) {
        // The source closes its file after the lock is released.
        let _source = with_pager(|pager| {
            pager.loaded.retain(|(address, _)| *address != self.address);
            let (span, source) = pager.views.remove(&self.address).expect("it is listed");
            // SAFETY: this is the view's range, which nobody borrows any more.
            unsafe { pager.memory.release(self.address, span) };
            source
        });
    }
}

impl Pager {
    fn unload(&mut self, index: usize) -> io::Result<()> {
        let (view, offset) = self.loaded[index];
        // SAFETY: the chunk is part of a living view, and its next reader loads it again.
        unsafe { self.memory.empty(view, offset, self.chunk)? };
        self.loaded.remove(index);
        Ok(())
    }

    /// Loads the chunk that contains `address`. Returns `false` if the address is in no view.
    #[cfg_attr(not(target_os = "linux"), allow(dead_code))]
    fn load(&mut self, address: usize) -> io::Result<bool> {
        let before = self.views.range(..=address).next_back();
        let Some((&view, (_, source))) = before.filter(|(view, it)| address - *view < it.0) else {
            return Ok(false);
        };
        let offset = (address - view) / self.chunk * self.chunk;
        // Another thread may have loaded the chunk since the fault.
        if !self.loaded.contains(&(view, offset)) {
            // SAFETY: the chunk is part of a live view, and is filled with that view's content.
            unsafe { (self.memory).fill(view + offset, self.chunk, |into| source(into, offset))? };
            self.loaded.push_back((view, offset));
        }
        if self.loaded.len() > LOADED_MAX {
            self.unload(0)?;
        }
        Ok(true)
    }
}

#[cfg(target_os = "linux")]
mod system {
    use std::ffi::{c_int, c_void};
    use std::io;
    use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
    use std::ptr::{null_mut, with_exposed_provenance_mut as pointer};

    /// Holds the empty file that is mapped wherever no chunk is loaded.
    pub(super) struct Memory(OwnedFd);

    fn check_mmap(start: *mut c_void) -> io::Result<usize> {
        match start == libc::MAP_FAILED {
            true => Err(io::Error::last_os_error()),
            false => Ok(start.expose_provenance()),
        }
    }

    impl Memory {
        /// Installs the `SIGBUS` handler. It runs on the thread's normal stack, as the alternate signal stack is too small. Rust
        /// still reports stack overflows, which raise `SIGSEGV`.
        pub(super) fn install_handler() -> io::Result<Self> {
            // SAFETY: the name ends with a zero, the descriptor is new, and zeros are a valid `sigaction` that blocks nothing.
            unsafe {
                let empty = libc::memfd_create(c"view".as_ptr(), libc::MFD_CLOEXEC);
                let mut action: libc::sigaction = std::mem::zeroed();
                action.sa_sigaction = on_fault as *const () as usize;
                action.sa_flags = libc::SA_SIGINFO;
                if empty < 0 || libc::sigaction(libc::SIGBUS, &raw const action, null_mut()) < 0 {
                    return Err(io::Error::last_os_error());
                }
                Ok(Self(OwnedFd::from_raw_fd(empty)))
            }
        }

        pub(super) fn reserve(&self, span: usize) -> io::Result<usize> {
            let file = self.0.as_raw_fd();
            // SAFETY: the kernel chooses an unused range.
            check_mmap(unsafe {
                libc::mmap(null_mut(), span, libc::PROT_READ, libc::MAP_SHARED, file, 0)
            })
        }

        /// Maps the empty file again, at the offset that lets the kernel merge the range with its neighbours.
        pub(super) unsafe fn empty(
            &self,
            view: usize,
            offset: usize,
            length: usize,
        ) -> io::Result<()> {
            let (start, flags) = (pointer(view + offset), libc::MAP_SHARED | libc::MAP_FIXED);
            let (file, offset) = (self.0.as_raw_fd(), offset.cast_signed() as libc::off_t);
            // SAFETY: the caller owns the range.
            check_mmap(unsafe { libc::mmap(start, length, libc::PROT_READ, flags, file, offset) })
                .map(drop)
        }

        /// Fills a new mapping and then moves it to `address`, so that other threads see all of the content or none.
        pub(super) unsafe fn fill(
            &self,
            address: usize,
            length: usize,
            write: impl FnOnce(&mut [u8]) -> io::Result<()>,
        ) -> io::Result<()> {
            let rights = libc::PROT_READ | libc::PROT_WRITE;
            let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_POPULATE;
            let moving = libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED;
            // SAFETY: nobody else knows the new range, and the caller owns the one that it replaces.
            unsafe {
                let new = check_mmap(libc::mmap(null_mut(), length, rights, flags, -1, 0))?;
                write(std::slice::from_raw_parts_mut(pointer(new), length))?;
                let to: *mut c_void = pointer(address);
                check_mmap(libc::mremap(pointer(new), length, length, moving, to)).map(drop)
            }
        }

        pub(super) unsafe fn release(&self, address: usize, span: usize) {
            // SAFETY: the caller owns the range.
            unsafe { libc::munmap(pointer(address), span) };
        }
    }

    /// The `SIGBUS` handler. When it returns, the faulting instruction runs again.
    extern "C" fn on_fault(_signal: c_int, info: *mut libc::siginfo_t, _context: *mut c_void) {
        // SAFETY: the kernel passes a valid `info`, and the other calls take numbers or a slice that is alive.
        unsafe {
            let errno = *libc::__errno_location();
            // A signal from `kill` may interrupt anything, so it must not take the lock.
            let address = ((*info).si_code == libc::BUS_ADRERR).then(|| (*info).si_addr().addr());
            let loaded = address.map_or(Ok(false), |it| super::with_pager(|pager| pager.load(it)));
            if let Err(error) = &loaded {
                let text = format!("tidemark: cannot read a temporary file back: {error}\n");
                libc::write(libc::STDERR_FILENO, text.as_ptr().cast(), text.len());
            }
            if !matches!(loaded, Ok(true)) {
                libc::signal(libc::SIGBUS, libc::SIG_DFL);
                libc::raise(libc::SIGBUS);
            }
            *libc::__errno_location() = errno;
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::io;

    pub(super) enum Memory {}

    impl Memory {
        pub(super) fn install_handler() -> io::Result<Self> {
            Err(io::ErrorKind::Unsupported.into())
        }

        pub(super) fn reserve(&self, _: usize) -> io::Result<usize> {
            match *self {}
        }

        pub(super) unsafe fn empty(&self, _: usize, _: usize, _: usize) -> io::Result<()> {
            match *self {}
        }

        pub(super) unsafe fn fill(
            &self,
            _: usize,
            _: usize,
            _: impl FnOnce(&mut [u8]) -> io::Result<()>,
        ) -> io::Result<()> {
            match *self {}
        }

        pub(super) unsafe fn release(&self, _: usize, _: usize) {}
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    /// Returns a view in which each 8-byte word contains its own offset.
    fn counting(length: usize) -> PagedView {
        let source = |into: &mut [u8], offset| {
            for (at, word) in (offset..).step_by(8).zip(into.as_chunks_mut().0) {
                *word = usize::to_le_bytes(at);
            }
            Ok(())
        };
        PagedView::new(length, Box::new(source)).expect("mapped")
    }

    #[test]
    fn threads_read_a_view_that_is_larger_than_memory_while_its_chunks_come_and_go() {
        let view = counting(64 << 30);
        std::thread::scope(|scope| {
            for thread in 0..4 {
                let view = &view;
                scope.spawn(move || {
                    for step in 1..1500 {
                        // The threads read the same chunks, and each read spans two of them.
                        let chunk = (step + thread) % (LOADED_MAX + 50) * 6007 + 1;
                        let at = chunk * CHUNK_MIN - 8;
                        let expected = [at.to_le_bytes(), (at + 8).to_le_bytes()].concat();
                        assert_eq!(view.bytes()[at..at + 16], expected);
                        assert_eq!(counting(16).bytes()[8], 8);
                    }
                });
            }
        });
        assert!(with_pager(|pager| pager.loaded.len()) <= LOADED_MAX);
    }
}
