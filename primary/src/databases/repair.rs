//! Finds the damaged copies of a voter and replaces them.
//!
//! A copy is damaged if a page does not have its known hash, if a committed transaction does not lead to its position, or if its
//! position is still unknown after the Raft log was replayed. The voter still votes and keeps the log. It only refuses requests for
//! that database.
//!
//! - A follower fetches the pages that differ from the leader, or else from another voter. It applies the log
//!   meanwhile: see [`Installer::repair`].
//! - A leader transfers leadership, and then repairs as a follower.
//! - A lone voter rebuilds the database [`from_history`]. So does a leader whose transfer failed, or that was re-elected before the
//!   repair, as all voters' copies may be damaged.
//!
//! The damaged files stay until a verified copy of the same or a later position replaces them. A failed repair is tried again, with
//! backoff. Partial downloads are removed once the voter has caught up and has nothing to repair.

mod from_history;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tidemark_consensus::Consensus;
use tidemark_history::Archive;
use tidemark_host::Backoff;
use tidemark_protocol::{LocalId, NodeId, with_causes};
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::{Databases, Installer};
use crate::leader_tracker::LeaderTracker;
use crate::pipeline::DatabaseHandle;

/// The time between two scans for damage.
const SCAN_EVERY: Duration = Duration::from_millis(250);
/// Scanning this many open databases takes about a millisecond. Each multiple of it adds [`SCAN_EVERY`] to the pause.
const DATABASES_PER_PAUSE: usize = 1000;
/// How long a follower waits for the Raft log to bring a copy to a known position, before it starts a repair.
const REPAIR_DELAY: Duration = Duration::from_secs(5);
/// Longest pause between two scans, and after a follower's failed try.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Longest pause after a leader's failed try, which may have read all of the history.
const LEADER_PAUSE_MAX: Duration = Duration::from_secs(60);
/// Timeout for a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// The repair of one copy that is damaged, or at no known position.
#[derive(Debug)]
struct Repair {
    since: Instant,
    next_try: Instant,
    backoff: Backoff,
    /// Whether this node has tried to transfer leadership because of this damaged copy.
    has_handed_over: bool,
}

/// The task that repairs the damaged copies of a voter.
#[derive(derive_more::Debug)]
pub(crate) struct Repairer {
    pub(crate) node: NodeId,
    pub(crate) databases: Arc<Databases>,
    pub(crate) consensus: Consensus,
    pub(crate) tracker: Arc<LeaderTracker>,
    pub(crate) archive: Option<Arc<Archive>>,
    #[debug(skip)]
    pub(crate) ready_successor: Box<FindSuccessor>,
}

/// Finds a voter that is ready to lead.
type FindSuccessor = dyn Fn() -> BoxFuture<'static, Option<NodeId>> + Send + Sync;

impl Repairer {
    /// Looks for damage and repairs it, until the node stops.
    pub(crate) async fn run(self) {
        let mut scan = interval(SCAN_EVERY);
        scan.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut repairs: Vec<(LocalId, Repair)> = Vec::new();
        let mut was_current = false;
        loop {
            let committed = self.consensus.metrics().cell_committed;
            scan.tick().await;
            let open = self.databases.all();
            let pauses = u32::try_from(open.len() / DATABASES_PER_PAUSE).unwrap_or(u32::MAX);
            repairs = self.list_repairs(open, repairs.into_iter().collect());
            if repairs.is_empty() && pauses > 0 {
                scan.reset_after((SCAN_EVERY * pauses + SCAN_EVERY).min(PAUSE_MAX));
            }
            let has_log = committed.is_some() && self.consensus.metrics().applied >= committed;
            let is_current = has_log && repairs.is_empty();
            if !std::mem::replace(&mut was_current, is_current) && is_current {
                self.databases.discard_images().await;
            }
            let mut repaired = Vec::new();
            for (database, repair) in &mut repairs {
                if Instant::now() >= repair.next_try && self.try_repair(*database, repair).await {
                    repaired.push(*database);
                }
            }
            repairs.retain(|(database, _)| !repaired.contains(database));
        }
    }

    /// Lists the copies that cannot be read. Those that are `known` already keep their state.
    fn list_repairs(
        &self,
        open: Vec<Arc<DatabaseHandle>>,
        mut known: HashMap<LocalId, Repair>,
    ) -> Vec<(LocalId, Repair)> {
        let now = Instant::now();
        let mut repairs = Vec::new();
        for handle in open {
            if !handle.is_damaged() && handle.database().position().is_some() {
                continue;
            }
            let repair = known.remove(&handle.id()).unwrap_or_else(|| {
                if handle.database().damage().is_some() {
                    self.databases.context.metrics.damaged();
                }
                Repair {
                    since: now,
                    next_try: now,
                    backoff: Backoff::new(SCAN_EVERY, LEADER_PAUSE_MAX),
                    has_handed_over: false,
                }
            });
            repairs.push((handle.id(), repair));
        }
        repairs
    }

