//! The handle of an open database: its readers, and the queue of its writer.

mod submit;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_catalogue::answers::EarlierWrites;
use tidemark_consensus::{RequestTable, TableSnapshot};
use tidemark_engine::{Database, EngineError, Opened};
use tidemark_host::budget::Permit;
use tidemark_host::{DiskPath, PostError, Strand, eager};
use tidemark_protocol::dump::DumpOutput;
use tidemark_protocol::{
    DatabaseId, Failure, LocalId, PAGE_SIZE, PageNo, Position, RequestId, Seq, Transaction,
};
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, Semaphore, oneshot};

use super::context::PipelineContext;
use super::highest_proposed::HighestProposed;
use super::in_flight_ids::InFlightIds;
use super::interactive::ReadTransactions;
use super::known_writes::KnownWrites;
use super::writer::Writer;
use crate::failures::{damaged, shut_down};

pub(crate) use self::submit::{GRACE, WriteResult};

/// A committed transaction that is queued for the writer.
#[derive(Debug)]
pub(crate) struct CommittedWrite {
    pub(crate) transaction: Transaction,
    /// The memory reserved for the transaction. `None` if the node has failed.
    pub(crate) reservation: Option<Permit>,
}

/// The position after the last committed transaction queued for a database's writer. It can outlive the handle.
pub(crate) type CommittedPosition = Arc<Mutex<Option<Position>>>;

/// How a database with a short WAL becomes durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ShortWal {
    Checkpoint,
    /// Its files are only written. They are synced before the next manifest is saved.
    SyncLater,
}

/// An open database.
#[derive(Debug)]
pub(crate) struct DatabaseHandle {
    id: LocalId,
    /// The UUID, once a request has named it.
    pub(crate) uuid: OnceLock<DatabaseId>,
    database: Arc<Database>,
    /// The position that was durable in the files when they were opened.
    durable: Position,
    /// The position at which the files were opened, if the manifest has it or this process closed them there.
    pub(crate) opened_as_expected: OnceLock<Position>,
    strand: Strand<Writer>,
    /// Committed transactions that wait for the writer. It takes all of them at once.
    inbox: Mutex<Vec<CommittedWrite>>,
    newest: CommittedPosition,
    damaged: AtomicBool,
    /// The reason why the damage is not repaired, and what the operator can do.
    advice: Mutex<Option<String>>,
    /// Notified when readers see a newer state.
    advanced: Notify,
    deleted: AtomicBool,
    replaced: AtomicBool,
    pub(super) context: Arc<PipelineContext>,
    /// Each write holds a permit until its outcome is known. That bounds both the queue and the overlay.
    pub(super) permits: Arc<Semaphore>,
    pacing_lock: Semaphore,
    pub(super) read_transactions: ReadTransactions,
    /// The results of recent writes by request id, for deduplicating retries. Only the writer adds to it.
    requests: Arc<Mutex<RequestTable>>,
    /// Held while the request table is saved, so that an older state never replaces a newer one.
    saving_requests: Mutex<()>,
    /// A position that the files have, and that a sync of the WAL makes durable. The request table has reached it too.
    pub(crate) written: Mutex<Option<Position>>,
    undecided: InFlightIds,
    /// The ids of the last writes to deleted databases that had this one's name.
    pub(crate) earlier_writes: tokio::sync::OnceCell<EarlierWrites>,
    pub(crate) known_writes: KnownWrites,
    pub(crate) proposed: HighestProposed,
    /// The number of the idle scan during which the database was last used.
    used_at: AtomicU64,
}

