//! Probes suspect links more often, reports the broken ones, and resigns when [`super::links`] decides so.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tidemark_host::budget::Budget;
use tidemark_protocol::NodeId;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::Membership;
use super::probes::PROBE_TIMEOUT;
use crate::leader_tracker::timeouts_factor;

/// The time between two checks of the links. A check sends nothing while all links are sound.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// This node is overloaded if a task waits this long to run. A probe on a new connection waits several times within its timeout.
const QUEUE_DELAY_MAX: Duration = Duration::from_millis(200);

impl Membership {
    pub(super) async fn watch_links(self: Arc<Self>) {
        let mut checks = interval(CHECK_EVERY);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let within = PROBE_TIMEOUT * timeouts_factor();
        let mut reported = Vec::new();
        let budget = &self.databases.context.environment.budget;
        loop {
            checks.tick().await;
            // An empty task shows how long the clients' runtime makes a new connection wait.
            let is_late = timeout(QUEUE_DELAY_MAX, self.clients_runtime.spawn(async {}))
                .await
                .is_err();
            if is_late || is_near_connection_limit(budget) {
                self.links.lock().note_overload(Instant::now());
            }
            let term = self.consensus.led_term();
            let appended = term.and_then(|_| self.consensus.metrics().appended);
            let (mut members, now) = (self.consensus.members().members, Instant::now());
            let should_resign = {
                let mut links = self.links.lock();
                links.note_progress(&members, appended, now);
                members.retain(|member| links.is_suspect(member.node));
                links.should_resign(now)
            };
            reported = self.report_broken_links(&reported);
            if should_resign && let Some(term) = term {
                self.links.lock().note_resignation(now);
                self.consensus
                    .resign(term, "its links with a majority are broken")
                    .await;
            }
            // The leader must be known before the probes. Earlier ones may have failed only because it was down.
            let leader = self.tracker.other_leader().map(|it| it.node);
            join_all(members.iter().map(|member| self.probe(member, within))).await;
            let is_broken = |to: &NodeId| self.broken_links().contains(&(self.config.node, *to));
            *self.tracker.unreachable.lock() = leader.filter(is_broken);
        }
    }

    /// The broken links that this node knows of. The first member of each pair does not reach the second.
    pub(crate) fn broken_links(&self) -> Vec<(NodeId, NodeId)> {
        self.links.lock().broken()
    }

    /// The voter to name at a stop if none is ready. See [`super::links::Links::successor`].
    pub(super) fn successor(&self) -> Option<NodeId> {
        let members = self.consensus.members().members;
        self.links.lock().successor(&members)
    }

    /// Logs how the broken links differ from those `before`, and returns them.
    fn report_broken_links(&self, before: &[(NodeId, NodeId)]) -> Vec<(NodeId, NodeId)> {
        let broken = self.broken_links();
        for (from, to) in broken.iter().filter(|link| !before.contains(link)) {
            tracing::warn!(%from, %to, "a link between two members is broken");
        }
        for (from, to) in before.iter().filter(|link| !broken.contains(link)) {
            tracing::info!(%from, %to, "a link is no longer reported as broken");
        }
        let own = broken.iter().filter(|(from, _)| *from == self.config.node);
        let gauge = &self.databases.context.metrics.broken_links;
        gauge.set(i64::try_from(own.count()).unwrap_or(i64::MAX));
        broken
    }
}

/// Whether at most an eighth of the permits for connections, or of the file handles, is left. The margin is for a node at its limit
/// that has just closed some connections.
fn is_near_connection_limit(budget: &Budget) -> bool {
    let (permits, handles) = (&budget.connections, &budget.file_handles);
    permits.used() >= permits.size() - permits.size() / 8 || handles.left() <= handles.limit / 8
}
