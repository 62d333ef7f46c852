//! Catch-up builds the changes that a consumer needs and the shared buffer lacks: a snapshot, a net change, or past transactions.
//!
//! It runs as its own task, so it releases its SQLite snapshot and concurrency permit even if the consumer is never polled again.

use std::sync::Arc;
use std::time::Duration;

use tidemark_host::budget::Permit;
use tidemark_protocol::changes::ChangesRequest;
use tidemark_protocol::{Failure, FailureKind, Position};
use tidemark_rows::Pages;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

use super::buffer::{Buffer, Lookup};
use super::context::{Context, CurrentView, Job, interrupted, unavailable};
use super::decoder::Decoders;
use super::encoder::{self, Encoder};
use super::entry::{Entry, Header};
use super::layouts::CountedLayouts;
use super::pages;
use super::past::{Past, Replay, differing_pages};
use super::selection::Selection;

/// A replay ends after its consumer has read nothing for this many `replay_idle` periods, even if no other stream waits.
const IDLE_PERIODS_MAX: usize = 30;
/// A busy replay keeps its permit for at least this multiple of its startup time, because yielding means starting again.
const TIME_SLICE_FACTOR: u32 = 4;

/// A batch of consecutive entries, or the error that ended the catch-up.
type Batch = Result<Vec<Arc<Entry>>, Failure>;

/// The consumer's handle to a catch-up task. Dropping it cancels the task.
pub(super) struct CatchUp {
    batches: mpsc::Receiver<Batch>,
    has_delivered: bool,
}

/// The sending half of a catch-up, which its task owns.
pub(super) struct Producer {
    context: Arc<Context>,
    selection: Arc<Selection>,
    batches: mpsc::Sender<Batch>,
}

impl CatchUp {
    pub(super) fn spawn<F>(
        context: &Arc<Context>,
        selection: &Arc<Selection>,
        work: impl FnOnce(Producer) -> F,
    ) -> Self
    where
        F: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let (sender, batches) = mpsc::channel(1);
        let work = work(Producer {
            context: Arc::clone(context),
            selection: Arc::clone(selection),
            batches: sender.clone(),
        });
        tokio::spawn(async move {
            let outcome = tokio::select! {
                biased;
                () = sender.closed() => return,
                outcome = work => outcome,
            };
            if let Err(failure) = outcome {
                // Sending fails only if the consumer was dropped.
                let _ = sender.send(Err(failure)).await;
            }
        });
        Self {
            batches,
            has_delivered: false,
        }
    }

    /// Returns the next batch, or `None` when the task has finished and the consumer must look up its next entry. Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<Batch> {
        let Some(batches) = self.batches.recv().await else {
            return (!self.has_delivered).then(|| Err(interrupted()));
        };
        self.has_delivered = true;
        Some(batches)
    }
}

impl Producer {
    pub(super) async fn send_current_snapshot(
        self,
        present: CurrentView,
        _permit: Permit,
    ) -> Result<(), Failure> {
        let selection = Arc::clone(&self.selection);
        self.produce_entry(move |job| {
            // The braces move all of `present` into the closure, not only its view, so that the database stays open.
            let CurrentView { view, .. } = &{ present };
            snapshot(job, &selection, view.position(), &pages::of_view(job, view))
        })
        .await
    }

    pub(super) async fn send_past_snapshot(self, at: Position) -> Result<(), Failure> {
        let (past, _permit) = self.past(at, self.context.config.wait_max).await?;
        self.context.metrics.replays.inc();
        let state = past.state(self.selection.database, at).await?;
        let selection = Arc::clone(&self.selection);
        self.produce_entry(move |job| snapshot(job, &selection, at, &pages::of_past(job, &*state)))
            .await
    }

