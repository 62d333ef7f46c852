//! The space of purged segments is freed beside the flushes.
//!
//! raft-log removes them on its flush thread. Removing the last reference to a file frees its blocks and its cache, which
//! takes some 50 ms for each segment, and no write would be answered meanwhile. So they are held open here: raft-log only
//! removes their names, and a thread of ours then shrinks them a step at a time.
//!
//! Nothing depends on it. A file is changed only once it durably has no name, and whatever fails, closing frees it.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use raft_log::RaftLog;

use crate::consensus::records::Records;

/// Segments held at a time. Each takes a file handle.
const SEGMENTS_MAX: usize = 64;
/// Bytes freed at once. A disk that is told of freed blocks does nothing else meanwhile.
const STEP_BYTES: u64 = 4 << 20;
/// Pause between two steps, and between two looks at a name.
const PAUSE: Duration = Duration::from_millis(2);
/// How long raft-log may take to remove the names.
const REMOVAL_WAIT: Duration = Duration::from_secs(10);

/// Takes care of the segments that a purge up to `index` is about to remove.
pub(super) fn hold(log: &RaftLog<Records>, index: u64) {
    let config = &log.config().wal;
    let segments = log.stat().closed_chunks.into_iter();
    let purged = segments.take_while(|segment| {
        segment
            .log_state
            .last()
            .is_none_or(|last| last.index <= index)
    });
    let paths = purged.map(|segment| config.chunk_path(segment.chunk_id));
    let files: Vec<_> = paths
        .take(SEGMENTS_MAX)
        .flat_map(|path| File::options().write(true).open(path))
        .collect();
    if !files.is_empty() {
        let directory = config.dir.clone();
        let thread = thread::Builder::new().name("log-disposal".to_owned());
        let _ = thread.spawn(move || free(&files, directory.as_ref(), REMOVAL_WAIT));
    }
}

#[allow(clippy::disallowed_methods, reason = "on a thread of its own")]
fn free(files: &[File], directory: &Path, wait: Duration) -> io::Result<()> {
    let until = Instant::now() + wait;
    for file in files {
        while file.metadata()?.nlink() > 0 {
            if Instant::now() >= until {
                return Err(io::ErrorKind::TimedOut.into());
            }
            thread::sleep(PAUSE);
        }
    }
    File::open(directory)?.sync_all()?;
    for file in files {
        for step in (0..file.metadata()?.len().div_ceil(STEP_BYTES)).rev() {
            file.set_len(step * STEP_BYTES)?;
            thread::sleep(PAUSE);
        }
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
        let files = [File::create(&names[0])?];
        files[0].set_len(STEP_BYTES + 1)?;
        std::fs::hard_link(&names[0], &names[1])?;
        for name in names {
            assert!(free(&files, directory.path(), PAUSE).is_err());
            assert_eq!(files[0].metadata()?.len(), STEP_BYTES + 1);
            std::fs::remove_file(name)?;
        }
        free(&files, directory.path(), PAUSE)?;
        assert_eq!(files[0].metadata()?.len(), 0);
        Ok(())
    }
}
