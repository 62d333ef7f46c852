//! Finds a voter that is ready to lead. Every handover asks here first, while writes go on.
//!
//! A new leader serves only once it has applied its log, which can take minutes after it has
//! received it. A number of entries does not tell how long, so the leader watches the voter work.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tidemark_consensus::MemberStatus;
use tidemark_protocol::NodeId;
use tokio::time::{sleep, timeout};

use super::Membership;

/// A voter is ready if it takes at most this long to apply what is committed now.
const READY_WITHIN: Duration = Duration::from_secs(1);
/// The pause between two probes of a voter that is not ready yet.
pub(super) const PROBE_PAUSE: Duration = Duration::from_millis(20);

impl Membership {
    /// Returns `to` if it is ready, or without `to` the first voter that is. One that others do not
    /// reach, or that has just resigned, is the last choice.
    pub(crate) async fn ready_successor(&self, to: Option<NodeId>) -> Option<NodeId> {
        let mut voters = self.consensus.members().members;
        voters.retain(|it| it.voter && it.node != self.config.node);
        voters.retain(|it| to.is_none_or(|to| to == it.node));
        let may_lead = |it: &MemberStatus| self.links.lock().may_lead(it.node);
        let (first, last): (Vec<_>, Vec<_>) = voters.into_iter().partition(may_lead);
        for choice in [first, last] {
            let mut asked = FuturesUnordered::new();
            for voter in choice {
                asked.push(timeout(READY_WITHIN, self.wait_until_applied(voter)));
            }
            while let Some(answer) = asked.next().await {
                if let Ok(Some(ready)) = answer {
                    return Some(ready);
                }
            }
        }
        None
    }

    /// Waits until `voter` has applied what is committed now. Returns `None` if it does not answer.
    async fn wait_until_applied(&self, voter: MemberStatus) -> Option<NodeId> {
        let committed = self.consensus.metrics().committed.map_or(0, |it| it.0);
        loop {
            let applied = self.probe(&voter, READY_WITHIN).await?.applied;
            // 0.5.0 does not tell, so only its log counts, for which consensus waits.
            if applied.is_none_or(|applied| applied >= committed) {
                return Some(voter.node);
            }
            sleep(PROBE_PAUSE).await;
        }
    }
}
