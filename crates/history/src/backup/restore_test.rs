//! Continuous proof of the copy: some databases at a time are fetched from the store, as a restore does it, and their states are
//! made again. Each must have the checksum of its position.
//!
//! 1. What the local history has of these databases is listed, and it is waited until the copy has all of that.
//! 2. The files are fetched, database by database, into a folder beside the history, which is removed after the round.
//! 3. Each file must be there, whole as far as it was here. Every state that an image leads to is made again, the newest one first.
//!
//! The catalogue is proved in every round, then those whose proof failed, then those that waited longest.
//!
//! Stores charge for downloads, so rounds spend an [`Allowance`] that grows with time. A database that costs more than is saved
//! keeps its turn until there is enough. A round also reads the batches since the last pass of the copier. If these would take
//! over half of the allowance, the round waits: there are few of them after the next pass.
//!
//! While a proof fails, nothing is removed from the copy: file `copy-unproved` in the folder of the history
//! ([`Archive::is_copy_unproved`]).

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tidemark_archive::{ArchiveError, History};
use tidemark_protocol::{DatabaseId, with_causes};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::uploader::CopyError;
use super::{BackupError, BackupStore, Download};
use crate::archive::{Archive, Folder, HistoryError, disk_space};

/// A start has enough to do without proofs, and its first pass may have much to copy.
const FIRST_WAIT: Duration = Duration::from_secs(3600);
/// Time between two rounds.
const ROUND_EVERY: Duration = Duration::from_secs(6 * 3600);
/// The same after a round that was broken off, or put off.
const AGAIN: Duration = Duration::from_secs(3600);
/// Longest that a round takes.
const ROUND_MAX: Duration = Duration::from_secs(2 * 3600);
/// Databases of a round, at most.
const DATABASES_MAX: usize = 64;
/// Bytes that can be saved for one round, unless the allowance of one day is more. A larger history is not proved here.
const SAVED_BYTES_MAX: u64 = 4 << 30;
const DAY: Duration = Duration::from_secs(24 * 3600);

/// The bytes that rounds may still download.
#[derive(Debug)]
pub(super) struct Allowance {
    daily_bytes: u64,
    saved_bytes: u64,
    counted: Instant,
}

impl Allowance {
    pub(super) fn new(daily_bytes: u64, saved_bytes: u64) -> Self {
        Self {
            daily_bytes,
            saved_bytes,
            counted: Instant::now(),
        }
    }

    fn bytes_max(&self) -> u64 {
        SAVED_BYTES_MAX.max(self.daily_bytes)
    }

    /// Adds what was earned since the last call, and returns the sum.
    fn available(&mut self) -> u64 {
        let before = std::mem::replace(&mut self.counted, Instant::now());
        let passed = self.counted - before;
        let earned = u128::from(self.daily_bytes) * passed.as_millis() / DAY.as_millis();
        let earned = u64::try_from(earned).unwrap_or(u64::MAX);
        let saved = self.saved_bytes.saturating_add(earned);
        self.saved_bytes = saved.min(self.bytes_max());
        self.saved_bytes
    }
}

/// Why there is no proof.
#[derive(Debug)]
enum Unproved {
    /// The copy is not what it should be. Says why.
    Found(String),
    /// It could not be looked at. Says why.
    Unknown(String),
}

