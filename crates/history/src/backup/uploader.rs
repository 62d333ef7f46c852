//! Uploads a node's history to its backup, for as long as the node runs.
//!
//! 1. A *pass* compares all files with the store and uploads what is missing. Then it removes what has been obsolete for a day
//!    ([`removal`]). There is one pass at the start, and one each day. An erasure is followed by a pass too, which at once
//!    removes the objects of the erased databases, and all earlier batches (objects that mix data of many databases).
//! 2. During and between passes, the uploader sends the new bytes every few seconds. It syncs them first: the backup must not have
//!    bytes that the local files could lose in a power failure.
//! 3. After the bytes, it uploads the new last positions of their histories ([`ends`]). Their time dates the backup, so an idle
//!    voter sends an empty list now and then. The time stands still while the stores may lack a write to any database: until the
//!    first pass has ended, while a database is left out, and while the history itself is not complete.
//! 4. Before each upload of new bytes, and before and after a pass, it checks that one of its objects is still in each store. If not, it begins anew.
//! 5. When the voter stops, the uploader sends the new bytes at once ([`super::finish`]).
//!
//! If the store is unreachable, the uploader keeps retrying, and never blocks requests. Failed deletions are retried in the next pass.

pub(super) mod removal;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io::ErrorKind;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prometheus_client::metrics::gauge::Gauge;
use tidemark_archive::Ends;
use tidemark_host::Backoff;
use tidemark_protocol::{FailureKind, LocalId, with_causes};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::batch::{Batch, Piece};
use super::key_record::KeyRecord;
use super::object_names::{
    BATCHES, COMPLETE, COVERAGE_FILE, OBJECT_BYTES_MAX, SEPARATE_STORE_PREFIX, database_of,
    is_batch, is_complete_marker, is_ends, is_image, key_of, missing, name_prefix, next_run_name,
    parse_part_name, part_name, split_jurisdiction, upload_order,
};
use super::{BackupError, BackupStore, ends, io};
use crate::archive::{Archive, ErasedSet, HistoryError, SyncedFiles};
use crate::{Databases, sabotage};

