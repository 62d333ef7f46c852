//! A graceful stop. The leader hands over before its process ends.
//!
//! 1. The leader takes its read leases back, and then admits no new requests. They wait for the next leader, as in any election, and are forwarded to it.
//!    Replicas are disconnected at once.
//! 2. The admitted requests get their answers.
//! 3. A voter that was [ready](super::successor) before step 1 starts an election at once, without an election timeout.
//!    If none was, the one with the longest Raft log does.
//! 4. The leader tells its successor that the leases have ended.
//!
//! Each step has a deadline. If no voter takes over in time, the process still stops, and the others hold an election.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::Membership;

/// How long a shutdown waits for in-flight writes to be answered.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// The time between two checks of the writes in flight.
const CHECK_EVERY: Duration = Duration::from_millis(2);

impl Membership {
    /// Hands over if this node leads and other voters exist. The node never leads again.
    pub(crate) async fn retire(&self) {
        if self.retiring.swap(true, Ordering::AcqRel) {
            return;
        }
        let leads = self.consensus.leadership().borrow().leading;
        let voters = self.cell_members();
        let others = voters
            .iter()
            .filter(|member| member.voter && member.node != self.config.node);
        if !leads || others.count() == 0 {
            return;
        }
        let begun = Instant::now();
        let to = self.ready_successor(None).await;
        let _revocation = self.revoke_leases().await;
        let term = self.tracker.serving.send_replace(None);
        if timeout(DRAIN_TIMEOUT, self.drain_writes()).await.is_err() {
            tracing::warn!("writes are in flight still: their clients may learn of no outcome");
        }
        let to = to.or_else(|| self.successor());
        match self.consensus.transfer(to, TRANSFER_TIMEOUT).await {
            Ok(leader) => {
                let took_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
                tracing::info!(leader = %leader.node, took_ms, "leadership handed over");
                self.report_end_of_leases(term, TRANSFER_TIMEOUT).await;
            }
            Err(error) => tracing::warn!(%error, "leadership was not handed over"),
        }
    }

    /// Hands over at once, because this node was elected while it is stopping.
    pub(crate) async fn decline_leadership(&self) {
        let to = self.ready_successor(None).await;
        let to = to.or_else(|| self.successor());
        if let Err(error) = self.consensus.transfer(to, TRANSFER_TIMEOUT).await {
            tracing::warn!(%error, "leadership was not handed over");
        }
    }

    /// Whether this node must not begin to lead.
    pub(crate) fn is_retiring(&self) -> bool {
        self.retiring.load(Ordering::Acquire)
    }

    /// Waits until every admitted write has its answer.
    async fn drain_writes(&self) {
        loop {
            // Drain the writers, so that every queued write is proposed or refused.
            let handles = self.databases.all();
            join_all(handles.iter().map(|handle| handle.wait_drained())).await;
            if self.consensus.metrics().in_flight == 0 {
                // The writers still have to apply and answer what was committed meanwhile.
                join_all(handles.iter().map(|handle| handle.wait_drained())).await;
                return;
            }
            sleep(CHECK_EVERY).await;
        }
    }
}
