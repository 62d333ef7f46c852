//! A temporary directory that is removed on drop.

use std::io;
use std::path::Path;

use super::DiskPath;

/// A new directory, which is removed with its content when this is dropped.
#[derive(Debug)]
pub struct TempDir(DiskPath);

impl TempDir {
    /// Creates a directory in the system's temporary directory.
    pub fn new() -> io::Result<Self> {
        Self::with_prefix_in(".tmp", &DiskPath::system(std::env::temp_dir()))
    }

    pub fn with_prefix_in(prefix: &str, directory: &DiskPath) -> io::Result<Self> {
        let made = directory.disk().temporary_dir(directory, prefix)?;
        Ok(Self(directory.with_path(made)))
    }

    /// Takes ownership of `path`, to remove it on drop. It need not exist yet.
    pub fn at(path: DiskPath) -> Self {
        Self(path)
    }

    pub fn path(&self) -> &DiskPath {
        &self.0
    }
}

impl AsRef<Path> for TempDir {
    fn as_ref(&self) -> &Path {
        &self.0
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        // `drop` cannot report an error.
        let _ = self.0.remove_dir_all();
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn other_users_cannot_enter_it() -> std::io::Result<()> {
        let directory = super::TempDir::new()?;
        let mode = std::fs::metadata(&directory)?.permissions().mode();
        assert_eq!(mode & 0o777, 0o700);
        Ok(())
    }
}
