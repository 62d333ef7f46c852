//! Putting files in place durably, and what a failure of the disk means.
//!
//! A file is written under another name, synced, and renamed. Then its directory is synced. So a crash leaves the old file
//! or the new one, whole, and the new one is durable when the call returns.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

/// A large file is synced after each step of this size. One sync of it all would keep the log waiting for the disk.
const STEP_BYTES: usize = 1 << 20;

/// Replaces the content of a file durably. The temporary file is `<name>.new`.
pub fn replace_file(path: &Path, content: &[u8]) -> io::Result<()> {
    let Some(name) = path.file_name() else {
        let text = format!("'{}' names no file", path.display());
        return Err(io::Error::new(ErrorKind::InvalidInput, text));
    };
    let mut name = name.to_owned();
    name.push(".new");
    let temporary = path.with_file_name(name);
    let mut file = File::create(&temporary)?;
    for (index, step) in content.chunks(STEP_BYTES).enumerate() {
        if index > 0 {
            file.sync_data()?;
        }
        file.write_all(step)?;
    }
    sync_and_rename(&file, &temporary, path)
}

/// Syncs a file or directory that is complete, and gives it its final name durably.
pub fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    sync_and_rename(&File::open(from)?, from, to)
}

fn sync_and_rename(file: &File, from: &Path, to: &Path) -> io::Result<()> {
    file.sync_all()?;
    fs::rename(from, to)?;
    let directory = to.parent().filter(|parent| *parent != Path::new(""));
    sync_directory(directory.unwrap_or(Path::new(".")))
}

/// Makes the names in a directory durable.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Whether `error` comes from a disk that is broken, rather than full.
///
/// After such an error, earlier writes may be lost too, and trying again proves nothing. On a full disk, [`replace_file`]
/// leaves the old file as it was.
pub fn is_disk_broken(error: &(dyn Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    let mut of_io = causes.filter_map(|cause| cause.downcast_ref::<io::Error>());
    of_io.any(|error| {
        !matches!(
            error.kind(),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded
        )
    })
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("above")]
    struct Above(#[source] io::Error);

    #[test]
    fn replaced_file_has_the_new_content_and_nothing_is_left_beside_it() {
        let home = tempfile::tempdir().expect("a directory");
        let path = home.path().join("state");
        for content in ["old".repeat(STEP_BYTES), "new".to_owned()] {
            replace_file(&path, content.as_bytes()).expect("replaced");
            assert_eq!(fs::read_to_string(&path).expect("read"), content);
        }
        assert_eq!(fs::read_dir(home.path()).expect("listed").count(), 1);
    }

    #[test]
    fn a_full_disk_is_not_broken_and_one_with_io_errors_is() {
        let [input_output, no_space, over_quota] =
            [Errno::IO, Errno::NOSPC, Errno::DQUOT].map(io::Error::from);
        assert!(is_disk_broken(&Above(input_output)));
        assert!(!is_disk_broken(&Above(no_space)));
        assert!(!is_disk_broken(&over_quota));
        assert!(!is_disk_broken(&std::fmt::Error), "no disk in it");
    }
}
