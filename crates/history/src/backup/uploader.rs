//! Writes the copy of a node's history, for as long as the node runs.
//!
//! 1. A *pass* compares all files with what the store has, and copies what is missing; then it removes what has been of no
//!    use for a day ([`useless`]). One at the start, one each day.
//! 2. Meanwhile and between them, what was written is copied every few seconds. It is synced before: what a power cut takes
//!    away here must not be there.
//!
//! When the store does not answer, the copier stands where it is: what it has to copy lies on this disk, and waits. Nobody
//! waits for the copier. A store that does not remove old objects stops nothing: the next pass asks it again.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io::ErrorKind;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prometheus_client::metrics::gauge::Gauge;
use tidemark_protocol::{DatabaseId, with_causes};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::batch::{Batch, Piece};
use super::object_names::{
    BATCHES, COMPLETE, ELSEWHERE, OBJECT_BYTES_MAX, REACH, database_of, front, in_order, is_batch,
    is_image, missing, part_name, part_of, says_complete, split_jurisdiction,
};
use super::store::Left;
use super::{BackupError, BackupStore, io};
use crate::Databases;
use crate::archive::{Archive, HistoryError, Written};

/// Time between two copies of what was written.
const COPY_EVERY: Duration = Duration::from_secs(10);
/// Time between two passes.
const PASS_EVERY: Duration = Duration::from_secs(24 * 3600);
/// The same while a database is not copied because its jurisdiction is not known.
const AGAIN_EVERY: Duration = Duration::from_secs(3600);
/// What is longer than this is an object of its own.
const PIECE_BYTES_MAX: u64 = 1 << 20;
/// Pause after the store failed, and at most after it failed again and again.
const WAIT_MIN: Duration = Duration::from_millis(50);
const WAIT_MAX: Duration = Duration::from_secs(30);
/// How long an object stays that is of no use any more, in milliseconds: a restore may be reading it.
const MARGIN_MS: u64 = 24 * 3600 * 1000;

/// Objects that are removed together. One request to S3 takes that many.
const REMOVED_AT_ONCE: usize = 1000;

