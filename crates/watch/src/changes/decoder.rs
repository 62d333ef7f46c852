//! The task that decodes one database's transactions into row changes, and buffers them for change streams.
//!
//! Each round opens a view (a read snapshot), and takes the transactions up to that state from the inbox queue. Transactions are
//! queued before any view shows them, so none is missing unless the inbox overflowed or the local copy skipped to another state. Then
//! the decoder restarts at the current state. Newer transactions wait for the next round, so no change is sent before it is readable.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_engine::{Batch, Listener as _, View};
use tidemark_host::Deadline;
use tidemark_host::budget::Holder;
use tidemark_protocol::changes::Format;
use tidemark_protocol::{DatabaseId, Failure, FailureKind, LocalId, Position};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

use super::buffer::Buffer;
use super::context::{Context, CurrentView, Job, interrupted};
use super::encoder::Encoder;
use super::entry::{Entry, Header};
use super::inbox::Inbox;
use super::layouts::CountedLayouts;
use super::pages::{self, RewoundView};
use super::past::differing_pages;
use super::selection::Selection;
use crate::{CopyInfo, OpenCopy};

/// If new work arrives within this time after two rounds in a row, the decoder sleeps this long to batch it. Waking threads and
/// consumers for every transaction would slow down writes.
const BUSY_WITHIN: Duration = Duration::from_micros(400);
/// The pause before a copy that cannot be read is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The buffer evicts its file-backed entries this long after the last one was added.
const SPOOLED_AGE_MAX: Duration = Duration::from_secs(60);

/// The running decoders of a node, by local id and format.
#[derive(Default)]
pub(super) struct Decoders(Mutex<BTreeMap<(LocalId, Format), DecoderHandle>>);

struct DecoderHandle {
    buffer: watch::Sender<Buffer>,
    /// The decoder last had a consumer at this time.
    used: Instant,
    task: AbortHandle,
}

impl Decoders {
    /// Returns the buffer of a copy, and starts its decoder if needed. The decoder runs while a receiver exists.
    pub(super) fn subscribe(
        context: &Arc<Context>,
        database: DatabaseId,
        copy: &CopyInfo,
        format: Format,
    ) -> watch::Receiver<Buffer> {
        let mut all = context.decoders.0.lock();
        let running = all.entry((copy.id, format)).or_insert_with(|| {
            let holder = Holder::of(copy.id);
            let buffer = watch::Sender::new(Buffer::new(context, holder));
            let decoder = Arc::new(Decoder {
                context: Arc::clone(context),
                database,
                local_id: copy.id,
                format,
                inbox: Arc::new(Inbox::new(context, holder)),
                buffer: buffer.clone(),
            });
            let task = tokio::spawn(decoder.run()).abort_handle();
            DecoderHandle {
                buffer,
                used: Instant::now(),
                task,
            }
        });
        running.used = Instant::now();
        set_stale(&running.buffer, copy);
        running.buffer.subscribe()
    }

    /// Adds entries replayed from the history to a shared buffer, if its decoder still runs.
    pub(super) fn fill(
        context: &Context,
        selection: &Selection,
        buffer: &watch::Receiver<Buffer>,
        entries: &[Arc<Entry>],
    ) {
        let copy = context.copies.find(selection.database);
        let all = context.decoders.0.lock();
        if let Some(running) = copy.and_then(|it| all.get(&(it.id, selection.request.format)))
            && running.buffer.subscribe().same_channel(buffer)
        {
            running.buffer.send_if_modified(|buffer| {
                buffer.fill(entries, context);
                false
            });
        }
    }

    pub(super) fn stop(&self) {
        let all = std::mem::take(&mut *self.0.lock());
        all.values().for_each(|running| running.task.abort());
    }
}

struct Decoder {
    context: Arc<Context>,
    database: DatabaseId,
    local_id: LocalId,
    format: Format,
    inbox: Arc<Inbox>,
    buffer: watch::Sender<Buffer>,
}

/// A guard that notifies the consumers when a decoder exits, even if it was aborted or panicked.
struct ExitGuard<'d>(&'d Decoder, Failure);

