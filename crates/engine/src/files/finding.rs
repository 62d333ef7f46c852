//! What an inspection finds wrong with a file.

use std::io;

use tidemark_host::DiskPath;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    pub severity: Severity,
    pub path: DiskPath,
    /// Where in it, in bytes; 0 also for what is wrong with the whole.
    pub offset: u64,
    pub found: String,
    pub expected: String,
}

/// How bad something is that was found.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// What a process leaves that was killed. The next start mends it.
    Unfinished,
    /// It could not be read.
    Unread,
    /// It is not what was written.
    Damage,
}

impl Finding {
    /// Damage at a place.
    pub fn damage(
        path: &DiskPath,
        offset: u64,
        found: impl Into<String>,
        expected: impl Into<String>,
    ) -> Self {
        Self {
            severity: Severity::Damage,
            path: path.to_owned(),
            offset,
            found: found.into(),
            expected: expected.into(),
        }
    }

    /// A file that could not be read.
    pub fn unread(path: &DiskPath, error: &io::Error) -> Self {
        Self {
            severity: Severity::Unread,
            ..Self::damage(path, 0, error.to_string(), "to be readable")
        }
    }

    /// Marks the finding as something that a crash leaves.
    #[must_use]
    pub fn unfinished(self) -> Self {
        Self {
            severity: Severity::Unfinished,
            ..self
        }
    }
}