impl DatabaseHandle {
    /// Creates the handle and its writer. `proposed` is carried over from the database's previous handle, if any.
    pub(crate) fn new(
        opened: Opened,
        directory: DiskPath,
        proposed: HighestProposed,
        context: Arc<PipelineContext>,
    ) -> std::io::Result<Arc<Self>> {
        let Opened { database, owner } = opened;
        let requests = RequestTable::open(&directory, &context.environment.budget, database.id())?;
        let requests = Arc::new(Mutex::new(requests));
        let durable = owner.durable();
        let (id, position) = (database.id(), database.position());
        context.feed.begin(id, position.unwrap_or(durable));
        let writes_max = context.writes_in_flight_max;
        let threads = Arc::clone(&context.environment.threads);

        Ok(Arc::new_cyclic(|handle| {
            let writer = Writer::new(
                handle.clone(),
                owner,
                Arc::clone(&database),
                directory,
                Arc::clone(&requests),
                proposed.clone(),
                Arc::clone(&context),
            );
            Self {
                id,
                uuid: OnceLock::new(),
                database,
                durable,
                opened_as_expected: OnceLock::new(),
                undecided: writer.undecided.clone(),
                strand: Strand::with_on_idle(writer, threads, writes_max, Writer::pause),
                inbox: Mutex::default(),
                newest: CommittedPosition::default(),
                advice: Mutex::default(),
                damaged: AtomicBool::new(false),
                advanced: Notify::new(),
                deleted: AtomicBool::new(false),
                replaced: AtomicBool::new(false),
                context,
                permits: Arc::new(Semaphore::new(writes_max)),
                read_transactions: ReadTransactions::default(),
                requests,
                saving_requests: Mutex::default(),
                written: Mutex::default(),
                pacing_lock: Semaphore::new(1),
                earlier_writes: tokio::sync::OnceCell::new(),
                known_writes: KnownWrites::default(),
                proposed,
                used_at: AtomicU64::new(0),
            }
        }))
    }

    pub(crate) fn id(&self) -> LocalId {
        self.id
    }

    pub(crate) fn durable(&self) -> Position {
        self.durable
    }

    pub(crate) fn database(&self) -> &Arc<Database> {
        &self.database
    }

    /// Marks the database as recently used. `scan` is the number of the current scan for idle databases.
    pub(crate) fn note_use(&self, scan: u64) {
        // The value rarely changes. Without a store, other cores keep their cache line.
        if self.used_at.load(Ordering::Relaxed) != scan {
            self.used_at.store(scan, Ordering::Relaxed);
        }
    }

    pub(crate) fn used_at(&self) -> u64 {
        self.used_at.load(Ordering::Relaxed)
    }

    /// Whether only this handle and its writer hold the database. A read or an image holds it while it runs.
    pub(crate) fn has_no_readers(&self) -> bool {
        Arc::strong_count(&self.database) == 2
    }

    /// Passes a committed transaction to the writer (step 4 of the pipeline), in log order, once there is memory for it. The writer
    /// applies it on a SQL thread, because a busy disk must not block the threads that serve reads. Writers release the memory as
    /// they apply, and never wait for the state machine, so this cannot deadlock.
    pub(crate) async fn enqueue_committed(&self, transaction: Transaction) {
        let memory = &self.context.environment.budget.committed_bytes;
        let reservation = match memory.try_reserve(transaction.memory_bytes()) {
            Some(reservation) => Some(reservation),
            None => {
                self.unless_fatal(memory.reserve(transaction.memory_bytes()))
                    .await
            }
        };
        *self.newest.lock() = Some(transaction.header().next);
        let mut inbox = self.inbox.lock();
        inbox.push(CommittedWrite {
            transaction,
            reservation,
        });
        let first = inbox.len() == 1;
        drop(inbox);
        if first {
            self.post(Writer::apply_committed);
        } else if self.strand.is_poisoned() {
            // The writer has panicked, so the job that would drain the inbox will never run.
            self.on_writer_panic(PostError::Poisoned);
        }
    }

    /// Awaits a memory reservation. Returns `None` if the node has failed, because then memory may never be released.
    async fn unless_fatal(&self, reserve: impl Future<Output = Permit>) -> Option<Permit> {
        let mut fatal = self.context.fatal.subscribe();
        tokio::select! {
            reservation = reserve => Some(reservation),
            _ = fatal.wait_for(Option::is_some) => None,
        }
    }

    /// Waits until readers see every transaction that was committed before. Replicas may already show those.
    /// Fails if the writer could not apply them.
    pub(crate) async fn caught_up(&self) -> Result<(), Failure> {
        if !self.is_caught_up() && !self.wait_drained().await {
            return Err(shut_down());
        }
        self.check_intact()
    }

    /// Returns the id by which failures name the database.
    pub(crate) fn uuid(&self) -> DatabaseId {
        self.uuid.get().copied().unwrap_or(self.id.uuid_if_first())
    }

    /// Records the `uuid` by which clients name the database, and returns the handle. Fails if the local copy is damaged.
    pub(crate) fn named(self: Arc<Self>, uuid: Option<DatabaseId>) -> Result<Arc<Self>, Failure> {
        if let Some(uuid) = uuid {
            self.uuid.get_or_init(|| uuid);
        }
        self.check_intact()?;
        Ok(self)
    }