impl Drop for ExitGuard<'_> {
    fn drop(&mut self) {
        let Self(decoder, failure) = self;
        let mut all = decoder.context.decoders.0.lock();
        let listed = all.get(&decoder.key());
        if listed.is_some_and(|listed| listed.buffer.same_channel(&decoder.buffer)) {
            all.remove(&decoder.key());
        }
        drop(all);
        decoder.buffer.send_modify(|buffer| {
            buffer.ended = Some(failure.clone());
            buffer.remove(|_| true);
        });
    }
}

impl Decoder {
    fn key(&self) -> (LocalId, Format) {
        (self.local_id, self.format)
    }

    async fn run(self: Arc<Self>) {
        let _counted = self
            .context
            .metrics
            .decoders
            .reserve_anyway(Holder::NODE, 1);
        let mut guard = ExitGuard(&self, interrupted());
        let listeners = self.context.copies.listeners();
        let _listening = listeners.listen(self.local_id, Arc::clone(&self.inbox) as _);
        guard.1 = tokio::select! {
            biased;
            failure = self.poll() => failure,
            failure = self.follow() => failure,
        };
    }

    /// Periodically checks the local copy and trims the buffer. Returns when the copy is gone or the decoder is unused.
    async fn poll(&self) -> Failure {
        let Context { config, copies, .. } = &*self.context;
        let (mut head, mut spooled_count, mut spooled_at) = (None, 0, None);
        let mut applied = None;
        loop {
            sleep(config.poll).await;
            let applied_before = applied.take();
            if self.retire_if_unused() {
                return interrupted();
            }
            // Look the copy up only while there are consumers, so that a replica can evict an unused on-demand copy.
            if !self.buffer.is_closed() {
                match copies.find(self.database) {
                    Some(copy) if copy.id == self.local_id => {
                        applied = copy.position;
                        self.observe(&copy);
                    }
                    Some(_) | None => {
                        return Failure::new(FailureKind::NoDatabase, "the copy is gone");
                    }
                }
            }
            self.buffer.send_if_modified(|buffer| {
                buffer.applied = applied_before;
                // Keep the newest entry if it was added since the last poll: consumers may not have read it yet.
                let is_new = std::mem::replace(&mut head, buffer.head) != buffer.head;
                buffer.trim(&self.context, is_new.into());
                if std::mem::replace(&mut spooled_count, buffer.spooled_count) != spooled_count {
                    spooled_at = Some(Instant::now());
                }
                if spooled_at
                    .take_if(|at| at.elapsed() > SPOOLED_AGE_MAX)
                    .is_some()
                {
                    buffer.remove(Entry::is_spooled);
                }
                false
            });
        }
    }

    fn observe(&self, copy: &CopyInfo) {
        set_stale(&self.buffer, copy);
        // Wake the decoder: listeners are not notified when a closed copy is replaced or found damaged.
        if self.buffer.borrow().head != copy.position {
            self.inbox.published(copy.position);
        }
    }

    /// Unregisters the decoder if it is unused, and returns whether it must exit. The lock keeps new consumers out meanwhile.
    fn retire_if_unused(&self) -> bool {
        let mut all = self.context.decoders.0.lock();
        let Some(running) = all.get_mut(&self.key()) else {
            return true;
        };
        if !self.buffer.is_closed() {
            running.used = Instant::now();
            return false;
        }
        let (tables, config) = (&self.context.table_bytes, &self.context.config);
        let is_low_on_memory = tables.used() > tables.size() / 2;
        let linger = if is_low_on_memory {
            config.poll
        } else {
            config.linger
        };
        running.used.elapsed() >= linger && all.remove(&self.key()).is_some()
    }

