//! A problem that an inspection found in a file.

use std::io;

use tidemark_host::DiskPath;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Finding {
    pub severity: Severity,
    pub path: DiskPath,
    /// The byte offset in the file, or 0 if the problem concerns the whole file.
    pub offset: u64,
    pub found: String,
    pub expected: String,
}

/// How serious a finding is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// Left incomplete by a killed process. The next start repairs it.
    Unfinished,
    /// The file could not be read.
    Unread,
    /// The file's content differs from what was written.
    Damage,
}

impl Finding {
    /// Reports damage at `offset` of a file.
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