    /// Fails if the local copy is damaged.
    pub(crate) fn check_intact(&self) -> Result<(), Failure> {
        if self.is_damaged()
            && let Some(cause) = self.damage()
        {
            return Err(damaged(self.uuid(), &cause));
        }
        Ok(())
    }

    /// Whether readers see every transaction that the writer was given.
    pub(crate) fn is_caught_up(&self) -> bool {
        self.newest().is_none_or(|newest| {
            let position = self.database.position();
            position.is_some_and(|position| position.reached(&newest))
        })
    }

    /// Once enabled, the future resolves at the next [`DatabaseHandle::notify_readers`].
    pub(crate) fn advanced(&self) -> Notified<'_> {
        self.advanced.notified()
    }

    pub(crate) fn notify_readers(&self) {
        self.advanced.notify_waiters();
    }

    /// The position after the last committed transaction that the writer was given.
    pub(crate) fn newest(&self) -> Option<Position> {
        *self.newest.lock()
    }

    /// Returns a shared view of [`DatabaseHandle::newest`] that does not keep the files open.
    pub(crate) fn watch_newest(&self) -> CommittedPosition {
        self.newest.clone()
    }

    /// Records the committed position, which the files may lack. No older copy may replace them.
    pub(crate) fn set_committed(&self, committed: Position) {
        *self.newest.lock() = Some(committed);
    }

    /// Takes the committed transactions from the inbox, after adding their requests to the request table.
    pub(crate) fn take_committed(&self) -> Vec<CommittedWrite> {
        let mut inbox = self.inbox.lock();
        let mut requests = self.requests.lock();
        for committed in inbox.iter() {
            requests.note(&committed.transaction);
        }
        std::mem::take(&mut *inbox)
    }

    /// Reports that the transaction that leads to `next` will never be applied.
    pub(crate) fn refused(&self, next: Position, why: &'static str) {
        self.post(move |writer| writer.refused(next, why));
    }

    /// Reports that the outcome of the transaction that leads to `next` is unknown.
    pub(crate) fn on_proposal_lost(&self, next: Position) {
        self.post(move |writer| writer.on_proposal_lost(next));
    }

    /// Fails all requests in flight, because the database was deleted.
    pub(crate) fn mark_deleted(&self) {
        self.deleted.store(true, Ordering::Release);
        self.database.end_reads();
        self.read_transactions.end_all();
        self.post(Writer::mark_deleted);
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.deleted.load(Ordering::Acquire)
    }

    /// Stops all writes to the files, because another copy replaces them.
    pub(crate) async fn mark_replaced(&self) {
        self.replaced.store(true, Ordering::Release);
        self.read_transactions.end_all();
        // Ignore the error: a writer that has panicked has already shut the node down.
        let _ = self.ask(Writer::mark_replaced).await;
    }

    pub(crate) fn is_replaced(&self) -> bool {
        self.replaced.load(Ordering::Acquire)
    }

    /// Whether long reads should release the files, because the database was deleted or is being replaced.
    pub(crate) fn is_closing(&self) -> bool {
        self.is_deleted() || self.is_replaced()
    }

    /// Returns the request table. It has at least the requests of every state that readers have seen. Returns `None` if
    /// the writer has stopped.
    pub(crate) async fn requests(&self) -> Option<TableSnapshot> {
        self.with_requests(|table| table.snapshot()).await
    }

    /// Runs `job` on the request table. Returns `None` if the writer has stopped.
    pub(crate) async fn with_requests<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut RequestTable) -> T + Send + 'static,
    ) -> Option<T> {
        self.ask(|writer| job(&mut writer.requests.lock()))
            .await
            .ok()
    }

    /// Makes the request table durable in the database's directory, without the writer. Blocks.
    pub(crate) fn save_requests(&self, directory: &DiskPath) -> std::io::Result<()> {
        let _saving = self.saving_requests.lock();
        let unsaved = self.requests.lock().unsaved();
        if let Some(table) = unsaved {
            let saved = table.save(directory)?;
            self.requests.lock().note_saved(saved);
        }
        Ok(())
    }

    /// Returns the ids of the writes in flight, and the table of applied ones, without waiting for a busy writer. The stages are read
    /// in the order in which a request passes through them, so none is missed.
    pub(crate) fn last_requests(&self) -> (Vec<RequestId>, TableSnapshot) {
        let mut begun = self.undecided.to_vec();
        let inbox = self.inbox.lock();
        let committed = inbox.iter().map(|it| it.transaction.header().request);
        begun.extend(committed.flatten());
        (begun, self.requests.lock().snapshot())
    }

    /// Reads the given pages, skipping unreadable ones. Works even on a copy that is damaged or at an unknown position.
    pub(crate) async fn read_intact_pages(
        &self,
        pages: Vec<PageNo>,
    ) -> Vec<(PageNo, [u8; PAGE_SIZE])> {
        let read = self.ask(|writer| {
            let read = |page| {
                let mut image = [0; PAGE_SIZE];
                writer.owner.page(page, &mut image).ok()?;
                Some((page, image))
            };
            pages.into_iter().filter_map(read).collect()
        });
        read.await.unwrap_or_default()
    }

    fn stopped(&self) -> EngineError {
        EngineError::Poisoned {
            database: self.id,
            reason: "its writer stopped".to_owned(),
        }
    }

    /// Ends all requests in flight with an unknown outcome, because this node no longer leads.
    pub(crate) fn step_down(&self) {
        self.read_transactions.end_all();
        self.post(Writer::step_down);
    }

    /// Lets the writer write its dirty pages, if it has applied nothing since the last call.
    pub(crate) fn flush_if_idle(&self) {
        if self.database.has_dirty_pages() {
            self.post(Writer::flush_if_idle);
        }
    }

    /// Whether the request table takes memory that other databases may need.
    pub(crate) fn has_many_requests(&self) -> bool {
        self.requests.try_lock().is_none_or(|it| it.is_large())
    }

    /// Returns the position if the files are as they were opened, and need nothing before they close.
    pub(crate) fn unchanged_position(&self) -> Option<Position> {
        let is_unchanged = self.newest().is_none()
            && self.is_at_rest()
            && self.requests.try_lock()?.unsaved().is_none();
        self.opened_as_expected
            .get()
            .copied()
            .filter(|_| is_unchanged)
    }

    /// Lets the writer close its connection until it is needed again.
    pub(crate) fn disconnect(&self) {
        self.post(|writer| writer.owner.disconnect());
    }

    /// Makes all committed transactions durable in the database's own files. The work begins before the future is polled.
    pub(crate) fn persist(
        &self,
    ) -> impl Future<Output = Result<Position, EngineError>> + Send + use<> {
        self.persist_with(ShortWal::Checkpoint)
    }

    pub(crate) fn persist_with(
        &self,
        short_wal: ShortWal,
    ) -> impl Future<Output = Result<Position, EngineError>> + Send + use<> {
        let (done, result) = oneshot::channel();
        self.post(move |writer| writer.persist(done, short_wal));
        let stopped = self.stopped();
        async move { result.await.unwrap_or(Err(stopped)) }
    }

    /// Does `work` on a SQL thread while writes continue, then hands its result to the writer. The files stay open meanwhile.
    pub(super) fn run_in_background<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
        then: impl FnOnce(&mut Writer, T) + Send + 'static,
    ) {
        let strand = self.strand.clone();
        self.context.environment.threads.run(Box::new(move || {
            let result = catch_unwind(AssertUnwindSafe(work));
            // A panic in `work` is rethrown on the writer. If the writer has stopped, its next job reports that.
            let _ = strand.post(between_writes(|writer| {
                then(writer, result.unwrap_or_else(|panic| resume_unwind(panic)))
            }));
        }));
    }

    /// Waits until the writer has applied all that was committed before. Returns false if it has stopped.
    pub(crate) async fn wait_drained(&self) -> bool {
        // Skip the queue if the writer is idle: a new leader calls this for thousands of idle databases.
        self.is_at_rest() || self.ask(|_| ()).await.is_ok()
    }

    /// Whether the files have failed or have wrong content. No request may be answered from them.
    pub(crate) fn is_damaged(&self) -> bool {
        self.damaged.load(Ordering::Acquire) || self.database.damage().is_some()
    }

    /// Describes the damage that keeps the local copy from serving requests, if any.
    pub(crate) fn damage(&self) -> Option<String> {
        let cause = match (self.database.damage(), self.database.position()) {
            (Some(cause), _) => cause,
            (None, None) => "its content is at no known position",
            (None, Some(_)) if self.is_damaged() => "its files lack committed transactions",
            (None, Some(_)) => return None,
        };
        let advice = self.advice.lock();
        Some(match &*advice {
            Some(advice) => format!("{cause}; {advice}"),
            None => cause.to_owned(),
        })
    }

    /// Marks the local copy as damaged, and adds advice for the operator to [`DatabaseHandle::damage`].
    pub(crate) fn mark_unrepairable(&self, advice: String) {
        *self.advice.lock() = Some(advice);
        self.mark_damaged();
    }

    /// Marks the local copy as damaged, until it is replaced or the node restarts.
    pub(crate) fn mark_damaged(&self) {
        self.damaged.store(true, Ordering::Release);
    }

    pub(crate) fn is_at_rest(&self) -> bool {
        self.strand.is_at_rest()
    }

    /// Runs `callback` on the writer, and returns its result.
    pub(super) fn ask<A: Send + 'static>(
        &self,
        callback: impl FnOnce(&mut Writer) -> A + Send + 'static,
    ) -> oneshot::Receiver<A> {
        let (done, answer) = oneshot::channel();
        self.post(move |writer| {
            let answer = callback(writer);
            // Ignore a failed send: the caller may have been cancelled.
            let _ = eager::scope(|| done.send(answer));
        });
        answer
    }

    /// Queues a job even if the queue is full.
    pub(super) fn post(&self, job: impl FnOnce(&mut Writer) + Send + 'static) {
        if let Err(error) = self.strand.post(between_writes(job)) {
            self.on_writer_panic(error);
        }
    }

    /// Fails the node, because the writer has panicked.
    fn on_writer_panic(&self, error: PostError) {
        self.mark_damaged();
        let reason = format!("the writer of database {} stopped: {error}", self.id);
        self.context.fail(reason);
    }

    /// Rolls back the interactive transaction with the id `name`, if it is open.
    pub(crate) fn abandon(&self, name: RequestId) {
        if !self.read_transactions.end(name) {
            self.post(move |writer| _ = writer.write_lock().roll_back(name));
        }
    }

    /// Whether the local copy has no transaction yet, or is at no known position.
    pub(crate) fn is_empty(&self) -> bool {
        let position = self.database.position();
        position.is_none_or(|at| at.seq == Seq::ZERO)
    }

    /// The failure of a request that ends because of [`Self::is_closing`].
    pub(crate) fn closing_failure(&self) -> Failure {
        if self.is_deleted() {
            return Failure::no_database(self.uuid());
        }
        let text = "this copy is being replaced; start again";
        Failure::unavailable(text).retry_after(Duration::from_secs(1))
    }

    /// Wraps an output so that it refuses further pieces once the handle is closing.
    pub(crate) fn while_open(self: Arc<Self>, mut output: DumpOutput) -> DumpOutput {
        Box::new(move |piece| !self.is_closing() && output(piece))
    }
}

