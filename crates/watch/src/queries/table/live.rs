//! The part of the table that serves subscribers.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tidemark_protocol::live::Payer;
use tidemark_protocol::{Failure, Position};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::{EntryId, Table, includes};
use crate::queries::patch::Patch;
use crate::queries::query::{Answer, Query};

/// Rows read by reruns are billed in batches of at least this many per watcher, because billing wakes the sockets.
const BILLED_ROWS_MIN: u64 = 1000;
/// The CPU time of reruns is billed in batches of at least this much per watcher.
const BILLED_TIME_MIN: Duration = Duration::from_micros(100);

/// One socket's subscription to a table entry.
pub(crate) struct Watcher {
    id: u64,
    entry: EntryId,
    run_max: Option<Duration>,
    socket: Arc<Notify>,
    /// The reason why the table has ended the watch.
    pub(crate) refusal: OnceLock<Failure>,
    /// This watcher's share of the rows read by reruns, until the socket collects it.
    pub(crate) rows_read: AtomicU64,
    payer: Option<Arc<dyn Payer>>,
}

#[derive(Clone)]
pub(crate) struct ShownAnswer {
    pub(crate) answer: Arc<Answer>,
    /// The patch from the previously shown answer to this one.
    pub(crate) patch: Option<Arc<Patch>>,
}

/// The data needed to rerun a live query.
pub(crate) struct DueQuery {
    pub(crate) query: Arc<Query>,
    pub(crate) shown: Option<ShownAnswer>,
    pub(crate) wants_patch: bool,
    pub(crate) run_max: Option<Duration>,
    /// The first watcher's payer, which is charged for the run if all watchers leave meanwhile.
    pub(crate) payer: Option<Arc<dyn Payer>>,
}

impl Table {
    pub(crate) fn watch(
        &mut self,
        query: &Arc<Query>,
        socket: &Arc<Notify>,
        wants_patch: bool,
        run_max: Option<Duration>,
        payer: Option<Arc<dyn Payer>>,
    ) -> Result<Arc<Watcher>, Failure> {
        let known = self.ids.get(query).map(|id| &self.entries[id]);
        let is_first = known.is_none_or(|entry| entry.watchers.is_empty());
        if is_first {
            let latest = known.and_then(|entry| entry.latest.as_ref());
            let bytes = query.bytes() + latest.map_or(0, |answer| answer.bytes());
            self.metrics.check_budget(self.database, 1, bytes)?;
        }
        let id = self.find_or_add(query, Instant::now());
        self.last_id += 1;
        let watcher = Arc::new(Watcher {
            id: self.last_id,
            entry: id,
            run_max,
            socket: Arc::clone(socket),
            refusal: OnceLock::new(),
            rows_read: AtomicU64::new(0),
            payer,
        });
        let entry = self.entries.get_mut(&id).expect("it was found or added");
        entry.watchers.insert(watcher.id, Arc::clone(&watcher));
        entry.wants_patch |= wants_patch;
        if is_first {
            self.cached.remove(&(entry.used, id));
            // If the table is up to date, show a cached answer without a rerun, so that a closed database stays closed.
            let is_idle = !self.is_in_round && self.shown_at == self.timeline.visible;
            let kept = entry.current().filter(|answer| is_idle && !answer.is_slow);
            entry.shown = kept.cloned().map(|answer| ShownAnswer {
                answer,
                patch: None,
            });
            if entry.shown.is_none() {
                self.due.insert(id);
            }
            self.update_reservation(id);
        }
        Ok(watcher)
    }

    pub(crate) fn unwatch(&mut self, watcher: &Watcher) {
        if let Some(entry) = self.entries.get_mut(&watcher.entry)
            && entry.watchers.remove(&watcher.id).is_some()
            && entry.watchers.is_empty()
        {
            self.release(watcher.entry, Instant::now());
        }
    }

    /// Divides the rows that a run has read among the entry's watchers.
    pub(crate) fn charge(&mut self, id: EntryId, rows: u64) {
        let Some(entry) = self.entries.get_mut(&id) else {
            return;
        };
        entry.rows_read += rows;
        let share = entry.rows_read / entry.watchers.len().max(1) as u64;
        if share >= BILLED_ROWS_MIN {
            entry.rows_read = 0;
            for watcher in entry.watchers.values() {
                watcher.rows_read.fetch_add(share, Ordering::Relaxed);
                watcher.socket.notify_one();
            }
        }
    }

