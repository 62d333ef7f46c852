//! Finds the damaged copies of a voter and replaces them.
//!
//! A copy is damaged if a page does not have its known hash, if it does not arrive where a committed transaction leads, or if
//! its content is at no known position even after the log was repeated. The voter still votes and keeps the log. It only
//! refuses requests for that database.
//!
//! - A follower fetches the pages that differ from the leader, or else from another voter. That happens in step with the log
//!   (see [`tidemark_consensus`]), so the new copy has everything that was handed to the old one.
//! - A leader hands over, and is a follower then.
//! - A lone voter rebuilds the database from its history ([`super::from_history`]). So does a leader that could not hand over,
//!   or that leads again before it was repaired: every voter may be damaged.
//!
//! The damaged files stay until a verified copy of the same or a later position takes their place. A repair that fails is tried
//! again, after pauses that grow.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use tidemark_protocol::{DatabaseId, Node, with_causes};
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::cell::Primary;

/// How often damage is looked for.
const LOOK: Duration = Duration::from_millis(250);
/// Time in which the log may yet bring a follower's copy to a known position.
const LOG_PATIENCE: Duration = Duration::from_secs(5);
/// Longest pause after a follower's failed try.
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Longest pause after a leader's failed try, which may have read all of the history.
const LEADER_PAUSE_MAX: Duration = Duration::from_secs(60);
/// Longest that handing over may take.
const HAND_OVER_WAIT: Duration = Duration::from_secs(2);

/// The repair of one copy that is damaged, or at no known position.
#[derive(Debug)]
struct Repair {
    since: Instant,
    next_try: Instant,
    /// The pause after the next failed try.
    pause: Duration,
    /// Whether this node has tried to hand over because of it.
    has_handed_over: bool,
}

impl Primary {
    /// Looks for damage and repairs it, until the node stops.
    pub(crate) async fn repair_damaged(self: Arc<Self>) {
        let mut look = interval(LOOK);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut repairs: Vec<(DatabaseId, Repair)> = Vec::new();
        loop {
            look.tick().await;
            repairs = self.list_repairs(repairs.into_iter().collect());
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
    fn list_repairs(&self, mut known: HashMap<DatabaseId, Repair>) -> Vec<(DatabaseId, Repair)> {
        let now = Instant::now();
        let mut repairs = Vec::new();
        for line in self.databases.all() {
            if !line.is_damaged() && line.database().position().is_some() {
                continue;
            }
            let repair = known.remove(&line.id()).unwrap_or_else(|| {
                if line.database().damage().is_some() {
                    self.context.metrics.damaged();
                }
                Repair {
                    since: now,
                    next_try: now,
                    pause: LOOK,
                    has_handed_over: false,
                }
            });
            repairs.push((line.id(), repair));
        }
        repairs
    }

    /// Takes the next step of a repair. Returns whether the copy was replaced.
    async fn try_repair(&self, database: DatabaseId, repair: &mut Repair) -> bool {
        let leads = self.consensus.leadership().borrow().leading;
        if !self.needs_repair(database, leads, repair.since).await {
            return false;
        }
        let (is_repaired, pause_max) = if leads {
            if !std::mem::replace(&mut repair.has_handed_over, true)
                && self.hand_over_with(database).await
            {
                return false;
            }
            let is_repaired = self.repair_alone(database).await;
            if !is_repaired && self.hand_over_with(database).await {
                (false, PAUSE_MAX)
            } else {
                (is_repaired, LEADER_PAUSE_MAX)
            }
        } else if let Some(leader) = self.upstream() {
            (self.repair_from_peers(database, leader).await, PAUSE_MAX)
        } else {
            return false;
        };
        repair.pause = repair.pause.min(pause_max);
        repair.next_try = Instant::now() + repair.pause;
        repair.pause *= 2;
        is_repaired
    }

    /// Whether the log will not mend a copy that could not be read `since` then.
    async fn needs_repair(&self, database: DatabaseId, leads: bool, since: Instant) -> bool {
        let Some(line) = self.databases.get(database) else {
            return false;
        };
        if line.is_damaged() {
            return true;
        }
        // A leader has handed all of its log to the writers.
        let has_log = if leads {
            line.drained().await
        } else {
            since.elapsed() >= LOG_PATIENCE
        };
        has_log && line.database().position().is_none()
    }

    async fn repair_from_peers(&self, database: DatabaseId, leader: String) -> bool {
        let members = self.consensus.members().members.into_iter();
        let others = members.filter(|peer| peer.node != self.config.node && peer.address != leader);
        let others: Vec<String> = others.map(|peer| peer.address).collect();
        for source in std::iter::once(leader).chain(others) {
            tracing::warn!(%database, source, "a damaged copy is fetched anew");
            match self.consensus.repair(database, source).await {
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

    async fn repair_alone(&self, database: DatabaseId) -> bool {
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
        if let Some(line) = self.databases.get(database) {
            line.advise(advice);
        }
        false
    }

    /// Returns whether another voter took over.
    async fn hand_over_with(&self, damaged: DatabaseId) -> bool {
        if !self.consensus.has_other_voters() {
            return false;
        }
        tracing::warn!(database = %damaged, "this leader's copy is damaged: it hands over");
        let handed_over = self.consensus.transfer(None, HAND_OVER_WAIT).await;
        handed_over
            .inspect_err(|error| tracing::warn!(%error, "nobody took over"))
            .is_ok()
    }
}