    /// Produces the net change between two states. With `guesses_renames` it detects renames as 0.2.0 did.
    pub(super) async fn send_net_change(
        self,
        header: Header,
        guesses_renames: bool,
    ) -> Result<(), Failure> {
        let (past, _permit) = self.past(header.base, self.context.config.wait_max).await?;
        self.context.metrics.replays.inc();
        let old = past.state(self.selection.database, header.base).await?;
        let new = past.state(self.selection.database, header.next).await?;
        let selection = Arc::clone(&self.selection);
        self.produce_entry(move |job| {
            let differing = differing_pages(old.hashes(), new.hashes());
            let (old, new) = (pages::of_past(job, &*old), pages::of_past(job, &*new));
            let ChangesRequest { format, tables, .. } = &selection.request;
            let layouts = CountedLayouts::new(&job.context, selection.database);
            let mut encoder = match guesses_renames {
                true => Encoder::guessing_renames(layouts, &old, *format, tables.as_ref())?,
                false => Encoder::open(layouts, &old, *format, tables.as_ref())?,
            };
            encoder.advance(&job.context, header, (&old, &new), differing)
        })
        .await
    }

    /// Replays the history from a position until the buffer has the next entry, the consumer is too slow, or its time slice is over
    /// and other streams wait. It waits up to `wait_max` for a replay permit.
    pub(super) async fn replay(
        self,
        from: Position,
        buffer: watch::Receiver<Buffer>,
        wait_max: Duration,
    ) -> Result<(), Failure> {
        let (context, selection) = (&self.context, &self.selection);
        let (past, _permit) = self.past(from, wait_max).await?;
        if matches!(buffer.borrow().after(from), Lookup::Entry(it) if selection.can_share(it)) {
            // Another replay has filled the gap meanwhile.
            self.deliver(Vec::new());
            return Ok(());
        }
        context.metrics.replays.inc();
        // If other streams are waiting, decode all tables despite the consumer's filter, so that they can share the entries.
        let has_all = selection.request.tables.is_none();
        let is_for_others =
            !has_all && context.replays.has_waiters() && buffer.borrow().claim_fill(from);
        let (began, mut slice_ends) = (Instant::now(), None);
        let replay = Replay::begin(past, selection.database, from, &context.config.folder).await?;
        let mut replaying = ReplayState {
            replay,
            encoder: None,
            is_for_others,
            selection: Arc::clone(selection),
        };
        while let Some(send_slot) = self.wait_for_capacity().await {
            let at = replaying.replay.position();
            let is_buffered = !matches!(buffer.borrow().after(at), Lookup::Gap);
            let must_yield = slice_ends.is_some_and(|end| Instant::now() >= end)
                && context.replays.has_waiters();
            if replaying.is_at_end() || (at != from && (is_buffered || must_yield)) {
                break;
            }
            if !replaying.replay.load().await? {
                let database = selection.database;
                return Err(unavailable(format!(
                    "this node's history of database {database} has nothing after position {at} yet: try again"
                )));
            }
            let gap_end = buffer.borrow().gap_end(at);
            let next_batch = move |job: &Job| {
                let mut entries = Vec::new();
                let outcome = replaying.next_batch(job, gap_end, &mut entries);
                Ok((entries, outcome.map(|()| replaying)))
            };
            let (mut entries, outcome) = context
                .run(next_batch)
                .await
                .unwrap_or_else(|failure| (Vec::new(), Err(failure)));
            let length = context
                .config
                .replay_turn
                .max(began.elapsed() * TIME_SLICE_FACTOR);
            slice_ends.get_or_insert(began + length);
            if has_all || is_for_others {
                Decoders::fill(context, selection, &buffer, &entries);
            }
            let unfit = entries
                .iter()
                .position(|it| is_for_others && !selection.can_share(it));
            entries.truncate(unfit.unwrap_or(usize::MAX));
            // Send the entries before checking for an error, so that the consumer gets everything up to it.
            send_slot.send(Ok(entries));
            if unfit.is_some() || (is_for_others && outcome.is_err()) {
                // The consumer retries with a replay of only its own tables.
                break;
            }
            replaying = outcome?;
        }
        Ok(())
    }

