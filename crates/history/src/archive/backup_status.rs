//! What the copy of the history elsewhere ([`crate::backup`]) is told: which files there are, and how much of each is on disk. And
//! what is known of the copy here: up to when it has everything, and whether it could be restored.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tidemark_protocol::DatabaseId;
use tokio::sync::watch;

use super::files::{failed, folders};
use super::writer::Keeper;
use super::{Archive, HistoryError};

/// File that names the copy of this folder.
const COPY: &str = "copy";

/// File that lists the places of the copy at the last start, one a line.
const PLACES: &str = "copy-places";

/// File that says which databases could not be restored out of the copy, a line for each: its UUID, a space, and why.
const UNPROVED: &str = "copy-unproved";

/// Files, by database and name, and how long they are.
pub(crate) type Written = HashMap<(DatabaseId, String), u64>;

/// What is known of the copy.
#[derive(Debug, Default)]
pub(super) struct Copying {
    until: Gauge,
    /// Times that all changes were copied, so that the copy had everything.
    rounds: watch::Sender<u64>,
    proofs: CopyProofs,
    status: CopyStatus,
}

/// What the copier reports.
#[derive(Debug, Default)]
pub(crate) struct CopyStatus {
    /// 1 while nothing is copied, because the last try failed.
    pub(crate) stopped: Gauge,
    /// Old objects that the store did not remove in the last pass.
    pub(crate) unremoved: Gauge,
    pub(crate) batches: watch::Sender<NeededBatches>,
}

/// The batches that were written since the last complete pass began. That pass copied again what the earlier ones hold.
#[derive(Clone, Debug, Default)]
pub(crate) struct NeededBatches {
    /// The name of the first of them. The others sort after it.
    pub(crate) first: String,
    pub(crate) bytes: u64,
}

/// What proofs of the copy come to.
#[derive(Debug, Default)]
pub(crate) struct CopyProofs {
    done: Counter,
    failures: Counter,
    unproved: Gauge,
    newest: Gauge,
}

impl Copying {
    pub(super) fn register(&self, registry: &mut Registry) {
        registry.register(
            "copied_timestamp_seconds",
            "Up to when the history was copied elsewhere, in seconds since 1970; 0: it is not to be",
            self.until.clone(),
        );
        registry.register(
            "copy_stopped",
            "1 while the history is not copied elsewhere, because the store refuses, fails or is away",
            self.status.stopped.clone(),
        );
        registry.register(
            "copy_unremoved_objects",
            "Old objects of the copy elsewhere that the store did not remove when it was last asked to",
            self.status.unremoved.clone(),
        );
        let CopyProofs {
            done,
            failures,
            unproved,
            newest,
        } = &self.proofs;
        registry.register(
            "copy_proofs",
            "Databases that were restored out of the copy elsewhere and found to be as they were",
            done.clone(),
        );
        registry.register(
            "copy_proof_failures",
            "Databases that could not be restored out of the copy elsewhere",
            failures.clone(),
        );
        registry.register(
            "copy_unproved_databases",
            "Databases whose copy elsewhere failed its last proof",
            unproved.clone(),
        );
        registry.register(
            "copy_proved_timestamp_seconds",
            "When a database was last restored out of the copy elsewhere, in seconds since 1970; 0: there is none",
            newest.clone(),
        );
    }
}

impl CopyProofs {
    /// The copy counts as proved when the node starts: an alert tells how long nothing was proved since.
    pub(crate) fn begin(&self, now_ms: u64) {
        self.newest.set(seconds(now_ms));
    }

    pub(crate) fn succeeded(&self, now_ms: u64) {
        self.done.inc();
        self.newest.set(seconds(now_ms));
    }

    pub(crate) fn failed(&self) {
        self.failures.inc();
    }
}

fn seconds(ms: u64) -> i64 {
    i64::try_from(ms / 1000).unwrap_or(i64::MAX)
}

impl Archive {
    /// The databases that have a history.
    pub(crate) async fn histories(&self) -> Result<Vec<DatabaseId>, HistoryError> {
        let root = self.root.clone();
        let found = self.on_thread(move || folders(&root)).await?;
        found.map_err(|error| failed("list", &self.root, error).into())
    }

    /// The files of a history, the oldest first, and how long they are. All of that is on disk.
    pub(crate) async fn files_of(
        &self,
        database: DatabaseId,
    ) -> Result<Vec<(String, u64)>, HistoryError> {
        let files = self.ask(move |keeper| keeper.files_of(database)).await;
        Ok(files.map_err(|_| HistoryError::Stopped)??)
    }

