//! How far the audit of the copies is behind.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

/// How long ago the least recently audited copy was audited.
#[derive(Debug)]
pub(crate) struct AuditAge {
    started: Instant,
    /// Milliseconds after `started`.
    oldest_ms: AtomicU64,
}

impl AuditAge {
    pub(crate) fn new() -> Self {
        Self {
            started: Instant::now(),
            oldest_ms: AtomicU64::new(0),
        }
    }

    /// Seconds since then, or since the start if there was none.
    pub(crate) fn seconds(&self) -> u64 {
        let oldest = Duration::from_millis(self.oldest_ms.load(Ordering::Relaxed));
        self.started.elapsed().saturating_sub(oldest).as_secs()
    }

    pub(crate) fn set(&self, oldest: Instant) {
        let after = oldest.saturating_duration_since(self.started).as_millis();
        let after = u64::try_from(after).unwrap_or(u64::MAX);
        self.oldest_ms.store(after, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_is_that_of_the_oldest_and_else_that_of_the_node() {
        let ago = |seconds| Instant::now() - Duration::from_secs(seconds);
        let age = AuditAge {
            started: ago(100),
            oldest_ms: AtomicU64::new(0),
        };
        assert_eq!(age.seconds(), 100);
        age.set(ago(7));
        assert_eq!(age.seconds(), 7);
    }
}
