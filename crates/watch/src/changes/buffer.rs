//! The buffer that a decoder shares with its consumers: the recent entries, and the status of the local copy.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tidemark_host::budget::{Holder, Reservation};
use tidemark_protocol::{Failure, Position};

use super::context::Context;
use super::entry::Entry;

pub(super) struct Buffer {
    /// The state that the decoder has reached. It is `None` until the decoder has read the tables.
    pub(super) head: Option<Position>,
    /// A recent position of the local copy. If `head` is older, the decoder is lagging.
    pub(super) applied: Option<Position>,
    /// The reason why the copy may be missing transactions.
    pub(super) stale: Option<&'static str>,
    /// Consumers get this failure once the decoder has ended.
    pub(super) ended: Option<Failure>,
    /// The total number of file-backed entries added so far.
    pub(super) spooled_count: u64,
    /// The entries leading up to `head`, oldest first. There may be gaps.
    entries: VecDeque<Arc<Entry>>,
    bytes: Reservation,
    /// The start position of the last fill that `claim_fill` granted.
    claimed: Mutex<Option<Position>>,
}

/// The result of looking up the entry after a position.
pub(super) enum Lookup<'b> {
    Entry(&'b Arc<Entry>),
    /// The decoder has not passed the position yet.
    Nothing,
    /// The entry is not buffered, and must be rebuilt from the history.
    Gap,
    /// The position is of a divergent history: the database passed its sequence number in another state.
    Lost,
}

impl Buffer {
    pub(super) fn new(context: &Context, holder: Holder) -> Self {
        Self {
            head: None,
            applied: None,
            stale: None,
            ended: None,
            spooled_count: 0,
            entries: VecDeque::new(),
            bytes: Reservation::empty(context.metrics.buffer_bytes.clone(), holder),
            claimed: Mutex::default(),
        }
    }

    pub(super) fn after(&self, at: Position) -> Lookup<'_> {
        match self
            .head
            .filter(|head| *head != at)
            .map(|head| at.age(&head))
        {
            None | Some(Ordering::Greater) => return Lookup::Nothing,
            Some(Ordering::Equal) => return Lookup::Lost,
            Some(Ordering::Less) => {}
        }
        match self.entries.get(self.index_after(at)) {
            Some(entry) if entry.header.base == at => Lookup::Entry(entry),
            Some(entry) if at.reached(&entry.header.base) => Lookup::Lost,
            Some(_) | None => Lookup::Gap,
        }
    }

    pub(super) fn push(&mut self, entry: Entry, context: &Context) {
        assert_eq!(
            self.head,
            Some(entry.header.base),
            "an entry is out of order"
        );
        self.head = Some(entry.header.next);
        self.append(Arc::new(entry));
        self.trim(context, 1);
    }

    /// Whether a consumer with a table filter may replay all tables to fill the gap after `at`. Refused until the previous such
    /// replay's first entry is buffered.
    pub(super) fn claim_fill(&self, at: Position) -> bool {
        let mut claimed = self.claimed.lock();
        let is_free = claimed.is_none_or(|last| matches!(self.after(last), Lookup::Entry(_)));
        let is_granted = is_free && matches!(self.after(at), Lookup::Gap);
        if is_granted {
            *claimed = Some(at);
        }
        is_granted
    }

    /// Returns the position at which the gap after `at` ends, if there is a gap and an entry follows it.
    pub(super) fn gap_end(&self, at: Position) -> Option<Position> {
        let next = self.entries.get(self.index_after(at))?;
        Some(next.header.base).filter(|base| !at.reached(base))
    }

    /// Inserts entries replayed from the history into a gap. They must cover all tables.
    pub(super) fn fill(&mut self, entries: &[Arc<Entry>], context: &Context) {
        // Keep file-backed entries only while the spool has plenty of space, so that the replay's next files still fit.
        let spool = &context.metrics.spool_bytes;
        let takes_files = spool.used() <= spool.size() / 4;
        let Some(first) = entries.first() else {
            return;
        };
        let mut later = self.entries.split_off(self.index_after(first.header.base));
        let gap_end = later.front().map(|it| it.header.base).or(self.head);
        for entry in entries {
            let is_in_gap = gap_end.is_some_and(|end| end.reached(&entry.header.next));
            if is_in_gap && (takes_files || !entry.is_spooled()) {
                self.append(Arc::clone(entry));
            }
        }
        self.entries.append(&mut later);
        self.trim(context, 1);
    }

    fn append(&mut self, entry: Arc<Entry>) {
        self.spooled_count += u64::from(entry.is_spooled());
        self.bytes.grow(entry.bytes);
        self.entries.push_back(entry);
    }

    fn index_after(&self, at: Position) -> usize {
        self.entries
            .partition_point(|it| at.reached(&it.header.next))
    }

    /// Sets `head` to `to` without adding entries for the skipped transactions.
    pub(super) fn jump(&mut self, to: Position) {
        // Drop all entries unless `to` is at or after the head in the same epoch, because it may not descend from them.
        let follows = |head: Position| head == to || (head.epoch == to.epoch && head.seq < to.seq);
        if !self.head.is_some_and(follows) {
            self.remove(|_| true);
        }
        self.head = Some(to);
        *self.claimed.get_mut() = None;
    }

    /// Evicts the oldest entries until the size limits are met, but keeps at least `kept` entries.
    pub(super) fn trim(&mut self, context: &Context, kept: usize) {
        let metrics = &context.metrics;
        let (all, decoders) = (&metrics.buffer_bytes, metrics.decoders.used().max(1));
        let is_over = |bytes: &Reservation| {
            bytes.amount() > context.config.buffer_bytes
                || (all.used() > all.size() && bytes.amount() > all.size() / decoders)
        };
        while self.entries.len() > kept
            && is_over(&self.bytes)
            && let Some(oldest) = self.entries.pop_front()
        {
            self.bytes.shrink(oldest.bytes);
        }
    }

    pub(super) fn remove(&mut self, is_removed: impl Fn(&Entry) -> bool) {
        self.entries.retain(|entry| !is_removed(entry));
        let left: usize = self.entries.iter().map(|entry| entry.bytes).sum();
        self.bytes.shrink(self.bytes.amount() - left);
    }
}