/// The time between two uploads of new bytes.
const UPLOAD_EVERY: Duration = Duration::from_secs(10);
/// The time between two `ends` objects in a store that gets no writes. Each costs a request, and another one in a restore.
const DATE_EVERY: Duration = Duration::from_secs(60);
/// The time between two passes, which compare all local files with the store.
const PASS_EVERY: Duration = Duration::from_secs(24 * 3600);
/// The time between two passes while a database is not uploaded because its jurisdiction is unknown.
const RETRY_EVERY: Duration = Duration::from_secs(3600);
/// After a pass for an erasure, the next erasure waits this many times that pass's duration, so that one pass handles several.
const ERASURE_WAIT_FACTOR: u32 = 20;
/// The longest range of a file that goes into a batch. A longer range becomes an object of its own.
const PIECE_BYTES_MAX: u64 = 1 << 20;
/// The backoff after a store error grows from `BACKOFF_MIN` to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// The longest backoff while the voter waits for its last upload.
const BACKOFF_MAX_AT_STOP: Duration = Duration::from_millis(500);
/// The reason why the uploader or a round of restore tests has ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum TaskError {
    #[error(transparent)]
    Store(#[from] BackupError),
    #[error(transparent)]
    History(#[from] HistoryError),
    #[error("the object '{0}' is gone, so the store may have been emptied")]
    Emptied(String),
}

/// Uploads the history. It returns only if no further upload is possible.
pub(crate) async fn run(databases: Arc<dyn Databases>, archive: Arc<Archive>, store: BackupStore) {
    let status = archive.upload_status();
    // A stop has nothing to wait for once this has returned.
    let _finished = status.finished.clone().drop_guard();
    loop {
        let uploader = Uploader::new(Arc::clone(&databases), Arc::clone(&archive), &store).await;
        let Err(error) = async { uploader?.run().await }.await;
        let why = with_causes(&error);
        if matches!(error, TaskError::History(HistoryError::Stopped)) {
            return;
        }
        status.stopped.set(1);
        if matches!(error, TaskError::Emptied(_)) && archive.reset_upload_progress().await.is_err()
        {
            return;
        }
        match error {
            TaskError::Store(error) if error.is_permanent() => {
                tracing::error!(error = why, "the backup has stopped");
                return;
            }
            TaskError::Store(_) | TaskError::History(_) | TaskError::Emptied(_) => {
                tracing::warn!(error = why, "the backup begins anew");
                back_off(paced(BACKOFF_MAX), &status.stopping).await;
            }
        }
    }
}

/// The state of the task that uploads the history. It is created anew each time the task restarts.
pub(super) struct Uploader {
    databases: Arc<dyn Databases>,
    archive: Arc<Archive>,
    store: BackupStore,
    /// What the voter has recorded about its key, if anything.
    key_record: Option<KeyRecord>,
    /// The uploaded lengths of the files that are new or may still grow.
    uploaded: HashMap<LocalId, HashMap<String, u64>>,
    /// The databases that the first full upload pass has not reached yet. `None` before that pass begins.
    unvisited: Option<HashSet<LocalId>>,
    /// The synced files that wait until the first pass reaches their database.
    waiting: SyncedFiles,
    /// The objects whose local file was already gone at the last pass.
    gone: HashSet<String>,
    /// Each database's object name prefix, which selects its store. `None` suspends its uploads.
    name_prefixes: HashMap<LocalId, Option<String>>,
    /// The backup lacks writes to these databases, because their jurisdiction was unknown or has no store.
    left_out: HashSet<LocalId>,
    /// The jurisdictions whose marker this run has created. Some stores limit the writes to one name.
    marked: HashSet<String>,
    /// The content of [`COVERAGE_FILE`] that was uploaded last.
    coverage: Bytes,
    /// The unique name of this uploader run, used in the names of its batches and `ends` objects. Run names sort by age.
    run: String,
    batches: u64,
    /// Counts the rounds that uploaded an `ends` object.
    rounds: u64,
    /// By the prefix of each store, the first `ends` object that it got since the last pass's final round. Only a pass removes that.
    watched: BTreeMap<String, String>,
    /// Counts the bytes of all batches so far.
    batch_bytes: u64,
    last_round: Instant,
    /// When this run began, in milliseconds since 1970.
    began_ms: u64,
    /// The time up to which this run has found the backup complete, or zero.
    complete_ms: u64,
    /// When every store last got an `ends` object with a time since this run began.
    last_dated: Option<Instant>,
    /// Whether the last round began after the voter's last commit.
    has_seen_stop: bool,
    /// The erased databases as of the start of the last pass.
    erased: ErasedSet,
    /// The duration of the last pass if it had an erasure to complete, and otherwise zero.
    erasure_took: Duration,
}

/// The objects in the store.
#[derive(Debug, Default)]
pub(super) struct StoredObjects {
    files: BTreeMap<String, Vec<Part>>,
    /// The names of the batches and `ends` objects, each with the time at which it was written.
    batches: Vec<(String, u64)>,
    is_complete: bool,
    /// The name prefixes of the stores that have a list of all last positions.
    listed: HashSet<String>,
}

impl StoredObjects {
    /// Whether there are objects, and none of them is encrypted.
    fn is_unencrypted(&self) -> bool {
        let parts = self.files.values().flatten().map(|part| &part.name);
        let mut names = parts
            .chain(self.batches.iter().map(|(name, _)| name))
            .peekable();
        names.peek().is_some() && names.all(|name| key_of(name).is_none())
    }
}

/// An object with some bytes of a file.
#[derive(Debug)]
struct Part {
    name: String,
    range: Range<u64>,
    written_ms: u64,
}

impl Uploader {
    pub(super) async fn new(
        databases: Arc<dyn Databases>,
        archive: Arc<Archive>,
        store: &BackupStore,
    ) -> Result<Self, TaskError> {
        let name = archive.backup_name().await?;
        tracing::info!(%store, folder = name, "this voter's backup");
        let path = KeyRecord::path(&archive);
        let read = archive.on_thread(move || KeyRecord::read(&path).map_err(io("read", &path)));
        let key_record = read.await??;
        let began_ms = archive.now_ms();
        let [a, b, c, d, ..] = archive.random_bytes();
        let unique = u32::from_be_bytes([a, b, c, d]);
        // From now on the archive reports synced files. The first pass finds the earlier ones.
        archive.take_synced_files(false).await?;
        archive.load_upload_progress().await?;
        Ok(Self {
            databases,
            store: store.within(&name),
            key_record,
            uploaded: HashMap::new(),
            unvisited: None,
            waiting: SyncedFiles::new(),
            gone: HashSet::new(),
            name_prefixes: HashMap::new(),
            left_out: HashSet::new(),
            marked: HashSet::new(),
            coverage: Bytes::new(),
            run: format!("{began_ms:016x}-{unique:08x}"),
            batches: 0,
            rounds: 0,
            watched: BTreeMap::new(),
            batch_bytes: 0,
            last_round: Instant::now(),
            began_ms,
            complete_ms: 0,
            last_dated: None,
            has_seen_stop: false,
            erased: ErasedSet::default(),
            erasure_took: Duration::ZERO,
            archive,
        })
    }

    async fn run(&mut self) -> Result<!, TaskError> {
        // Check the store again, because it may have been unreachable when the node started.
        let mut retry = Retry::new(&self.archive);
        while let Err(error) = self.store.check(self.archive.random_bytes()).await {
            retry.wait(error).await?;
        }
        self.record_key().await?;
        if let Some(cell) = self.databases.cell().await {
            while let Err(error) = self.store.claim(cell).await {
                retry.wait(error).await?;
            }
        }
        retry.end();
        loop {
            self.run_full_pass().await?;
            let passed = Instant::now();
            let is_erased = self.archive.backup_erasure().await? >= self.erased.number;
            while passed.elapsed() < self.next_pass_delay(is_erased) {
                self.wait_for_round().await;
                self.upload_changes().await?;
            }
            // A pass would upload the files again, but not the objects that name the store's key and cell.
            self.check_not_emptied().await?;
        }
    }

    /// Records the key before the first upload. Without a key, fails unless the backup is known to have had none.
    pub(super) async fn record_key(&mut self) -> Result<(), TaskError> {
        let mut next = KeyRecord::next(self.key_record.clone(), &self.store, &self.archive);
        if matches!(next, Ok(Some(KeyRecord::Unknown))) {
            next = match self.stored().await?.is_unencrypted() {
                true => Ok(Some(KeyRecord::Never)),
                false => Err(KeyRecord::Unknown.refusal(&self.archive)),
            };
        }
        // No pass follows a refusal, so none would notice that the store has lost the backup.
        if next.is_err() && !self.stored().await?.is_complete {
            self.archive.reset_upload_progress().await?;
        }
        let Some(record) = next? else {
            return Ok(());
        };
        self.key_record = Some(record.clone());
        let path = KeyRecord::path(&self.archive);
        let save = move || record.save(&path).map_err(io("write", &path));
        Ok(self.archive.on_thread(save).await??)
    }

    /// Fails if a store has lost what was uploaded to it. Further uploads would succeed there, but be of no use.
    pub(super) async fn check_not_emptied(&self) -> Result<(), TaskError> {
        for name in self.watched.values() {
            match self.store.has(name).await {
                Ok(true) => {}
                Ok(false) => return Err(TaskError::Emptied(name.clone())),
                // Uploads go on, and report it themselves if the store is away.
                Err(error) => tracing::warn!(
                    error = with_causes(&error),
                    "cannot check that the backup is still in its store"
                ),
            }
        }
        Ok(())
    }

    /// Waits for the time between two rounds. The voter's stop ends one such wait early.
    async fn wait_for_round(&self) {
        if self.has_seen_stop {
            return sleep(paced(UPLOAD_EVERY)).await;
        }
        let stopping = &self.archive.upload_status().stopping;
        stopping
            .run_until_cancelled(sleep(paced(UPLOAD_EVERY)))
            .await;
    }

    fn is_round_due(&self) -> bool {
        let is_stopping = self.archive.upload_status().stopping.is_cancelled();
        self.last_round.elapsed() >= paced(UPLOAD_EVERY) || (is_stopping && !self.has_seen_stop)
    }

    /// Returns the time between the last pass and the next. `is_erased` means that the backup has no erasure pending.
    pub(super) fn next_pass_delay(&self, is_erased: bool) -> Duration {
        if self.archive.erased().version > self.erased.version {
            return RETRY_EVERY.min(self.erasure_took * ERASURE_WAIT_FACTOR);
        }
        let is_lacking = self.name_prefixes.values().any(Option::is_none);
        if is_lacking || !is_erased {
            RETRY_EVERY
        } else {
            PASS_EVERY
        }
    }

    /// Compares all files with the store, uploads what it lacks, and removes obsolete objects.
    pub(super) async fn run_full_pass(&mut self) -> Result<(), TaskError> {
        // Read the erased databases first. Their local files are gone, so no batch written from now on has their data.
        let erased = self.archive.erased();
        self.erased = erased.clone();
        let has_erasure = erased.number > self.archive.backup_erasure().await?;
        let began = has_erasure.then(Instant::now);
        let (mut stored, databases) = self.begin_pass().await?;
        let (first_batch, bytes_before) = (self.next_batch(), self.batch_bytes);
        // An unknown jurisdiction may be known by now.
        self.name_prefixes
            .retain(|_, name_prefix| name_prefix.is_some());
        self.left_out.retain(|it| databases.contains(it));
        let mut local_files = HashSet::new();
        for database in databases {
            let Some(name_prefix) = self.name_prefix(database).await? else {
                // It has no known store. Skip the upload, but keep the database's existing objects in the backup.
                let stored = stored.files.keys();
                local_files.extend(
                    stored
                        .filter(|file| database_of(file) == Some(database))
                        .cloned(),
                );
                continue;
            };
            let mut files = self.archive.files_of(database).await?;
            let newest = files.iter().rfind(|(name, _)| !is_image(name));
            let newest = newest.map(|(name, _)| name.clone());
            // Upload the newest epoch first, so that an incomplete backup does not end with a state from before a recovery.
            files.sort_by(|(a, _), (b, _)| b.split('-').next().cmp(&a.split('-').next()));
            let mut uploaded = HashMap::new();
            for (name, length) in files {
                let file = format!("{database}/{name}");
                let have = stored.files.get(&file).into_iter().flatten();
                let lacking = missing(have.map(|part| &part.range), length);
                for range in upload_order(&file, lacking) {
                    self.upload_part(&name_prefix, &file, range).await?;
                    if self.is_round_due() {
                        self.upload_changes().await?;
                    }
                }
                if is_image(&name) || newest.as_ref() == Some(&name) {
                    uploaded.insert(name, length);
                }
                local_files.insert(file);
            }
            self.uploaded.insert(database, uploaded);
            self.left_out.remove(&database);
            if let Some(unvisited) = &mut self.unvisited {
                unvisited.remove(&database);
            }
        }
        self.check_not_emptied().await?;
        self.unvisited = Some(HashSet::new());
        self.archive.upload_status().batches.send_modify(|needed| {
            needed.first = first_batch;
            needed.bytes = self.batch_bytes - bytes_before;
        });
        // Upload the coverage file and all last positions again, because the old objects that have them will be removed.
        self.coverage = Bytes::new();
        self.watched.clear();
        self.upload_round(true).await?;
        if !stored.is_complete {
            self.create(COMPLETE, Bytes::new()).await?;
        }
        self.remove_erased(&mut stored, &local_files, &erased)
            .await?;
        self.remove_obsolete(stored, &local_files).await?;
        self.erasure_took = began.map_or(Duration::ZERO, |began| began.elapsed());
        Ok(())
    }

    /// Lists the objects in the stores, and the databases that a pass must visit.
    pub(super) async fn begin_pass(&mut self) -> Result<(StoredObjects, Vec<LocalId>), TaskError> {
        let stored = self.stored().await?;
        if (self.batches, self.rounds) == (0, 0) {
            self.run = next_run_name(&self.run, stored.batches.iter().map(|(name, _)| &**name));
        }
        let databases = self.archive.histories().await?;
        if self.unvisited.is_none() {
            self.unvisited = Some(databases.iter().copied().collect());
        }
        if !stored.is_complete || !self.store_prefixes().all(|it| stored.listed.contains(&it)) {
            self.archive.reset_upload_progress().await?;
        }
        if !stored.is_complete {
            // Send the last positions first: the first upload may take hours, and a restore must be able to detect missing data.
            let (written, ends) = self.archive.take_synced_files(true).await?;
            self.waiting.extend(written);
            self.send_ends(ends, false).await?;
        }
        if self
            .store_prefixes()
            .any(|it| !self.watched.contains_key(&it))
        {
            // Give each store an object to watch, because somebody may empty it during this pass.
            self.send_ends(Ends::default(), true).await?;
        }
        Ok((stored, databases))
    }

    async fn stored(&self) -> Result<StoredObjects, BackupError> {
        let mut retry = Retry::new(&self.archive);
        let listed = loop {
            match self.store.list().await {
                Ok(listed) => break listed,
                Err(error) => retry.wait(error).await?,
            }
        };
        retry.end();
        let mut stored = StoredObjects::default();
        for (name, object) in listed {
            let written_ms = object.last_modified.timestamp_millis();
            let written_ms = u64::try_from(written_ms).unwrap_or(0);
            if let Some((file, range)) = parse_part_name(&name) {
                let file = stored.files.entry(file.to_owned()).or_default();
                file.push(Part {
                    range,
                    written_ms,
                    name,
                });
            } else if is_batch(&name) || is_ends(&name) {
                if ends::is_full_list(&name) {
                    let jurisdiction = split_jurisdiction(&name).0;
                    stored.listed.insert(name_prefix(jurisdiction));
                }
                stored.batches.push((name, written_ms));
            } else if is_complete_marker(&name) {
                stored.is_complete = true;
            }
        }
        Ok(stored)
    }

    /// Uploads the bytes that were written since the last call, unless a store was emptied.
    pub(super) async fn upload_changes(&mut self) -> Result<(), TaskError> {
        self.check_not_emptied().await?;
        self.upload_round(false).await
    }

    /// Uploads the new bytes, and then the last positions of their histories, or of every history if `all` is set.
    async fn upload_round(&mut self, all: bool) -> Result<(), TaskError> {
        self.last_round = Instant::now();
        self.has_seen_stop = self.archive.upload_status().stopping.is_cancelled();
        let mut batches: BTreeMap<String, Batch> = BTreeMap::new();
        let (written, mut ends) = self.archive.take_synced_files(all).await?;
        let is_sabotaged = sabotage::dates_backup_with_present();
        if is_sabotaged {
            ends.complete_ms = self.archive.now_ms();
        }
        self.waiting.extend(written);
        for ((database, name), length) in std::mem::take(&mut self.waiting) {
            let known = self.uploaded.get(&database);
            let is_unvisited = |unvisited: &HashSet<_>| unvisited.contains(&database);
            if known.is_none() && self.unvisited.as_ref().is_none_or(is_unvisited) {
                self.waiting.insert((database, name), length);
                ends.positions.remove(&database);
                continue;
            }
            let from = known.and_then(|files| files.get(&name)).copied();
            let from = from.unwrap_or(0);
            let Some(name_prefix) = self.name_prefix(database).await? else {
                continue;
            };
            let file = format!("{database}/{name}");
            // Do not batch a new catalogue file: a restore reads the epoch from its object name, to pick the newest backup.
            let goes_alone = database == LocalId::CATALOGUE && from == 0;
            if goes_alone || length.saturating_sub(from) > PIECE_BYTES_MAX {
                for range in upload_order(&file, std::iter::once(from..length)) {
                    self.upload_part(&name_prefix, &file, range).await?;
                }
            } else if from < length
                && let Some(bytes) = self.read(&file, from..length).await?
            {
                let batch = batches
                    .entry(name_prefix.clone())
                    .or_insert_with(Batch::new);
                batch.push(&Piece { file, from, bytes });
                if batch.bytes() as u64 > OBJECT_BYTES_MAX {
                    let batch = std::mem::replace(batch, Batch::new());
                    self.send(&name_prefix, batch).await?;
                }
            }
            let files = self.uploaded.entry(database).or_default();
            files.insert(name, length.max(from));
        }
        let is_complete = self.has_visited_all();
        let mut own = batches.remove("").unwrap_or_else(Batch::new);
        for (name_prefix, batch) in batches {
            self.send(&name_prefix, batch).await?;
        }
        // The coverage file claims that every database is present, so upload it only after the first pass.
        if is_complete
            && let Some(coverage) = self.read_all(COVERAGE_FILE).await?
            && coverage != self.coverage
        {
            own.push(&Piece {
                file: COVERAGE_FILE.to_owned(),
                from: 0,
                bytes: coverage.clone(),
            });
            self.coverage = coverage;
        }
        self.send("", own).await?;
        let has_all = (is_complete && self.left_out.is_empty()) || is_sabotaged;
        let is_newer = has_all && ends.complete_ms > self.complete_ms;
        if has_all {
            assert!(
                self.waiting.is_empty() || is_sabotaged,
                "the backup's date would advance while {} files wait for their upload",
                self.waiting.len()
            );
            self.complete_ms = ends.complete_ms;
        }
        let is_old = |dated: Instant| dated.elapsed() >= paced(DATE_EVERY);
        let is_due = self.has_seen_stop || self.last_dated.is_none_or(is_old);
        let goes_everywhere = all || (is_newer && is_due);
        self.send_ends(ends, goes_everywhere).await?;
        if goes_everywhere && self.complete_ms >= self.began_ms {
            self.last_dated = Some(self.last_round);
        }
        if is_complete {
            self.archive.save_upload_progress(self.complete_ms).await?;
            self.archive.count_upload_round();
            let status = self.archive.upload_status();
            status.stopped.set(0);
            if self.has_seen_stop {
                status.finished.cancel();
            }
        }
        Ok(())
    }

    /// Whether the first pass has reached every database.
    fn has_visited_all(&self) -> bool {
        self.unvisited.as_ref().is_some_and(HashSet::is_empty)
    }

    /// Returns the prefix of a database's objects, or `None` if the database is not uploaded.
    async fn name_prefix(&mut self, database: LocalId) -> Result<Option<String>, BackupError> {
        if database == LocalId::CATALOGUE {
            return Ok(Some(String::new()));
        }
        if let Some(name_prefix) = self.name_prefixes.get(&database) {
            return Ok(name_prefix.clone());
        }
        let found = match self.databases.jurisdiction(database).await {
            Ok(Some(name)) if !self.store.has_store_for(&name) => {
                self.left_out.insert(database);
                tracing::error!(%database, "a database is not copied: add --backup-jurisdiction {name}=URL");
                None
            }
            // What the catalogue has no record of has no jurisdiction, in a cell that backs up none.
            Err(failure)
                if failure.kind == FailureKind::NoDatabase
                    && self.store.jurisdictions.is_empty() =>
            {
                Some(String::new())
            }
            Ok(own) => {
                if let Some(name) = own.as_ref().filter(|name| !self.marked.contains(*name)) {
                    let content = Bytes::copy_from_slice(name.as_bytes());
                    self.create(&format!("{SEPARATE_STORE_PREFIX}{name}"), content)
                        .await?;
                    self.marked.insert(name.clone());
                }
                Some(name_prefix(own.as_deref()))
            }
            Err(failure) => {
                // A database that the catalogue has no record of cannot be undeleted, so it does not count as missing from the backup.
                match failure.kind == FailureKind::NoDatabase {
                    true => self.left_out.remove(&database),
                    false => self.left_out.insert(database),
                };
                let error = failure.message;
                tracing::error!(%database, error, "a database is not copied, as its jurisdiction is not known");
                None
            }
        };
        self.name_prefixes.insert(database, found.clone());
        Ok(found)
    }

    async fn send(&mut self, name_prefix: &str, batch: Batch) -> Result<(), BackupError> {
        if batch.is_empty() {
            return Ok(());
        }
        let name = format!("{name_prefix}{}", self.next_batch());
        let bytes = batch.bytes() as u64;
        self.batches += 1;
        self.batch_bytes += bytes;
        let needed = &self.archive.upload_status().batches;
        needed.send_modify(|needed| needed.bytes += bytes);
        self.create(&name, batch.finish()).await
    }

    /// Uploads the histories' last positions. The main store gets all of them, so a restore detects if another store lags. A
    /// jurisdiction's store gets those of its databases, because it can be read alone. With `even_empty`, every store gets an object.
    async fn send_ends(&mut self, mut ends: Ends, even_empty: bool) -> Result<(), BackupError> {
        if !even_empty && ends.positions.is_empty() {
            return Ok(());
        }
        assert!(
            self.complete_ms == 0
                || self.has_visited_all()
                || sabotage::dates_backup_with_present(),
            "the backup would be dated {} before the first pass has reached every database",
            self.complete_ms
        );
        (ends.complete_ms, ends.is_confirmed) = (self.complete_ms, true);
        let name = ends::name(&self.run, self.rounds, &ends);
        self.rounds += 1;
        for jurisdiction in self.store.jurisdictions.keys() {
            let prefix = name_prefix(Some(jurisdiction));
            let is_there = |it: &Option<String>| it.as_ref() == Some(&prefix);
            let mut own = ends.clone();
            own.positions
                .retain(|database, _| self.name_prefixes.get(database).is_some_and(is_there));
            if even_empty || !own.positions.is_empty() {
                let name = format!("{prefix}{name}");
                self.create(&name, own.encode().into()).await?;
                self.watched.entry(prefix).or_insert(name);
            }
        }
        self.create(&name, ends.encode().into()).await?;
        self.watched.entry(String::new()).or_insert(name);
        Ok(())
    }

    /// Returns the name prefix of each store.
    fn store_prefixes(&self) -> impl Iterator<Item = String> {
        let jurisdictions = self.store.jurisdictions.keys().map(|it| Some(it.as_str()));
        jurisdictions.chain([None]).map(name_prefix)
    }

    fn next_batch(&self) -> String {
        format!("{BATCHES}{}-{:08x}", self.run, self.batches)
    }

    async fn upload_part(
        &self,
        name_prefix: &str,
        file: &str,
        range: Range<u64>,
    ) -> Result<(), TaskError> {
        let name = format!("{name_prefix}{}", part_name(file, &range));
        if let Some(bytes) = self.read(file, range).await? {
            self.create(&name, bytes).await?;
        }
        Ok(())
    }

    /// Creates an object, and retries store errors without a limit.
    async fn create(&self, name: &str, content: Bytes) -> Result<(), BackupError> {
        assert!(
            self.store.keys.is_some() || matches!(self.key_record, None | Some(KeyRecord::Never)),
            "'{name}' would be uploaded as plain text, although the voter's record of its key is {:?}",
            self.key_record
        );
        let mut retry = Retry::new(&self.archive);
        while let Err(error) = self.store.create(name, content.clone()).await {
            retry.wait(error).await?;
        }
        retry.end();
        Ok(())
    }

    /// Reads a range of a local file. Returns `None` if retention has removed the file.
    async fn read(&self, file: &str, range: Range<u64>) -> Result<Option<Bytes>, TaskError> {
        let path = self.archive.folder().join(file);
        let read = self.archive.on_thread(move || {
            let length = usize::try_from(range.end - range.start).expect("bounded by a part");
            let mut bytes = vec![0; length];
            let read = path
                .open()
                .and_then(|file| file.read_exact_at(&mut bytes, range.start));
            match read {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                read => read.map_err(io("read", &path)).map(|()| Some(bytes.into())),
            }
        });
        Ok(read.await??)
    }

    async fn read_all(&self, file: &str) -> Result<Option<Bytes>, TaskError> {
        let path = self.archive.folder().join(file);
        let read = self.archive.on_thread(move || match path.read() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => read
                .map_err(io("read", &path))
                .map(|bytes| Some(bytes.into())),
        });
        Ok(read.await??)
    }
}

