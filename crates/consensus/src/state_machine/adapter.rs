//! Adapts a [`Machine`] to openraft's state machine.
//!
//! It tracks what Raft needs, the last applied entry and the membership, and leaves the databases to the machine. Applying an entry
//! syncs nothing: after a restart, the Raft log is replayed from the index stored in [`Applied`].
//!
//! ```text
//! durable <= applied <= installed             (the last only while a snapshot is being installed)
//! ```
//!
//! The durable state never ends between the chunks of a command: see [`crate::entry::reassembly`].

use std::sync::Arc;
use std::time::Duration;
use std::{io, vec};

use futures_util::{Stream, StreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine, Snapshot};
use openraft::{EntryPayload, OptionalSend, RaftLogReader, RaftSnapshotBuilder};
use parking_lot::Mutex;
use tidemark_host::DiskPath;
use tidemark_host::data_directory::LOG;
use tidemark_protocol::{NodeId, Term};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::applied::Applied;
use super::{Committed, Machine, MachineError, Persisting};
use crate::codec::damaged;
use crate::entry::Proposal;
use crate::entry::interleaved_reassembly::{InterleavedReassembly, OwnCommand};
use crate::entry::reassembly::{Complete, Reassembled, Reassembly};
use crate::failure::{Failure, describe};
use crate::lease::Lease;
use crate::log::store::LogStore;
use crate::types::{
    Cell, CellEntry, CellSnapshot, LogId, SnapshotContent, SnapshotMeta, StoredMembership,
};
use crate::{Command, Disk, LogIndex};

/// The most entries passed to the state machine at once.
const BATCH_ENTRIES_MAX: usize = 1024;
/// The most bytes passed to the state machine at once, unless one entry is larger.
const BATCH_BYTES_MAX: usize = 8 << 20;

/// How often progress is logged while a long backlog is applied.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Applies committed entries to a `Machine`, on behalf of openraft.
pub(crate) struct MachineAdapter {
    node: NodeId,
    /// Never locked: openraft requires its state machine to be `Sync`, but only calls it with `&mut self`.
    machine: Mutex<Box<dyn Machine>>,
    /// The log, which has the commands that openraft passes as blank entries.
    log: Option<LogStore>,
    applied: Option<LogId>,
    membership: StoredMembership,
    /// The machine has installed a snapshot up to this entry. Entries up to it are skipped.
    installed: Option<LogId>,
    /// The large command being reassembled from consecutive entries, and the Raft state before its first chunk.
    reassembly: Reassembly<SnapshotMeta>,
    /// The large command being reassembled from interleaved entries, and the Raft state before its first chunk.
    interleaved: InterleavedReassembly<SnapshotMeta>,
    durable: AppliedFile,
    signals: Signals,
}

/// The state that the adapter shares with `Consensus`.
#[derive(Clone, Default)]
pub(crate) struct Signals {
    pub(crate) lease: Arc<Lease>,
    /// The term of the last applied entry.
    pub(crate) applied_term: watch::Sender<Term>,
    pub(crate) persists: watch::Sender<PersistProgress>,
    /// The command that this node, as leader, need not reassemble.
    pub(crate) own_command: OwnCommand,
    /// Cancelled when consensus stops, which ends installs early.
    pub(crate) stopping: CancellationToken,
    pub(crate) failure: Failure,
}

/// The progress of persists, the checkpoints of the state machine that allow the Raft log to be purged.
#[derive(Clone, Debug)]
pub(crate) struct PersistProgress {
    pub(crate) begun: u64,
    /// The number of the last persist that has ended. Persists end in order.
    pub(crate) ended: u64,
    /// The last durable entry, or why the machine failed to persist.
    pub(crate) result: Result<Option<LogIndex>, Arc<str>>,
}

impl Default for PersistProgress {
    fn default() -> Self {
        let result = Ok(None);
        Self {
            begun: 0,
            ended: 0,
            result,
        }
    }
}

/// The file `applied`, which records the last persisted entry, and its cached content.
#[derive(Clone)]
struct AppliedFile {
    path: Arc<DiskPath>,
    disk: Disk,
    /// Held while the file is replaced: one snapshot may be built while the next is begun.
    replacing: Arc<Mutex<()>>,
    /// The file's cached content. Not locked during file I/O, which could block the Raft log's flush thread.
    current: Arc<Mutex<Applied>>,
}

/// A persist under way.
pub(crate) struct SnapshotBuilder {
    number: u64,
    meta: SnapshotMeta,
    /// Taken by the first call of `build_snapshot`. Never locked, see [`MachineAdapter`].
    persisting: Mutex<Option<Persisting>>,
    durable: AppliedFile,
    signals: Signals,
}

