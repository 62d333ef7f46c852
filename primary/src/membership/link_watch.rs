//! Probes suspect links more often, reports the broken ones, and resigns when [`super::links`] decides so.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tidemark_protocol::NodeId;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::Membership;
use super::probes::PROBE_TIMEOUT;
use crate::leader_tracker::timeouts_factor;

/// The time between two checks of the links. A check sends nothing while all links are sound.
const CHECK_EVERY: Duration = Duration::from_millis(500);

impl Membership {
    pub(super) async fn watch_links(self: Arc<Self>) {
        let mut checks = interval(CHECK_EVERY);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let within = PROBE_TIMEOUT * timeouts_factor();
        let mut reported = Vec::new();
        loop {
            checks.tick().await;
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
            join_all(members.iter().map(|member| self.probe(member, within))).await;
        }
    }

    /// The broken links that this node knows of. The first member of each pair does not reach the second.
    pub(crate) fn broken_links(&self) -> Vec<(NodeId, NodeId)> {
        self.links.lock().broken()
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