/// Backs off between attempts, and meanwhile reports the backup as stopped.
#[derive(Debug)]
struct Retry {
    tries: u32,
    backoff: Backoff,
    /// Whether the last error was a rejection by the store, rather than a transient failure.
    was_refused: bool,
    stopped: Gauge,
    stopping: CancellationToken,
}

impl Retry {
    fn new(archive: &Archive) -> Self {
        Self {
            tries: 0,
            backoff: Backoff::new(BACKOFF_MIN, paced(BACKOFF_MAX)),
            was_refused: false,
            stopped: archive.upload_status().stopped.clone(),
            stopping: archive.upload_status().stopping.clone(),
        }
    }

    /// Sleeps before a retry, or returns `error` if it is final. A rejection is retried: the operator may fix the permission or bucket.
    async fn wait(&mut self, error: BackupError) -> Result<(), BackupError> {
        let is_refused = matches!(error, BackupError::Refused { .. });
        let has_failed = matches!(
            error,
            BackupError::Store { .. } | BackupError::Timeout { .. }
        );
        if !is_refused && !has_failed {
            return Err(error);
        }
        self.stopped.set(1);
        if self.tries == 0 || is_refused != self.was_refused {
            let error = with_causes(&error);
            if is_refused {
                tracing::error!(error, "the history is not copied: the store refuses");
            } else {
                tracing::warn!(error, "the backup waits for its store");
            }
        }
        self.was_refused = is_refused;

        self.tries += 1;
        back_off(self.backoff.pause(), &self.stopping).await;
        Ok(())
    }

    fn end(&self) {
        if self.tries > 0 {
            self.stopped.set(0);
            tracing::info!(tries = self.tries, "the backup's store answers again");
        }
    }
}

/// Returns `interval`, or a tenth of it in a test that is too short to see many uploads otherwise.
fn paced(interval: Duration) -> Duration {
    fail::fail_point!("assume::frequent_uploads", |_| interval / 10);
    interval
}

/// Sleeps before another attempt, but only briefly once the voter is stopping: the store may be back.
async fn back_off(pause: Duration, stopping: &CancellationToken) {
    if stopping.run_until_cancelled(sleep(pause)).await.is_none() {
        sleep(pause.min(BACKOFF_MAX_AT_STOP)).await;
    }
}