/// Entries for the machine, and the responders that wait for them.
#[derive(Default)]
struct Batch {
    entries: Vec<Committed>,
    responders: Vec<ApplyResponder<Cell>>,
    bytes: usize,
}

impl MachineAdapter {
    /// Creates the adapter. `applied` is the content of the file at `path`.
    pub(crate) fn new(
        node: NodeId,
        machine: Box<dyn Machine>,
        applied: Applied,
        path: DiskPath,
        disk: Disk,
        signals: Signals,
    ) -> Self {
        let directory = path.with_file_name(LOG);
        let own_command = signals.own_command.clone();
        Self {
            node,
            machine: Mutex::new(machine),
            log: None,
            applied: applied.last,
            membership: applied.membership.clone(),
            installed: applied.last,
            reassembly: Reassembly::default(),
            interleaved: InterleavedReassembly::new(directory, disk.clone(), own_command),
            durable: AppliedFile {
                path: Arc::new(path),
                disk,
                replacing: Arc::default(),
                current: Arc::new(Mutex::new(applied)),
            },
            signals,
        }
    }

    /// Makes the adapter read the commands that [`LogStore::entries_stream`] leaves out.
    pub(crate) fn with_log(mut self, log: LogStore) -> Self {
        self.log = Some(log);
        self
    }

    /// Replaces a blank placeholder by the real log entry. Prefetches up to `following` committed entries into `ahead`.
    async fn load_command(
        &mut self,
        entry: io::Result<EntryResponder<Cell>>,
        following: usize,
        ahead: &mut vec::IntoIter<CellEntry>,
    ) -> io::Result<EntryResponder<Cell>> {
        let (entry, responder) = entry?;
        let (EntryPayload::Blank, Some(log)) = (&entry.payload, &mut self.log) else {
            return Ok((entry, responder));
        };
        let is_wanted = |read: &CellEntry| read.log_id == entry.log_id;
        if let Some(read) = ahead.find(is_wanted) {
            return Ok((read, responder));
        }
        let index = entry.log_id.index;
        let read = log.limited_get_log_entries(index, index + 1 + following as u64);
        *ahead = read.await?.into_iter();
        let missing = || damaged(format!("entry {index} is committed, and is not in the log"));
        Ok((ahead.find(is_wanted).ok_or_else(missing)?, responder))
    }

    pub(crate) fn machine(&mut self) -> &mut dyn Machine {
        self.machine.get_mut().as_mut()
    }

    /// Has the machine install a peer's state durably, outside openraft's own install: see
    /// [`super::snapshot_receiver`]. It ends early when consensus stops.
    pub(crate) async fn install_from_peer(
        &mut self,
        meta: SnapshotMeta,
        content: SnapshotContent,
    ) -> Result<(), MachineError> {
        let SnapshotContent { manifest, source } = content;
        if meta.last_log_id <= self.installed.max(self.applied) {
            return Ok(());
        }
        let stopping = self.signals.stopping.clone();
        tokio::select! {
            installed = self.machine().install(manifest.clone(), &source) => installed?,
            () = stopping.cancelled() => {
                return Err(MachineError::new("install a peer's state", "consensus stops"));
            }
        }
        self.installed = meta.last_log_id;
        self.reassembly.discard();
        self.interleaved.discard();
        let applied = Applied {
            last: meta.last_log_id,
            membership: meta.last_membership,
            manifest,
        };
        let advanced = self.durable.advance(applied).await;
        advanced.map_err(|error| {
            self.signals.failure.set("write what is durable", &error);
            MachineError::new("write what is durable", error)
        })
    }

    fn is_installed(&self, log_id: &LogId) -> bool {
        let installed = self.installed.as_ref();
        installed.is_some_and(|installed| log_id.index <= installed.index)
    }

    fn note_applied(&mut self, applied: Option<LogId>) {
        self.signals.lease.note_applied(applied);
        self.applied = applied;
        if let Some(LogId { leader_id, .. }) = applied {
            let term = Term(leader_id.term);
            self.signals
                .applied_term
                .send_if_modified(|current| std::mem::replace(current, term) != term);
        }
    }

    /// Returns this node's base URL. It is empty if the membership has none.
    fn address(&self) -> String {
        let member = self.membership.membership().get_node(&self.node.0);
        member.map_or_else(String::new, |member| member.address.clone())
    }

