//! Tracks a local copy's positions and written pages since its last *jump*, a change of state without transactions.
//!
//! A write may occur between opening a query's view and caching its answer. So while a query runs, the timeline records when each
//! page was last written. If some writes went untracked, the answer is cached only for the position that it read.

use std::collections::BTreeMap;
use std::sync::Arc;

use tidemark_protocol::{PageNo, Position};

#[derive(Default)]
pub(super) struct Timeline {
    /// The state after the last batch. Readers may not see it yet.
    pub(super) head: Option<Position>,
    /// Readers see this state or a later one.
    pub(super) visible: Option<Position>,
    jumps: u64,
    /// The last write of each page since `written_since`.
    written: BTreeMap<PageNo, Position>,
    written_since: Option<Position>,
    tickets: Arc<()>,
}

/// The timeline's positions just before a view is opened. Written pages are tracked while any ticket exists.
pub(crate) struct Ticket {
    head: Option<Position>,
    visible: Option<Position>,
    jumps: u64,
    _counted: Arc<()>,
}

impl Ticket {
    /// Whether the timeline had no position yet, so the listener may have missed a batch that is still being applied.
    pub(crate) fn is_first(&self) -> bool {
        self.head.is_none()
    }
}

impl Timeline {
    pub(super) fn ticket(&self) -> Ticket {
        Ticket {
            head: self.head,
            visible: self.visible,
            jumps: self.jumps,
            _counted: Arc::clone(&self.tickets),
        }
    }

    pub(super) fn jump(&mut self, to: Option<Position>) {
        (self.head, self.visible, self.written_since) = (to, to, to);
        self.written.clear();
        self.jumps += 1;
    }

    pub(super) fn write(&mut self, next: Position, pages: &[PageNo], pages_max: usize) {
        if Arc::strong_count(&self.tickets) == 1 || self.written.len() > pages_max {
            self.written.clear();
            self.written_since = self.head;
        }
        // Record the pages even without tickets: a view opened from now on may still show the state before this batch.
        self.written.extend(pages.iter().map(|page| (*page, next)));
        self.head = Some(next);
    }

    /// Whether the batches since the ticket pass through this state.
    pub(super) fn leads_to(&self, ticket: &Ticket, state: Position) -> bool {
        let span = ticket.visible.zip(self.head);
        ticket.jumps == self.jumps
            && span.is_some_and(|(first, last)| includes(state, first) && includes(last, state))
    }

    pub(super) fn has_moved(&self, ticket: &Ticket) -> bool {
        (ticket.jumps, ticket.head) != (self.jumps, self.head)
    }

    /// Whether these pages are certainly the same at the head as in the ticket's view.
    pub(super) fn is_unwritten(&self, ticket: &Ticket, view: Position, pages: &[PageNo]) -> bool {
        #[cfg(test)]
        if crate::queries::tests::Sabotage::Race.is_on() {
            return true;
        }
        let mut writes = pages.iter().filter_map(|page| self.written.get(page));
        ticket.jumps == self.jumps
            && self.written_since.is_some_and(|since| view.reached(&since))
            && writes.all(|write| view.reached(write))
    }
}

/// Whether `state` is `other` or a later position. False for positions that differ only in their checksums.
pub(crate) fn includes(state: Position, other: Position) -> bool {
    state == other || state.age(&other).is_gt()
}
