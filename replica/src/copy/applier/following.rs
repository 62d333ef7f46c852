//! Following the stream: the applier reports the copy's position and applies the transactions that come.

use std::sync::Arc;
use std::time::Duration;

use tidemark_engine::{ApplyError, ImageReceiver};
use tidemark_host::budget::Holder;
use tidemark_protocol::trace::TARGET;
use tidemark_protocol::{LocalId, Transaction};
use tidemark_replication::stream::ReplicaMessage;
use tracing::{Span, debug, debug_span, field};

use super::{Applier, DROPPED_PAUSE, NOT_YET_REPLIES_MAX, PARENT_PAUSE_MIN, PAUSE_MAX, Phase};
use crate::copy::set_aside::is_superseded;
use crate::copy::{Command, DatabaseCopy};
use crate::copy_status::Condition;
use crate::outbox::Outbox;

impl Applier {
    pub(super) fn on_connected(&mut self, copy: &Arc<DatabaseCopy>, outbox: Arc<Outbox>) {
        if self
            .outbox
            .as_ref()
            .is_some_and(|known| known.number() >= outbox.number())
        {
            return; // a repeated or late command
        }
        self.outbox = Some(outbox);
        self.has_applied = false;
        self.withheld = 0;
        self.go_idle();
        self.follow(copy);
    }

    pub(super) fn on_disconnected(&mut self, copy: &Arc<DatabaseCopy>, number: u64) {
        if !self.is_on_connection(number) {
            return;
        }
        self.outbox = None;
        self.go_idle();
        self.publish(copy, Condition::Detached);
    }

    /// Sends the copy's position to the source, if there is a connection and the position is known.
    pub(super) fn follow(&mut self, copy: &Arc<DatabaseCopy>) {
        let Some(outbox) = &self.outbox else { return };
        let position = self.readable_position();
        if position.is_none() && self.damaged.is_none() {
            return; // not open yet
        }
        let position = position.filter(|_| !is_superseded(&copy.directory()));
        copy.ask_to_follow(outbox, position.is_none(), || {
            outbox.control(ReplicaMessage::Follow {
                database: self.id,
                position,
            });
        });
        let (phase, condition) = match position {
            Some(_) => (Phase::Following, Condition::Following),
            None => (Phase::ImageRequested, Condition::Resyncing),
        };
        self.phase = phase;
        self.publish(copy, condition);
    }

    pub(super) fn on_transactions(
        &mut self,
        copy: &Arc<DatabaseCopy>,
        transactions: &[Transaction],
    ) {
        let budget = self.resources.budget();
        if self.asleep.is_some() && budget.is_far_over_open_limit() {
            // Close the copy again after this batch: resources are short, and transactions can open copies faster than idle ones close.
            copy.send(Command::Sleep);
        } else {
            copy.touch();
        }
        let reserve = |_| budget.reserve_to_open_for_commit(Holder::of(self.id));
        let files = self.asleep.and_then(reserve);
        if !self.wake(copy) {
            return;
        }
        drop(files);
        let (Phase::Following, Some((owner, _))) = (&self.phase, &mut self.files) else {
            return; // sent before the source got the request for an image
        };
        if let Err(error) = copy.restricted.store(|| copy.directory()) {
            return self.on_storage_error(copy, error);
        }
        fail::fail_point!("replica::before_apply");
        let span = apply_span(self.id, transactions);
        match owner.apply(transactions) {
            Ok(position) => {
                drop(span);
                fail::fail_point!("replica::after_apply");
                self.backoff.reset();
                if self.paused.take().is_some() || !self.has_applied {
                    // Discard any partial image from an earlier attempt: this source continues with transactions.
                    ImageReceiver::discard(&copy.directory());
                }
                self.has_applied = true;
                self.withheld = 0;
                self.publish(copy, Condition::Following);
                if let Some(outbox) = &self.outbox {
                    outbox.confirm(self.id, position);
                }
                self.resources
                    .metrics
                    .applied_transactions
                    .inc_by(transactions.len() as u64);
                self.resources.metrics.applied_batches.inc();
                self.checkpoint_if_due(copy);
            }
            Err(ApplyError::Storage(error)) => self.on_storage_error(copy, error),
            Err(error @ ApplyError::Checksum { .. }) => {
                tracing::error!(db = %self.id, %error, "a copy has diverged");
                self.resources.metrics.resync("diverged");
                self.set_damaged(copy, &error.to_string());
                self.request_resync(copy);
            }
            Err(error) => {
                tracing::warn!(db = %self.id, %error, "a copy cannot be continued");
                self.resources.metrics.resync("base");
                self.request_resync(copy);
            }
        }
    }

    pub(super) fn on_dropped(&mut self, copy: &Arc<DatabaseCopy>) {
        if self.outbox.as_ref().is_some_and(|it| it.is_to_parent()) {
            // The database may still exist, but be outside the parent's jurisdictions or not fit on its disk.
            copy.mark_refused();
            return self.retry_parent(copy, PAUSE_MAX);
        }
        // Keep the files and retry: only the catalogue decides on deletion. The source may also get the database a little after its
        // own catalogue lists it.
        self.go_idle();
        self.publish(copy, Condition::Detached);
        self.retry_after(copy, DROPPED_PAUSE);
    }

    pub(super) fn on_not_yet(&mut self, copy: &Arc<DatabaseCopy>) {
        if self.withheld >= NOT_YET_REPLIES_MAX {
            copy.mark_refused();
        }
        self.retry_parent(copy, DROPPED_PAUSE);
    }

    fn retry_parent(&mut self, copy: &Arc<DatabaseCopy>, pause_max: Duration) {
        self.go_idle();
        self.publish(copy, Condition::Detached);
        let pause = PARENT_PAUSE_MIN * 2_u32.saturating_pow(self.withheld.into());
        self.withheld = self.withheld.saturating_add(1);
        self.retry_after(copy, pause.min(pause_max));
    }

    /// Schedules a new subscription on the current connection, after `pause`.
    pub(super) fn retry_after(&self, copy: &Arc<DatabaseCopy>, pause: Duration) {
        let Some(number) = self.outbox.as_ref().map(|outbox| outbox.number()) else {
            return;
        };
        let copy = Arc::clone(copy);
        self.resources.runtime.spawn(async move {
            tokio::time::sleep(pause).await;
            copy.send(Command::Retry(number));
        });
    }

    pub(super) fn on_retry(&mut self, copy: &Arc<DatabaseCopy>, number: u64) {
        if !self.is_on_connection(number) || !matches!(self.phase, Phase::Idle) {
            return;
        }
        if self.resyncs_failed > 0 {
            self.request_resync(copy); // remains of the last image may still be on their way
        } else {
            self.follow(copy);
        }
    }
}

/// Returns the tracing span for applying a batch, and logs its request ids. It is a root span, as a batch has many requests.
fn apply_span(database: LocalId, transactions: &[Transaction]) -> Span {
    let span = debug_span!(
        target: TARGET,
        parent: None,
        "apply",
        db = %database,
        transactions = transactions.len(),
        position = transactions.last().map(|last| field::display(last.header().next)),
    );
    if !span.is_disabled() {
        let named = transactions.iter().filter_map(|one| one.header().request);
        for request in named {
            debug!(target: TARGET, parent: &span, %request, "applies");
        }
    }
    span
}
