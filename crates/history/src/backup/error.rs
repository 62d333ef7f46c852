//! The error type for backups and their stores.

use std::path::PathBuf;

use tidemark_host::redact;
use tidemark_protocol::with_causes;

use super::REQUEST_TIMEOUT;
use super::refusal::{Reason, Refusal};

/// A backup cannot be written or read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The URL names no usable store.
    #[error("'{url}' is no place for a backup: {reason}")]
    Url {
        /// The URL as it was given, without its secrets.
        url: String,
        /// What is wrong with the URL.
        reason: String,
    },
    /// The store rejects the request, and will keep doing so until the operator acts.
    #[error("cannot {doing} '{name}' in {store}: {because}")]
    Refused {
        /// The action that failed.
        doing: &'static str,
        /// The name of the object.
        name: String,
        /// The URL of the store, with its endpoint.
        store: String,
        /// The store's response, and advice for the operator.
        because: Box<Refusal>,
    },
    /// The store failed, or was not reached.
    #[error("cannot {doing} '{name}' in the store: {causes}", causes = with_causes(because))]
    Store {
        /// The action that failed.
        doing: &'static str,
        /// The name of the object.
        name: String,
        /// The client's error. Its own text lacks the innermost causes, such as a refused connection.
        because: object_store::Error,
    },
    /// The store did not answer in time.
    #[error("the store did not {doing} '{name}' within {REQUEST_TIMEOUT:?}")]
    Timeout {
        /// The action that timed out.
        doing: &'static str,
        /// The name of the object.
        name: String,
    },
    /// The store overwrites objects although the request forbids it.
    #[error(
        "the store replaced '{name}' when told to create it (If-None-Match: *): old copies would not be safe in it. \
         With AWS_CONDITIONAL_PUT=disabled the node looks for each object before it creates it"
    )]
    Overwrites {
        /// The name of the object.
        name: String,
    },
    /// An object of this name exists with another content.
    #[error("'{name}' is in the store with another content: somebody else writes there")]
    Conflict {
        /// The name of the object.
        name: String,
    },
    /// Another cell uses this prefix.
    #[error(
        "{store} has the backups of cell {cell}: give each cell a prefix of its own, in --backup and --backup-jurisdiction"
    )]
    OtherCell {
        /// The address of the store.
        store: String,
        /// The number of the other cell.
        cell: String,
    },
    /// An object is corrupt.
    #[error("'{name}' in the store is damaged: {reason}")]
    Damaged {
        /// The name of the object.
        name: String,
        /// What is wrong with the object.
        reason: String,
    },
    /// A file of keys cannot be used.
    #[error("cannot read the keys of a backup from {path}: {reason}", path = redact::path(path))]
    KeyFile {
        /// The path of the file.
        path: PathBuf,
        /// What is wrong with the file.
        reason: String,
    },
    /// The backup was encrypted with a key that is not given.
    #[error("{store} is encrypted with key {needed}, and {given}")]
    Key {
        /// The store or backup that needs the key.
        store: String,
        /// The names of the required keys.
        needed: String,
        /// A description of the keys that were given.
        given: String,
    },
    /// The voter has had a key, or may have, and is started without one.
    #[error(
        "{reason}, and --backup-key is not given: give the key. To begin an unencrypted backup on purpose, stop the voter, remove \
         '{record}' and '{name_file}', and give it a store that has no encrypted backup",
        record = record.display(),
        name_file = name_file.display()
    )]
    KeyDropped {
        /// What the voter knows of its former key.
        reason: String,
        /// The file that records the key.
        record: PathBuf,
        /// The file that has the name of the backup.
        name_file: PathBuf,
    },
    /// The store has no backup.
    #[error("there is no backup in '{store}'")]
    Empty {
        /// The address of the store.
        store: String,
    },
    /// An operation on a local file failed.
    #[error("cannot {doing} {path}", path = path.display())]
    Io {
        /// The action that failed.
        doing: &'static str,
        /// The path of the file.
        path: PathBuf,
        source: std::io::Error,
    },
}

impl BackupError {
    /// Whether another try may succeed: the store was not reached, was slow, or failed without saying why.
    pub(super) fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Timeout { .. }
                | Self::Store {
                    because: object_store::Error::Generic { .. },
                    ..
                }
        )
    }

    /// Whether no backup can be made until the operator acts.
    pub(super) fn is_permanent(&self) -> bool {
        matches!(
            self,
            Self::Refused { .. }
                | Self::Overwrites { .. }
                | Self::Conflict { .. }
                | Self::OtherCell { .. }
                | Self::Key { .. }
                | Self::KeyDropped { .. }
        )
    }

    /// Returns the reason why the store refused, if it did.
    pub(super) fn reason(&self) -> Option<Reason> {
        if let Self::Refused { because, .. } = self {
            return Some(because.reason);
        }
        // With AWS_CONDITIONAL_PUT=disabled, `object_store` itself returns `NotImplemented`.
        let is_disabled = matches!(
            self,
            Self::Store {
                because: object_store::Error::NotImplemented { .. },
                ..
            }
        );
        is_disabled.then_some(Reason::NotImplemented)
    }

    /// Whether the request failed because the object already exists.
    pub(super) fn already_exists(&self) -> bool {
        let Self::Store { because, .. } = self else {
            return false;
        };
        matches!(because, object_store::Error::AlreadyExists { .. })
    }
}

pub(super) fn io(
    doing: &'static str,
    path: &std::path::Path,
) -> impl FnOnce(std::io::Error) -> BackupError + use<> {
    let path = path.to_owned();
    move |source| BackupError::Io {
        doing,
        path,
        source,
    }
}