    /// Decodes transactions as they are applied. Returns when the local copy has been unreadable for a while.
    async fn follow(self: &Arc<Self>) -> Failure {
        let mut encoder = None;
        let mut failing: Option<Deadline> = None;
        let mut was_soon = false;
        loop {
            let (is_first, head) = (encoder.is_none(), self.buffer.borrow().head);
            let outcome = self.decode_round(encoder.take()).await;
            match outcome {
                Ok(next) => (encoder, failing) = (Some(next), None),
                Err(failure) => {
                    let wait_max = self.context.config.wait_max;
                    let deadline = failing.get_or_insert_with(|| Deadline::after(wait_max));
                    // If the head has moved, only one transaction failed to decode, which affects only the consumers that need it.
                    let is_unreadable = is_first && self.buffer.borrow().head == head;
                    // Do not retry on `Overloaded`: rereading all tables would not help a node that lacks the memory for them.
                    let may_retry =
                        failure.kind.retryable() && failure.kind != FailureKind::Overloaded;
                    if is_unreadable && (deadline.has_passed() || !may_retry) {
                        tracing::info!(db = %self.database, %failure, "a decoder of changes ends");
                        return failure;
                    }
                    self.inbox.clear();
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
            }
            self.buffer.send_modify(|_| ());
            let ended = Instant::now();
            self.inbox.wait(self.head()).await;
            let is_soon = ended.elapsed() < BUSY_WITHIN;
            if std::mem::replace(&mut was_soon, is_soon) && is_soon {
                sleep(BUSY_WITHIN).await;
            }
        }
    }

    fn head(&self) -> Position {
        self.buffer.borrow().head.expect("the first round sets it")
    }

    /// Advances the buffer to the copy's current state. The encoder is at the buffer's head, before and after.
    async fn decode_round(self: &Arc<Self>, encoder: Option<Encoder>) -> Result<Encoder, Failure> {
        let copy = self.context.open(self.database).await?;
        let this = Arc::clone(self);
        let work = move |job: &Job| {
            if let Some(mut encoder) = encoder {
                let present = CurrentView::of(copy.clone())?;
                if let Some(batches) = this.inbox.take(this.head(), present.view.position()) {
                    this.decode(job, &mut encoder, &present.view, &batches)?;
                    return Ok(encoder);
                }
            }
            this.begin(job, &copy)
        };
        self.context.run(work).await
    }

    /// Reads the tables of the present state, and moves the head there.
    fn begin(&self, job: &Job, copy: &OpenCopy) -> Result<Encoder, Failure> {
        copy.wait_for_apply();
        let mut old = CurrentView::of(copy.clone())?;
        let layouts = CountedLayouts::new(&self.context, self.database);
        let mut encoder =
            Encoder::open(layouts, &pages::of_view(job, &old.view), self.format, None)?;
        loop {
            let new = CurrentView::of(copy.clone())?;
            let from = old.view.position();
            if let Some(batches) = self.inbox.take(from, new.view.position()) {
                drop(old);
                self.buffer.send_modify(|buffer| {
                    if buffer.head.is_some_and(|head| head != from) {
                        self.context.metrics.jumps.inc();
                    }
                    buffer.jump(from);
                });
                self.decode(job, &mut encoder, &new.view, &batches)?;
                return Ok(encoder);
            }
            // The inbox overflowed. Skip ahead using only the differing pages: rereading all tables is so slow that it would overflow
            // again.
            let differing = differing_pages(&old.view.known_hashes(), &new.view.known_hashes());
            encoder.skip(
                (
                    &pages::of_view(job, &old.view),
                    &pages::of_view(job, &new.view),
                ),
                differing,
            )?;
            old = new;
        }
    }

    fn decode(
        &self,
        job: &Job,
        encoder: &mut Encoder,
        view: &View,
        batches: &[Arc<Batch>],
    ) -> Result<(), Failure> {
        let context = &*self.context;
        let mut state = RewoundView::new(job, view, batches);
        let mut pending_bytes = 0;
        for transaction in batches.iter().flat_map(|batch| batch.transactions()) {
            let record = transaction.header();
            let header = Header {
                ts_ms: Some(record.proposed_at_ms),
                request: record.request,
                ..Header::between(record.base, record.next)
            };
            let written = Vec::from_iter(transaction.pages());
            let entry = encoder.advance(
                context,
                header,
                (&state.before(), &state.after(&written, record.pages_after)),
                written.iter().map(|(page, _)| *page),
            )?;
            state.apply(&written, record.pages_after);
            context.metrics.decoded.inc();
            // Wake the consumers after every `part_bytes`, or a long round would evict its own entries before they are read.
            pending_bytes += entry.bytes;
            let notifies = pending_bytes >= context.config.part_bytes;
            pending_bytes %= context.config.part_bytes;
            self.buffer.send_if_modified(|buffer| {
                buffer.push(entry, context);
                notifies
            });
        }
        Ok(())
    }
}

fn set_stale(buffer: &watch::Sender<Buffer>, copy: &CopyInfo) {
    buffer.send_if_modified(|it| std::mem::replace(&mut it.stale, copy.stale) != copy.stale);
}
