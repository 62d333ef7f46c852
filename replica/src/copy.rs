//! A replica's copy of one database: the part that all threads share.
//!
//! 1. The stream client puts what it receives into the inbox, in order ([`DatabaseCopy::send`]).
//! 2. A strand (a serial job queue) takes the messages in batches and applies them ([`Applier`]).
//! 3. The strand publishes the copy's status ([`DatabaseCopy::publish`]). Requests that wait for a bookmark watch it.
//! 4. Requests get the open database from the field `slot` ([`DatabaseCopy::open`]). It is `None` while the copy is closed or damaged.
//!
//! ```text
//! confirmed <= published <= position of the database in the slot <= received
//! ```
//!
//! An idle copy costs no thread and no timer. After a while without use it closes its files, and then costs only this struct.

mod applier;
pub(crate) mod old_pages;
pub(crate) mod relay;
mod resync;
pub(crate) mod set_aside;

use std::borrow::Borrow;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tidemark_catalogue::Catalogue;
use tidemark_engine::{Control, Database};
use tidemark_host::budget::Permit;
use tidemark_host::{DiskPath, Strand};
use tidemark_protocol::{LocalId, Position, Transaction};
use tidemark_replication::stream::{Pages, ReplicaMessage};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, timeout_at};

use self::applier::{Applier, Intake};
use self::relay::Relay;
use self::set_aside::SetAsideJob;
use crate::cell_stream::CellStream;
use crate::copy_status::{Condition, Status};
use crate::freshness::{Behind, CopyFreshness, FreshnessTracker};
use crate::metrics::DatabaseMeter;
use crate::outbox::Outbox;
use crate::resources::Resources;
use crate::restrictions::NamedRestrictions;

/// Most transactions applied as one.
const BATCH_TRANSACTIONS_MAX: usize = 1024;
/// Bytes after which a batch takes no further transaction.
const BATCH_BYTES_MAX: usize = 16 << 20;
/// The most batches that one database applies before it yields the thread to another.
const BATCHES_PER_JOB_MAX: usize = 8;
/// The capacity of a copy's job queue. The copy posts only one job at a time.
const STRAND_JOBS_MAX: usize = 4;

/// One database of a replica.
#[derive(Debug)]
pub(crate) struct DatabaseCopy {
    id: LocalId,
    resources: Arc<Resources>,
    stream: Arc<CellStream>,
    slot: RwLock<Option<Arc<OpenCopy>>>,
    status: watch::Sender<Status>,
    inbox: Mutex<Inbox>,
    strand: Strand<Applier>,
    meter: Option<DatabaseMeter>,
    /// The value of the coarse clock `idle_ticks` when the copy was last used.
    used_at: AtomicU64,
    /// The size in bytes and the number of tables when the files were last closed, if they were ever open.
    measured: Mutex<Option<(u64, u64)>>,
    pub(crate) restricted: NamedRestrictions,
}

/// An open database, held by its `DatabaseCopy` and by every read in flight.
#[derive(Debug)]
pub(crate) struct OpenCopy {
    /// This field comes before `_held`, so the database is dropped before the release is signalled.
    pub(crate) database: Arc<Database>,
    _held: mpsc::Sender<!>,
}

impl Borrow<Database> for OpenCopy {
    fn borrow(&self) -> &Database {
        &self.database
    }
}

/// Resolves when the last holder of an [`OpenCopy`] has dropped it.
pub(crate) type Released = mpsc::Receiver<!>;

