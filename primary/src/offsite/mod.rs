//! A copy of the history elsewhere: in an S3 bucket, or under a folder that outlives the machine.
//!
//! The local folder stays the first place: it is written and read as if there were no copy, and no request waits for the
//! store. Files of a history only grow, so a copy is made of ranges of their bytes:
//!
//! | object, in the folder of a copy | content |
//! |---|---|
//! | `files/<uuid>/<file>/<from>-<to>` | those bytes of the file |
//! | `log/<when>-<number>` | a [`batch`] of small ranges of many files: what was added within some seconds |
//! | `complete` | says that the first upload of every database has ended |
//! | `elsewhere/<jurisdiction>` | says that databases of this jurisdiction are in a place of its own |
//!
//! - [`copier`] writes them. Objects are created and never replaced, and [`Offsite::check`] tests that.
//! - [`bucket`] and [`https`] make the client of an S3 store. [`refusal`] tells its refusals from passing failures.
//! - [`fetch`] makes the files again, for `tidemark restore`. [`gaps`] finds the batches that are damaged or missing.
//! - [`proof`] restores databases out of the copy, again and again, and compares.
//! - [`seal`] encrypts them, if there is a key. `<object>.<key>` is the name of an encrypted one, and `keys/<key>` in the place
//!   says that some were encrypted with it ([`Offsite::check`]).

mod batch;
mod bucket;
mod copier;
mod fetch;
mod gaps;
mod https;
mod names;
mod place;
mod proof;
mod refusal;
mod seal;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

pub use self::fetch::{Fetch, FoundCopy};
pub use self::gaps::Gap;
pub use self::place::Offsite;
use self::refusal::{Reason, Refusal};
use crate::archive::Archive;
use crate::cell::Primary;
use crate::error::PrimaryError;

/// Longest that one object takes. At 8 MiB that is 140 KB a second.
const OBJECT_WAIT: Duration = Duration::from_secs(60);

/// Something is wrong with the place of a copy.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OffsiteError {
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

impl OffsiteError {
    /// Another try may do better: the store was not reached, was slow, or failed without saying why.
    fn may_pass(&self) -> bool {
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
    fn is_lasting(&self) -> bool {
        matches!(
            self,
            Self::Refused { .. } | Self::Replaces { .. } | Self::Taken { .. } | Self::Key { .. }
        )
    }

    /// Why the store refused, if it did.
    fn reason(&self) -> Option<Reason> {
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
    fn is_there(&self) -> bool {
        let Self::Store { because, .. } = self else {
            return false;
        };
        matches!(because, object_store::Error::AlreadyExists { .. })
    }
}

/// Decides whether a node may start with this place for its copy.
///
/// A place that refuses stops the first start with it: the operator has just named it, and is there to correct it. It does not
/// stop a later start, or an expired key would take down each voter that restarts, and in the end the cell. The copier reports
/// the refusal then. Only a missing encryption key always stops a start, as that is a mistake in the node's own files.
pub(crate) async fn admit(archive: &Archive, offsite: &Offsite) -> Result<(), PrimaryError> {
    let places = offsite.addresses();
    let has_run = archive.has_copied_to(&places);
    let has_run = has_run.map_err(PrimaryError::History)?;
    match offsite.admit(archive.unique()).await {
        Err(error) if !has_run || matches!(error, OffsiteError::Key { .. }) => {
            Err(PrimaryError::Offsite(error))
        }
        Ok(()) | Err(_) => {
            // A full disk must not stop a start either. The next start then judges by the former note.
            if let Err(error) = archive.note_places(&places) {
                tracing::warn!(%error, "cannot note where the history is copied to");
            }
            Ok(())
        }
    }
}

/// Copies the history, and proves the copy, until `stop`.
pub(crate) async fn run(
    primary: Arc<Primary>,
    archive: Arc<Archive>,
    offsite: Offsite,
    stop: CancellationToken,
) {
    let daily_bytes = primary.config.offsite_test_bytes;
    tokio::join!(
        copier::copy(primary, Arc::clone(&archive), offsite.clone(), stop.clone()),
        proof::prove(archive, offsite, daily_bytes, stop),
    );
}

/// Works on the content of an object, which takes some milliseconds, beside what serves requests.
async fn apart<T: Send + 'static>(
    doing: &'static str,
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, OffsiteError> {
    let done = spawn_blocking(work).await;
    done.map_err(|error| io(doing, name.as_ref())(error.into()))
}

fn io(
    doing: &'static str,
    path: &std::path::Path,
) -> impl FnOnce(std::io::Error) -> OffsiteError + use<> {
    let path = path.to_owned();
    move |source| OffsiteError::Io {
        doing,
        path,
        source,
    }
}
