//! What can go wrong with a backup or its store.

use std::path::PathBuf;

use super::OBJECT_WAIT;
use super::refusal::{Reason, Refusal};

/// Something is wrong with the place of a copy.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// It is no place for one.
    #[error("'{url}' is no place for a copy of the history: {reason}")]
    Url {
        /// What was given.
        url: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The store refuses, and will do so until the operator acts.
    #[error("cannot {doing} '{name}' in {place}: {because}")]
    Refused {
        /// What was being done.
        doing: &'static str,
        /// To what.
        name: String,
        /// The URL of the place, with its endpoint.
        place: String,
        /// The answer, and what to do.
        because: Box<Refusal>,
    },
    /// The store failed, or was not reached.
    #[error("cannot {doing} '{name}' in the store: {because}")]
    Store {
        /// What was being done.
        doing: &'static str,
        /// To what.
        name: String,
        /// Why it failed. It tells its own causes.
        because: object_store::Error,
    },
    /// The store was silent for too long.
    #[error("the store did not {doing} '{name}' within {OBJECT_WAIT:?}")]
    Silent {
        /// What was being done.
        doing: &'static str,
        /// To what.
        name: String,
    },
    /// It replaces what is there though it is told not to.
    #[error(
        "the store replaced '{name}' when told to create it (If-None-Match: *): old copies would not be safe in it. \
         With AWS_CONDITIONAL_PUT=disabled the node looks for each object before it creates it"
    )]
    Replaces {
        /// What was there.
        name: String,
    },
    /// There is something else under the name.
    #[error("'{name}' is in the store with another content: somebody else writes there")]
    Taken {
        /// Which.
        name: String,
    },
    /// An object does not hold what it should.
    #[error("'{name}' in the store is damaged: {reason}")]
    Damaged {
        /// Which.
        name: String,
        /// What is wrong with it.
        reason: String,
    },
    /// A file of keys cannot be used.
    #[error("'{path}' is no file of keys for a copy: {reason}", path = path.display())]
    KeyFile {
        /// Which.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// What is in the store was encrypted with another key than is given.
    #[error("{place} is encrypted with key {needed}, and {given}")]
    Key {
        /// Which place, or copy.
        place: String,
        /// The names of its keys.
        needed: String,
        /// What is given instead.
        given: String,
    },
    /// There is no copy.
    #[error("there is no copy of a history in '{place}'")]
    Empty {
        /// Where.
        place: String,
    },
    /// A local file failed.
    #[error("cannot {doing} {path}", path = path.display())]
    Io {
        /// What was being done.
        doing: &'static str,
        /// To what.
        path: PathBuf,
        /// Why it failed.
        #[source]
        source: std::io::Error,
    },
}

impl BackupError {
    /// Another try may do better: the store was not reached, was slow, or failed without saying why.
    pub(super) fn may_pass(&self) -> bool {
        matches!(
            self,
            Self::Silent { .. }
                | Self::Store {
                    because: object_store::Error::Generic { .. },
                    ..
                }
        )
    }

    /// No copy can be made until the operator acts.
    pub(super) fn is_lasting(&self) -> bool {
        matches!(
            self,
            Self::Refused { .. } | Self::Replaces { .. } | Self::Taken { .. } | Self::Key { .. }
        )
    }

    /// Why the store refused, if it did.
    pub(super) fn reason(&self) -> Option<Reason> {
        if let Self::Refused { because, .. } = self {
            return Some(because.reason);
        }
        // This is the client's own answer under AWS_CONDITIONAL_PUT=disabled.
        let is_disabled = matches!(
            self,
            Self::Store {
                because: object_store::Error::NotImplemented { .. },
                ..
            }
        );
        is_disabled.then_some(Reason::NotImplemented)
    }

    /// An object of this name exists.
    pub(super) fn is_there(&self) -> bool {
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
