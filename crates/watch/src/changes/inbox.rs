//! The queue of transaction batches that the local copy has applied and its decoder has not processed yet.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tidemark_engine::{Batch, Listener};
use tidemark_host::budget::{Holder, Reservation};
use tidemark_protocol::Position;
use tokio::sync::Notify;

use super::context::Context;

/// The extra size charged for a batch that pins a snapshot or a large record's file, so that only a few can be queued.
const PINNED_BYTES: usize = 16 << 20;

pub(super) struct Inbox {
    queue: Mutex<Queue>,
    changed: Notify,
    own_bytes_max: usize,
}

struct Queue {
    batches: VecDeque<Arc<Batch>>,
    bytes: Reservation,
    published: Option<Position>,
}

impl Inbox {
    pub(super) fn new(context: &Context, holder: Holder) -> Self {
        Self {
            queue: Mutex::new(Queue {
                batches: VecDeque::new(),
                bytes: Reservation::empty(context.metrics.inbox_bytes.clone(), holder),
                published: None,
            }),
            changed: Notify::new(),
            own_bytes_max: context.config.inbox_bytes,
        }
    }

    /// Waits until there may be work for a decoder that is at this position.
    pub(super) async fn wait(&self, at: Position) {
        loop {
            self.changed.notified().await;
            let queue = self.queue.lock();
            if queue.published != Some(at) || !queue.batches.is_empty() {
                return;
            }
        }
    }

    /// Removes all batches up to `to`. Returns those after `from`, or `None` if they do not form a chain from `from` to `to`.
    pub(super) fn take(&self, from: Position, to: Position) -> Option<Vec<Arc<Batch>>> {
        let mut queue = self.queue.lock();
        let due = queue.batches.iter().take_while(|it| to.reached(&it.next()));
        let count = due.count();
        let mut batches: Vec<_> = queue.batches.drain(..count).collect();
        queue.bytes.shrink(batches.iter().map(|it| bytes(it)).sum());
        drop(queue);
        batches.retain(|batch| !from.reached(&batch.next()));
        let follow = |at, batch: &Arc<Batch>| (batch.base() == at).then(|| batch.next());
        (batches.iter().try_fold(from, follow)? == to).then_some(batches)
    }

    pub(super) fn clear(&self) {
        self.queue.lock().clear();
    }
}

impl Queue {
    fn clear(&mut self) {
        self.batches.clear();
        self.bytes.clear();
    }
}

impl Listener for Inbox {
    fn applying(&self, batch: &Arc<Batch>) {
        let mut queue = self.queue.lock();
        let pool = queue.bytes.pool();
        let is_full = queue.bytes.amount() > self.own_bytes_max || pool.used() > pool.size();
        let last = queue.batches.back();
        if is_full || last.is_some_and(|last| last.next() != batch.base()) {
            queue.clear();
        }
        queue.bytes.grow(bytes(batch));
        queue.batches.push_back(Arc::clone(batch));
    }

    fn published(&self, position: Option<Position>) {
        let mut queue = self.queue.lock();
        queue.published = position;
        if position.is_none() {
            // The copy is unreadable. Drop the batches: they may keep its files open, which a repair must replace.
            queue.clear();
        }
        drop(queue);
        self.changed.notify_one();
    }
}

fn bytes(batch: &Batch) -> usize {
    let pins_file = batch.transactions().iter().any(|it| it.memory_bytes() == 0);
    batch.bytes() + usize::from(pins_file || batch.pins_snapshot()) * PINNED_BYTES
}