    /// Files that were written since this was asked last, and are on disk. The first answer is empty: who asks looks at all
    /// files after that.
    pub(crate) async fn written(&self) -> Result<Written, HistoryError> {
        let flushed = self.ask(Keeper::flush).await;
        flushed.map_err(|_| HistoryError::Stopped)?;
        let fresh = self.common.fresh.get_or_init(Mutex::default);
        let mut fresh = fresh.lock();
        Ok(std::mem::take(&mut *fresh))
    }

    /// The name of this folder's copy: another folder, though it is of the same node, has another history.
    pub(crate) async fn copy_name(&self) -> Result<String, HistoryError> {
        let path = self.root.join(COPY);
        let new = format!("{:032x}", u128::from_be_bytes(self.unique()));
        let name = self.on_thread(move || match std::fs::read_to_string(&path) {
            Ok(name) => Ok(name.trim().to_owned()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let written = tidemark_host::replace_file(&path, format!("{new}\n").as_bytes());
                written
                    .map(|()| new)
                    .map_err(|error| failed("write", &path, error))
            }
            Err(error) => Err(failed("read", &path, error)),
        });
        Ok(name.await??)
    }

    /// Whether this node has started with these places for its copy before. To be called at the start.
    pub(crate) fn has_copied_to(&self, places: &str) -> io::Result<bool> {
        match std::fs::read(self.root.join(PLACES)) {
            Ok(noted) => Ok(noted == places.as_bytes()),
            // Version 0.1.0 did not note them.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.root.join(COPY).try_exists()
            }
            Err(error) => Err(error),
        }
    }

    /// Notes that this node starts with these places for its copy. To be called at the start.
    pub(crate) fn note_places(&self, places: &str) -> io::Result<()> {
        tidemark_host::replace_file(&self.root.join(PLACES), places.as_bytes())
    }

    /// Notes up to when all is copied. Before the first pass has ended that is only the moment at which the first try began.
    pub(crate) fn copied_until(&self, now_ms: u64, is_complete: bool) {
        if is_complete || self.copying.until.get() == 0 {
            self.copying.until.set(seconds(now_ms));
        }
        if is_complete {
            self.copying.rounds.send_modify(|rounds| *rounds += 1);
        }
    }

    pub(crate) fn copy_status(&self) -> &CopyStatus {
        &self.copying.status
    }

    /// Resolves when all that is in the history now is in the copy.
    pub(crate) async fn is_copied(&self) {
        let mut rounds = self.copying.rounds.subscribe();
        // One may be going on that began before.
        let enough = *rounds.borrow() + 2;
        // The sender lives in self.
        let _ = rounds.wait_for(|rounds| *rounds >= enough).await;
    }

    /// Times that files were removed here.
    pub(crate) fn removals(&self) -> usize {
        self.common.removals.load(Ordering::Acquire)
    }

    pub(crate) fn copy_proofs(&self) -> &CopyProofs {
        &self.copying.proofs
    }

    /// The databases that could not be restored out of the copy when that was tried last, and why.
    pub(crate) async fn unproved_copies(&self) -> Result<BTreeMap<String, String>, HistoryError> {
        let path = self.root.join(UNPROVED);
        let read = self.on_thread(move || match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
            read => read.map_err(|error| failed("read", &path, error)),
        });
        let text = read.await??;
        let lines = text.lines().filter_map(|line| line.split_once(' '));
        let unproved: BTreeMap<_, _> = lines
            .map(|(database, why)| (database.to_owned(), why.to_owned()))
            .collect();
        self.tell_unproved(unproved.len());
        Ok(unproved)
    }

    /// Notes which databases these are now.
    pub(crate) async fn note_copies(
        &self,
        unproved: BTreeMap<String, String>,
    ) -> Result<(), HistoryError> {
        self.tell_unproved(unproved.len());
        let path = self.root.join(UNPROVED);
        let lines = unproved
            .iter()
            .map(|(database, why)| format!("{database} {}\n", why.replace('\n', " ")));
        let text: String = lines.collect();
        let noted = self.on_thread(move || {
            let noted = if text.is_empty() {
                match std::fs::remove_file(&path) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                    removed => removed,
                }
            } else {
                tidemark_host::replace_file(&path, text.as_bytes())
            };
            noted.map_err(|error| failed("write", &path, error))
        });
        Ok(noted.await??)
    }

    fn tell_unproved(&self, count: usize) {
        let count = i64::try_from(count).unwrap_or(i64::MAX);
        self.copying.proofs.unproved.set(count);
    }

    /// Bytes that nobody else draws.
    pub(crate) fn unique(&self) -> [u8; 16] {
        self.environment.random.bytes16()
    }

    /// How long history is kept, in milliseconds.
    pub(crate) fn kept_ms(&self) -> u64 {
        u64::try_from(self.kept_for.as_millis()).unwrap_or(u64::MAX)
    }
}
