//! The result cache of one database: each query's answer, and the positions at which it is valid. Nothing here waits or runs SQL.
//!
//! ```text
//! shown_at <= visible <= head            (between two jumps)
//! ```
//!
//! `head` is the position after the newest write, and `visible` is the one that readers see. An entry has two answers, which are
//! usually the same:
//!
//! * The *latest* comes from any run. It is valid from the state that it read until a write changes one of its pages.
//! * The *shown* one is published to subscribers. All shown answers are valid at `shown_at`.
//!
//! An entry with subscribers is *due* for a rerun unless its shown answer is known to be valid up to the head. While none is due,
//! `shown_at` follows the writes without any run. A *jump*, a change of state without transactions, invalidates every entry.

mod live;
mod timeline;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use tidemark_protocol::{LocalId, PageNo, Position};
use tokio::time::Instant;

pub(super) use self::live::{DueQuery, ShownAnswer, Watcher};
use self::timeline::Timeline;
pub(super) use self::timeline::{Ticket, includes};
use super::QueriesConfig;
use super::invalidation::SCHEMA;
use super::metrics::{Metrics, Reservations};
use super::query::{Answer, Query};

/// The granularity of an entry's last-use time, so that most reads need not update the LRU order.
const USE_PRECISION: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EntryId(u64);

pub(super) struct Table {
    database: LocalId,
    config: QueriesConfig,
    metrics: Arc<Metrics>,
    timeline: Timeline,
    ids: HashMap<Arc<Query>, EntryId>,
    entries: BTreeMap<EntryId, Entry>,
    /// The last id given to an entry or a watcher.
    last_id: u64,
    /// Maps each page to the entries that depend on it. A write removes its pages, so later writes do not repeat the work.
    by_page: BTreeSet<(PageNo, EntryId)>,
    /// The entries without subscribers, by their last use.
    cached: BTreeSet<(Instant, EntryId)>,
    due: BTreeSet<EntryId>,
    shown_at: Option<Position>,
    /// Whether a round of reruns is in progress. `shown_at` must not advance past that round's view.
    is_in_round: bool,
    /// The newest state in which a run has found a precondition unmet.
    unmet_at: Option<Position>,
}

struct Entry {
    query: Arc<Query>,
    latest: Option<Arc<Answer>>,
    /// The last position at which `latest` is known to be valid. `None` if it is still valid.
    until: Option<Position>,
    shown: Option<ShownAnswer>,
    watchers: BTreeMap<u64, Arc<Watcher>>,
    wants_patch: bool,
    /// The rows read by reruns that are not yet charged to the watchers.
    rows_read: u64,
    /// The CPU time of reruns for end users that is not yet charged to the watchers.
    cpu_time: Duration,
    used: Instant,
    counted: Option<Reservations>,
}

impl Entry {
    fn cached(&self, head: Option<Position>) -> Option<CachedAnswer> {
        Some(CachedAnswer {
            answer: Arc::clone(self.latest.as_ref()?),
            until: self.until.or(head)?,
        })
    }

    /// Returns the latest answer, if no write has invalidated it.
    fn current(&self) -> Option<&Arc<Answer>> {
        self.latest.as_ref().filter(|_| self.until.is_none())
    }
}

/// A cached answer. Unless it is volatile, it is valid from the position that it read up to `until`.
pub(super) struct CachedAnswer {
    pub(super) answer: Arc<Answer>,
    pub(super) until: Position,
}

impl CachedAnswer {
    pub(super) fn is_valid_at(&self, state: Position) -> bool {
        let from = self.answer.position;
        // Require the same epoch, because a recovery may have lost a state of an earlier one.
        let is_later = state.epoch == self.until.epoch && includes(state, from);
        !self.answer.is_volatile && (state == from || (is_later && includes(self.until, state)))
    }
}

