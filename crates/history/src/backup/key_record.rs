//! Remembers whether a voter has encrypted its backup, so that it uploads no plain text when it starts without its key.
//!
//! A store knows its keys too, but only until somebody empties it. The record is one line in the data directory, and not in the
//! folder of the history, which an operator may replace.

use std::io;

use tidemark_host::data_directory::BACKUP_ENCRYPTION;
use tidemark_host::{DiskPath, if_exists};

use super::{BackupError, BackupStore};
use crate::Archive;

/// Whether a voter has had a backup key.
#[derive(Clone, PartialEq, Eq, Debug, derive_more::Display)]
pub(super) enum KeyRecord {
    #[display("none")]
    Never,
    /// A release before 0.5.0 began the backup, and only the store can tell.
    #[display("unknown")]
    Unknown,
    /// The name of the last key. A damaged record counts as a key too.
    #[display("{_0}")]
    Key(String),
}

/// Returns the name of the key that the voter of this data directory has last encrypted its backup with.
pub fn recorded_key(directory: &DiskPath) -> io::Result<Option<String>> {
    Ok(match KeyRecord::read(&directory.join(BACKUP_ENCRYPTION))? {
        Some(KeyRecord::Key(name)) => Some(name),
        Some(KeyRecord::Never | KeyRecord::Unknown) | None => None,
    })
}

/// Records in a recovered data directory that its data was backed up with the key of this name.
pub fn record_key(directory: &DiskPath, name: &str) -> io::Result<()> {
    KeyRecord::Key(name.to_owned()).save(&directory.join(BACKUP_ENCRYPTION))
}

impl KeyRecord {
    pub(super) fn path(archive: &Archive) -> DiskPath {
        archive.data_directory().join(BACKUP_ENCRYPTION)
    }

    /// Returns the record that follows `last` once the voter uses `store`. Fails if the voter has had a key and the store has none.
    pub(super) fn next(
        last: Option<Self>,
        store: &BackupStore,
        archive: &Archive,
    ) -> Result<Option<Self>, BackupError> {
        match (&store.keys, last) {
            (Some(keys), _) => Ok(Some(Self::Key(keys.name().to_owned()))),
            (None, Some(last @ Self::Key(_))) => Err(last.refusal(archive)),
            (None, last) => Ok(last),
        }
    }

    pub(super) fn read(path: &DiskPath) -> io::Result<Option<Self>> {
        let content = if_exists(path.read())?;
        Ok(content.map(|content| match content.trim_ascii() {
            b"none" => Self::Never,
            b"unknown" => Self::Unknown,
            name => Self::Key(name.escape_ascii().to_string()),
        }))
    }

    /// Replaces the record durably, unless it is this one already.
    pub(super) fn save(&self, path: &DiskPath) -> io::Result<()> {
        if Self::read(path)?.as_ref() == Some(self) {
            return Ok(());
        }
        path.replace(format!("{self}\n").as_bytes())
    }

    /// Returns the error of a voter that has this record and no key.
    pub(super) fn refusal(&self, archive: &Archive) -> BackupError {
        let reason = match self {
            Self::Key(name) => format!("this voter, or one that it was recovered from, has encrypted its backup with key {name}"),
            Self::Never | Self::Unknown => {
                "an earlier release made this voter's backup, the store does not show that it was unencrypted".to_owned()
            }
        };
        BackupError::KeyDropped {
            reason,
            record: Self::path(archive).to_path_buf(),
            name_file: archive.backup_name_file().to_path_buf(),
        }
    }
}
