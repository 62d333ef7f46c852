//! Continuous proof of the copy: some databases at a time are fetched from the store, as a restore does it, and their states are
//! made again. Each must have the checksum of its position.
//!
//! 1. What the local history has of these databases is listed, and it is waited until the copy has all of that.
//! 2. The files are fetched, database by database, into a folder beside the history, which is removed after the round.
//! 3. Each file must be there, whole as far as it was here. Every state that an image leads to is made again, the newest one first.
//!
//! The catalogue is proved in every round, then those whose proof failed, then those that waited longest. A round reads all
//! batches of the copy, so there are few of them, and what they cost does not depend on how many databases there are.
//!
//! While a proof fails, nothing is removed from the copy: file `copy-unproved` in the folder of the history
//! ([`Archive::is_copy_unproved`]).

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tidemark_archive::{ArchiveError, History};
use tidemark_protocol::{DatabaseId, with_causes};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::copier::CopyError;
use super::{Fetch, Offsite, OffsiteError};
use crate::archive::{Archive, Folder, HistoryError, room};

/// A start has enough to do without proofs, and its first pass may have much to copy.
const FIRST_WAIT: Duration = Duration::from_secs(3600);
/// Time between two rounds.
const ROUND_EVERY: Duration = Duration::from_secs(6 * 3600);
/// The same after a round that was broken off.
const AGAIN: Duration = Duration::from_secs(3600);
/// Longest that a round takes.
const ROUND_MAX: Duration = Duration::from_secs(2 * 3600);
/// Databases of a round, at most.
const DATABASES_MAX: usize = 64;
/// Bytes that a round fetches, at most. A database with more of them is not proved here.
const BYTES_MAX: u64 = 4 << 30;

/// Why there is no proof.
#[derive(Debug)]
enum Unproved {
    /// The copy is not what it should be. Says why.
    Found(String),
    /// It could not be looked at. Says why.
    Unknown(String),
}

impl From<OffsiteError> for Unproved {
    fn from(error: OffsiteError) -> Self {
        let why = with_causes(&error);
        if matches!(error, OffsiteError::Damaged { .. }) {
            Self::Found(why)
        } else {
            Self::Unknown(why)
        }
    }
}

impl From<ArchiveError> for Unproved {
    fn from(error: ArchiveError) -> Self {
        let why = with_causes(&error);
        if matches!(error, ArchiveError::Io { .. }) {
            // Of the folder here, not of the store.
            Self::Unknown(why)
        } else {
            Self::Found(why)
        }
    }
}

impl From<HistoryError> for Unproved {
    fn from(error: HistoryError) -> Self {
        Self::Unknown(with_causes(&error))
    }
}

/// The files of a history here, and how many bytes of each are whole.
type Files = Vec<(String, u64)>;

/// Proves the copy until `stop`.
pub(super) async fn prove(archive: Arc<Archive>, offsite: Offsite, stop: CancellationToken) {
    let work = async {
        archive.copy_proofs().begin(archive.now_ms());
        sleep(FIRST_WAIT).await;
        let mut prover = Prover::new(archive, offsite);
        loop {
            let why = match timeout(ROUND_MAX, prover.round()).await {
                Ok(Ok(())) => {
                    sleep(ROUND_EVERY).await;
                    continue;
                }
                Ok(Err(CopyError::History(HistoryError::Stopped))) => return,
                Ok(Err(error)) => with_causes(&error),
                Err(_) => format!("it took longer than {ROUND_MAX:?}"),
            };
            tracing::warn!(error = why, "the copy of the history cannot be proved now");
            sleep(AGAIN).await;
        }
    };
    stop.run_until_cancelled(work).await;
}

/// Who proves.
#[derive(Debug)]
pub(super) struct Prover {
    archive: Arc<Archive>,
    offsite: Offsite,
    /// When the copy of each database was proved last, in milliseconds since 1970.
    proved: HashMap<DatabaseId, u64>,
    /// Databases whose copy failed its last proof, and why.
    unproved: BTreeMap<String, String>,
}

impl Prover {
    pub(super) fn new(archive: Arc<Archive>, offsite: Offsite) -> Self {
        Self {
            archive,
            offsite,
            proved: HashMap::new(),
            unproved: BTreeMap::new(),
        }
    }

