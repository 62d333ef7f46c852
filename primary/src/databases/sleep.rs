//! Closes idle databases to free memory and file handles. A closed (*asleep*) database reopens on its next use.
//!
//! One task scans the open databases every [`SCAN_EVERY`], or sooner while memory is short. If their pool is full, it closes the least
//! recently used. What it does with one that was not used for `idle_wait` depends on how many databases the voter has:
//!
//! - With few, it closes the database, which is then whole in its `main.db`.
//! - With many, each has its turn less often than any timer allows, and opening it would cost several reads. So it stays open, and gives
//!   up its connections. It closes only if it is large or holds much memory for request ids, or if no request has used it.
//!
//! A database is closed only if its handle is unused, its writer is idle, and all its commits are in [its files](super::durability). This is
//! checked under the write lock of the map of databases, so no request can arrive meanwhile.
//!
//! Closing discards the uncommitted writes of disconnected clients. If Raft commits such a write later, the database reopens and
//! applies it as a follower would. The highest proposed sequence number is preserved while the database is closed.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use tidemark_engine::{IdleRule, SMALL_BYTES_MAX, close_idle_connections, is_open};
use tidemark_host::budget::{Budget, Excess, Holder, Reservation, Scan};
use tidemark_host::poll_until;
use tidemark_protocol::{LocalId, Position};
use tidemark_replication::DatabaseConfig;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use super::error::DatabasesError;
use super::{Asleep, CLOSE_POLL_INTERVAL, Databases, READERS_TIMEOUT};
use crate::pipeline::DatabaseHandle;

/// The time between two scans for idle databases.
const SCAN_EVERY: Duration = Duration::from_secs(1);
/// How many times to check whether a writer has become idle after persisting.
const IDLE_CHECKS: u32 = 5;
/// How many databases close at once. Each may sync two files.
const CLOSING_MAX: usize = 8;
/// Each multiple of this many open databases adds a scan between two that look at them all, unless some must close for room.
const DATABASES_PER_SCAN: usize = 4096;
/// The time of the last use of a database that only background work has opened.
pub(super) const NEVER_USED: u64 = 0;

impl Databases {
    /// Until `stop`, closes the databases that were not used for `idle_wait`. It also closes the least recently used ones
    /// while more than `open_max` are open.
    pub(crate) async fn close_idle(
        self: Arc<Self>,
        config: DatabaseConfig,
        stop: CancellationToken,
    ) {
        let rule = config.idle_rule(SCAN_EVERY);
        let mut scan = interval(SCAN_EVERY);
        scan.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut skipped = 0;
        loop {
            let is_tick = tokio::select! {
                _ = scan.tick() => true,
                () = self.budget().shortage() => false,
                () = stop.cancelled() => return,
            };
            let (scan, count) = (
                self.budget().begin_scan(),
                self.slots.read().handles().len(),
            );
            let gauge = &self.context.metrics.open_databases;
            gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
            if is_tick && self.budget().dirty_page_bytes.used() > 0 {
                self.all().iter().for_each(|handle| handle.flush_if_idle());
            }
            if scan.connections > Excess(0) {
                self.close_connections(scan).await;
            }
            let has_room = scan.databases == Excess(0) && count <= rule.open_max;
            if has_room && skipped < count / DATABASES_PER_SCAN {
                skipped += 1;
                continue;
            }
            skipped = 0;
            let (idle, connected) = self.pick_idle(&rule, scan);
            self.put_all_to_sleep(idle).await;
            self.disconnect(connected).await;
        }
    }

    async fn close_connections(&self, scan: Scan) {
        let open = self.all().into_iter();
        let open = Vec::from_iter(open.map(|handle| (Arc::clone(handle.database()), handle)));
        let close = move || {
            let owners = close_idle_connections(scan, &open);
            owners.into_iter().for_each(|handle| handle.disconnect());
        };
        // Ignore the error, which only means that the node is shutting down.
        drop(self.on_thread(close).await);
    }

    async fn put_all_to_sleep(&self, databases: Vec<LocalId>) {
        stream::iter(databases)
            .for_each_concurrent(CLOSING_MAX, async |database| {
                if let Err(error) = self.put_to_sleep(database).await {
                    tracing::warn!(%database, %error, "an idle database stays open");
                }
            })
            .await;
    }

    /// Waits for the budget to open one more database. Requests can open databases faster than the scan closes them.
    pub(crate) async fn reserve_files(&self, database: LocalId) -> Option<Reservation> {
        let is_open = || self.peek(database).is_some();
        if is_open() {
            return None;
        }
        let holder = Holder::of(database);
        Box::pin(self.budget().reserve_to_open(holder, is_open)).await
    }

