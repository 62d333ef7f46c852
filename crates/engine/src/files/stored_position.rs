//! Reads the position that a closed database recorded last, without opening it.

use std::io::{self, Read};

use tidemark_host::{DiskFile, DiskPath};
use tidemark_protocol::{LocalId, PAGE_SIZE, Position};

use crate::files::genesis;
use crate::files::hash_file::opens_quickly;
use crate::files::positions_journal;
use crate::files::{WAL, is_marked_damaged, main_path};

/// The length of SQLite's header up to and including its page count.
const HEADER_BYTES: usize = 32;
/// The offset of the big-endian page count in SQLite's header.
const PAGES_AT: usize = 28;

/// Reads a closed database's position from its journal, without verifying it against the pages. A database without files has the
/// initial position. Returns `None` if the caller should open the database now: it is not fully checkpointed, is visibly damaged, or
/// needs a slow scan to open.
pub fn claimed_position(directory: &DiskPath, id: LocalId) -> Option<Position> {
    if is_marked_damaged(directory) {
        return None; // nothing of it is to be believed
    }
    let main = match main_path(directory).open() {
        Ok(main) => main,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Some(genesis::position()),
        Err(_) => return None,
    };
    let wal_bytes = directory.join(WAL).size().unwrap_or(0);
    let bytes = main.size().ok()?;
    if !opens_quickly(directory) || wal_bytes > 0 || pages(main)? * PAGE_SIZE as u64 != bytes {
        return None;
    }
    match positions_journal::read(directory, id).as_slice() {
        [only] => Some(*only),
        _ => None,
    }
}

/// Returns the page count from a database file's header.
fn pages(mut main: DiskFile) -> Option<u64> {
    let mut header = [0; HEADER_BYTES];
    main.read_exact(&mut header).ok()?;
    // Magic, page size, WAL versions.
    let is_ours = header[..20] == genesis::PAGE[..20];
    let pages = header[PAGES_AT..].try_into().map(u32::from_be_bytes);
    pages.ok().filter(|_| is_ours).map(u64::from)
}