#[derive(Debug)]
pub(crate) enum Command {
    Open,
    Connected(Arc<Outbox>),
    /// The connection with this number is down.
    Disconnected(u64),
    /// Apply a transaction. The permit counts its bytes against the queue's size limit.
    Transaction(Transaction, Permit),
    /// The source requests page hashes, on the connection with this number.
    NeedHashes(u64, Permit),
    ImageBegin(Position, u32),
    Pages(Pages, Permit),
    ImageEnd,
    /// The source no longer holds the database.
    Dropped,
    /// A parent cannot send the database now.
    NotYet,
    /// Subscribe again after an earlier failure, if the connection with this number is still up.
    Retry(u64),
    /// Close the files if they are idle.
    Sleep,
    /// Close the SQLite connection that writes the copy, until it is needed again.
    CloseConnection,
    /// Reopen the files of a copy that was closed as idle.
    Wake,
    /// Check the files, because a read found something wrong.
    Verify,
    /// Back up the files, if a recovered cell may lack some of their writes.
    SetAside(Box<SetAsideJob>),
    Delete,
    /// Close the files, and report when they are closed.
    Close(oneshot::Sender<()>),
    /// The last read of the closed database has ended.
    Released,
}

/// One unit of work for the applier.
#[derive(Debug)]
pub(crate) enum Work {
    /// These transactions arrived one after the other.
    Transactions(Vec<Transaction>, Vec<Permit>),
    Command(Command),
}

#[derive(Debug, Default)]
struct Inbox {
    commands: VecDeque<Command>,
    /// Whether [`Command::Released`] is pending. It has priority, and is delivered even while other commands are held back.
    released: bool,
    /// Whether a job is posted or running.
    scheduled: bool,
    /// For how long the applier has finished no work. It is set from the arrival of a transaction until the applier is idle.
    stalled_for: Option<Duration>,
    tracker: FreshnessTracker,
    relay: Relay,
    /// How often the source has asked for hashes or stopped sending.
    interruptions: u64,
}

impl DatabaseCopy {
    /// Creates a copy, which opens its files and then follows the source if there is a connection. It first waits until the `former`
    /// copies of the same database are closed. `is_new` means that the replica's previous catalogue did not list the database.
    pub(crate) fn new(
        id: LocalId,
        resources: Arc<Resources>,
        stream: Arc<CellStream>,
        outbox: Option<&Arc<Outbox>>,
        former: Vec<watch::Receiver<Status>>,
        is_new: bool,
    ) -> Arc<Self> {
        let applier = Applier::new(id, Arc::clone(&resources), !former.is_empty());
        let strand = Strand::new(applier, Arc::clone(&resources.threads), STRAND_JOBS_MAX);
        let status = Status {
            position: None,
            // Reads of a former copy may take long, and new reads should not wait for them.
            condition: if former.is_empty() {
                Condition::Opening
            } else {
                Condition::Detached
            },
        };
        let copy = Arc::new(Self {
            id,
            meter: resources.metrics.meter(id),
            used_at: AtomicU64::new(resources.idle_ticks.load(Ordering::Relaxed)),
            resources,
            stream,
            slot: RwLock::new(None),
            status: watch::Sender::new(status),
            inbox: Mutex::new(Inbox {
                tracker: FreshnessTracker::new(is_new),
                ..Inbox::default()
            }),
            strand,
            measured: Mutex::default(),
            restricted: NamedRestrictions::default(),
        });
        if let Some(outbox) = outbox {
            copy.send(Command::Connected(Arc::clone(outbox)));
        }
        if former.is_empty() {
            copy.send(Command::Open);
            return copy;
        }
        let waiting = Arc::clone(&copy);
        copy.resources.runtime.spawn(async move {
            for mut status in former {
                // Wait until the former copy has closed the files, which two copies must not share. No timeout is needed, because its
                // reads all have deadlines. An error means that the former copy was dropped.
                let closed = |status: &Status| status.condition == Condition::Closed;
                drop(status.wait_for(closed).await);
            }
            waiting.send(Command::Released);
        });
        copy
    }

    pub(crate) fn id(&self) -> LocalId {
        self.id
    }

    /// Returns the stream that feeds the copy.
    pub(crate) fn stream(&self) -> &Arc<CellStream> {
        &self.stream
    }

    pub(crate) fn directory(&self) -> DiskPath {
        self.resources.directory_of(self.id)
    }

    /// The database to read from, if it may be read.
    pub(crate) fn open(&self) -> Option<Arc<OpenCopy>> {
        self.touch();
        self.peek()
    }

