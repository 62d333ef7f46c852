//! Whether this voter has caught up with its cell since it started.
//!
//! A voter serves as soon as it knows the leader, however far behind it is. But it cannot help to commit until it has the
//! log, so a rollout must wait for more before it stops the next voter.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tidemark_consensus::Consensus;
use tokio::time::sleep;

/// A voter has caught up when it has applied what the cell had committed this long ago.
const LAG_MAX: Duration = Duration::from_secs(1);

/// Becomes true once and stays so. Otherwise one large transaction would take all voters out of service together.
#[derive(Debug, Default)]
pub(crate) struct CaughtUp(AtomicBool);

impl CaughtUp {
    pub(crate) fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// Returns when the voter has caught up.
    pub(crate) async fn watch(&self, consensus: &Consensus) {
        loop {
            let committed = consensus.metrics().cell_committed;
            sleep(LAG_MAX).await;
            if committed.is_some() && consensus.metrics().applied >= committed {
                self.0.store(true, Ordering::Relaxed);
                return;
            }
        }
    }
}