impl Table {
    pub(super) fn new(database: LocalId, config: QueriesConfig, metrics: Arc<Metrics>) -> Self {
        Self {
            database,
            config,
            metrics,
            timeline: Timeline::default(),
            ids: HashMap::new(),
            entries: BTreeMap::new(),
            last_id: 0,
            by_page: BTreeSet::new(),
            cached: BTreeSet::new(),
            due: BTreeSet::new(),
            shown_at: None,
            is_in_round: false,
            unmet_at: None,
        }
    }

    /// Returns the oldest position that a read may use, given the node's reported position `present`.
    ///
    /// A query can see a transaction just before the node reports it. If that transaction made a query's precondition fail, the
    /// gateway rereads to find what changed. That read must include the transaction, or the gateway would retry with the same
    /// precondition.
    pub(super) fn oldest_to_read(&self, present: Position) -> Position {
        let is_later = |at: &Position| at.epoch == present.epoch && includes(*at, present);
        self.unmet_at.filter(is_later).unwrap_or(present)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn is_notified_of(&self, state: Position) -> bool {
        self.timeline.head.is_some_and(|head| includes(head, state))
    }

    /// Invalidates the answers that depend on the pages of a batch.
    pub(super) fn applying(&mut self, (base, next): (Position, Position), pages: &[PageNo]) {
        if self.timeline.head != Some(base) {
            self.jump(Some(base));
        }
        self.timeline
            .write(next, pages, self.config.recent_pages_max);
        for page in pages {
            self.invalidate(*page, base);
        }
    }

    pub(super) fn published(&mut self, position: Option<Position>) {
        if position != self.timeline.head {
            self.jump(position);
        }
        self.timeline.visible = position;
        self.advance();
    }

    fn jump(&mut self, to: Option<Position>) {
        if let Some(head) = self.timeline.head {
            self.invalidate(SCHEMA, head);
        }
        self.timeline.jump(to);
    }

    fn invalidate(&mut self, page: PageNo, last_valid: Position) {
        let readers = (page, EntryId(0))..=(page, EntryId(u64::MAX));
        for (_, id) in self.by_page.extract_if(readers, |_| true) {
            let entry = self.entries.get_mut(&id).expect("its pages go with it");
            entry.until.get_or_insert(last_valid);
            if !entry.watchers.is_empty() {
                self.due.insert(id);
            }
        }
    }

    pub(super) fn ticket(&self) -> Ticket {
        self.timeline.ticket()
    }

    /// Registers a view's position. Returns `None` if the copy may have jumped since, so the caller must open another view.
    pub(super) fn register_view(&mut self, ticket: Ticket, view: Position) -> Option<Ticket> {
        if self.timeline.leads_to(&ticket, view) {
            if self.timeline.head == Some(view) {
                self.timeline.visible = Some(view);
            }
            return Some(ticket);
        }
        if self.timeline.has_moved(&ticket) {
            return None;
        }
        // This is the first view, or the copy has jumped and the listener has not been notified yet.
        self.jump(Some(view));
        self.advance();
        Some(self.ticket())
    }

    /// Returns the query's latest answer, and updates its last-use time.
    pub(super) fn get(&mut self, query: &Query, now: Instant) -> Option<CachedAnswer> {
        let id = *self.ids.get(query)?;
        let entry = self.entries.get_mut(&id)?;
        if now > entry.used + USE_PRECISION && self.cached.remove(&(entry.used, id)) {
            entry.used = now;
            self.cached.insert((now, id));
        }
        entry.cached(self.timeline.head)
    }

    /// Returns a cached answer that makes running the query at `view` unnecessary.
    pub(super) fn reusable(&self, query: &Query, view: Position) -> Option<Arc<Answer>> {
        let entry = self.entries.get(self.ids.get(query)?)?;
        let kept = entry.cached(self.timeline.head)?;
        // The copy may jump back to an invalidated answer's position. Rerun the query, so that writes invalidate it again.
        let must_run = entry.until.is_some() && self.timeline.head == Some(view);
        (kept.is_valid_at(view) && !must_run).then_some(kept.answer)
    }

    /// Caches the answer of a run, unless the entry has a better one.
    pub(super) fn store(&mut self, ticket: &Ticket, query: &Arc<Query>, answer: &Arc<Answer>) {
        if answer.unmet().is_some() {
            self.unmet_at = Some(self.oldest_to_read(answer.position));
        }
        let is_current = !answer.is_volatile
            && self
                .timeline
                .is_unwritten(ticket, answer.position, &answer.pages);
        let id = self.find_or_add(query, answer.begun);
        let entry = self.entries.get_mut(&id).expect("it was found or added");
        let is_older = |old: &Arc<Answer>| !answer.position.reached(&old.position);
        let is_worse = match entry.current() {
            Some(old) => !(is_current && old.is_slow),
            None => !is_current && entry.latest.as_ref().is_some_and(is_older),
        };
        if is_worse {
            return;
        }
        entry.until = (!is_current).then_some(answer.position);
        let pages = if is_current { &answer.pages[..] } else { &[] };
        if let Some(old) = entry.latest.replace(Arc::clone(answer)) {
            for page in old
                .pages
                .iter()
                .filter(|page| pages.binary_search(page).is_err())
            {
                self.by_page.remove(&(*page, id));
            }
        }
        self.by_page.extend(pages.iter().map(|page| (*page, id)));
        self.update_reservation(id);
    }

    fn find_or_add(&mut self, query: &Arc<Query>, now: Instant) -> EntryId {
        *self.ids.entry(Arc::clone(query)).or_insert_with(|| {
            self.last_id += 1;
            let id = EntryId(self.last_id);
            let entry = Entry {
                query: Arc::clone(query),
                latest: None,
                until: None,
                shown: None,
                watchers: BTreeMap::new(),
                wants_patch: false,
                rows_read: 0,
                cpu_time: Duration::ZERO,
                used: now,
                counted: None,
            };
            self.entries.insert(id, entry);
            self.cached.insert((now, id));
            id
        })
    }

    /// Updates the memory reservation of a changed entry. If it has no subscriber, that may evict it or others.
    fn update_reservation(&mut self, id: EntryId) {
        let entry = self
            .entries
            .get_mut(&id)
            .expect("the caller has changed it");
        let patch = entry.shown.as_ref().and_then(|shown| shown.patch.as_ref());
        let bytes = entry.query.bytes()
            + entry.latest.as_ref().map_or(0, |answer| answer.bytes())
            + patch.map_or(0, |patch| patch.json.len());
        if entry.watchers.is_empty() {
            entry.counted = Some(self.metrics.cached.add(self.database, 1, bytes));
            let cached = self.metrics.cached.bytes.clone();
            while cached.used() > cached.size() && self.evict() {}
        } else {
            entry.counted = Some(self.metrics.live.add(self.database, 1, bytes));
        }
    }

    /// Evicts idle answers. If the node's cache is nearly full, it evicts more, to free memory for other databases.
    pub(super) fn evict_idle(&mut self, now: Instant) {
        let idle_max = self.config.cached_idle_max;
        while self
            .cached
            .first()
            .is_some_and(|(used, _)| *used + idle_max <= now)
        {
            self.evict();
        }
        let cached = &self.metrics.cached.bytes;
        if cached.used() > cached.size() / 8 * 7 {
            for _ in 0..self.cached.len().div_ceil(16) {
                self.evict();
            }
        }
    }

    /// Drops the least recently used entry without subscribers, if there is one.
    fn evict(&mut self) -> bool {
        let Some((_, id)) = self.cached.pop_first() else {
            return false;
        };
        let entry = self.entries.remove(&id).expect("only this removes entries");
        self.ids.remove(&entry.query);
        for page in entry.latest.iter().flat_map(|answer| &answer.pages) {
            self.by_page.remove(&(*page, id));
        }
        true
    }
}