    async fn past(
        &self,
        at: Position,
        wait_max: Duration,
    ) -> Result<(Arc<dyn Past>, Permit), Failure> {
        let Some(past) = self.context.past.clone() else {
            let text = format!(
                "this node has no history of position {at}: begin again with since=snapshot"
            );
            return Err(Failure::new(FailureKind::Gone, text));
        };
        Ok((past, self.context.replays.take(wait_max).await?))
    }

    async fn produce_entry(
        &self,
        make: impl FnOnce(&Job) -> Result<Entry, Failure> + Send + 'static,
    ) -> Result<(), Failure> {
        let entry = self.context.run(make).await?;
        self.deliver(vec![Arc::new(entry)]);
        Ok(())
    }

    /// Sends the task's only batch to the consumer.
    fn deliver(&self, entries: Vec<Arc<Entry>>) {
        // The channel is empty, so this fails only if the consumer has gone.
        let _ = self.batches.try_send(Ok(entries));
    }

    /// Waits for capacity in the channel to the consumer. Returns `None` if the replay must stop and release its permit.
    async fn wait_for_capacity(&self) -> Option<mpsc::Permit<'_, Batch>> {
        for _ in 0..IDLE_PERIODS_MAX {
            match timeout(self.context.config.replay_idle, self.batches.reserve()).await {
                Ok(send_slot) => return send_slot.ok(),
                Err(_) if self.context.replays.has_waiters() => break,
                Err(_) => {}
            }
        }
        None
    }
}

struct ReplayState {
    replay: Replay,
    /// Created with the first batch.
    encoder: Option<Encoder>,
    /// Whether the replay decodes all tables for the shared buffer, although its consumer selected only some.
    is_for_others: bool,
    selection: Arc<Selection>,
}

impl ReplayState {
    /// Decodes about `part_bytes` of entries, none beyond `gap_end`, and then calls `Replay::release`.
    fn next_batch(
        &mut self,
        job: &Job,
        gap_end: Option<Position>,
        entries: &mut Vec<Arc<Entry>>,
    ) -> Result<(), Failure> {
        job.context.check_disk(1)?;
        let mut encoder = match self.encoder.take() {
            Some(encoder) => encoder,
            None => {
                let ChangesRequest { format, tables, .. } = &self.selection.request;
                let tables = tables.as_ref().filter(|_| !self.is_for_others);
                let layouts = CountedLayouts::new(&job.context, self.selection.database);
                Encoder::open(
                    layouts,
                    &pages::of_past(job, &self.replay.state()),
                    *format,
                    tables,
                )?
            }
        };
        let mut bytes = 0;
        while bytes < self.selection.part_bytes
            && !self.is_at_end()
            && gap_end != Some(self.replay.position())
            && let Some(step) = self.replay.step()?
        {
            let header = Header {
                ts_ms: step.commit.ts_ms,
                request: step.commit.request,
                ..Header::between(step.base, step.commit.position)
            };
            let (old, new) = (
                pages::of_past(job, &step.old),
                pages::of_past(job, &step.new),
            );
            let written = step.written.iter().copied();
            let entry = encoder.advance(&job.context, header, (&old, &new), written)?;
            bytes += entry.bytes;
            entries.push(Arc::new(entry));
        }
        self.replay.release();
        self.encoder = Some(encoder);
        Ok(())
    }

    fn is_at_end(&self) -> bool {
        let until = self.selection.request.until;
        until.is_some_and(|until| self.replay.position().reached(&until.claimed()))
    }
}

fn snapshot(
    job: &Job,
    selection: &Selection,
    at: Position,
    state: &dyn Pages,
) -> Result<Entry, Failure> {
    let ChangesRequest { format, tables, .. } = &selection.request;
    encoder::snapshot(
        &job.context,
        selection.database,
        at,
        state,
        *format,
        tables.as_ref(),
    )
}
