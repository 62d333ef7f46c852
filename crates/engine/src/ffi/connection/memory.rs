//! Configures SQLite's memory once, before SQLite is first used.

use std::ffi::{c_int, c_void};
use std::sync::OnceLock;
use std::{mem, ptr};

use tidemark_libsql as c;

use super::memory_limit;
use crate::ffi::double_quotes::x_log;
use crate::ffi::{Code, function_call, sqlean};

/// Bytes of padding after each allocation, hidden from SQLite. When FTS5 merges row ids for a prefix it writes up to 8 bytes past its
/// buffer, if some of them are negative (CVE-2026-119373; fixed in SQLite 3.54.0).
const PADDING_BYTES: c_int = 16;

/// Bytes to zero at the end of each allocation. libSQL leaves the padding of 8-bit and 1-bit vectors uninitialised, so a client could
/// otherwise read freed data of another database.
const ZEROED_TAIL_BYTES: usize = 32;

/// The size of SQLite's per-connection lookaside allocator. It is enough to run a short prepared statement.
const LOOKASIDE_SLOT_BYTES: c_int = 1200;
const LOOKASIDE_SLOTS: c_int = 5;

/// SQLite's default allocator.
struct Allocator {
    malloc: unsafe extern "C" fn(c_int) -> *mut c_void,
    realloc: unsafe extern "C" fn(*mut c_void, c_int) -> *mut c_void,
    free: unsafe extern "C" fn(*mut c_void),
    size: unsafe extern "C" fn(*mut c_void) -> c_int,
}

static ORIGINAL: OnceLock<Allocator> = OnceLock::new();

/// Initialises SQLite. Its memory statistics are disabled: they are unused, and would take a global lock for each allocation.
pub(in crate::ffi) fn initialize() -> Result<(), Code> {
    static CODE: OnceLock<c_int> = OnceLock::new();
    // SAFETY: nothing of SQLite is used before this, nor are its settings changed afterwards. Each option takes the
    // arguments that it gets, of which SQLite keeps a copy.
    let code = CODE.get_or_init(|| unsafe {
        let mut methods: c::sqlite3_mem_methods = mem::zeroed();
        let asked = c::sqlite3_config(c::SQLITE_CONFIG_GETMALLOC, &raw mut methods);
        let (Some(malloc), Some(realloc), Some(free), Some(size), c::SQLITE_OK) = (
            methods.xMalloc,
            methods.xRealloc,
            methods.xFree,
            methods.xSize,
            asked,
        ) else {
            return c::SQLITE_MISUSE;
        };
        ORIGINAL.get_or_init(|| Allocator {
            malloc,
            realloc,
            free,
            size,
        });
        methods.xMalloc = Some(x_malloc);
        methods.xRealloc = Some(x_realloc);
        methods.xFree = Some(x_free);
        methods.xSize = Some(x_size);
        let set = c::sqlite3_config(c::SQLITE_CONFIG_MALLOC, &raw mut methods);
        if set != c::SQLITE_OK {
            return set;
        }
        // A failure is ignored: it only makes allocations slower.
        let _ = c::sqlite3_config(c::SQLITE_CONFIG_MEMSTATUS, 0 as c_int);
        // By default each connection preallocates 130 KiB. A failure is ignored: it only costs memory.
        let (no_buffer, none) = (ptr::null_mut::<c_void>(), 0 as c_int);
        let _ = c::sqlite3_config(c::SQLITE_CONFIG_PAGECACHE, no_buffer, none, none);
        let _ = c::sqlite3_config(
            c::SQLITE_CONFIG_LOOKASIDE,
            LOOKASIDE_SLOT_BYTES,
            LOOKASIDE_SLOTS,
        );
        let log = x_log as unsafe extern "C" fn(_, _, _);
        let set = c::sqlite3_config(c::SQLITE_CONFIG_LOG, log, ptr::null_mut::<c_void>());
        if set != c::SQLITE_OK {
            return set;
        }
        assert_eq!(c::tidemark_libsql_is_patched(), 1);
        let code = c::sqlite3_initialize();
        if code != c::SQLITE_OK {
            return code;
        }
        crate::ffi::clock::wrap();
        c::tidemark_add_live_links();
        let added = (sqlean::SETS.into_iter()).try_for_each(|it| function_call::add_to_all(it));
        added.map_or_else(|code| code.0, |()| c::SQLITE_OK)
    });
    Code::check(*code)
}

unsafe extern "C" fn x_malloc(bytes: c_int) -> *mut c_void {
    let (Some(own), Some(whole)) = (ORIGINAL.get(), bytes.checked_add(PADDING_BYTES)) else {
        return ptr::null_mut();
    };
    if !memory_limit::take(bytes) {
        return ptr::null_mut();
    }
    // SAFETY: SQLite's own function, called as SQLite calls this one.
    let memory = unsafe { (own.malloc)(whole) };
    if !memory.is_null() {
        let end = usize::try_from(bytes).unwrap_or(0);
        let start = end.saturating_sub(ZEROED_TAIL_BYTES);
        // SAFETY: the allocation has more than `end` bytes.
        unsafe { memory.cast::<u8>().add(start).write_bytes(0, end - start) };
    }
    memory
}

unsafe extern "C" fn x_realloc(memory: *mut c_void, bytes: c_int) -> *mut c_void {
    let (Some(own), Some(whole)) = (ORIGINAL.get(), bytes.checked_add(PADDING_BYTES)) else {
        return ptr::null_mut();
    };
    // SAFETY: forwards SQLite's call to its default allocator.
    unsafe {
        if memory_limit::is_counting() && !memory_limit::take(bytes - x_size(memory)) {
            return ptr::null_mut();
        }
        (own.realloc)(memory, whole)
    }
}

unsafe extern "C" fn x_free(memory: *mut c_void) {
    let Some(own) = ORIGINAL.get() else {
        return;
    };
    // SAFETY: forwards SQLite's call to its default allocator.
    unsafe {
        if memory_limit::is_counting() {
            memory_limit::take(-x_size(memory));
        }
        (own.free)(memory);
    }
}

unsafe extern "C" fn x_size(memory: *mut c_void) -> c_int {
    match ORIGINAL.get() {
        // SAFETY: forwards SQLite's call to its default allocator.
        Some(own) if !memory.is_null() => unsafe { (own.size)(memory) - PADDING_BYTES },
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_allocation_has_bytes_to_spare() {
        initialize().expect("initialised");
        let own = ORIGINAL.get().expect("asked for");
        // SAFETY: the memory is allocated here, grown, measured, and freed once.
        unsafe {
            let mut memory = c::sqlite3_malloc64(64);
            for bytes in [64, 1000] {
                memory = c::sqlite3_realloc64(memory, bytes);
                assert!(c::sqlite3_msize(memory) >= bytes);
                let all = u64::try_from((own.size)(memory)).expect("a size");
                assert!(all >= c::sqlite3_msize(memory) + 16, "{all}");
            }
            c::sqlite3_free(memory);
        }
    }
}