    /// Has the machine apply the batch, then completes its proposals.
    async fn apply_batch(&mut self, batch: &mut Batch) -> io::Result<()> {
        let Batch {
            entries,
            responders,
            bytes: _,
        } = std::mem::take(batch);
        if !entries.is_empty() {
            let applied = self.machine().apply(entries).await;
            applied.map_err(|error| record_fatal(&self.signals.failure, error))?;
        }
        for responder in responders {
            responder.send(());
        }
        Ok(())
    }
}

impl Batch {
    fn push(&mut self, log_id: LogId, command: Command) {
        self.bytes += command.body().len();
        self.entries.push(Committed {
            index: LogIndex(log_id.index),
            term: Term(log_id.leader_id.term),
            command,
        });
    }

    fn is_full(&self) -> bool {
        self.bytes >= BATCH_BYTES_MAX || self.entries.len() >= BATCH_ENTRIES_MAX
    }
}

impl AppliedFile {
    fn get(&self) -> Applied {
        self.current.lock().clone()
    }

    /// Writes `applied` to the file, unless the file is newer.
    async fn advance(&self, applied: Applied) -> io::Result<()> {
        let Self {
            path,
            disk,
            replacing,
            current,
        } = self.clone();
        let replace = move || {
            let _replacing = replacing.lock();
            if current.lock().last > applied.last {
                return Ok(());
            }
            applied.write(&path)?;
            *current.lock() = applied;
            Ok(())
        };
        disk.run(replace).await?
    }
}

impl Applied {
    /// Makes a snapshot whose databases can be fetched from `source`.
    fn into_snapshot(self, source: String) -> CellSnapshot {
        let Self {
            last,
            membership,
            manifest,
        } = self;
        let meta = SnapshotMeta {
            last_log_id: last,
            last_membership: membership,
        };
        Snapshot {
            meta,
            snapshot: SnapshotContent { manifest, source },
        }
    }
}

impl RaftStateMachine<Cell> for MachineAdapter {
    type SnapshotData = SnapshotContent;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Cell>>> + Unpin + OptionalSend,
    {
        let mut batch = Batch::default();
        let mut applied = self.applied;
        let from = applied.map_or(0, |applied| applied.index);
        let mut logged = Instant::now();
        let mut ahead = vec::IntoIter::default();
        while let Some(next) = entries.next().await {
            let (following, _) = entries.size_hint();
            let next = self.load_command(next, following, &mut ahead).await;
            let (entry, responder) =
                next.inspect_err(|e| self.signals.failure.set("read the log", e))?;
            let log_id = entry.log_id;
            self.signals.lease.note_committed(Some(log_id));
            let term = Term(log_id.leader_id.term);
            self.interleaved.observe(term);
            match entry.payload {
                EntryPayload::Blank => self.reassembly.observe(term),
                EntryPayload::Membership(membership) => {
                    self.reassembly.observe(term);
                    self.membership = StoredMembership::new(Some(log_id), membership);
                }
                // The installed snapshot covers this entry. Its responder is dropped, so its outcome is unknown.
                EntryPayload::Normal(_) if self.is_installed(&log_id) => {
                    applied = Some(log_id);
                    continue;
                }
                EntryPayload::Normal(proposal) => {
                    let before = || SnapshotMeta {
                        last_log_id: applied,
                        last_membership: self.membership.clone(),
                    };
                    let taken = match proposal {
                        Proposal::Interleaved(chunk) => {
                            self.reassembly.discard();
                            let taken = self.interleaved.take(term, chunk, before).await;
                            taken.inspect_err(|e| self.signals.failure.set("gather parts", e))?
                        }
                        Proposal::Whole(command) => {
                            self.reassembly.discard();
                            Reassembled::Command(command)
                        }
                        Proposal::Chunk(chunk) => self.reassembly.take(term, chunk, before),
                    };
                    match taken {
                        Reassembled::Command(command) => batch.push(log_id, command),
                        Reassembled::Complete(chunks) => {
                            let joined = join(chunks).await;
                            let joined =
                                joined.inspect_err(|e| self.signals.failure.set("join parts", e));
                            batch.push(log_id, joined?);
                        }
                        Reassembled::Incomplete => {}
                        Reassembled::Stray => {
                            // A stray chunk's command never takes effect, so its proposal must not be reported as committed.
                            applied = Some(log_id);
                            continue;
                        }
                    }
                }
            }
            batch.responders.extend(responder);
            applied = Some(log_id);
            if batch.is_full() {
                self.apply_batch(&mut batch).await?;
                self.applied = applied;
                if logged.elapsed() >= PROGRESS_INTERVAL {
                    logged = Instant::now();
                    let index = log_id.index;
                    tracing::info!(from, index, "applying the log, which takes a while");
                }
            }
        }
        self.apply_batch(&mut batch).await?;
        self.note_applied(applied);
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let number = self.signals.persists.borrow().begun + 1;
        self.signals.persists.send_modify(|p| p.begun = number);
        let current = SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.membership.clone(),
        };
        // If a chunked command is incomplete, record the log id before its first chunk, so that a restart replays all chunks.
        let begun = [self.reassembly.before(), self.interleaved.before()];
        let begun = begun.into_iter().flatten().cloned();
        let durable = begun.min_by_key(|before| before.last_log_id);
        SnapshotBuilder {
            number,
            meta: durable.unwrap_or(current),
            persisting: Mutex::new(Some(self.machine().persist())),
            durable: self.durable.clone(),
            signals: self.signals.clone(),
        }
    }

    /// Only updates Raft's state. The machine has installed the snapshot before: see [`super::snapshot_receiver`].
    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        content: SnapshotContent,
    ) -> io::Result<()> {
        let taken = self.install_from_peer(meta.clone(), content).await;
        taken.map_err(|error| record_fatal(&self.signals.failure, error))?;
        self.membership = meta.last_membership.clone();
        self.note_applied(meta.last_log_id);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<CellSnapshot>> {
        let durable = self.durable.get();
        let source = self.address();
        Ok(durable
            .last
            .is_some()
            .then(|| durable.into_snapshot(source)))
    }
}