    /// As [`DatabaseCopy::open`], without counting as a use.
    pub(crate) fn peek(&self) -> Option<Arc<OpenCopy>> {
        self.slot.read().clone()
    }

    /// Notes that the copy is in use.
    pub(crate) fn touch(&self) {
        let now = self.resources.idle_ticks.load(Ordering::Relaxed);
        // Write only on a change, which is rare, so that the cache line stays valid on other cores.
        if self.used_at.load(Ordering::Relaxed) != now {
            self.used_at.store(now, Ordering::Relaxed);
        }
    }

    /// Returns the value of `idle_ticks` when the copy was last used.
    pub(crate) fn used_at(&self) -> u64 {
        self.used_at.load(Ordering::Relaxed)
    }

    /// Returns the size in bytes and the number of user tables, or `None` if the files were never open.
    pub(crate) fn measure(&self) -> Option<(u64, u64)> {
        const COUNT_TIMEOUT: Duration = Duration::from_secs(5);
        let control = Control::until(std::time::Instant::now() + COUNT_TIMEOUT);
        match self.peek() {
            Some(open) => Some((
                open.database.file_size(),
                open.database.table_count(&control).unwrap_or_default(),
            )),
            None => *self.measured.lock(),
        }
    }

    /// Whether [`DatabaseCopy::measure`] would return `None`.
    pub(crate) fn is_unmeasured(&self) -> bool {
        let closed = self.slot.read().is_none();
        let measured = self.measured.lock();
        closed && measured.is_none()
    }

    /// Caches the result of [`DatabaseCopy::measure`], for use while the files are closed.
    pub(crate) fn cache_size(&self) {
        let measured = self.measure();
        *self.measured.lock() = measured;
    }

    /// Returns the open database, and reopens an idle one. Returns `None` if it cannot be read by `until`.
    pub(crate) async fn ensure_open(self: &Arc<Self>, until: Instant) -> Option<Arc<OpenCopy>> {
        let mut status = self.watch_status();
        loop {
            match status.borrow_and_update().condition {
                Condition::Asleep { .. } => self.send(Command::Wake),
                Condition::Opening => {}
                Condition::Following
                | Condition::Detached
                | Condition::Resyncing
                | Condition::Damaged(_)
                | Condition::Dropped
                | Condition::Closed => return self.open(),
            }
            timeout_at(until, status.changed()).await.ok()?.ok()?;
        }
    }

    pub(crate) fn watch_status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    pub(crate) fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Calls `test` with the current status, without cloning it.
    pub(crate) fn with_status<R>(&self, test: impl FnOnce(&Status) -> R) -> R {
        test(&self.status.borrow())
    }

    /// Returns a branch's initial position, if this copy is not known to have reached it and so must not be read.
    pub(crate) fn lacks_first_state(&self, catalogue: &Catalogue) -> Option<Position> {
        let first = catalogue.origin(self.id())?.first();
        let has_it = |status: &Status| status.position.is_some_and(|at| at.reached(&first));
        (!self.with_status(has_it)).then_some(first)
    }

    /// Queues a command for the applier.
    pub(crate) fn send(self: &Arc<Self>, command: Command) {
        if matches!(command, Command::NotYet) {
            self.record_gap();
        }
        let mut inbox = self.inbox.lock();
        match &command {
            Command::Transaction(transaction, _) => {
                inbox.tracker.received(transaction.header().next);
                inbox.relay.push(transaction);
                inbox.stalled_for.get_or_insert_default();
            }
            Command::ImageBegin(position, _) => inbox.tracker.image_begun(*position),
            Command::ImageEnd => inbox.tracker.image_ended(),
            Command::NeedHashes(..) => inbox.tracker.record_gap(),
            Command::Dropped | Command::NotYet => {
                inbox.tracker.dropped();
                inbox.relay.interrupt(self.id);
                inbox.interruptions += 1;
            }
            Command::Open
            | Command::Connected(_)
            | Command::Disconnected(_)
            | Command::Pages(..)
            | Command::Retry(_)
            | Command::Sleep
            | Command::CloseConnection
            | Command::Wake
            | Command::Verify
            | Command::SetAside(_)
            | Command::Delete
            | Command::Close(_)
            | Command::Released => {}
        }
        if matches!(command, Command::Released) {
            inbox.released = true;
        } else {
            inbox.commands.push_back(command);
        }
        let idle = !std::mem::replace(&mut inbox.scheduled, true);
        drop(inbox);
        if idle {
            self.schedule();
        }
    }

