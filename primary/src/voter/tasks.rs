//! The background tasks of a voter. If one panics, the voter fails.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::sleep;

use super::{Primary, STOP_DEADLINE};
use crate::databases::Repairer;
use crate::history::spawn_history_tasks;

/// The time between two checks of the Raft log's growth.
const PERSIST_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The least growth of the Raft log between two purges, even if the disk is nearly full.
const PERSIST_BYTES_MIN: u64 = 1 << 20;
/// A voter has caught up when it has applied what the cell had committed this long ago.
const LAG_MAX: Duration = Duration::from_secs(1);

impl Primary {
    pub(super) fn spawn_tasks(self: &Arc<Self>) {
        let (tasks, config, this) = (&self.tasks, &self.config, || Arc::clone(self));
        let voter = this();
        let runtime = &self.context.environment.consensus_runtime;
        tasks.spawn_on(runtime, "follow the contact with a majority", async move {
            let contact = &voter.tracker.contact;
            contact.follow(&voter.consensus, &voter.stop).await;
        });
        tasks.spawn("see whether this voter has caught up", this().catch_up());
        tasks.spawn("see whether this voter advances", this().watch_progress());
        tasks.spawn("follow the leadership", this().follow_leadership());
        let voter = this();
        let follow = async move { voter.resources.follow_catalogue().await };
        tasks.spawn("follow the catalogue", follow);
        let voter = this();
        let store = async move { voter.resources.store_oversizes().await };
        tasks.spawn("store the sizes of databases above their limit", store);
        let voter = this();
        let end_doubts = async move { voter.resources.end_lease_doubts().await };
        tasks.spawn("look up the changes for which read leases wait", end_doubts);
        let report = Arc::clone(&self.membership).report_after_each_term();
        tasks.spawn("report the end of read leases", report);
        let voter = this();
        let fill = async move { voter.resources.fill_branches().await };
        tasks.spawn("fill branches", fill);
        tasks.spawn("move databases", Arc::clone(&self.moves).run());
        let voter = this();
        tasks.spawn("work with the other cells", async move {
            voter.resources.cluster.run().await;
            voter.stop_serving();
        });
        tasks.spawn("purge the log", this().persist_as_the_log_grows());
        tasks.spawn("remove erased databases", this().remove_erased());
        tasks.spawn("record replicas", this().record_replicas());
        let membership = Arc::clone(&self.membership);
        let repairer = Repairer {
            node: config.node,
            databases: Arc::clone(&self.databases),
            consensus: self.consensus.clone(),
            tracker: Arc::clone(&self.tracker),
            archive: self.history.archive.clone(),
            ready_successor: Box::new(move || {
                let membership = Arc::clone(&membership);
                Box::pin(async move { membership.ready_successor(None).await })
            }),
        };
        tasks.spawn("repair databases", repairer.run());
        let open = Arc::clone(&self.context.open);
        let end_overdue = async move { open.end_overdue().await };
        tasks.spawn("end overdue transactions", end_overdue);
        let databases = Arc::clone(&self.databases);
        let close_idle = databases.close_idle(config.databases.clone(), self.stop.clone());
        tasks.spawn("close idle databases", close_idle);
        tasks.spawn("check the copies", self.databases.scrub(config));
        spawn_history_tasks(&self.history, tasks, &self.stop);
    }

    /// Sets `caught_up` once this voter has caught up with the Raft log. Until then it cannot help to commit, so a rolling restart
    /// must wait for the flag before it stops the next voter.
    async fn catch_up(self: Arc<Self>) {
        while !self.stop.is_cancelled() {
            let committed = self.consensus.metrics().cell_committed;
            sleep(LAG_MAX).await;
            if committed.is_some() && self.consensus.metrics().applied >= committed {
                self.caught_up.store(true, Ordering::Relaxed);
                return;
            }
        }
    }

    /// Begins to serve when this node wins an election, and ends that when it loses its term.
    async fn follow_leadership(self: Arc<Self>) {
        let mut leadership = self.consensus.leadership();
        let mut logged = None;
        loop {
            let now = leadership.borrow_and_update().clone();
            let served = self.tracker.term();
            if served.is_some_and(|term| !now.leading || now.term != term) {
                self.stop_serving();
            }
            if now.leading && self.membership.is_retiring() {
                self.membership.decline_leadership().await;
            } else if now.leading && self.tracker.term() != Some(now.term) {
                if let Err(error) = self.resources.begin_term(now.term).await {
                    let failure = Some((now.term, error.to_string()));
                    if failure != logged {
                        tracing::error!(%error, "leads, but cannot serve; trying again");
                        logged = failure;
                    }
                    sleep(PERSIST_CHECK_INTERVAL).await;
                    continue;
                }
                if self.tracker.serves() {
                    tracing::info!(term = %now.term, "serving as primary");
                }
            }
            if leadership.changed().await.is_err() {
                self.tracker.serving.send_replace(None);
                return;
            }
        }
    }

    /// Stops serving as the leader, which also ends replica streams, moves and open transactions.
    fn stop_serving(&self) {
        self.tracker.serving.send_replace(None);
        for handle in self.databases.all() {
            handle.step_down();
        }
    }

    async fn persist_as_the_log_grows(self: Arc<Self>) {
        let mut tick = tokio::time::interval(PERSIST_CHECK_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        // Measure the Raft log's growth and not its size, because a cell retains much of its log for lagging voters.
        let mut persisted = 0;
        loop {
            tick.tick().await;
            let written = self.consensus.log_growth();
            // Purge sooner if the disk is low on space, to free the Raft log and the WALs.
            let affordable = (self.consensus.disk_space().free / 8).max(PERSIST_BYTES_MIN);
            if written.saturating_sub(persisted) < self.config.persist_every_bytes.min(affordable) {
                continue;
            }
            match self.consensus.snapshot(STOP_DEADLINE).await {
                Ok(_) => persisted = written,
                Err(error) => tracing::warn!(%error, "the log could not be purged"),
            }
        }
    }
}