    /// Divides the CPU time of a run among the entry's watchers. If none is left, `first` is charged.
    pub(crate) fn charge_time(&mut self, id: EntryId, time: Duration, first: &dyn Payer) {
        let Some(entry) = self
            .entries
            .get_mut(&id)
            .filter(|it| !it.watchers.is_empty())
        else {
            return first.charge(time);
        };
        entry.cpu_time += time;
        let share = entry.cpu_time.div_f64(entry.watchers.len() as f64);
        if share >= BILLED_TIME_MIN {
            entry.cpu_time = Duration::ZERO;
            let payers = entry.watchers.values().filter_map(|it| it.payer.as_ref());
            payers.for_each(|payer| payer.charge(share));
        }
    }

    /// Ends all watches of an entry.
    pub(crate) fn refuse(&mut self, id: EntryId, failure: &Failure, now: Instant) {
        let Some(entry) = self
            .entries
            .get_mut(&id)
            .filter(|it| !it.watchers.is_empty())
        else {
            return;
        };
        for watcher in std::mem::take(&mut entry.watchers).values() {
            watcher.refusal.get_or_init(|| failure.clone());
            watcher.socket.notify_one();
        }
        self.release(id, now);
    }

    /// Makes an entry evictable after it has lost its last watcher.
    fn release(&mut self, id: EntryId, now: Instant) {
        let entry = self.entries.get_mut(&id).expect("it had watchers");
        (entry.shown, entry.wants_patch, entry.used) = (None, false, now);
        self.due.remove(&id);
        self.cached.insert((now, id));
        self.update_reservation(id);
    }

    pub(crate) fn shown_at(&self) -> Option<Position> {
        self.shown_at
    }

    pub(crate) fn shown(&self, watcher: &Watcher) -> Option<&ShownAnswer> {
        self.entries.get(&watcher.entry)?.shown.as_ref()
    }

    /// Advances `shown_at` to the visible position, if no live query needs a rerun.
    pub(super) fn advance(&mut self) {
        if self.due.is_empty() && !self.is_in_round {
            self.shown_at = self.timeline.visible;
        }
    }

    pub(crate) fn needs_round(&self) -> bool {
        let Some(visible) = self.timeline.visible else {
            return true;
        };
        // A rerun would not see a batch that is still being applied. The listener checks again once it is visible.
        let is_applying = self.timeline.head != Some(visible);
        self.shown_at != Some(visible) || (!self.due.is_empty() && !is_applying)
    }

    /// Call this before the round takes its view.
    pub(crate) fn begin_round(&mut self) {
        self.is_in_round = true;
    }

    /// Lists the entries that need a rerun: those with a shown answer, and those without.
    pub(crate) fn all_due(&self) -> (Vec<EntryId>, Vec<EntryId>) {
        let has_shown = |id: &EntryId| self.entries[id].shown.is_some();
        self.due.iter().copied().partition(has_shown)
    }

    /// Returns `None` if the entry has lost its watchers.
    pub(crate) fn due(&self, id: EntryId) -> Option<DueQuery> {
        let entry = self.entries.get(&id)?;
        Some(DueQuery {
            run_max: entry.watchers.values().next()?.run_max,
            payer: entry.watchers.values().next()?.payer.clone(),
            query: Arc::clone(&entry.query),
            shown: entry.shown.clone(),
            wants_patch: entry.wants_patch,
        })
    }

    /// Publishes a round's answers to subscribers. Returns the sockets, which the caller wakes after releasing the lock.
    pub(crate) fn end_round(
        &mut self,
        view: Position,
        answers: Vec<(EntryId, ShownAnswer)>,
    ) -> Vec<Arc<Notify>> {
        let mut sockets = Vec::new();
        for (id, shown) in answers {
            let Some(entry) = self
                .entries
                .get_mut(&id)
                .filter(|it| !it.watchers.is_empty())
            else {
                continue;
            };
            // The entry stays due if its answer is invalid again, or if the copy has jumped back to before the view.
            if self.timeline.head.is_some_and(|head| includes(head, view))
                && entry
                    .current()
                    .is_some_and(|it| includes(view, it.position))
            {
                self.due.remove(&id);
            }
            let etag = shown.answer.body.etag;
            if entry
                .shown
                .replace(shown)
                .is_none_or(|old| old.answer.body.etag != etag)
            {
                sockets.extend(entry.watchers.values().map(|it| Arc::clone(&it.socket)));
                self.update_reservation(id);
            }
        }
        self.shown_at = Some(view);
        self.leave_round();
        sockets
    }

    /// Ends a round, which may have failed.
    pub(crate) fn leave_round(&mut self) {
        self.is_in_round = false;
        self.advance();
    }
}