    /// Starts a repair if a read of `database` has found a damaged page.
    pub(crate) fn report_damage(self: &Arc<Self>, database: &Database) {
        if database.damage().is_some() {
            self.send(Command::Verify);
        }
    }

    /// Publishes a status, and wakes the requests that wait for it.
    pub(crate) fn publish(&self, position: Option<Position>, condition: Condition) {
        if let (Some(meter), Some(position)) = (&self.meter, position) {
            meter.set(position);
        }
        if let Some(position) = position {
            self.inbox.lock().tracker.applied(position);
        }
        let next = Status {
            position,
            condition,
        };
        self.status.send_if_modified(|status| {
            let counted = |status: &Status| status.position.map_or(0, |at| at.seq.0);
            // `fetch_add` wraps too, so the total decreases if the copy's sequence number does.
            let more = counted(&next).wrapping_sub(counted(status));
            self.resources.commits.fetch_add(more, Ordering::Relaxed);
            let changed = *status != next;
            *status = next;
            changed
        });
    }

    /// Calls `ask` to subscribe to this database, and restarts freshness tracking. With `gap`, an image must arrive first.
    pub(crate) fn ask_to_follow(&self, outbox: &Outbox, gap: bool, ask: impl FnOnce()) {
        let proof = self.stream.probes.proof();
        let status = self.status();
        let mut inbox = self.inbox.lock();
        inbox.tracker.restart(&status, proof, gap);
        inbox.relay.interrupt(self.id);
        drop(inbox);
        ask();
        self.inbox.lock().tracker.followed(outbox.number());
    }

    /// Unsubscribes from this database at the source.
    pub(crate) fn unfollow(&self, outbox: &Outbox) {
        let mut inbox = self.inbox.lock();
        inbox.tracker.mark_unfollowed();
        inbox.relay.end(self.id);
        drop(inbox);
        outbox.control(ReplicaMessage::Unfollow { database: self.id });
    }

    /// Records that the stream has a gap, even if the command for it still waits for a permit. Returns [`Self::interruptions`].
    pub(crate) fn record_gap(&self) -> u64 {
        let proof = self.stream.probes.proof();
        let mut inbox = self.inbox.lock();
        inbox.tracker.mark_behind(proof);
        inbox.relay.interrupt(self.id);
        inbox.interruptions += 1;
        drop(inbox);
        self.resources.catching_up.lock().insert(self.id);
        self.interruptions()
    }

    /// Returns a number that changes whenever the source asks for hashes or stops sending.
    pub(crate) fn interruptions(&self) -> u64 {
        self.inbox.lock().interruptions
    }

    /// Records that the parent replica refuses the database. Reads are forwarded until a source sends it.
    pub(crate) fn mark_refused(&self) {
        if self.inbox.lock().tracker.mark_refused() {
            tracing::warn!(
                db = %self.id,
                "the parent does not send a database, so its reads are forwarded; unless it was moved or deleted, check the parent's jurisdictions and log"
            );
        }
    }

    /// Invalidates the copy's freshness proofs, here and at children. Call it before the stream stops delivering to the copy, because
    /// the applier may take long to unsubscribe.
    pub(crate) fn mark_removed(&self) {
        let mut inbox = self.inbox.lock();
        inbox.tracker.mark_removed();
        inbox.relay.end(self.id);
    }

    pub(crate) fn behind(&self) -> Option<Behind> {
        let proof = self.stream.probes.proof();
        self.inbox.lock().tracker.behind(proof)
    }

    /// Returns for how long a transaction has waited for an applier that finishes no work.
    pub(crate) fn stalled_for(&self) -> Duration {
        self.inbox.lock().stalled_for.unwrap_or_default()
    }