impl RaftSnapshotBuilder<Cell> for SnapshotBuilder {
    type SnapshotData = SnapshotContent;

    async fn build_snapshot(&mut self) -> io::Result<CellSnapshot> {
        let persisting = self.persisting.get_mut().take();
        let persisting = persisting.ok_or_else(|| io::Error::other("a snapshot is built once"))?;
        let manifest = match persisting.await {
            Ok(manifest) => manifest,
            Err(error) => return self.handle_persist_error("persist", error),
        };
        let meta = self.meta.clone();
        let applied = Applied {
            last: meta.last_log_id,
            membership: meta.last_membership.clone(),
            manifest: manifest.clone(),
        };
        if let Err(error) = self.durable.advance(applied).await {
            return self.handle_persist_error("write what is durable", error);
        }
        self.publish_result(Ok(meta.last_log_id.map(|last| LogIndex(last.index))));
        // openraft keeps only the metadata of this snapshot. It sends the one from `get_current_snapshot`.
        let source = String::new();
        Ok(Snapshot {
            meta,
            snapshot: SnapshotContent { manifest, source },
        })
    }
}

impl SnapshotBuilder {
    fn publish_result(&self, result: Result<Option<LogIndex>, Arc<str>>) {
        let ended = self.number;
        self.signals.persists.send_modify(|persists| {
            persists.ended = ended;
            persists.result = result;
        });
    }

    /// Handles a failed persist. A full disk or blocking readers only delay a purge, so the persist is retried later. Any other disk
    /// error leaves the files in an unknown state, and is fatal.
    fn handle_persist_error<E>(&self, what: &str, error: E) -> io::Result<CellSnapshot>
    where
        E: std::error::Error + Send + Sync + 'static,
    {
        if tidemark_host::is_disk_broken(&error) {
            self.signals.failure.set(what, &error);
            return Err(io::Error::other(error));
        }
        let reason = describe(what, &error);
        tracing::warn!(reason, "applied entries are not durable without the log");
        self.publish_result(Err(reason.into()));
        // Return an empty snapshot, which openraft ignores; an error would shut it down. The last persisted snapshot will not do,
        // because it may be one from a peer that openraft has not accepted yet.
        Ok(Applied::default().into_snapshot(String::new()))
    }
}

/// Joins chunks on a new thread. The current thread must stay free for heartbeats, and a committed entry must not wait for the SQL
/// threads, which clients may all occupy.
async fn join(chunks: Complete) -> io::Result<Command> {
    let (done, joined) = oneshot::channel();
    let joining = std::thread::Builder::new().name("join-parts".to_owned());
    joining.spawn(move || {
        // The receiver may be gone.
        let _ = done.send(chunks.join());
    })?;
    let panicked = |_closed| io::Error::other("the thread panicked");
    joined.await.map_err(panicked)?.map_err(io::Error::other)
}

fn record_fatal(failure: &Failure, error: MachineError) -> io::Error {
    failure.set("the machine failed", &error);
    io::Error::other(error)
}
