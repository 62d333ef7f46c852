//! Reports the voters' free disk space to the leader, and moves the leadership away from a voter whose disk is full.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::Membership;
use crate::leader_tracker::timeouts_factor;
use crate::pipeline::DiskAccounting;

/// How often this node checks its free disk space.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How long the leader's disk must stay nearly full before leadership is transferred, so that brief peaks are ignored. Also the pause
/// after a failed transfer, because each transfer stalls writes.
const HANDOVER_DELAY: Duration = Duration::from_secs(10);
/// The shorter delay before a leadership transfer if another program has filled the disk.
const URGENT_HANDOVER_DELAY: Duration = Duration::from_millis(500);
/// The shortest interval between two probes of free disk space that writes trigger.
const PROBE_PAUSE: Duration = Duration::from_millis(20);

impl Membership {
    pub(super) async fn watch_disks(self: Arc<Self>) {
        let context = &self.databases.context;
        let room = &context.disk_room;
        let (mut wanted, mut checked) = (room.probes_wanted.subscribe(), Instant::now());
        let (factor, mut fit_at) = (timeouts_factor(), checked);
        loop {
            if timeout(CHECK_EVERY, wanted.changed()).await.is_ok() {
                let wish = *wanted.borrow_and_update();
                self.probe_members().await;
                room.probes_done.send_replace(wish);
                sleep(PROBE_PAUSE).await;
            }
            if checked.elapsed() < CHECK_EVERY {
                continue;
            }
            let own = self.consensus.disk_space();
            let gauge = &context.metrics.disk_room;
            gauge.set(i64::try_from(own.free_for_growth()).unwrap_or(i64::MAX));
            let may_lead = |node| self.links.lock().may_lead(node);
            let better = self
                .tracker
                .serves()
                .then(|| room.better_leader(&self.consensus, own, may_lead));
            let is_urgent = DiskAccounting::is_filled_externally(&self.consensus);
            let wait = if is_urgent {
                URGENT_HANDOVER_DELAY
            } else {
                HANDOVER_DELAY
            };
            match better.flatten() {
                Some(_) if fit_at.elapsed() < wait * factor => {}
                Some(to) => {
                    tracing::warn!(%to, "this voter's disk is nearly full, so another should lead");
                    if let Err(error) = self.hand_over_to(to).await {
                        tracing::warn!(%error, %to, "leadership was not handed over");
                    }
                    fit_at = Instant::now() + HANDOVER_DELAY;
                }
                None => fit_at = Instant::now(),
            }
            checked = Instant::now();
        }
    }
}