    /// Returns [`Self::stalled_for`], and adds the time until the next sample to it. Checking files and installing an image do not
    /// count, because they take long if the database is large.
    pub(crate) fn sample_stall(&self, interval: Duration) -> Option<Duration> {
        let mut inbox = self.inbox.lock();
        let stalled_for = inbox.stalled_for?;
        if self.with_status(|it| it.condition == Condition::Following || it.asleep()) {
            inbox.stalled_for = Some(stalled_for + interval);
        }
        Some(stalled_for)
    }

    /// Returns what is proved about the copy's freshness.
    pub(crate) fn freshness(&self) -> CopyFreshness {
        let proof = self.stream.probes.proof(); // before the inbox: see `freshness::tracker`
        let mut inbox = self.inbox.lock();
        self.with_status(|status| inbox.tracker.freshness(status, proof))
    }

    /// Makes the database available to reads. The result resolves after `empty`, when the last read has ended.
    pub(crate) fn fill(&self, database: Arc<Database>) -> Released {
        let (held, released) = mpsc::channel(1);
        *self.slot.write() = Some(Arc::new(OpenCopy {
            database,
            _held: held,
        }));
        released
    }

    /// Makes the database unavailable to new reads.
    pub(crate) fn empty(&self) {
        let open = self.slot.write().take();
        drop(open); // perhaps the last holder: outside the lock
    }

    fn schedule(self: &Arc<Self>) {
        let copy = Arc::clone(self);
        let posted = self.strand.post(move |applier| {
            let _guard = PanicGuard(&copy);
            copy.run_batches(applier);
        });
        if posted.is_err() {
            self.on_panic();
        }
    }

    fn run_batches(self: &Arc<Self>, applier: &mut Applier) {
        for _ in 0..BATCHES_PER_JOB_MAX {
            match self.take(applier.intake()) {
                Some(work) => applier.handle(self, work),
                None => return applier.pause(),
            }
            applier.check(self);
        }
        self.schedule(); // still marked as scheduled
    }

    /// Takes the next work from the inbox. Returns `None`, and marks the strand as idle, if there is none.
    fn take(&self, intake: Intake) -> Option<Work> {
        let mut inbox = self.inbox.lock();
        inbox.stalled_for = inbox.stalled_for.and(Some(Duration::ZERO));
        if std::mem::take(&mut inbox.released) {
            return Some(Work::Command(Command::Released));
        }
        if intake == Intake::Discarding {
            inbox.commands.retain(|command| {
                !matches!(command, Command::Transaction(..) | Command::Pages(..))
            });
        }
        if intake != Intake::All || inbox.commands.is_empty() {
            inbox.scheduled = false;
            inbox.stalled_for = None;
            return None;
        }
        let mut transactions = Vec::new();
        let mut permits = Vec::new();
        let mut bytes = 0;
        while transactions.len() < BATCH_TRANSACTIONS_MAX && bytes < BATCH_BYTES_MAX {
            match inbox.commands.pop_front() {
                Some(Command::Transaction(transaction, permit)) => {
                    bytes += transaction.encoded().len();
                    transactions.push(transaction);
                    permits.push(permit);
                }
                Some(command) if transactions.is_empty() => return Some(Work::Command(command)),
                Some(command) => {
                    inbox.commands.push_front(command);
                    break;
                }
                None => break,
            }
        }
        Some(Work::Transactions(transactions, permits))
    }

    /// Takes the copy out of service and fails the node, because the applier has panicked.
    fn on_panic(&self) {
        self.empty();
        self.inbox.lock().commands.clear();
        self.publish(None, Condition::Damaged("its applier failed".into()));
        let cause = format!("panicked at database {}", self.id);
        self.resources.tasks.fail("apply transactions", cause);
    }
}

/// A guard that takes the copy out of service if the applier panics.
struct PanicGuard<'a>(&'a DatabaseCopy);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!(db = %self.0.id, "the applier of a database panicked");
            self.0.on_panic();
        }
    }
}
