//! One database with watched queries: its table of cached results, its write listener, and the task that reruns live queries.
//!
//! All three end when the local copy is removed, or when the table is empty and no request uses it. They keep no file open between runs.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tidemark_engine::{Batch, Listener, ListenerGuard};
use tidemark_protocol::{Bookmark, BookmarkKey, DatabaseId, LocalId, Position, Why};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::read::Runs;
use super::table::Table;
use super::{Shared, invalidation, round};
use crate::{CopyInfo, OpenCopy};

/// The initial backoff after a round that could not read the local copy. It doubles, up to `set_check_interval`.
const RETRY_MIN: Duration = Duration::from_millis(10);
/// How many times per `cached_idle_max` the table is scanned for results to evict.
const EVICTION_SCANS: u32 = 12;
pub(super) const UNREADABLE: &str = "this node cannot read its copy of the database now";

pub(super) struct WatchedDatabase {
    pub(super) shared: Arc<Shared>,
    pub(super) uuid: DatabaseId,
    /// The local id.
    pub(super) id: LocalId,
    pub(super) key: BookmarkKey,
    pub(super) table: Mutex<Table>,
    pub(super) runs: Runs,
    pub(super) health: watch::Sender<Health>,
    /// Wakes the sockets that wait for a bookmark.
    pub(super) advanced: Notify,
    /// Wakes the database's task to check whether live queries must be rerun.
    pub(super) work: Notify,
    subscribers: AtomicUsize,
    first_subscriber: Notify,
    needs_view: AtomicBool,
    is_unreadable: AtomicBool,
    /// The time since which writes may be missing from the published results. `None` while no query needs a rerun.
    lags_since: Mutex<Option<Instant>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Health {
    Fresh,
    /// The local copy is fresh, but the live queries do not keep up with its writes.
    Lagging,
    Stale(&'static str),
    Ended(Why),
}

impl WatchedDatabase {
    /// Returns the watched queries of a copy, and starts them if there are none.
    pub(super) fn attach(shared: &Arc<Shared>, uuid: DatabaseId, copy: &CopyInfo) -> Arc<Self> {
        if let Some(database) = shared.databases.read().get(&copy.id) {
            return Arc::clone(database);
        }
        let mut databases = shared.databases.write();
        if let Some(database) = databases.get(&copy.id) {
            return Arc::clone(database);
        }
        let database = Arc::new(Self {
            shared: Arc::clone(shared),
            uuid,
            id: copy.id,
            key: copy.key,
            table: Mutex::new(Table::new(
                copy.id,
                shared.config,
                Arc::clone(&shared.metrics),
            )),
            runs: Runs::default(),
            health: watch::Sender::new(copy.stale.map_or(Health::Fresh, Health::Stale)),
            advanced: Notify::new(),
            work: Notify::new(),
            subscribers: AtomicUsize::new(0),
            first_subscriber: Notify::new(),
            needs_view: AtomicBool::new(false),
            is_unreadable: AtomicBool::new(false),
            lags_since: Mutex::default(),
        });
        let listener = Arc::new(TableListener(Arc::downgrade(&database)));
        let task = Task {
            database: Arc::clone(&database),
            _listening: shared.copies.listeners().listen(copy.id, listener),
        };
        shared.metrics.databases.inc();
        databases.insert(copy.id, Arc::clone(&database));
        drop(databases);
        tokio::spawn(task.run());
        database
    }

    pub(super) fn bookmark(&self, position: Position) -> Bookmark {
        Bookmark::issue_local(&self.key, self.id, position)
    }

    pub(super) async fn open(&self) -> Option<OpenCopy> {
        let copy = self.shared.copies.open(self.uuid).await;
        copy.filter(|copy| copy.id() == self.id)
    }

    /// Whether the local copy has been deleted, or has moved to another cell.
    pub(super) fn is_gone(&self) -> bool {
        let copy = self.shared.copies.find(self.uuid);
        copy.is_none_or(|copy| copy.id != self.id)
    }

    pub(super) fn add_subscriber(&self) {
        self.shared.metrics.subscribers.inc();
        if self.subscribers.fetch_add(1, Ordering::SeqCst) == 0 {
            self.check();
            self.first_subscriber.notify_one();
            self.work.notify_one();
        }
    }

    pub(super) fn remove_subscriber(&self) {
        self.shared.metrics.subscribers.dec();
        self.subscribers.fetch_sub(1, Ordering::SeqCst);
    }

    fn has_subscribers(&self) -> bool {
        self.subscribers.load(Ordering::SeqCst) > 0
    }

    /// Makes the background task read the local copy's state, even if no live query needs a rerun.
    pub(super) fn force_round(&self) {
        self.needs_view.store(true, Ordering::SeqCst);
        self.work.notify_one();
    }

    /// Checks the local copy, and notifies the sockets if it is stale or gone, or if the live queries lag.
    fn check(&self) {
        let copy = self.shared.copies.find(self.uuid);
        let Some(copy) = copy.filter(|copy| copy.id == self.id && copy.key == self.key) else {
            return self.end(Why::UnknownDatabase);
        };
        if copy
            .position
            .is_none_or(|at| !self.table.lock().is_notified_of(at))
        {
            self.force_round();
        }
        self.work.notify_one();
        if !self.is_unreadable.load(Ordering::SeqCst) {
            let lag = self.lags_since.lock().map(|since| since.elapsed());
            self.set_health(match copy.stale {
                Some(reason) => Health::Stale(reason),
                // Checks stop with the last subscriber, so the final check must not leave `Lagging` set.
                None if lag > Some(self.shared.config.lag_max) && self.has_subscribers() => {
                    Health::Lagging
                }
                None => Health::Fresh,
            });
        } else if copy.leads {
            self.set_health(Health::Stale(UNREADABLE));
        } else {
            self.end(Why::Unreadable);
        }
    }

    /// Ends all subscriptions, which the gateway then routes again. The next request starts with an empty table.
    pub(super) fn end(&self, why: Why) {
        let mut databases = self.shared.databases.write();
        if databases
            .get(&self.id)
            .is_some_and(|it| std::ptr::eq(&**it, self))
        {
            databases.remove(&self.id);
        }
        drop(databases);
        self.set_health(Health::Ended(why));
    }

    fn set_health(&self, new: Health) {
        self.health.send_if_modified(|health| {
            if matches!(health, Health::Ended(_)) {
                return false;
            }
            let old = std::mem::replace(health, new);
            let [was, is] = [old, new].map(|it| i64::from(it == Health::Lagging));
            self.shared.metrics.lagging.inc_by(is - was);
            old != new
        });
    }
}

struct TableListener(Weak<WatchedDatabase>);

impl Listener for TableListener {
    fn applying(&self, batch: &Arc<Batch>) {
        if let Some(database) = self.0.upgrade() {
            let pages = invalidation::pages(batch);
            database
                .table
                .lock()
                .applying((batch.base(), batch.next()), &pages);
        }
    }

    fn published(&self, position: Option<Position>) {
        let Some(database) = self.0.upgrade() else {
            return;
        };
        let mut table = database.table.lock();
        table.published(position);
        let needs_round = table.needs_round();
        drop(table);
        if needs_round {
            database.work.notify_one();
        } else {
            database.advanced.notify_waiters();
        }
    }
}

/// The background task of a watched database. Dropping it notifies the sockets, however the task exits.
struct Task {
    database: Arc<WatchedDatabase>,
    _listening: ListenerGuard,
}

impl Task {
    async fn run(self) {
        let mut health = self.database.health.subscribe();
        tokio::select! {
            biased;
            _ = health.wait_for(|health| matches!(health, Health::Ended(_))) => {}
            () = self.check_until_unused() => {}
            () = self.run_rounds() => {}
        }
    }

    async fn check_until_unused(&self) {
        let database = &self.database;
        let config = &database.shared.config;
        let tidy_every = config.cached_idle_max / EVICTION_SCANS;
        let mut tidied = Instant::now();
        loop {
            // Check only while there are subscribers: a check keeps an on-demand copy from eviction, which cached results must not do.
            if database.has_subscribers() {
                sleep(config.check_every).await;
                database.check();
            } else {
                let _ = timeout(tidy_every, database.first_subscriber.notified()).await;
            }
            if tidied.elapsed() < tidy_every {
                continue;
            }
            tidied = Instant::now();
            database.table.lock().evict_idle(tidied);
            if database.table.lock().is_empty() {
                // Requests clone the `Arc` under this lock. A count of 2 means that only the map and this task hold it.
                let mut databases = database.shared.databases.write();
                let is_listed = databases
                    .get(&database.id)
                    .is_some_and(|it| Arc::ptr_eq(it, database));
                if is_listed && Arc::strong_count(database) == 2 {
                    databases.remove(&database.id);
                    return;
                }
            }
        }
    }

    async fn run_rounds(&self) {
        let database = &self.database;
        let pause_max = database.shared.config.check_every;
        let (mut pause, mut last_begun) = (None, None);
        loop {
            let needs_view = database.needs_view.swap(false, Ordering::SeqCst) || pause.is_some();
            let is_needed = needs_view || database.table.lock().needs_round();
            let is_idle = !is_needed || !database.has_subscribers();
            // The writes that came during the last round have waited since it began.
            let begun = (!is_idle).then(Instant::now);
            *database.lags_since.lock() = begun.map(|now| last_begun.unwrap_or(now));
            last_begun = begun;
            let has_failed = !is_idle && !round::run(database).await;
            pause = has_failed.then(|| pause.map_or(RETRY_MIN, |last| 2 * last).min(pause_max));
            // Report the copy as unreadable only at the maximum backoff: brief failures are normal while its files are replaced.
            database
                .is_unreadable
                .store(pause == Some(pause_max), Ordering::SeqCst);
            if let Some(pause) = pause {
                sleep(pause).await;
            } else if is_idle {
                // Wake the sockets even without a round: a plain read may have given the table its first position.
                database.advanced.notify_waiters();
                database.work.notified().await;
            }
        }
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.database.end(Why::Unreadable);
        self.database.shared.metrics.databases.dec();
    }
}