    /// Proves some databases.
    pub(super) async fn round(&mut self) -> Result<(), CopyError> {
        self.unproved = self.archive.unproved_copies().await?;
        let removals = self.archive.removals();
        let chosen = self.choose().await?;
        self.archive.is_copied().await;
        let files = chosen.iter().flat_map(|(database, files)| {
            let full = move |(name, _): &(String, u64)| format!("{database}/{name}");
            files.iter().map(full)
        });
        let files: HashSet<_> = files.collect();
        let copy = self.offsite.within(&self.archive.copy_name().await?);
        let folder = Folder::new(self.archive.scratch(DatabaseId::CATALOGUE));
        let fetch = match Fetch::some(&copy, folder.path(), Some(&files)).await {
            Err(error @ OffsiteError::Empty { .. }) => {
                // The catalogue stands for all of it.
                let found = Unproved::Found(with_causes(&error));
                return self.note(DatabaseId::CATALOGUE, Err(found)).await;
            }
            fetched => fetched?,
        };
        for (database, files) in chosen {
            let directory = folder.path().join(database.to_string());
            let looked = self.look_at(&fetch, database, files, directory).await;
            // What was looked for may have been too old, and was never copied.
            if looked.is_err() && self.archive.removals() != removals {
                continue;
            }
            self.note(database, looked).await?;
        }
        self.archive.on_thread(move || drop(folder)).await?;
        Ok(())
    }

    /// The databases of this round, with their files.
    async fn choose(&mut self) -> Result<Vec<(DatabaseId, Files)>, CopyError> {
        let mut all = self.archive.histories().await?;
        let known: HashSet<_> = all.iter().copied().collect();
        self.proved.retain(|database, _| known.contains(database));
        let known: HashSet<_> = known.iter().map(ToString::to_string).collect();
        self.unproved.retain(|database, _| known.contains(database));
        all.sort_by_cached_key(|database| {
            let proved_ms = self.proved.get(database).copied().unwrap_or(0);
            let failed = self.unproved.contains_key(&database.to_string());
            // Those that are equal in another order each time: a node that starts often proves all of them in the end.
            let random = self.archive.unique();
            (
                *database != DatabaseId::CATALOGUE,
                !failed,
                proved_ms,
                random,
            )
        });
        let mut left = BYTES_MAX;
        let mut chosen = Vec::new();
        for database in all.into_iter().take(DATABASES_MAX) {
            let files = match self.archive.read(database, History::files).await {
                Ok(files) => files,
                Err(HistoryError::Stopped) => return Err(HistoryError::Stopped.into()),
                Err(error) => {
                    // The proof of the history itself says more.
                    tracing::warn!(%database, %error, "a history cannot be compared with its copy");
                    continue;
                }
            };
            let bytes: u64 = files.iter().map(|(_, bytes)| bytes).sum();
            if bytes > BYTES_MAX {
                tracing::info!(%database, bytes, "the copy of a database is too large to be proved");
                self.proved.insert(database, self.archive.now_ms());
                self.unproved.remove(&database.to_string());
            } else if bytes <= left {
                left -= bytes;
                chosen.push((database, files));
            }
        }
        let root = self.archive.folder().to_owned();
        let room = self
            .archive
            .on_thread(move || room::check(&root, BYTES_MAX - left));
        room.await?.map_err(HistoryError::from)?;
        Ok(chosen)
    }

    async fn look_at(
        &self,
        fetch: &Fetch,
        database: DatabaseId,
        files: Files,
        directory: PathBuf,
    ) -> Result<(), Unproved> {
        if let Some(lacking) = fetch.database(database).await?.first() {
            return Err(Unproved::Found(format!("the copy lacks {lacking}")));
        }
        let opened = self.archive.on_thread(move || {
            let history = History::open(&directory)?;
            history.check_has(&files)?;
            Ok::<_, ArchiveError>(Arc::new(history))
        });
        let history = opened.await??;
        let horizon_ms = self.archive.now_ms().saturating_sub(self.archive.kept_ms());
        for goal in history.goals(horizon_ms) {
            let made = self.archive.make_again(Arc::clone(&history), goal);
            made.await??;
        }
        Ok(())
    }

    async fn note(
        &mut self,
        database: DatabaseId,
        looked: Result<(), Unproved>,
    ) -> Result<(), CopyError> {
        let proofs = self.archive.copy_proofs();
        let now_ms = self.archive.now_ms();
        match looked {
            Ok(()) => {
                proofs.succeeded(now_ms);
                self.proved.insert(database, now_ms);
                self.unproved.remove(&database.to_string());
            }
            Err(Unproved::Unknown(error)) => {
                tracing::warn!(%database, error, "the copy of a database cannot be proved now");
                return Ok(());
            }
            Err(Unproved::Found(error)) => {
                proofs.failed();
                tracing::error!(
                    %database, error,
                    "the copy of a database cannot be restored: nothing is removed from the copy until it can"
                );
                self.proved.insert(database, now_ms);
                self.unproved.insert(database.to_string(), error);
            }
        }
        Ok(self.archive.note_copies(self.unproved.clone()).await?)
    }
}