impl From<BackupError> for Unproved {
    fn from(error: BackupError) -> Self {
        let why = with_causes(&error);
        if matches!(error, BackupError::Damaged { .. }) {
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

/// Proves the copy until `stop`, and downloads about `daily_bytes` a day for that. With zero it proves nothing.
pub(super) async fn prove(
    archive: Arc<Archive>,
    offsite: BackupStore,
    daily_bytes: u64,
    stop: CancellationToken,
) {
    if daily_bytes == 0 {
        return;
    }
    let work = async {
        archive.copy_proofs().begin(archive.now_ms());
        // Nothing is saved at a start, so restarts add no downloads.
        let mut prover = Prover::new(archive, offsite, Allowance::new(daily_bytes, 0));
        sleep(FIRST_WAIT).await;
        loop {
            let why = match timeout(ROUND_MAX, prover.round()).await {
                Ok(Ok(true)) => {
                    sleep(ROUND_EVERY).await;
                    continue;
                }
                Ok(Ok(false)) => {
                    tracing::info!(
                        "the test of the copy is put off: it would download more than --archive-test-size allows so far"
                    );
                    sleep(AGAIN).await;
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
    offsite: BackupStore,
    allowance: Allowance,
    /// When the copy of each database was proved last, in milliseconds since 1970.
    proved: HashMap<DatabaseId, u64>,
    /// Databases whose copy failed its last proof, and why.
    unproved: BTreeMap<String, String>,
}

impl Prover {
    pub(super) fn new(archive: Arc<Archive>, offsite: BackupStore, allowance: Allowance) -> Self {
        Self {
            archive,
            offsite,
            allowance,
            proved: HashMap::new(),
            unproved: BTreeMap::new(),
        }
    }

    /// Proves some databases. Returns false if the allowance suffices for none.
    pub(super) async fn round(&mut self) -> Result<bool, CopyError> {
        self.unproved = self.archive.unproved_copies().await?;
        let removals = self.archive.removals();
        let (chosen, cost) = self.choose().await?;
        if chosen.is_empty() {
            return Ok(false);
        }
        self.archive.is_copied().await;
        // A round that is broken off has downloaded too.
        self.allowance.saved_bytes -= cost;
        let files = chosen.iter().flat_map(|(database, files)| {
            let full = move |(name, _): &(String, u64)| format!("{database}/{name}");
            files.iter().map(full)
        });
        let files: HashSet<_> = files.collect();
        let mut copy = self.offsite.within(&self.archive.copy_name().await?);
        copy.first_batch = self.archive.copy_status().batches.borrow().first.clone();
        let folder = Folder::new(self.archive.scratch(DatabaseId::CATALOGUE));
        let fetch = match Download::some(&copy, folder.path(), Some(&files)).await {
            Err(error @ BackupError::Empty { .. }) => {
                // The catalogue stands for all of it.
                let found = Unproved::Found(with_causes(&error));
                self.note(DatabaseId::CATALOGUE, Err(found)).await?;
                return Ok(true);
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
        Ok(true)
    }

    /// The databases of this round, with their files, and the bytes that the round downloads.
    async fn choose(&mut self) -> Result<(Vec<(DatabaseId, Files)>, u64), CopyError> {
        let available = self.allowance.available();
        let batch_bytes = self.archive.copy_status().batches.borrow().bytes;
        if batch_bytes > available / 2 {
            return Ok((Vec::new(), 0));
        }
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
        let mut cost = batch_bytes;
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
            if bytes > self.allowance.bytes_max() {
                tracing::info!(%database, bytes, "the copy of a database is too large to be proved");
                self.proved.insert(database, self.archive.now_ms());
                self.unproved.remove(&database.to_string());
            } else if cost + bytes <= available {
                cost += bytes;
                chosen.push((database, files));
            } else if available < self.allowance.bytes_max() {
                // Smaller ones would spend what is being saved for this one.
                break;
            }
        }
        let root = self.archive.folder().to_owned();
        let room = self
            .archive
            .on_thread(move || disk_space::check(&root, cost - batch_bytes));
        room.await?.map_err(HistoryError::from)?;
        Ok((chosen, cost))
    }

    async fn look_at(
        &self,
        fetch: &Download,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn allowance_grows_by_its_setting_each_day_up_to_a_bound() {
        let mut allowance = Allowance::new(400 << 20, 0);
        sleep(DAY / 4).await;
        assert_eq!(allowance.available(), 100 << 20);
        sleep(DAY * 30).await;
        assert_eq!(allowance.available(), SAVED_BYTES_MAX);
    }
}
