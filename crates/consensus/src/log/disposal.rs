//! Frees the disk space of purged Raft log segments without delaying flushes.
//!
//! Deleting a segment file takes about 50 ms, which would stall all writes. So the file is held open while it is unlinked, and a
//! background thread then truncates it gradually. If that thread fails, closing the file frees the rest.
//!
//! A file with another hard link, such as a backup's, is never truncated.

use std::time::Duration;
use std::{io, thread};

use tidemark_host::{DiskFile, DiskPath, Mode};

/// The most unlinked segments that are held open at a time. Each takes a file handle.
const SEGMENTS_MAX: usize = 64;
/// The bytes freed by one truncation. Kept small, because the disk stalls other I/O while it discards freed blocks.
const STEP_BYTES: u64 = 4 << 20;
/// Pause between two steps.
const PAUSE: Duration = Duration::from_millis(2);

pub(super) fn is_hard_linked(path: &DiskPath) -> io::Result<bool> {
    Ok(path.metadata()?.links > 1)
}

/// Unlinks a segment, and keeps its file open in `held`.
pub(super) fn unlink(path: &DiskPath, held: &mut Vec<DiskFile>) -> io::Result<()> {
    if held.len() < SEGMENTS_MAX {
        held.extend(path.open_with(Mode::WRITE));
    }
    path.remove_file()
}

/// Frees the space of durably unlinked files, on a background thread.
pub(super) fn free(files: Vec<DiskFile>) {
    if !files.is_empty() {
        let thread = thread::Builder::new().name("log-disposal".to_owned());
        let _ = thread.spawn(move || files.iter().try_for_each(shrink));
    }
}

#[allow(clippy::disallowed_methods, reason = "on a thread of its own")]
fn shrink(file: &DiskFile) -> io::Result<()> {
    let metadata = file.metadata()?;
    if metadata.links > 0 {
        return Ok(());
    }
    for step in (0..metadata.size.div_ceil(STEP_BYTES)).rev() {
        file.set_len(step * STEP_BYTES)?;
        thread::sleep(PAUSE);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tidemark_host::TempDir;

    use super::*;

    #[test]
    fn only_a_file_without_any_name_is_emptied() -> io::Result<()> {
        let directory = TempDir::new()?;
        let names = ["segment", "backup"].map(|name| directory.path().join(name));
        let file = names[0].create()?;
        file.set_len(STEP_BYTES + 1)?;
        names[0].hard_link(&names[1])?;
        for name in names {
            shrink(&file)?;
            assert_eq!(file.size()?, STEP_BYTES + 1);
            name.remove_file()?;
        }
        shrink(&file)?;
        assert_eq!(file.size()?, 0);
        Ok(())
    }
}