    /// Closes the least recently used databases if the state machine lacks the memory to open `database`. It cannot wait for the idle
    /// scan, which does not run while a starting voter replays its log.
    pub(super) async fn make_room_for(&self, database: LocalId) {
        if !self.budget().is_far_over_open_limit() || self.peek(database).is_some() {
            return;
        }
        let open = self.all().into_iter();
        let open =
            open.filter(|it| self.may_sleep(it.id()) && is_unused(it) && it.damage().is_none());
        let mut unused: Vec<_> = open.map(|it| (it.used_at(), it.id())).collect();
        unused.sort_unstable();
        let count = (unused.len() / 64).max(2 * CLOSING_MAX);
        let oldest = unused.into_iter().map(|(_, id)| id).take(count);
        Box::pin(self.put_all_to_sleep(oldest.collect())).await;
    }

    pub(super) fn budget(&self) -> &Budget {
        &self.context.environment.budget
    }

    fn may_sleep(&self, database: LocalId) -> bool {
        database != LocalId::CATALOGUE && !self.context.open.has(database)
    }

    /// Returns the databases that a scan closes, and the idle ones that have connections.
    fn pick_idle(&self, rule: &IdleRule, scan: Scan) -> (Vec<LocalId>, Vec<LocalId>) {
        let (are_many, mut open, mut connected) = (self.are_many(), Vec::new(), Vec::new());
        for handle in self.all().into_iter().filter(|it| self.may_sleep(it.id())) {
            let used_at = handle.used_at();
            let stays = are_many && used_at != NEVER_USED && {
                let is_idle = rule.is_idle(scan.number, used_at);
                if is_idle && handle.database().has_connections() {
                    connected.push(handle.id());
                }
                let is_large = || handle.database().file_size() > SMALL_BYTES_MAX;
                !is_idle || !(is_large() || handle.has_many_requests())
            };
            open.push((used_at, stays, handle.id()));
        }
        // Skip databases in use: an export or import may outlast `idle_wait`, and each scan would wait for a useless checkpoint.
        let idle = rule.pick(scan.number, open, scan.databases);
        let idle = idle.filter(|id| self.peek(*id).is_some_and(|handle| is_unused(&handle)));
        (idle.collect(), connected)
    }

    async fn disconnect(&self, databases: Vec<LocalId>) {
        let handles = Vec::from_iter(databases.into_iter().filter_map(|id| self.peek(id)));
        if handles.is_empty() {
            return;
        }
        let close = move || {
            for handle in handles {
                handle.database().close_idle_readers();
                handle.disconnect();
            }
        };
        // Ignore the error, which only means that the node is shutting down.
        drop(self.on_thread(close).await);
    }

    /// Closes the files of a database unless it is in use. Returns whether they are closed.
    pub(crate) async fn put_to_sleep(&self, database: LocalId) -> Result<bool, DatabasesError> {
        let _open_lock = self.open_lock(database).lock().await;
        let Some(handle) = self.peek(database) else {
            return Ok(false);
        };
        if handle.is_damaged() || handle.database().position().is_none() {
            return Ok(false);
        }
        let durable = match handle.unchanged_position().filter(|_| self.are_many()) {
            Some(position) => position,
            None => handle.persist_with(self.short_wal(database)).await?,
        };
        // The writer may need a moment to become idle after `persist`. If it has more work, the next scan tries again.
        for _ in 0..IDLE_CHECKS {
            if handle.is_at_rest() {
                break;
            }
            tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
        }
        let Some(handle) = self.take_if_unused(handle, durable) else {
            return Ok(false);
        };
        let directory = self.directory(database);
        self.on_thread(move || drop(handle)).await?;
        if !poll_until(READERS_TIMEOUT, || !is_open(&directory)).await {
            tracing::error!(%database, "an idle database does not close");
        }
        tracing::debug!(%database, %durable, "database closed");
        Ok(true)
    }

    /// Takes the handle out of the map if it is unused and its files have all its commits.
    fn take_if_unused(
        &self,
        handle: Arc<DatabaseHandle>,
        durable: Position,
    ) -> Option<Arc<DatabaseHandle>> {
        let mut slots = self.slots.write();
        let same = Arc::ptr_eq(slots.handle(handle.id())?, &handle);
        // Check for requests that outlived their clients. They would keep the files open, and the state machine would have to wait to
        // reopen them.
        let unused =
            is_unused(&handle) && handle.is_at_rest() && !self.context.open.has(handle.id());
        let settled = handle.database().position() == Some(durable)
            && handle
                .newest()
                .is_none_or(|newest| durable.reached(&newest));
        (same && unused && settled).then(|| {
            let row = Asleep {
                durable,
                was_open: true,
                is_fetched: false,
                proposed: handle.proposed.get(),
            };
            slots.set_asleep(handle.id(), row);
            handle
        })
    }
}

/// Whether only the map and the caller hold the database.
fn is_unused(handle: &Arc<DatabaseHandle>) -> bool {
    Arc::strong_count(handle) == 2 && handle.has_no_readers()
}