/// Why a copy ends.
#[derive(Debug, thiserror::Error)]
pub(super) enum CopyError {
    #[error(transparent)]
    Store(#[from] BackupError),
    #[error(transparent)]
    History(#[from] HistoryError),
}

/// Copies the history until `stop`.
pub(crate) async fn copy(
    databases: Arc<dyn Databases>,
    archive: Arc<Archive>,
    offsite: BackupStore,
    stop: CancellationToken,
) {
    let work = async {
        loop {
            let copier = Copier::new(Arc::clone(&databases), Arc::clone(&archive), &offsite).await;
            let Err(error) = async { copier?.copy().await }.await;
            let why = with_causes(&error);
            if matches!(error, CopyError::History(HistoryError::Stopped)) {
                return;
            }
            archive.copy_status().stopped.set(1);
            match error {
                CopyError::Store(error) if error.is_lasting() => {
                    tracing::error!(error = why, "the history is not copied any more");
                    return;
                }
                CopyError::Store(_) | CopyError::History(_) => {
                    tracing::warn!(error = why, "the copy of the history begins anew");
                    sleep(WAIT_MAX).await;
                }
            }
        }
    };
    stop.run_until_cancelled(work).await;
}

/// Who copies.
pub(super) struct Copier {
    /// Knows the jurisdictions.
    databases: Arc<dyn Databases>,
    archive: Arc<Archive>,
    offsite: BackupStore,
    /// How much is copied of the files that are new, or may still grow.
    copied: HashMap<DatabaseId, HashMap<String, u64>>,
    /// Databases that the first pass has not come to yet. `None`: there was none yet.
    ahead: Option<HashSet<DatabaseId>>,
    /// What was written to these meanwhile.
    waiting: Written,
    /// Objects whose files were gone from here at the last pass.
    gone: HashSet<String>,
    /// What names of objects of a database begin with: where they go. `None`: nobody knows its jurisdiction, and it is not copied.
    fronts: HashMap<DatabaseId, Option<String>>,
    /// What was copied of [`REACH`].
    reach: Bytes,
    /// What the names of batches begin with: they sort by age, and are nobody else's.
    batch: String,
    batches: u64,
    /// Bytes of all batches so far.
    batch_bytes: u64,
    looked: Instant,
}

/// What the store has.
#[derive(Debug, Default)]
struct Stored {
    files: BTreeMap<String, Vec<Part>>,
    /// With the time at which each was written.
    batches: Vec<(String, u64)>,
    is_complete: bool,
}

/// An object with some bytes of a file.
#[derive(Debug)]
struct Part {
    name: String,
    range: Range<u64>,
    written_ms: u64,
}

impl Copier {
    pub(super) async fn new(
        databases: Arc<dyn Databases>,
        archive: Arc<Archive>,
        offsite: &BackupStore,
    ) -> Result<Self, CopyError> {
        let name = archive.copy_name().await?;
        let began_ms = archive.now_ms();
        let [a, b, c, d, ..] = archive.unique();
        let unique = u32::from_be_bytes([a, b, c, d]);
        // What is written from now on is told; the pass has all before.
        archive.written().await?;
        archive.copied_until(began_ms, false);
        Ok(Self {
            databases,
            offsite: offsite.within(&name),
            copied: HashMap::new(),
            ahead: None,
            waiting: Written::new(),
            gone: HashSet::new(),
            fronts: HashMap::new(),
            reach: Bytes::new(),
            batch: format!("{BATCHES}{began_ms:016x}-{unique:08x}"),
            batches: 0,
            batch_bytes: 0,
            looked: Instant::now(),
            archive,
        })
    }

    async fn copy(&mut self) -> Result<std::convert::Infallible, CopyError> {
        // It may have been away when the node started.
        let mut patience = Patience::new(&self.archive);
        while let Err(error) = self.offsite.check(self.archive.unique()).await {
            patience.wait(error).await?;
        }
        patience.end();
        loop {
            self.pass().await?;
            let passed = Instant::now();
            while passed.elapsed() < self.pass_after() {
                sleep(COPY_EVERY).await;
                self.copy_changes().await?;
            }
        }
    }

    fn pass_after(&self) -> Duration {
        let is_lacking = self.fronts.values().any(Option::is_none);
        if is_lacking { AGAIN_EVERY } else { PASS_EVERY }
    }

    /// Compares everything.
    pub(super) async fn pass(&mut self) -> Result<(), CopyError> {
        let (first_batch, bytes_before) = (self.next_batch(), self.batch_bytes);
        let stored = self.stored().await?;
        let databases = self.archive.histories().await?;
        if self.ahead.is_none() {
            self.ahead = Some(databases.iter().copied().collect());
        }
        // Perhaps it is known now.
        self.fronts.retain(|_, front| front.is_some());
        let mut here = HashSet::new();
        for database in databases {
            let Some(front) = self.front(database).await? else {
                // What the copy has of it stays.
                let stored = stored.files.keys();
                here.extend(
                    stored
                        .filter(|file| database_of(file) == Some(database))
                        .cloned(),
                );
                continue;
            };
            let mut files = self.archive.files_of(database).await?;
            let newest = files.iter().rfind(|(name, _)| !is_image(name));
            let newest = newest.map(|(name, _)| name.clone());
            // The newest epoch first: until the copy is complete, its last state must not be one of a lost cell.
            files.sort_by(|(a, _), (b, _)| b.split('-').next().cmp(&a.split('-').next()));
            let mut copied = HashMap::new();
            for (name, length) in files {
                let file = format!("{database}/{name}");
                let have = stored.files.get(&file).into_iter().flatten();
                let lacking = missing(have.map(|part| &part.range), length);
                for range in in_order(&file, lacking) {
                    self.copy_part(&front, &file, range).await?;
                    if self.looked.elapsed() >= COPY_EVERY {
                        self.copy_changes().await?;
                    }
                }
                if is_image(&name) || newest.as_ref() == Some(&name) {
                    copied.insert(name, length);
                }
                here.insert(file);
            }
            self.copied.insert(database, copied);
            if let Some(ahead) = &mut self.ahead {
                ahead.remove(&database);
            }
        }
        self.ahead = Some(HashSet::new());
        self.archive.copy_status().batches.send_modify(|needed| {
            needed.first = first_batch;
            needed.bytes = self.batch_bytes - bytes_before;
        });
        // What the old batches say of it goes with them.
        self.reach = Bytes::new();
        self.copy_changes().await?;
        if !stored.is_complete {
            self.create(COMPLETE, Bytes::new()).await?;
        }
        self.tidy(stored, &here).await
    }

    /// Removes what is in other objects by now, and what is too old. Nothing, while a database cannot be restored: what is too
    /// much may be what helps.
    async fn tidy(&mut self, stored: Stored, here: &HashSet<String>) -> Result<(), CopyError> {
        if !self.archive.unproved_copies().await?.is_empty() {
            tracing::warn!(
                "nothing is removed from the copy of the history: its last proof failed"
            );
            return Ok(());
        }
        let moment = (self.archive.now_ms(), self.archive.kept_ms());
        let old = useless(stored, here, &mut self.gone, moment);
        let offsite = self.offsite.clone();
        let mut removal = pin!(remove(&offsite, old));
        let Left { count, error } = loop {
            match timeout(COPY_EVERY, &mut removal).await {
                Ok(left) => break left,
                Err(_) => self.copy_changes().await?,
            }
        };
        let unremoved = &self.archive.copy_status().unremoved;
        unremoved.set(i64::try_from(count).unwrap_or(i64::MAX));
        if let Some(error) = error {
            tracing::warn!(
                objects = count,
                error = with_causes(&error),
                "the store did not remove old objects of the copy; copying continues, and the copy grows"
            );
        }
        Ok(())
    }

    async fn stored(&self) -> Result<Stored, BackupError> {
        let mut patience = Patience::new(&self.archive);
        let listed = loop {
            match self.offsite.list().await {
                Ok(listed) => break listed,
                Err(error) => patience.wait(error).await?,
            }
        };
        patience.end();
        let mut stored = Stored::default();
        for (name, object) in listed {
            let written_ms = object.last_modified.timestamp_millis();
            let written_ms = u64::try_from(written_ms).unwrap_or(0);
            if let Some((file, range)) = part_of(&name) {
                let file = stored.files.entry(file.to_owned()).or_default();
                file.push(Part {
                    range,
                    written_ms,
                    name,
                });
            } else if is_batch(&name) {
                stored.batches.push((name, written_ms));
            } else if says_complete(&name) {
                stored.is_complete = true;
            }
        }
        Ok(stored)
    }

    /// Copies what was written since the last time.
    pub(super) async fn copy_changes(&mut self) -> Result<(), CopyError> {
        self.looked = Instant::now();
        let now_ms = self.archive.now_ms();
        let mut batches: BTreeMap<String, Batch> = BTreeMap::new();
        let written = self.archive.written().await?;
        self.waiting.extend(written);
        for ((database, name), length) in std::mem::take(&mut self.waiting) {
            let known = self.copied.get(&database);
            let is_ahead = |ahead: &HashSet<_>| ahead.contains(&database);
            if known.is_none() && self.ahead.as_ref().is_none_or(is_ahead) {
                self.waiting.insert((database, name), length);
                continue;
            }
            let from = known.and_then(|files| files.get(&name)).copied();
            let from = from.unwrap_or(0);
            let Some(front) = self.front(database).await? else {
                continue;
            };
            let file = format!("{database}/{name}");
            // By the names of the catalogue's files a restore tells which cluster is the newer one.
            let goes_alone = database == DatabaseId::CATALOGUE && from == 0;
            if goes_alone || length.saturating_sub(from) > PIECE_BYTES_MAX {
                for range in in_order(&file, std::iter::once(from..length)) {
                    self.copy_part(&front, &file, range).await?;
                }
            } else if from < length
                && let Some(bytes) = self.read(&file, from..length).await?
            {
                let batch = batches.entry(front.clone()).or_insert_with(Batch::new);
                batch.push(&Piece { file, from, bytes });
                if batch.bytes() as u64 > OBJECT_BYTES_MAX {
                    let batch = std::mem::replace(batch, Batch::new());
                    self.send(&front, batch).await?;
                }
            }
            let files = self.copied.entry(database).or_default();
            files.insert(name, length.max(from));
        }
        let is_complete = self.ahead.as_ref().is_some_and(HashSet::is_empty);
        let mut own = batches.remove("").unwrap_or_else(Batch::new);
        for (front, batch) in batches {
            self.send(&front, batch).await?;
        }
        // It says that every database is there, which is so after the first pass.
        if is_complete
            && let Some(reach) = self.read_all(REACH).await?
            && reach != self.reach
        {
            own.push(&Piece {
                file: REACH.to_owned(),
                from: 0,
                bytes: reach.clone(),
            });
            self.reach = reach;
        }
        self.send("", own).await?;
        if is_complete {
            self.archive.copied_until(now_ms, true);
            self.archive.copy_status().stopped.set(0);
        }
        Ok(())
    }

    /// What names of objects of this database begin with. `None`: it is not copied.
    async fn front(&mut self, database: DatabaseId) -> Result<Option<String>, BackupError> {
        if database == DatabaseId::CATALOGUE || self.offsite.jurisdictions.is_empty() {
            return Ok(Some(String::new()));
        }
        if let Some(front) = self.fronts.get(&database) {
            return Ok(front.clone());
        }
        let found = match self.databases.jurisdiction(database).await {
            Ok(jurisdiction) => {
                let places = &self.offsite.jurisdictions;
                let own = jurisdiction.filter(|name| places.contains_key(name));
                if let Some(name) = &own {
                    let content = Bytes::copy_from_slice(name.as_bytes());
                    self.create(&format!("{ELSEWHERE}{name}"), content).await?;
                }
                Some(front(own.as_deref()))
            }
            Err(failure) => {
                let error = failure.message;
                tracing::error!(%database, error, "a database is not copied, as its jurisdiction is not known");
                None
            }
        };
        self.fronts.insert(database, found.clone());
        Ok(found)
    }

    async fn send(&mut self, front: &str, batch: Batch) -> Result<(), BackupError> {
        if batch.is_empty() {
            return Ok(());
        }
        let name = format!("{front}{}", self.next_batch());
        let bytes = batch.bytes() as u64;
        self.batches += 1;
        self.batch_bytes += bytes;
        let needed = &self.archive.copy_status().batches;
        needed.send_modify(|needed| needed.bytes += bytes);
        self.create(&name, batch.finish()).await
    }

    fn next_batch(&self) -> String {
        format!("{}-{:08x}", self.batch, self.batches)
    }

    async fn copy_part(&self, front: &str, file: &str, range: Range<u64>) -> Result<(), CopyError> {
        let name = format!("{front}{}", part_name(file, &range));
        if let Some(bytes) = self.read(file, range).await? {
            self.create(&name, bytes).await?;
        }
        Ok(())
    }

    /// Creates an object, however long that takes.
    async fn create(&self, name: &str, content: Bytes) -> Result<(), BackupError> {
        let mut patience = Patience::new(&self.archive);
        while let Err(error) = self.offsite.create(name, content.clone()).await {
            patience.wait(error).await?;
        }
        patience.end();
        Ok(())
    }

    /// `None`: the file was removed, for its age.
    async fn read(&self, file: &str, range: Range<u64>) -> Result<Option<Bytes>, CopyError> {
        let path = self.archive.folder().join(file);
        let read = self.archive.on_thread(move || {
            let length = usize::try_from(range.end - range.start).expect("bounded by a part");
            let mut bytes = vec![0; length];
            let read = std::fs::File::open(&path)
                .and_then(|file| file.read_exact_at(&mut bytes, range.start));
            match read {
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                read => read.map_err(io("read", &path)).map(|()| Some(bytes.into())),
            }
        });
        Ok(read.await??)
    }

    async fn read_all(&self, file: &str) -> Result<Option<Bytes>, CopyError> {
        let path = self.archive.folder().join(file);
        let read = self.archive.on_thread(move || match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => read
                .map_err(io("read", &path))
                .map(|bytes| Some(bytes.into())),
        });
        Ok(read.await??)
    }
}

/// What can go of a store, as of `now_ms`: batches that were there before this pass copied all that is in them, and objects
/// of files that are not `here`, were not at the last pass either (`gone`), and are older than history is kept.
fn useless(
    stored: Stored,
    here: &HashSet<String>,
    gone: &mut HashSet<String>,
    (now_ms, kept_ms): (u64, u64),
) -> Vec<String> {
    let margin_ms = now_ms.saturating_sub(MARGIN_MS);
    let horizon_ms = margin_ms.saturating_sub(kept_ms);
    let batches = stored.batches.into_iter();
    let mut old: Vec<_> = batches
        .filter(|(_, written_ms)| *written_ms < margin_ms)
        .map(|(name, _)| name)
        .collect();
    let before = std::mem::take(gone);
    let files = stored.files.into_iter();
    for (_, parts) in files.filter(|(file, _)| !here.contains(file)) {
        for Part {
            name, written_ms, ..
        } in parts
        {
            if written_ms < horizon_ms && before.contains(&name) {
                old.push(name.clone());
            }
            // The store may refuse to remove it.
            gone.insert(name);
        }
    }
    old
}

/// Asks the store to remove objects, and returns what it left.
///
/// A lock may hold the batches of the last weeks and no older object, and each place has its own rules. So the batches and
/// the other objects of each place are tried apart, each kind until a request removes nothing.
async fn remove(offsite: &BackupStore, names: Vec<String>) -> Left {
    let mut kinds: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for name in names {
        let jurisdiction = split_jurisdiction(&name).0.map(str::to_owned);
        let kind = kinds.entry((!is_batch(&name), jurisdiction));
        kind.or_default().push(name);
    }
    let mut left = Left::default();
    for names in kinds.into_values() {
        left.count += names.len();
        for some in names.chunks(REMOVED_AT_ONCE) {
            let Left { count, error } = offsite.remove(some).await;
            left.count -= some.len() - count;
            left.error = left.error.or(error);
            if count == some.len() {
                break;
            }
        }
    }
    left
}

/// Waits between tries, and reports that the copy has stopped meanwhile.
#[derive(Debug)]
struct Patience {
    tries: u32,
    /// Whether the store refused the last try, rather than failed.
    was_refused: bool,
    stopped: Gauge,
}

impl Patience {
    fn new(archive: &Archive) -> Self {
        Self {
            tries: 0,
            was_refused: false,
            stopped: archive.copy_status().stopped.clone(),
        }
    }

