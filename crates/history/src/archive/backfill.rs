//! Backfill: a background task that fills gaps in this voter's history from the other members of its Raft group.
//!
//! A gap arises, for example, when the voter catches up by snapshot instead of by Raft log entries. For each member in turn:
//!
//! 1. The voter compares the member's files of each database with the ranges that its own history lacks.
//! 2. It downloads the files that overlap such a range, and extracts the missing transactions ([`Merge`]).
//! 3. It restores the new states, and compares their checksums.
//! 4. It syncs the new files and renames them into its history. A crash before that leaves only a scratch folder.
//!
//! A deleted database is skipped if its data may not be stored in this voter's region.
//!
//! The voter retries a member that does not answer or lacks the history endpoints, until that member answers or leaves. When all have
//! answered, the file `fetched` records that, and the backfill is not repeated after a restart.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tidemark_archive::{ArchiveError, FileInfo, History, Link, Merge, MissingRange, MissingTail};
use tidemark_host::{Backoff, DiskPath, Mode, TempDir};
use tidemark_protocol::{Failure, Incarnation, LocalId, Position, with_causes};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::base_image::markers;
use super::files::failed;
use super::peer::{Peer, PeerError};
use super::restore_test::has_failed_test;
use super::retention::{mark_deleted, read_deleted_ms};
use super::routes::Listing;
use super::shared::Shared;
use super::{Archive, HistoryError, PAGES, disk_space};
use crate::Databases;

/// This file holds the time of the last gap that was backfilled from all members, in milliseconds since 1970.
const FETCHED_FILE: &str = "fetched";
/// The retry backoff grows from `RETRY_MIN` to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// A sentinel that the gap counter never reaches.
const NEVER: usize = usize::MAX;

type Peers = dyn Fn() -> Option<Vec<Peer>> + Send + Sync;

/// The progress of the backfill.
#[derive(Debug)]
pub(super) struct BackfillState {
    /// The value of the gap counter when each member was last tried, whether or not it responded.
    tried: AtomicUsize,
    /// The value of the gap counter when all members had last responded. It is set only after the voter has caught up.
    done: AtomicUsize,
    shared: Arc<Shared>,
}

impl BackfillState {
    /// Loads the progress. `is_new` means that the Raft log was never purged, so there is nothing to backfill.
    pub(super) fn open(
        root: &DiskPath,
        shared: &Arc<Shared>,
        is_new: bool,
        registry: &mut Registry,
    ) -> Arc<Self> {
        let since_ms = shared.coverage.lock().since_ms;
        let noted = root.join(FETCHED_FILE).read_to_string().ok();
        let is_done = is_new || noted.is_some_and(|text| text.trim().parse() == Ok(since_ms));
        let state = Arc::new(Self {
            tried: AtomicUsize::new(if is_done { 0 } else { NEVER }),
            done: AtomicUsize::new(NEVER),
            shared: Arc::clone(shared),
        });
        let help = "1 while this voter may lack history that another member has";
        registry.register("fetching", help, FetchingGauge(Arc::clone(&state)));
        state
    }

    fn may_lack_states(&self) -> bool {
        self.done.load(Ordering::Acquire) != self.shared.gaps.load(Ordering::Acquire)
            || self.shared.paused.load(Ordering::Acquire)
    }
}

/// Computes the metric when it is read, so that it never lags behind a gap or a pause.
#[derive(Debug)]
struct FetchingGauge(Arc<BackfillState>);

impl EncodeMetric for FetchingGauge {
    fn encode(&self, encoder: MetricEncoder) -> std::fmt::Result {
        ConstGauge::new(i64::from(self.0.may_lack_states())).encode(encoder)
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Gauge
    }
}

/// The reason why the history of a database was not fetched.
#[derive(Debug, thiserror::Error)]
enum FetchError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error(transparent)]
    History(#[from] HistoryError),
    #[error("its jurisdiction is not known yet: {0}")]
    Jurisdiction(Failure),
    /// The member's files are corrupt, or have diverged from the local history. A retry would not help.
    #[error(transparent)]
    Corrupt(ArchiveError),
    #[error("the history here changed meanwhile")]
    Changed,
}

impl From<Failure> for FetchError {
    fn from(error: Failure) -> Self {
        Self::Jurisdiction(error)
    }
}

impl From<ArchiveError> for FetchError {
    fn from(error: ArchiveError) -> Self {
        if matches!(error, ArchiveError::Io { .. }) {
            Self::History(error.into())
        } else {
            Self::Corrupt(error)
        }
    }
}

