//! Frees the space of purged segments without delaying flushes.
//!
//! Removing the last reference to a file frees its blocks and its cache. That takes some 50 ms per segment, during
//! which no write would be answered. So a segment is held open while it is unlinked, and a separate thread then shrinks
//! it in steps.
//!
//! Nothing depends on that thread: if it fails, closing the file frees it. A file that has another name, such as a
//! backup's hard link, is never changed.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;
use std::{io, thread};

/// Segments held at a time. Each takes a file handle.
const SEGMENTS_MAX: usize = 64;
/// Bytes freed at once. A disk that is told of freed blocks does nothing else meanwhile.
const STEP_BYTES: u64 = 4 << 20;
/// Pause between two steps.
const PAUSE: Duration = Duration::from_millis(2);

pub(super) fn has_other_names(path: &Path) -> io::Result<bool> {
    Ok(path.metadata()?.nlink() > 1)
}

/// Removes a segment's name, and adds its file to `held`.
pub(super) fn unlink(path: &Path, held: &mut Vec<File>) -> io::Result<()> {
    if held.len() < SEGMENTS_MAX {
        held.extend(File::options().write(true).open(path));
    }
    std::fs::remove_file(path)
}

/// Frees files whose names are durably gone.
pub(super) fn free(files: Vec<File>) {
    if !files.is_empty() {
        let thread = thread::Builder::new().name("log-disposal".to_owned());
        let _ = thread.spawn(move || files.iter().try_for_each(shrink));
    }
}

#[allow(clippy::disallowed_methods, reason = "on a thread of its own")]
fn shrink(file: &File) -> io::Result<()> {
    let metadata = file.metadata()?;
    if metadata.nlink() > 0 {
        return Ok(());
    }
    for step in (0..metadata.len().div_ceil(STEP_BYTES)).rev() {
        file.set_len(step * STEP_BYTES)?;
        thread::sleep(PAUSE);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_without_any_name_is_emptied() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let names = ["segment", "backup"].map(|name| directory.path().join(name));
        let file = File::create(&names[0])?;
        file.set_len(STEP_BYTES + 1)?;
        std::fs::hard_link(&names[0], &names[1])?;
        for name in names {
            shrink(&file)?;
            assert_eq!(file.metadata()?.len(), STEP_BYTES + 1);
            std::fs::remove_file(name)?;
        }
        shrink(&file)?;
        assert_eq!(file.metadata()?.len(), 0);
        Ok(())
    }
}