    /// Fails if it is in vain to try again. A refusal can end: the operator grants the right, or makes the bucket.
    async fn wait(&mut self, error: BackupError) -> Result<(), BackupError> {
        let is_refused = matches!(error, BackupError::Refused { .. });
        let has_failed = matches!(
            error,
            BackupError::Store { .. } | BackupError::Silent { .. }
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
                tracing::warn!(error, "the copy of the history waits for its store");
            }
        }
        self.was_refused = is_refused;
        let wait = WAIT_MIN.saturating_mul(2_u32.saturating_pow(self.tries));
        self.tries += 1;
        sleep(wait.min(WAIT_MAX)).await;
        Ok(())
    }

    fn end(&self) {
        if self.tries > 0 {
            self.stopped.set(0);
            tracing::info!(tries = self.tries, "the store of the copy answers again");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is at stake: the only copy of a file that was lost here.
    #[test]
    fn object_goes_when_its_file_was_gone_for_a_day_and_is_older_than_history_is_kept() {
        let day = MARGIN_MS;
        let stored = || {
            let part = |file: &str, written_ms| Part {
                name: part_name(file, &(0..5)),
                range: 0..5,
                written_ms,
            };
            let files = [("here", 0), ("old", 0), ("new", 8 * day)];
            let files = files.map(|(file, written)| (file.to_owned(), vec![part(file, written)]));
            Stored {
                files: files.into(),
                is_complete: true,
                batches: [("first", 0), ("late", 10 * day)]
                    .map(|(name, written_ms)| (name.to_owned(), written_ms))
                    .into(),
            }
        };
        let here = HashSet::from(["here".to_owned()]);
        let mut gone = HashSet::new();
        let mut look = || useless(stored(), &here, &mut gone, (10 * day, 3 * day));
        assert_eq!(look(), ["first"]);
        assert_eq!(look(), ["first".to_owned(), part_name("old", &(0..5))]);
    }
}
