//! Tracks this node's last contact with a majority, to distinguish an election, which is worth waiting for, from an outage.
//!
//! A leader has contact while a majority answers it, and a follower while it hears from the leader. The value is polled from
//! consensus, so it trails by up to [`POLL_EVERY`]. The contact may look older than it is, but never newer. It is only a hint:
//! [`Consensus::confirm`] decides whether the leader may answer.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use fail::fail_point;
use tidemark_consensus::Consensus;
use tidemark_host::BootInstant;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;

use crate::sabotage;

/// The time between two polls.
const POLL_EVERY: Duration = Duration::from_millis(100);
/// After this long without quorum contact, the leader's lease is about to end. Without a lease it proposes nothing.
const LEASE_ENDS_AFTER: Duration = Duration::from_millis(450);
/// After this long without quorum contact, another node may be elected: the lease plus the shortest election timeout.
const STALE_AFTER: Duration = Duration::from_millis(900);
/// After this long without quorum contact, a new leader should be serving. Allows for one extra election round.
const ELECTED_AFTER: Duration = Duration::from_secs(2);

/// Returns the multiplier for the lease and election timeouts. It is 1, except in tests that must avoid spurious elections. It is not
/// configurable, because all voters must use the same lease.
pub(crate) fn timeouts_factor() -> u32 {
    fail_point!("primary::long_timeouts", |factor: Option<String>| {
        factor.and_then(|it| it.parse().ok()).unwrap_or(1)
    });
    1
}

#[derive(Debug)]
pub(crate) struct QuorumContact {
    begun: BootInstant,
    /// The time of the last contact, in microseconds after `begun`, rounded down. Atomic because every request reads it.
    last_us: AtomicU64,
}

impl QuorumContact {
    /// Treats now as the last contact, so a starting node waits for a leader as it would during an election.
    pub(crate) fn new() -> Self {
        Self {
            begun: BootInstant::now(),
            last_us: AtomicU64::new(0),
        }
    }

    /// Polls consensus until `stop`.
    pub(crate) async fn follow(&self, consensus: &Consensus, stop: &CancellationToken) {
        let mut poll = interval(POLL_EVERY);
        poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut leadership = consensus.leadership();
        loop {
            tokio::select! {
                _ = poll.tick() => {}
                changed = leadership.changed() => if changed.is_err() { return },
                () = stop.cancelled() => return,
            }
            self.poll(consensus).await;
        }
    }

    async fn poll(&self, consensus: &Consensus) {
        if let Some(ago) = consensus.quorum_seen_ago().await {
            let seen = self.begun.elapsed().saturating_sub(ago).as_micros();
            let seen_us = u64::try_from(seen).unwrap_or(u64::MAX);
            self.last_us.fetch_max(seen_us, Ordering::Relaxed);
        }
    }

    /// Like [`QuorumContact::is_fresh`], but polls consensus before it returns false.
    pub(crate) async fn is_certainly_fresh(&self, consensus: &Consensus) -> bool {
        if self.is_fresh() {
            return true;
        }
        // Boxed, so that this rare path does not enlarge the future of every read.
        Box::pin(self.poll(consensus)).await;
        self.is_fresh()
    }

    /// Whether the contact is so recent that no other node can have been elected.
    pub(crate) fn is_fresh(&self) -> bool {
        sabotage::ignores_lease() || self.time_since_contact() < STALE_AFTER * timeouts_factor()
    }

    /// Whether the contact is so recent that a leader's lease will last a little longer.
    pub(crate) fn is_steady(&self) -> bool {
        sabotage::ignores_lease()
            || self.time_since_contact() < LEASE_ENDS_AFTER * timeouts_factor()
    }

    /// How much longer it is worth waiting for a leader. It is zero once an election should be over.
    pub(crate) fn election_wait(&self) -> Duration {
        (ELECTED_AFTER * timeouts_factor()).saturating_sub(self.time_since_contact())
    }

    pub(crate) fn time_since_contact(&self) -> Duration {
        let last = Duration::from_micros(self.last_us.load(Ordering::Relaxed));
        self.begun.elapsed().saturating_sub(last)
    }
}