impl Archive {
    /// Whether this voter has a gap that it has not yet tried to fill from each member.
    pub fn is_fetching(&self) -> bool {
        let gaps = self.shared.gaps.load(Ordering::Acquire);
        self.backfill.tried.load(Ordering::Acquire) != gaps
            && !self.shared.paused.load(Ordering::Acquire)
    }

    /// Whether another member may have states within the retention period that this voter lacks.
    pub fn may_lack_states(&self) -> bool {
        self.backfill.may_lack_states()
    }

    /// Fetches missing history at startup and after each gap, until `stop`.
    ///
    /// `peers` returns the other members of the cell, or `None` while this voter is not a member yet.
    #[inline(never)]
    pub fn backfill(
        self: Arc<Self>,
        databases: Arc<dyn Databases>,
        peers: Box<Peers>,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            stop.run_until_cancelled(self.fetch_regularly(&*databases, &*peers))
                .await;
        })
    }

    async fn fetch_regularly(&self, databases: &dyn Databases, peers: &Peers) {
        let gaps = || self.shared.gaps.load(Ordering::Acquire);
        let mut done = self.backfill.tried.load(Ordering::Acquire);
        let mut since_ms = self.shared.coverage.lock().since_ms;
        loop {
            if done == gaps() {
                // Catch up with the leader first: a new voter only detects its gaps while it applies the Raft log or a snapshot.
                databases.caught_up().await;
            }
            if done == gaps() {
                self.save_backfill_time(since_ms).await;
                self.backfill.done.store(done, Ordering::Release);
                while done == gaps() {
                    self.shared.gap_opened.notified().await;
                }
            }
            let seen = gaps();
            since_ms = self.shared.coverage.lock().since_ms;
            let mut answered = HashSet::new();
            let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
            // Gaps may follow each other quickly, so the task sleeps for as long as it has worked.
            while seen == gaps() {
                let (begun, again) = (Instant::now(), backoff.pause());
                if self
                    .fetch_from_all(databases, peers(), seen, &mut answered, again)
                    .await
                {
                    done = seen;
                    if seen != gaps() {
                        sleep(begun.elapsed().min(RETRY_MAX)).await;
                    }
                    break;
                }
                sleep(begun.elapsed().clamp(RETRY_MIN, RETRY_MAX)).await;
                let _ = timeout(again, self.shared.gap_opened.notified()).await;
            }
        }
    }

    async fn save_backfill_time(&self, since_ms: u64) {
        let (path, text) = (self.root.join(FETCHED_FILE), since_ms.to_string());
        let noted = self.on_thread(move || match path.read_to_string() {
            Ok(noted) if noted == text => Ok(()),
            Ok(_) | Err(_) => path.replace(text.as_bytes()),
        });
        if let Ok(Err(error)) = noted.await {
            // Harmless: the backfill runs again at the next start.
            tracing::warn!(%error, "cannot note that the history was fetched");
        }
    }

    /// Fetches from the members that are not in `answered`. Returns whether every member has now answered.
    async fn fetch_from_all(
        &self,
        databases: &dyn Databases,
        peers: Option<Vec<Peer>>,
        gaps: usize,
        answered: &mut HashSet<Incarnation>,
        again: Duration,
    ) -> bool {
        let is_paused = self.shared.paused.load(Ordering::Acquire);
        let Some(mut members) = peers.filter(|_| !is_paused) else {
            // This node is still joining, or has no disk space.
            return false;
        };
        members.retain(|member| !answered.contains(&member.incarnation));
        let mut have_all = true;
        for member in members {
            let (node, incarnation) = (member.node, member.incarnation);
            match self.fetch_from(databases, &member).await {
                Ok(true) => drop(answered.insert(incarnation)),
                Ok(false) => have_all = false,
                Err(error) => {
                    have_all = false;
                    let error = with_causes(&error);
                    if again == RETRY_MAX {
                        tracing::warn!(%node, error, "cannot fetch the history of a member");
                    } else {
                        tracing::debug!(%node, error, "cannot fetch the history of a member yet");
                    }
                }
            }
        }
        self.backfill.tried.store(gaps, Ordering::Release);
        have_all
    }

    /// Fetches the missing history from one member. Returns false if the member is itself fetching, and may have more later.
    async fn fetch_from(&self, databases: &dyn Databases, peer: &Peer) -> Result<bool, FetchError> {
        let mut histories = peer.histories().await?;
        // Fetch the catalogue first: its history describes the deleted databases.
        histories
            .databases
            .sort_by_key(|database| *database != LocalId::CATALOGUE);
        let mut outcome = Ok(!histories.fetching);
        for database in histories.databases {
            let mut fetched = self.fetch_one(databases, peer, database, 0).await;
            if matches!(fetched, Err(FetchError::Changed)) {
                // The first write after the gap changed the missing ranges during the fetch. That happens only once, so retry once.
                fetched = self.fetch_one(databases, peer, database, 0).await;
            }
            match fetched {
                Ok(()) => {}
                Err(FetchError::Corrupt(error)) => {
                    tracing::error!(%database, %error, "history that a member sent is not kept");
                }
                Err(error @ FetchError::Peer(_)) if peer.histories().await.is_err() => {
                    return Err(error);
                }
                // Continue with the other databases, and return the error at the end.
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    /// Fetches the missing history of one database from `peer`. `depth` counts the branch links followed to reach it.
    async fn fetch_one(
        &self,
        databases: &dyn Databases,
        peer: &Peer,
        database: LocalId,
        depth: usize,
    ) -> Result<(), FetchError> {
        let removals = self.removals();
        let horizon_ms = self.horizon_ms();
        let is_recording = self.shared.is_recording(database);
        let own = self.read(database, move |own| {
            let directory = own.directory();
            if has_failed_test(directory).map_err(|error| failed("read", directory, error))? {
                // Leave a history that failed its restore test unchanged, for the operator to inspect.
                return Ok((own.clone(), Vec::new()));
            }
            let is_open = !is_recording && !awaits_base_image(directory)?;
            let later = if is_open {
                MissingTail::All
            } else {
                MissingTail::None
            };
            Ok((own.clone(), own.missing_ranges(horizon_ms, later)))
        });
        let (own, missing_ranges) = own.await?;
        // A deleted database may lack its image: the deletion aborts an unfinished image, and no later one is written.
        let newest = own.stretches().pop().filter(|_| !databases.has(database));
        let lacks_image = newest.is_some_and(|newest| newest.restorable.is_none());
        if missing_ranges.is_empty() && !lacks_image {
            return Ok(());
        }
        if depth == 0 && !databases.may_hold(database).await? {
            return Ok(());
        }
        let listing = peer.listing(database).await?;
        let is_wanted = |part: &FileInfo| {
            let last = part.last;
            last.is_some_and(|last| {
                missing_ranges
                    .iter()
                    .any(|missing| missing.overlaps(part.first, last))
            })
        };
        let segments: Vec<_> = listing.file_infos().filter(is_wanted).collect();
        let is_expired = listing.deleted_ms.is_some_and(|ms| ms <= horizon_ms);
        if (segments.is_empty() && !lacks_image) || is_expired {
            return Ok(());
        }
        let ended = last_position(&own);
        let scratch = TempDir::at(self.scratch(database));
        if listing.linked && depth < Link::ANCESTORS_MAX {
            // Fetch the parent first: the link resolves against the parent's local history, a sibling of the scratch folder.
            let link =
                Link::decode(&peer.piece(database, Link::FILE, 0).await?).map_err(PeerError)?;
            Box::pin(self.fetch_one(databases, peer, link.origin.database, depth + 1)).await?;
            let folder = scratch.path().to_owned();
            self.on_thread(move || link.write(&folder)).await??;
        }
        let wanted = (database, &listing, segments);
        let merge = self
            .stage(peer, wanted, (own, missing_ranges), scratch.path())
            .await?;
        let history = Arc::new(merge.history().clone());
        if let Some(newest) = last_position(&history).filter(|newest| Some(*newest) != ended) {
            // The new last state must be restorable, because the next transaction would build on it.
            history.check_newest(newest)?;
        }
        for target in merge.targets() {
            self.test_restore(Arc::clone(&history), target).await??;
        }
        let deleted_ms = listing.deleted_ms;
        let deleted_ms = deleted_ms.filter(|_| !databases.has(database));
        self.install(database, merge, (ended, removals), deleted_ms)
            .await?;
        self.on_thread(move || drop(scratch)).await?;
        Ok(())
    }

    /// Downloads segments, and the images that they need. Returns what they add to the history `own`, synced.
    async fn stage(
        &self,
        peer: &Peer,
        (database, listing, segments): (LocalId, &Listing, Vec<FileInfo>),
        (own, missing_ranges): (History, Vec<MissingRange>),
        scratch: &DiskPath,
    ) -> Result<Merge, FetchError> {
        let (theirs, staging) = (scratch.to_owned(), scratch.join("staging"));
        self.download(peer, database, segments, &theirs).await?;
        let folder = theirs.clone();
        let added = self.run_with_read_lock(move || {
            let source = History::open(&folder)?;
            let mut merge = Merge::begin(own, &staging, PAGES)?;
            for missing in missing_ranges {
                merge.add_segments(&source, missing)?;
            }
            // No image is downloaded yet, so this only adds the source's link, if it has one.
            merge.add_images(&source)?;
            Ok::<_, ArchiveError>(merge)
        });
        let mut merge = added.await??;
        for image in listing.file_infos().filter(|part| part.last.is_none()) {
            if !merge.needs_image(image.first) {
                continue;
            }
            self.download(peer, database, vec![image], &theirs).await?;
            let folder = theirs.clone();
            let added = self.run_with_read_lock(move || {
                merge.add_images(&History::open(&folder)?)?;
                Ok::<_, ArchiveError>(merge)
            });
            merge = added.await??;
        }
        let synced = self.run_with_read_lock(move || {
            for error in merge.take_losses() {
                tracing::error!(%database, %error, "a part of a member's history is not kept");
            }
            merge.sync().map(|()| merge)
        });
        Ok(synced.await??)
    }

    async fn download(
        &self,
        peer: &Peer,
        database: LocalId,
        parts: Vec<FileInfo>,
        folder: &DiskPath,
    ) -> Result<(), FetchError> {
        // The bytes are on disk twice: as downloaded and as merged.
        let bytes = parts.iter().map(|part| part.bytes.saturating_mul(2));
        let bytes = bytes.fold(0, u64::saturating_add);
        let root = self.root.clone();
        let room = self.on_thread(move || disk_space::check_spare(&root, bytes));
        room.await??;
        for part in parts {
            let name = part.name();
            let mut from = 0;
            while from < part.bytes {
                let mut piece = peer.piece(database, &name, from).await?;
                // The file may have grown since it was listed.
                piece.truncate(usize::try_from(part.bytes - from).unwrap_or(usize::MAX));
                from += piece.len() as u64;
                let path = folder.join(&name);
                let written = self.on_thread(move || {
                    append(&path, &piece).map_err(|error| failed("write", &path, error))
                });
                written.await??;
            }
        }
        Ok(())
    }

    /// Installs the fetched files, unless the local history changed meanwhile. `ended` and `removals` are its last position and the
    /// removal counter from before the fetch.
    async fn install(
        &self,
        database: LocalId,
        merge: Merge,
        (ended, removals): (Option<Position>, usize),
        deleted_ms: Option<u64>,
    ) -> Result<(), FetchError> {
        // Lock `reading` before `beginning`, because the state machine waits for `beginning`.
        let reading = Arc::clone(&self.reading).read_owned().await;
        let is_longer = last_position(merge.history()) != ended;
        let _exclusive = match is_longer {
            true => Some(self.beginning.lock().await),
            false => None,
        };
        let is_recording = self.shared.is_recording(database);
        if self.removals() != removals || (is_longer && is_recording) {
            return Err(FetchError::Changed);
        }
        let shared = Arc::clone(&self.shared);
        let installed = self.on_thread(move || {
            let _reading = reading;
            let directory = merge.history().directory();
            if is_longer
                && (awaits_base_image(directory)?
                    || last_position(&History::open(directory)?) != ended)
            {
                return Err(FetchError::Changed);
            }
            let paths = merge.install()?;
            paths.iter().for_each(|path| shared.report_synced(path));
            if let Some(deleted_ms) = deleted_ms.filter(|_| !paths.is_empty()) {
                let noted = read_deleted_ms(directory).and_then(|own| {
                    mark_deleted(directory, own.unwrap_or(u64::MAX).min(deleted_ms))
                });
                noted.map_err(|error| failed("write to", directory, error))?;
            }
            tracing::info!(%database, files = paths.len(), "history was fetched from a member");
            Ok(())
        });
        installed.await?
    }
}

/// Returns the newest state of a history.
fn last_position(history: &History) -> Option<Position> {
    history.stretches().last().map(|stretch| stretch.last)
}

/// Whether the history in this folder is about to restart with an image. Nothing may be added to its end then.
fn awaits_base_image(directory: &DiskPath) -> Result<bool, ArchiveError> {
    Ok(directory.exists() && !markers(directory)?.is_empty())
}

fn append(path: &DiskPath, bytes: &[u8]) -> io::Result<()> {
    path.parent().map(|it| it.create_dir_all()).transpose()?;
    path.open_with(Mode::APPEND.or_create())?.append(bytes)
}