/// Wraps a job that is not a write: proposes the pending batch of writes first, and resumes waiting writes afterwards.
fn between_writes(job: impl FnOnce(&mut Writer)) -> impl FnOnce(&mut Writer) {
    move |writer| {
        writer.propose_batch();
        writer.note_written();
        job(writer);
        writer.write_lock().advance();
    }
}

#[cfg(test)]
impl DatabaseHandle {
    /// Blocks the writer until the result is dropped.
    pub(crate) async fn hold_writer(&self) -> std::sync::mpsc::Sender<()> {
        let held = self.hold_writer_next();
        while !self.strand.is_empty() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        held
    }

    /// Blocks the writer after the jobs that are queued now.
    pub(crate) fn hold_writer_next(&self) -> std::sync::mpsc::Sender<()> {
        let (held, released) = std::sync::mpsc::channel();
        self.post(move |_| {
            // Nothing is ever sent, so this blocks until the sender is dropped.
            let _ = released.recv();
        });
        held
    }

    pub(crate) fn free_permits(&self) -> usize {
        self.permits.available_permits()
    }

    pub(crate) fn break_writer(&self) {
        self.post(|_| panic!("on purpose"));
    }

    /// Waits until `count` jobs are queued, not counting one that runs.
    pub(crate) async fn wait_queued(&self, count: usize) {
        while self.strand.len() < count {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}