    /// Takes the next step of a repair. Returns whether the copy was replaced.
    async fn try_repair(&self, database: LocalId, repair: &mut Repair) -> bool {
        let leads = self.consensus.leadership().borrow().leading;
        if !self.needs_repair(database, leads, repair.since).await {
            return false;
        }
        let (is_repaired, pause_max) = if leads {
            if !std::mem::replace(&mut repair.has_handed_over, true)
                && self.transfer_leadership(database).await
            {
                return false;
            }
            let is_repaired = self.repair_alone(database).await;
            if !is_repaired && self.transfer_leadership(database).await {
                (false, PAUSE_MAX)
            } else {
                (is_repaired, LEADER_PAUSE_MAX)
            }
        } else if let Some(leader) = self.tracker.upstream() {
            (self.repair_from_peers(database, leader).await, PAUSE_MAX)
        } else {
            return false;
        };
        let pause = repair.backoff.pause();
        if pause > pause_max {
            // Cap the backoff, so that if this node is elected, its pauses grow from a follower's maximum.
            repair.backoff = Backoff::new(2 * pause_max, LEADER_PAUSE_MAX);
        }
        repair.next_try = Instant::now() + pause.min(pause_max);
        is_repaired
    }

    /// Whether applying the Raft log will not fix an unreadable copy. `since` is when it was first found unreadable.
    async fn needs_repair(&self, database: LocalId, leads: bool, since: Instant) -> bool {
        let Some(handle) = self.databases.get(database) else {
            return false;
        };
        if handle.is_damaged() {
            return true;
        }
        // A leader has queued its whole log for the writers, so it need only wait for them. A follower waits a fixed time.
        let has_log = if leads {
            handle.wait_drained().await
        } else {
            since.elapsed() >= REPAIR_DELAY
        };
        has_log && handle.database().position().is_none()
    }

    async fn repair_from_peers(&self, database: LocalId, leader: String) -> bool {
        let members = self.consensus.members().members.into_iter();
        let others = members.filter(|peer| peer.node != self.node && peer.address != leader);
        let others: Vec<String> = others.map(|peer| peer.address).collect();
        let installer = Installer::new(Arc::clone(&self.databases), &self.tracker.config);
        for source in std::iter::once(leader).chain(others) {
            tracing::warn!(%database, source, "a damaged copy is fetched anew");
            let mut leadership = self.consensus.leadership();
            let repaired = tokio::select! {
                biased;
                // Abort if elected, because a leader transfers leadership before it repairs. The fetched pages are kept.
                _ = leadership.wait_for(|now| now.leading) => return false,
                repaired = installer.repair(database, &source, &self.consensus) => repaired,
            };
            match repaired {
                Ok(()) => {
                    tracing::info!(%database, "a damaged copy is repaired");
                    return true;
                }
                Err(error) => {
                    let error = with_causes(&error);
                    tracing::error!(%database, error, "a damaged copy is not repaired");
                }
            }
        }
        false
    }

    async fn repair_alone(&self, database: LocalId) -> bool {
        let error = match self.rebuild_from_history(database).await {
            Ok(position) => {
                tracing::info!(%database, %position, "a damaged copy is repaired from the history");
                return true;
            }
            Err(error) => with_causes(&error),
        };
        let advice = format!(
            "this voter cannot repair it alone: {error}. Its files stay as they are. Restart the voter, which repeats its log; if \
             the copy is still damaged, restore it from a backup or another node's files"
        );
        tracing::error!(%database, advice, "a damaged copy is not repaired");
        if let Some(handle) = self.databases.get(database) {
            handle.mark_unrepairable(advice);
        }
        false
    }

    /// Tries to transfer leadership because of a damaged copy. Returns whether another voter took over.
    async fn transfer_leadership(&self, damaged: LocalId) -> bool {
        let Some(to) = (self.ready_successor)().await else {
            return false;
        };
        tracing::warn!(database = %damaged, "this leader's copy is damaged: it hands over");
        let handed_over = self.consensus.transfer(Some(to), TRANSFER_TIMEOUT).await;
        handed_over
            .inspect_err(|error| tracing::warn!(%error, "nobody took over"))
            .is_ok()
    }
}
